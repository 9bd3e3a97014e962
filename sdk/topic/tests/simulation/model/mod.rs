//! The simulated system, and the loop that draws its events one at a time.
//!
//! 1. An owner writes and prepares a transaction (`owner.rs`), through its process's transaction buffers
//!    (`buffers.rs`), to the shared log (`log.rs`).
//! 2. The coordinator decides it (`coordinator.rs`). Its records are the reference model for the invariants.
//! 3. Any owner appends the marker (`owner.rs`).
//! 4. Consumers read the log (`consumer.rs`), and a trimmer removes its beginning (`trimmer.rs`).
//!
//! A run has a phase with faults, and then one without, in which all work must finish.

pub(crate) mod buffers;
pub(crate) mod consumer;
pub(crate) mod coordinator;
pub(crate) mod log;
pub(crate) mod owner;
pub(crate) mod trimmer;

use ratified_topic::Order;

use self::{
    consumer::Consumer,
    coordinator::{Coordinator, TxnState},
    log::Log,
    owner::Owner,
    trimmer::Trimmer,
};
use crate::{faults::defects::Defect, rng::Rng};

/// Events with trouble, and most events without it until everything is well.
const TROUBLED: u32 = 2500;
const QUIET: u32 = 30_000;
pub(crate) const CLIENTS: usize = 2;

pub(crate) struct Simulation {
    defect: Option<Defect>,
    rng: Rng,
    pub(crate) log: Log,
    pub(crate) coordinator: Coordinator,
    /// The last of each client is its owner, the others do not know yet that they are not.
    owners: Vec<Vec<Owner>>,
    pub(crate) consumers: Vec<Consumer>,
    trimmer: Option<Trimmer>,
    is_fault_free: bool,
}

impl Simulation {
    /// Lives through a seed.
    ///
    /// # Errors
    /// What cannot be.
    pub(crate) fn run(seed: u64, fault: Option<Defect>) -> Result<(), String> {
        // A reader by position keeps the log for others, too: each order is also read alone.
        let orders: &[Order] = match seed % 3 {
            0 => &[Order::Commit],
            1 => &[Order::Position],
            _ => &[Order::Commit, Order::Position],
        };
        let readings = orders.iter().map(|order| Consumer::new(*order, seed.is_multiple_of(2), fault)).collect();
        let mut world = Self {
            defect: fault,
            rng: Rng::new(seed),
            log: Log::default(),
            coordinator: Coordinator { epochs: vec![0; CLIENTS], ..Coordinator::default() },
            owners: (0..CLIENTS).map(|_| Vec::new()).collect(),
            consumers: readings,
            trimmer: None,
            is_fault_free: false,
        };
        (0..CLIENTS).for_each(|client| world.restart(client));
        for _ in 0..TROUBLED {
            world.tick()?;
        }
        world.is_fault_free = true;
        (0..CLIENTS).for_each(|client| world.restart(client));
        for _ in 0..QUIET {
            world.tick()?;
            if world.is_finished() {
                return world.check_final_state();
            }
        }
        let missing = world.coordinator.unapplied_txns();
        world.check_final_state().and(Err(format!("it does not come to rest: {missing:?}")))
    }

    fn restart(&mut self, client: usize) {
        let owner = Owner::start(client, self.defect, &mut self.coordinator, &mut self.rng);
        self.owners[client].push(owner);
        let processes = self.owners[client].len();
        if processes > 3 || processes > 1 && self.rng.chance_per_mille(400) {
            self.owners[client].remove(0);
        }
    }

    fn tick(&mut self) -> Result<(), String> {
        let client = self.rng.below(CLIENTS);
        let place = self.rng.below(self.owners[client].len());
        match self.rng.below(1000) {
            820..=919 | 0..=549 => self.step_owner(client, place)?,
            550..=649 if !self.is_fault_free => self.owners[client][place].write(&mut self.coordinator, &mut self.rng),
            650..=679 => self.decide(),
            680..=719 => self.apply(client, place)?,
            720..=819 => {
                for reading in &mut self.consumers {
                    reading.step(&mut self.log, &self.coordinator, &mut self.rng, self.is_fault_free)?;
                }
            }
            920..=939 => self.consumers.iter_mut().for_each(|reading| reading.save_position(&mut self.rng)),
            940..=974 => self.trim()?,
            975..=989 if !self.log.delayed_appends.is_empty() => {
                let (lane, after, frame) =
                    self.log.delayed_appends.swap_remove(self.rng.below(self.log.delayed_appends.len()));
                self.log.append(&lane, after, &frame);
            }
            990..=993 if !self.is_fault_free => self.consumers.iter_mut().for_each(Consumer::crash_and_restart),
            994..=997 if !self.is_fault_free => self.restart(client),
            _ => {}
        }
        if self.owners[client].last().is_some_and(|owner| owner.has_stopped) {
            self.restart(client);
        }
        Ok(())
    }

    fn step_owner(&mut self, client: usize, place: usize) -> Result<(), String> {
        let owner = &mut self.owners[client][place];
        for (ticket, settled) in owner.buffers.step(&mut self.log, &mut self.rng, self.is_fault_free)? {
            owner.handle_response(ticket, settled, &mut self.coordinator, &mut self.rng)?;
        }
        Ok(())
    }

    /// The coordinator decides about something that is prepared.
    fn decide(&mut self) {
        let is_committed = self.rng.chance_per_mille(700);
        let prepared = self.coordinator.txns.values_mut().filter(|txn| matches!(txn.state, TxnState::Prepared(_)));
        let prepared: Vec<_> = prepared.collect();
        let place = self.rng.below(prepared.len());
        if let Some(txn) = prepared.into_iter().nth(place)
            && let TxnState::Prepared(staged) = txn.state
        {
            txn.state = if is_committed { TxnState::Committed(staged) } else { TxnState::Aborted };
        }
    }

    fn apply(&mut self, client: usize, place: usize) -> Result<(), String> {
        let unapplied = self.coordinator.unapplied_txns();
        let Some(txn_id) = unapplied.get(self.rng.below(unapplied.len())) else { return Ok(()) };
        let owner = &mut self.owners[client][place];
        if self.defect == Some(Defect::TrustsStaleRead)
            && owner.is_commit_missing_from_view(txn_id, &self.coordinator, &mut self.rng)
        {
            return Err(format!("{txn_id} was committed, and is said to be lost"));
        }
        owner.apply(*txn_id, self.defect, &self.coordinator, &mut self.log, &mut self.rng);
        Ok(())
    }

    fn trim(&mut self) -> Result<(), String> {
        if !self.consumers.iter().all(|reading| reading.is_registered) {
            return Ok(());
        }
        let trimming = self.trimmer.get_or_insert_with(|| Trimmer::new(&self.log, self.defect));
        for _ in 0..10 {
            if trimming.step(&mut self.log, &mut self.rng, self.is_fault_free)? {
                self.trimmer = None;
                break;
            }
        }
        Ok(())
    }

    fn is_finished(&self) -> bool {
        let is_undecided = |state| matches!(state, TxnState::Open | TxnState::Prepared(_));
        self.log.delayed_appends.is_empty()
            && self.owners.iter().all(|owners| owners.last().is_some_and(Owner::is_open))
            && !self.coordinator.txns.values().any(|txn| is_undecided(txn.state))
            && self.coordinator.unapplied_txns().is_empty()
            && self.consumers.iter().all(|reading| reading.is_done(&self.log))
    }
}
