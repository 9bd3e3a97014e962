//! Everything in one run, and how it goes on from event to event.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
};

use super::{
    coordinator::CoordinatorHost,
    disk::Disk,
    rng::Rng,
    scheduler::{Event, ProcessId, Scheduler},
    sink::Sink,
};
use crate::{
    actors::Actors,
    coverage::probes::{Probe, Probes},
    faults::mix::Mix,
    invariants::Oracle,
};

/// One run.
#[derive(Debug)]
pub struct World {
    /// What the seed drew.
    pub mix: Mix,
    /// Time and tasks.
    pub scheduler: RefCell<Scheduler>,
    /// The coordinator.
    pub coordinator: RefCell<CoordinatorHost>,
    /// Its disk.
    pub disk: Disk,
    /// What is known to be true.
    pub oracle: RefCell<Oracle>,
    /// The resource the jobs write to.
    pub sink: RefCell<Sink>,
    /// Paths taken.
    pub probes: RefCell<Probes>,
    /// Processes that chaos may kill or freeze, with what to do when one dies.
    pub killable: RefCell<BTreeMap<ProcessId, ()>>,
    /// Everybody in the run.
    pub actors: RefCell<Actors>,
    /// The greatest start of the store that anybody has seen.
    pub max_loads_seen: Cell<u64>,
    /// Whether faults have stopped.
    pub is_healed: Cell<bool>,
    violation: RefCell<Option<String>>,
    trace_hash: Cell<u64>,
    verbose: bool,
}

impl World {
    /// An empty world with this mix.
    pub fn new(mix: Mix, rng: Rng, verbose: bool) -> Rc<Self> {
        let disk = Disk::new(mix.defect);
        Rc::new(Self {
            scheduler: RefCell::new(Scheduler::new(rng)),
            coordinator: RefCell::new(CoordinatorHost::default()),
            oracle: RefCell::new(Oracle::new(mix.limits)),
            sink: RefCell::default(),
            probes: RefCell::default(),
            killable: RefCell::default(),
            actors: RefCell::default(),
            max_loads_seen: Cell::new(0),
            is_healed: Cell::new(false),
            violation: RefCell::default(),
            trace_hash: Cell::new(0xcbf2_9ce4_8422_2325),
            disk,
            mix,
            verbose,
        })
    }

    /// Milliseconds since the run began.
    pub fn now(&self) -> u64 {
        self.scheduler.borrow().now()
    }

    /// Asks chance.
    pub fn draw<R>(&self, ask: impl FnOnce(&mut Rng) -> R) -> R {
        ask(&mut self.scheduler.borrow_mut().rng)
    }

    /// Whether a fault of this chance strikes now; none does after the healing.
    pub fn draw_fault(&self, permille: u64) -> bool {
        !self.is_healed.get() && self.draw(|rng| rng.permille(permille))
    }

    /// A rare path was taken.
    pub fn hit_probe(&self, probe: Probe) {
        self.probes.borrow_mut().hit(probe);
    }

    /// A line of the trace, when somebody reads it.
    pub fn trace(&self, line: impl FnOnce() -> String) {
        if self.verbose {
            println!("{:>7} {}", self.now(), line());
        }
    }

    /// Takes part in the hash of the trace.
    pub fn add_to_hash(&self, value: u64) {
        let mixed = (self.trace_hash.get() ^ value).wrapping_mul(0x0100_0000_01b3);
        self.trace_hash.set(mixed ^ (mixed >> 29));
    }

    /// The hash of the trace so far.
    pub fn trace_hash(&self) -> u64 {
        self.trace_hash.get()
    }

    /// An invariant does not hold; the first one counts.
    pub fn record_violation(&self, what: impl FnOnce() -> String) {
        let mut violation = self.violation.borrow_mut();
        if violation.is_none() {
            let what = format!("at {} ms: {}", self.now(), what());
            self.trace(|| format!("VIOLATION {what}"));
            *violation = Some(what);
        }
    }

    /// As [`World::record_violation`], for a check.
    pub fn check(&self, verdict: Result<(), String>) {
        if let Err(what) = verdict {
            self.record_violation(|| what);
        }
    }

    /// What does not hold, if anything.
    pub fn violation(&self) -> Option<String> {
        self.violation.borrow().clone()
    }

    /// Carries out the next event. False when there is none.
    pub fn run_next_event(self: &Rc<Self>) -> bool {
        let Some(event) = self.scheduler.borrow_mut().pop_event() else { return false };
        self.add_to_hash(self.now());
        match event {
            Event::Timer(task, number) => self.fire_timer(task, number),
            Event::Wake(task) => self.poll_task(task),
            Event::RequestArrives(envelope) => self.receive_request(envelope),
            Event::ReplyArrives(token, reply) => self.deliver_reply(token, reply),
            Event::WriterTurn(number) => self.run_writer_turn(number),
            Event::SyncEnded(number) => self.on_sync_ended(number),
            Event::StartCoordinator => self.start_coordinator(),
            Event::InjectFault => self.inject_fault(),
            Event::Heal => self.heal(),
        }
        true
    }
}
