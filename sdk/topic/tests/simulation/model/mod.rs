//! Everything together, one event after the other.

pub(crate) mod buffers;
pub(crate) mod consumer;
pub(crate) mod coordinator;
pub(crate) mod log;
pub(crate) mod owner;
pub(crate) mod trimmer;

use ratified_topic::Order;

use self::{
    consumer::Reading,
    coordinator::{State, Truth},
    log::Log,
    owner::Owner,
    trimmer::Trimming,
};
use crate::{faults::defects::Fault, rng::Rng};

/// Events with trouble, and most events without it until everything is well.
const TROUBLED: u32 = 2500;
const QUIET: u32 = 30_000;
pub(crate) const CLIENTS: usize = 2;

pub(crate) struct World {
    fault: Option<Fault>,
    rng: Rng,
    pub(crate) log: Log,
    pub(crate) truth: Truth,
    /// The last of each client is its owner, the others do not know yet that they are not.
    owners: Vec<Vec<Owner>>,
    pub(crate) readings: Vec<Reading>,
    trimming: Option<Trimming>,
    is_calm: bool,
}

impl World {
    /// Lives through a seed.
    ///
    /// # Errors
    /// What cannot be.
    pub(crate) fn run(seed: u64, fault: Option<Fault>) -> Result<(), String> {
        // A reader by position keeps the log for others, too: each order is also read alone.
        let orders: &[Order] = match seed % 3 {
            0 => &[Order::Commit],
            1 => &[Order::Position],
            _ => &[Order::Commit, Order::Position],
        };
        let readings = orders.iter().map(|order| Reading::new(*order, seed.is_multiple_of(2), fault)).collect();
        let mut world = Self {
            fault,
            rng: Rng::new(seed),
            log: Log::default(),
            truth: Truth { epochs: vec![0; CLIENTS], ..Truth::default() },
            owners: (0..CLIENTS).map(|_| Vec::new()).collect(),
            readings,
            trimming: None,
            is_calm: false,
        };
        (0..CLIENTS).for_each(|client| world.restart(client));
        for _ in 0..TROUBLED {
            world.tick()?;
        }
        world.is_calm = true;
        (0..CLIENTS).for_each(|client| world.restart(client));
        for _ in 0..QUIET {
            world.tick()?;
            if world.is_well() {
                return world.judge();
            }
        }
        let missing = world.truth.unapplied();
        world.judge().and(Err(format!("it does not come to rest: {missing:?}")))
    }

    fn restart(&mut self, client: usize) {
        let owner = Owner::start(client, self.fault, &mut self.truth, &mut self.rng);
        self.owners[client].push(owner);
        let processes = self.owners[client].len();
        if processes > 3 || processes > 1 && self.rng.happens(400) {
            self.owners[client].remove(0);
        }
    }

    fn tick(&mut self) -> Result<(), String> {
        let client = self.rng.below(CLIENTS);
        let place = self.rng.below(self.owners[client].len());
        match self.rng.below(1000) {
            820..=919 | 0..=549 => self.act(client, place)?,
            550..=649 if !self.is_calm => self.owners[client][place].write(&mut self.truth, &mut self.rng),
            650..=679 => self.decide(),
            680..=719 => self.apply(client, place)?,
            720..=819 => {
                for reading in &mut self.readings {
                    reading.act(&mut self.log, &self.truth, &mut self.rng, self.is_calm)?;
                }
            }
            920..=939 => self.readings.iter_mut().for_each(|reading| reading.save(&mut self.rng)),
            940..=974 => self.trim()?,
            975..=989 if !self.log.late.is_empty() => {
                let (lane, after, frame) = self.log.late.swap_remove(self.rng.below(self.log.late.len()));
                self.log.append(&lane, after, &frame);
            }
            990..=993 if !self.is_calm => self.readings.iter_mut().for_each(Reading::die),
            994..=997 if !self.is_calm => self.restart(client),
            _ => {}
        }
        if self.owners[client].last().is_some_and(|owner| owner.is_over) {
            self.restart(client);
        }
        Ok(())
    }

    fn act(&mut self, client: usize, place: usize) -> Result<(), String> {
        let owner = &mut self.owners[client][place];
        for (ticket, settled) in owner.desk.act(&mut self.log, &mut self.rng, self.is_calm)? {
            owner.hear(ticket, settled, &mut self.truth, &mut self.rng)?;
        }
        Ok(())
    }

    /// The coordinator decides about something that is prepared.
    fn decide(&mut self) {
        let is_committed = self.rng.happens(700);
        let prepared = self.truth.txns.values_mut().filter(|txn| matches!(txn.state, State::Prepared(_)));
        let prepared: Vec<_> = prepared.collect();
        let place = self.rng.below(prepared.len());
        if let Some(txn) = prepared.into_iter().nth(place)
            && let State::Prepared(staged) = txn.state
        {
            txn.state = if is_committed { State::Committed(staged) } else { State::Aborted };
        }
    }

    fn apply(&mut self, client: usize, place: usize) -> Result<(), String> {
        let unapplied = self.truth.unapplied();
        let Some(txn_id) = unapplied.get(self.rng.below(unapplied.len())) else { return Ok(()) };
        let owner = &mut self.owners[client][place];
        if self.fault == Some(Fault::BelievesAbsence) && owner.misses(txn_id, &self.truth, &mut self.rng) {
            return Err(format!("{txn_id} was committed, and is said to be lost"));
        }
        owner.apply(*txn_id, self.fault, &self.truth, &mut self.log, &mut self.rng);
        Ok(())
    }

    fn trim(&mut self) -> Result<(), String> {
        if !self.readings.iter().all(|reading| reading.is_named) {
            return Ok(());
        }
        let trimming = self.trimming.get_or_insert_with(|| Trimming::new(&self.log, self.fault));
        for _ in 0..10 {
            if trimming.act(&mut self.log, &mut self.rng, self.is_calm)? {
                self.trimming = None;
                break;
            }
        }
        Ok(())
    }

    fn is_well(&self) -> bool {
        let is_undecided = |state| matches!(state, State::Open | State::Prepared(_));
        self.log.late.is_empty()
            && self.owners.iter().all(|owners| owners.last().is_some_and(Owner::is_open))
            && !self.truth.txns.values().any(|txn| is_undecided(txn.state))
            && self.truth.unapplied().is_empty()
            && self.readings.iter().all(|reading| reading.is_done(&self.log))
    }
}
