//! The simulated system, and the loop that runs its random events one at a time.
//!
//! 1. A client is a named writer, and its newest process is its *owner*. An owner writes and prepares a transaction
//!    (`owner.rs`). Its transaction buffers (`buffers.rs`) append to the shared log (`log.rs`).
//! 2. The coordinator decides the transaction (`coordinator.rs`). Its records are the reference model for the checks.
//! 3. Any owner *applies* the decision: it appends the commit or abort marker (`owner.rs`).
//! 4. Consumers read the log (`consumer.rs`), and a trimmer removes its beginning (`trimmer.rs`).
//!
//! A run has a phase with faults, and then one without, in which all work must finish.

pub(crate) mod buffers;
pub(crate) mod consumer;
pub(crate) mod coordinator;
pub(crate) mod log;
pub(crate) mod owner;
pub(crate) mod trimmer;

use ratified_topic_core::Order;

use self::{
    consumer::Consumer,
    coordinator::{Coordinator, TxnState},
    log::Log,
    owner::Owner,
    trimmer::Trimmer,
};
use crate::{faults::defects::Defect, rng::Rng};

/// The number of events in the phase with faults.
const FAULTY_EVENTS: u32 = 2500;
/// The number of events in the phase without faults within which all work must finish.
const MAX_FAULT_FREE_EVENTS: u32 = 30_000;
pub(crate) const CLIENTS: usize = 2;

pub(crate) struct Simulation {
    defect: Option<Defect>,
    rng: Rng,
    pub(crate) log: Log,
    pub(crate) coordinator: Coordinator,
    /// The processes of each client, oldest first. The last one is the current owner, and the others are zombies.
    owners: Vec<Vec<Owner>>,
    pub(crate) consumers: Vec<Consumer>,
    /// The trim in progress, if there is one.
    trimmer: Option<Trimmer>,
    is_fault_free: bool,
}

impl Simulation {
    /// Runs the simulation for one random seed, optionally with a planted defect: a deliberate bug that it must detect.
    ///
    /// # Errors
    /// A description of the violated invariant.
    pub(crate) fn run(seed: u64, defect: Option<Defect>) -> Result<(), String> {
        let mut simulation = Self::new(seed, defect);
        simulation.restart_all_clients();
        for _ in 0..FAULTY_EVENTS {
            simulation.run_event()?;
        }

        simulation.is_fault_free = true;
        // The restart aborts the transactions that are still open.
        simulation.restart_all_clients();
        for _ in 0..MAX_FAULT_FREE_EVENTS {
            simulation.run_event()?;
            if simulation.is_finished() {
                return simulation.check_final_state();
            }
        }
        simulation.check_final_state()?;
        let unapplied = simulation.coordinator.unapplied_txns();
        Err(format!("the run did not finish; decisions that were not applied: {unapplied:?}"))
    }

    fn new(seed: u64, defect: Option<Defect>) -> Self {
        // The seed also selects the consumers. One in log order (`Order::Position`) stops at each undecided
        // transaction, and so keeps old frames from being deleted. That could hide a bug that affects the consumer in
        // commit order, so each also runs alone.
        let orders: &[Order] = match seed % 3 {
            0 => &[Order::Commit],
            1 => &[Order::Position],
            _ => &[Order::Commit, Order::Position],
        };
        // In half of the runs the readers get tiny caches, so that they must read frames again.
        let has_small_read_ahead = seed.is_multiple_of(2);
        Self {
            defect,
            rng: Rng::new(seed),
            log: Log::default(),
            coordinator: Coordinator { epochs: vec![0; CLIENTS], ..Coordinator::default() },
            owners: (0..CLIENTS).map(|_| Vec::new()).collect(),
            consumers: orders.iter().map(|order| Consumer::new(*order, has_small_read_ahead, defect)).collect(),
            trimmer: None,
            is_fault_free: false,
        }
    }

    fn restart_all_clients(&mut self) {
        for client in 0..CLIENTS {
            self.restart(client);
        }
    }

    /// Starts a new owner of the client. Its older processes continue as zombies, but the oldest may be killed.
    fn restart(&mut self, client: usize) {
        let owner = Owner::start(client, self.defect, &mut self.coordinator, &mut self.rng);
        self.owners[client].push(owner);
        let processes = self.owners[client].len();
        let kills_oldest = processes > 3 || (processes > 1 && self.rng.chance_per_mille(400));
        if kills_oldest {
            self.owners[client].remove(0);
        }
    }

    /// Draws a client, one of its processes and an event, and runs the event.
    fn run_event(&mut self) -> Result<(), String> {
        let client = self.rng.below(CLIENTS);
        let process = self.rng.below(self.owners[client].len());
        // The width of each range is the event's probability per mille.
        match self.rng.below(1000) {
            820..=919 | 0..=549 => self.step_owner(client, process)?,
            550..=649 if !self.is_fault_free => {
                self.owners[client][process].write(&mut self.coordinator, &mut self.rng)
            }
            650..=679 => self.decide_txn(),
            680..=719 => self.apply_decision(client, process)?,
            720..=819 => {
                for consumer in &mut self.consumers {
                    consumer.step(&mut self.log, &self.coordinator, &mut self.rng, self.is_fault_free)?;
                }
            }
            920..=939 => {
                for consumer in &mut self.consumers {
                    consumer.save_position(&mut self.rng);
                }
            }
            940..=974 => self.step_trimmer()?,
            975..=989 if !self.log.delayed_appends.is_empty() => self.deliver_delayed_append(),
            990..=993 if !self.is_fault_free => self.consumers.iter_mut().for_each(Consumer::crash_and_restart),
            994..=997 if !self.is_fault_free => self.restart(client),
            _ => {}
        }
        // An owner stops after a failed write. Replace it, as a supervisor would.
        if self.owners[client].last().is_some_and(|owner| owner.has_stopped) {
            self.restart(client);
        }
        Ok(())
    }

    /// Advances one transaction buffer of a process, and passes the resulting responses to the process.
    fn step_owner(&mut self, client: usize, process: usize) -> Result<(), String> {
        let owner = &mut self.owners[client][process];
        for (request_id, response) in owner.buffers.step(&mut self.log, &mut self.rng, self.is_fault_free)? {
            owner.handle_response(request_id, response, &mut self.coordinator, &mut self.rng)?;
        }
        Ok(())
    }

    /// Lets the coordinator commit or abort a random prepared transaction.
    fn decide_txn(&mut self) {
        let commits = self.rng.chance_per_mille(700);
        let prepared: Vec<_> =
            self.coordinator.txns.values_mut().filter(|txn| matches!(txn.state, TxnState::Prepared(_))).collect();
        let index = self.rng.below(prepared.len());
        if let Some(txn) = prepared.into_iter().nth(index)
            && let TxnState::Prepared(staged) = txn.state
        {
            txn.state = if commits { TxnState::Committed(staged) } else { TxnState::Aborted };
        }
    }

    /// Lets a process request the marker of a random decided transaction, which may belong to any client.
    fn apply_decision(&mut self, client: usize, process: usize) -> Result<(), String> {
        let unapplied = self.coordinator.unapplied_txns();
        let index = self.rng.below(unapplied.len());
        let Some(txn_id) = unapplied.get(index) else { return Ok(()) };
        let owner = &mut self.owners[client][process];
        // Planted defect: the process trusts its cached state of the log without refreshing it. If that state is older
        // than the transaction, the process wrongly reports the transaction as lost.
        if self.defect == Some(Defect::TrustsStaleRead)
            && owner.is_commit_missing_from_view(txn_id, &self.coordinator, &mut self.rng)
        {
            return Err(format!("{txn_id} was committed, but is reported as lost"));
        }
        owner.apply_decision(*txn_id, self.defect, &self.coordinator, &mut self.log, &mut self.rng);
        Ok(())
    }

    /// Lets a random delayed append reach the log, which still checks its condition.
    fn deliver_delayed_append(&mut self) {
        let index = self.rng.below(self.log.delayed_appends.len());
        let append = self.log.delayed_appends.swap_remove(index);
        self.log.append(&append.lane, append.after, &append.frame);
    }

    /// Advances the trim by up to ten steps. Starts a trim if none is in progress.
    fn step_trimmer(&mut self) -> Result<(), String> {
        // A trim keeps messages only for consumers that have recorded their progress in the log, so wait until all
        // have.
        if !self.consumers.iter().all(|consumer| consumer.is_registered) {
            return Ok(());
        }
        let trimmer = self.trimmer.get_or_insert_with(|| Trimmer::new(&self.log, self.defect));
        for _ in 0..10 {
            let is_done = trimmer.step(&mut self.log, &mut self.rng, self.is_fault_free)?;
            if is_done {
                self.trimmer = None;
                break;
            }
        }
        Ok(())
    }

    /// Returns whether all work is done: no append is delayed, every owner has finished starting (`is_open`), every
    /// transaction is decided and applied, and every consumer has read the whole log.
    fn is_finished(&self) -> bool {
        let is_undecided = |state| matches!(state, TxnState::Open | TxnState::Prepared(_));
        self.log.delayed_appends.is_empty()
            && self.owners.iter().all(|processes| processes.last().is_some_and(Owner::is_open))
            && !self.coordinator.txns.values().any(|txn| is_undecided(txn.state))
            && self.coordinator.unapplied_txns().is_empty()
            && self.consumers.iter().all(|consumer| consumer.has_read_all(&self.log))
    }
}
