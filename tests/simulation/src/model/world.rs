//! The [`World`]: all state of one simulation run, and the dispatch of its events.
//!
//! Every simulated component holds the world and borrows the parts that it needs. The scheduler, the coordinator, the
//! network and the actors each add their methods to `World` in their own files.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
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
    defects::model_defect::ModelDefect,
    faults::mix::Mix,
    invariants::Oracle,
};

/// The state of one simulation run.
#[derive(Debug)]
pub struct World {
    /// The run's configuration, drawn from its seed: the actors, limits and fault rates.
    pub mix: Mix,
    /// Simulated time, processes and tasks.
    pub scheduler: RefCell<Scheduler>,
    /// The machine that runs the coordinator.
    pub coordinator: RefCell<CoordinatorHost>,
    /// The coordinator's store.
    pub disk: Disk,
    /// The reference model against which the coordinator is checked.
    pub oracle: RefCell<Oracle>,
    /// The destination that the jobs write to.
    pub sink: RefCell<Sink>,
    /// Counters of the rare paths that this run has taken.
    pub probes: RefCell<Probes>,
    /// The processes that fault injection may kill or freeze.
    pub killable: RefCell<BTreeSet<ProcessId>>,
    /// The jobs and participants.
    pub actors: RefCell<Actors>,
    /// The highest load count that any actor has received in a reply. The count is how often a coordinator has started
    /// on the store, so it must never decrease.
    pub max_loads_seen: Cell<u64>,
    /// Whether faults have stopped for the rest of the run.
    pub is_healed: Cell<bool>,
    /// The first invariant violation.
    violation: RefCell<Option<String>>,
    /// A fingerprint of the run so far. Two runs of one seed must produce the same value.
    trace_hash: Cell<u64>,
    /// Whether to print the trace.
    verbose: bool,
}

impl World {
    /// Creates a world at time 0, with an empty disk and no actors.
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

    /// Returns the simulated milliseconds since the run began.
    pub fn now(&self) -> u64 {
        self.scheduler.borrow().now()
    }

    /// Draws from the run's only random number generator. An added, removed or reordered draw changes the rest of
    /// the run, and with it the meaning of every recorded seed.
    pub fn draw<R>(&self, sample: impl FnOnce(&mut Rng) -> R) -> R {
        sample(&mut self.scheduler.borrow_mut().rng)
    }

    /// Decides whether a fault with a probability of `permille` in 1,000 occurs. Returns `false` once faults have
    /// stopped.
    pub fn draw_fault(&self, permille: u64) -> bool {
        !self.is_healed.get() && self.draw(|rng| rng.permille(permille))
    }

    /// Returns whether this deliberate bug is active. A test activates one to prove that the invariants detect it.
    pub fn has_defect(&self, defect: ModelDefect) -> bool {
        self.mix.defect.is(defect)
    }

    /// Records that the run took a rare path.
    pub fn hit_probe(&self, probe: Probe) {
        self.probes.borrow_mut().hit(probe);
    }

    /// Prints a line of the trace. The line is built only in verbose runs.
    pub fn trace(&self, line: impl FnOnce() -> String) {
        if self.verbose {
            println!("{:>7} {}", self.now(), line());
        }
    }

    /// Mixes a value into the run's fingerprint.
    pub fn add_to_hash(&self, value: u64) {
        let mixed = (self.trace_hash.get() ^ value).wrapping_mul(0x0100_0000_01b3);
        self.trace_hash.set(mixed ^ (mixed >> 29));
    }

    /// Returns the run's fingerprint so far.
    pub fn trace_hash(&self) -> u64 {
        self.trace_hash.get()
    }

    /// Records an invariant violation, which fails the run. Only the first one is kept.
    pub fn record_violation(&self, describe: impl FnOnce() -> String) {
        let mut violation = self.violation.borrow_mut();
        if violation.is_none() {
            let message = format!("at {} ms: {}", self.now(), describe());
            self.trace(|| format!("VIOLATION {message}"));
            *violation = Some(message);
        }
    }

    /// Records a violation if `result` is an error.
    pub fn check(&self, result: Result<(), String>) {
        if let Err(message) = result {
            self.record_violation(|| message);
        }
    }

    /// Returns the run's first violation, if there is one.
    pub fn violation(&self) -> Option<String> {
        self.violation.borrow().clone()
    }

    /// Advances time to the next event and executes it. Returns `false` if the queue is empty.
    pub fn run_next_event(self: &Rc<Self>) -> bool {
        let Some(event) = self.scheduler.borrow_mut().pop_event() else { return false };
        self.add_to_hash(self.now());
        match event {
            Event::Timer(task, poll_count) => self.fire_timer(task, poll_count),
            Event::Wake(task) => self.poll_task(task),
            Event::RequestArrives(envelope) => self.receive_request(envelope),
            Event::ReplyArrives(call_id, reply) => self.deliver_reply(call_id, reply),
            Event::WriterTurn(turn_number) => self.run_writer_turn(turn_number),
            Event::SyncEnded(sync_number) => self.on_sync_ended(sync_number),
            Event::StartCoordinator => self.start_coordinator(),
            Event::InjectFault => self.inject_fault(),
            Event::Heal => self.heal(),
        }
        true
    }
}
