//! A job under a checkpointing engine such as Flink. This file is the engine. It never fails, but its workers do.
//!
//! 1. The engine starts an attempt: a set of workers, restored from a checkpoint.
//! 2. Each worker fences earlier owners, and finishes the transactions that they left ([`recovery`]).
//! 3. The workers write records, and prepare their transactions at each checkpoint barrier ([`worker`]).
//! 4. The engine reports the completed checkpoint ([`messages`]), and the workers commit. That notification may be
//!    lost, duplicated or late.
//! 5. After a failure, the engine starts another attempt. The old workers may keep running as zombies.

pub mod messages;
pub mod recovery;
pub mod worker;

use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    rc::Rc,
};

use ratified_protocol::{ClientName, TxnId};
use ratified_runtime::{RuntimeError, Worker as Place};

use self::messages::{Checkpoint, Command, Element, Failure, Report};
use crate::{
    coverage::probes::Probe,
    model::{
        scheduler::{ProcessId, TaskId},
        world::World,
    },
};

/// Partitions of a job's source.
pub const PARTITIONS: u64 = 2;
/// Checkpoints an engine keeps.
const RETAINED: usize = 3;

/// Where a job stands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Status {
    /// It runs.
    Running,
    /// Everything is committed.
    Done,
    /// It has stopped, loudly.
    Halted(String),
}

/// How the engine reaches a worker.
#[derive(Debug, Clone)]
pub struct WorkerHandle {
    /// Its process.
    pub process: ProcessId,
    /// Its main task.
    pub task: TaskId,
    /// What it was told.
    pub inbox: Rc<RefCell<VecDeque<Command>>>,
}

/// A job.
#[derive(Debug)]
pub struct EngineJob {
    /// Its number.
    pub number: u64,
    /// The name of its sink.
    pub sink_name: String,
    /// What the engine knows.
    pub state: RefCell<EngineState>,
}

/// What the engine knows.
#[derive(Debug)]
pub struct EngineState {
    /// Where it stands.
    pub status: Status,
    /// Completed checkpoints, oldest first.
    pub retained: Vec<Checkpoint>,
    /// The attempt that counts.
    pub attempt: u64,
    /// Workers of that attempt.
    pub workers: Vec<WorkerHandle>,
    /// Workers of earlier ones that may live on.
    pub zombies: Vec<ProcessId>,
    /// Whether any attempt lived on after it was given up.
    pub had_zombies: bool,
    /// Whether it was ever restored from anything but the newest checkpoint.
    pub was_rewound: bool,
    reports: VecDeque<(u64, u64, Report)>,
    next_checkpoint: u64,
    parallelism: u64,
    has_completed: bool,
    master: Option<TaskId>,
}

impl EngineJob {
    /// A job that has not started.
    pub fn new(number: u64) -> Rc<Self> {
        let state = EngineState {
            status: Status::Running,
            retained: Vec::new(),
            attempt: 0,
            workers: Vec::new(),
            zombies: Vec::new(),
            had_zombies: false,
            was_rewound: false,
            reports: VecDeque::new(),
            next_checkpoint: 1,
            parallelism: 0,
            has_completed: false,
            master: None,
        };
        Rc::new(Self { number, sink_name: format!("j{number}"), state: RefCell::new(state) })
    }

    /// A worker reports.
    pub fn report(&self, world: &World, attempt: u64, index: u64, report: Report) {
        let mut state = self.state.borrow_mut();
        state.reports.push_back((attempt, index, report));
        if let Some(master) = state.master {
            world.wake(master);
        }
    }

    /// Whether this attempt, restored from this checkpoint, is the one that counts.
    pub fn is_current(&self, attempt: u64, restored: Option<u64>) -> bool {
        let state = self.state.borrow();
        state.attempt == attempt && state.retained.last().map(|c| c.id) == restored
    }

    fn halt(&self, why: String) {
        self.state.borrow_mut().status = Status::Halted(why);
    }
}

/// Starts the engine of a job.
pub fn start(world: &Rc<World>, job: &Rc<EngineJob>) {
    let proc = world.scheduler.borrow_mut().new_process();
    let (w, j) = (world.clone(), job.clone());
    let task = world.spawn(proc, async move { run(&w, &j).await });
    job.state.borrow_mut().master = Some(task);
}

/// How an attempt ended.
enum End {
    Done,
    Failed(Option<Failure>),
}

async fn run(world: &Rc<World>, job: &Rc<EngineJob>) {
    let mut older = false;
    loop {
        let restored = choose(world, job, older);
        let newest = job.state.borrow().retained.last().map(|c| c.id);
        let is_rewind = restored.as_ref().map(|c| c.id) != newest;
        job.state.borrow_mut().was_rewound |= is_rewind;
        launch(world, job, restored.as_ref());
        let process_faults = u64::from(world.mix.process_faults);
        if world.draw_fault(60 * process_faults) {
            // Two starts at once: the first one lives on.
            abandon(world, job, true);
            world.hit_probe(Probe::ZombieAttempt);
            continue;
        }
        let end = attempt(world, job, is_rewind.then(|| restored.as_ref().map(|c| c.id))).await;
        match end {
            End::Done => {
                job.state.borrow_mut().status = Status::Done;
                abandon(world, job, false);
                return;
            }
            End::Failed(failure) => {
                older = is_rewind && !failure.as_ref().is_some_and(is_refused_rewind);
                let zombie = world.draw_fault(300 * process_faults);
                world.probes.borrow_mut().add(Probe::ZombieAttempt, u64::from(zombie));
                abandon(world, job, zombie);
                if let Some(why) = failure.and_then(|f| judge(world, job, &f, is_rewind)) {
                    world.trace(|| format!("job {} halts: {why}", job.sink_name));
                    world.hit_probe(Probe::JobHalted);
                    job.halt(why);
                    return;
                }
            }
        }
        world.hit_probe(Probe::JobRestarted);
        let pause = world.draw(|rng| rng.between(1, 40));
        world.sleep(pause).await;
    }
}

/// The checkpoint to restore: the newest, or by an operator's order an older one, or none.
fn choose(world: &World, job: &EngineJob, older: bool) -> Option<Checkpoint> {
    let state = job.state.borrow();
    let newest = state.retained.last().cloned();
    if older || (world.mix.rewinds && world.draw_fault(150)) {
        let among = state.retained.len() as u64 + 1;
        let index = world.draw(|rng| rng.below(among)) as usize;
        return state.retained.get(index).cloned();
    }
    newest
}

fn launch(world: &Rc<World>, job: &Rc<EngineJob>, restored: Option<&Checkpoint>) {
    let parallelism = world.draw(|rng| rng.between(1, 3));
    let (attempt, first_start) = {
        let mut state = job.state.borrow_mut();
        state.attempt += 1;
        state.reports.clear();
        if state.parallelism != 0 && state.parallelism != parallelism {
            world.hit_probe(Probe::JobRescaled);
        }
        state.parallelism = parallelism;
        (state.attempt, !state.has_completed)
    };
    let mut elements: Vec<Vec<Element>> = vec![Vec::new(); parallelism as usize];
    for element in restored.into_iter().flat_map(|c| &c.elements) {
        // An engine may give a handle to any worker.
        let index = world.draw(|rng| rng.below(parallelism)) as usize;
        elements[index].push(element.clone());
    }
    let mut links = Vec::new();
    for (index, elements) in (0..parallelism).zip(elements) {
        let positions = (0..PARTITIONS)
            .filter(|p| p % parallelism == index)
            .map(|p| (p, restored.and_then(|c| c.positions.get(&p)).copied().unwrap_or_default()));
        let start = worker::WorkerConfig {
            attempt,
            assignment: Place::new(index as u32, parallelism as u32).unwrap(),
            restored: restored.map(|c| c.id),
            is_first_start: first_start,
            elements,
            positions: positions.collect(),
        };
        links.push(worker::spawn(world, job, start));
    }
    job.state.borrow_mut().workers = links;
}

/// Leaves an attempt: its workers are killed, told to close, or live on as zombies.
fn abandon(world: &World, job: &EngineJob, as_zombies: bool) {
    let links = std::mem::take(&mut job.state.borrow_mut().workers);
    job.state.borrow_mut().had_zombies |= as_zombies;
    for link in links {
        let closes = world.draw_fault(500);
        if as_zombies || closes {
            job.state.borrow_mut().zombies.push(link.process);
        } else {
            world.kill(link.process);
        }
        if closes && !as_zombies {
            link.inbox.borrow_mut().push_back(Command::Close);
            world.wake(link.task);
        }
    }
}

fn is_refused_rewind(failure: &Failure) -> bool {
    let Failure::Runtime(error) = failure else { return false };
    matches!(**error, RuntimeError::Rewound { .. } | RuntimeError::SinkAhead { .. })
}

/// Why a failure is the end of the job; `None` if another attempt may help. A job may only halt for a reason.
fn judge(world: &World, job: &EngineJob, failure: &Failure, is_rewind: bool) -> Option<String> {
    let state = job.state.borrow();
    let oracle = world.oracle.borrow();
    let is_listed = |client: &ClientName, id: TxnId| {
        let mut listed = state.retained.iter().flat_map(|checkpoint| &checkpoint.elements);
        listed.any(|element| element.client == *client && element.txn_id == id)
    };
    let (why, legitimate) = match failure {
        Failure::Sink | Failure::Superseded => return None,
        Failure::LostBySink(key) => (format!("{key:?} is lost by the sink"), false),
        Failure::Runtime(_) if is_rewind && is_refused_rewind(failure) => return None,
        Failure::Runtime(error) => {
            let legitimate = match &**error {
                RuntimeError::Rewound { .. } | RuntimeError::SinkAhead { .. } => {
                    state.was_rewound || oracle.has_overridden_txn(&job.sink_name)
                }
                RuntimeError::TxnAborted { client, txn_id, .. } if is_listed(client, *txn_id) => {
                    let was_meddled = oracle.was_overridden(&(client.clone(), *txn_id));
                    was_meddled || state.was_rewound || world.mix.prepared_timeouts
                }
                RuntimeError::TxnExpired { client, txn_id } | RuntimeError::TxnNotFound { client, txn_id }
                    if is_listed(client, *txn_id) =>
                {
                    oracle.was_evicted(&(client.clone(), *txn_id))
                }
                RuntimeError::ClientUnknown { .. } => oracle.has_forgotten_client(&job.sink_name),
                // What an attempt that lives on prepares late is in no snapshot.
                RuntimeError::Unnamed { .. } => state.had_zombies || state.was_rewound,
                // What is in no completed checkpoint is written again.
                RuntimeError::TxnAborted { .. }
                | RuntimeError::TxnExpired { .. }
                | RuntimeError::TxnNotFound { .. } => {
                    return None;
                }
                RuntimeError::Fenced { .. }
                | RuntimeError::Coordinator(_)
                | RuntimeError::Contended { .. }
                | RuntimeError::TooManyPrepared { .. } => return None,
                _ => false,
            };
            (error.to_string(), legitimate)
        }
    };
    drop(oracle);
    if !legitimate {
        world.record_violation(|| format!("a job halts only for a reason: {} {why}", job.sink_name));
    }
    Some(why)
}

/// A checkpoint on its way.
struct Pending {
    id: u64,
    parts: BTreeMap<u64, (BTreeMap<u64, u64>, Vec<Element>)>,
    until: u64,
}

async fn attempt(world: &Rc<World>, job: &Rc<EngineJob>, rewind_to: Option<Option<u64>>) -> End {
    let attempt = job.state.borrow().attempt;
    let workers = job.state.borrow().workers.len();
    let interval = world.draw(|rng| rng.between(15, 70));
    let mut opened = 0;
    let mut closing = 0;
    let mut pending: Option<Pending> = None;
    let mut next_at = world.now() + interval;
    let give_up = world.now() + 3000;
    loop {
        while let Some((of, index, report)) = pop(job) {
            if of != attempt {
                continue;
            }
            match report {
                Report::Opened => opened += 1,
                Report::Closed => closing += 1,
                Report::Failed(failure) => return End::Failed(Some(failure)),
                Report::Snapshot(id, positions, elements) => {
                    if let Some(p) = pending.as_mut().filter(|p| p.id == id) {
                        p.parts.insert(index, (positions, elements));
                    }
                }
            }
            if opened == workers {
                // The history beyond a restored checkpoint is given up only now.
                if let Some(to) = rewind_to {
                    forget_beyond(world, job, to);
                }
            }
        }
        if closing == workers {
            return End::Done;
        }
        let dead = job.state.borrow().workers.iter().any(|link| !world.scheduler.borrow().is_alive(link.process));
        if dead || (opened < workers && world.now() > give_up) || world.draw_fault(world.mix.restarts) {
            return End::Failed(None);
        }
        if pending.as_ref().is_some_and(|p| p.parts.len() == workers) {
            if let Some(p) = pending.take() {
                complete(world, job, p);
            }
            next_at = world.now() + interval;
        } else if pending.as_ref().is_some_and(|p| world.now() >= p.until) {
            let id = pending.take().map_or(0, |p| p.id);
            notify(world, job, Command::Aborted(id));
            next_at = world.now() + interval;
        } else if pending.is_none() && opened == workers && closing == 0 && world.now() >= next_at {
            pending = Some(trigger(world, job));
        }
        let wake_at = pending.as_ref().map_or(next_at.max(world.now() + 1), |p| p.until);
        world.park(wake_at.min(world.now() + 100)).await;
    }
}

fn pop(job: &EngineJob) -> Option<(u64, u64, Report)> {
    job.state.borrow_mut().reports.pop_front()
}

fn forget_beyond(world: &World, job: &EngineJob, restored: Option<u64>) {
    let mut state = job.state.borrow_mut();
    let before = state.retained.len();
    state.retained.retain(|c| Some(c.id) <= restored);
    if state.retained.len() < before {
        world.hit_probe(Probe::RewindAccepted);
    }
}

fn trigger(world: &Rc<World>, job: &Rc<EngineJob>) -> Pending {
    let id = {
        let mut state = job.state.borrow_mut();
        state.next_checkpoint += 1;
        state.next_checkpoint - 1
    };
    notify(world, job, Command::Barrier(id));
    Pending { id, parts: BTreeMap::new(), until: world.now() + 500 }
}

fn complete(world: &Rc<World>, job: &Rc<EngineJob>, pending: Pending) {
    let mut checkpoint = Checkpoint { id: pending.id, positions: BTreeMap::new(), elements: Vec::new() };
    for (positions, elements) in pending.parts.into_values() {
        checkpoint.positions.extend(positions);
        checkpoint.elements.extend(elements);
    }
    let id = checkpoint.id;
    let at_end = checkpoint.positions.values().all(|p| *p == world.mix.records);
    let finished = at_end && checkpoint.elements.is_empty();
    world.trace(|| format!("job {} checkpoint {id} complete: {checkpoint:?}", job.sink_name));
    let mut state = job.state.borrow_mut();
    state.retained.push(checkpoint);
    let surplus = state.retained.len().saturating_sub(RETAINED);
    state.retained.drain(..surplus);
    state.has_completed = true;
    drop(state);
    notify(world, job, Command::Completed(id));
    if finished {
        notify(world, job, Command::Close);
    }
}

/// Tells the workers of the attempt; notifications get lost, come late, twice and out of order, barriers and the
/// order to stop do not.
fn notify(world: &Rc<World>, job: &Rc<EngineJob>, command: Command) {
    let links = job.state.borrow().workers.clone();
    let reliable = matches!(command, Command::Barrier(_) | Command::Close);
    for link in links {
        if reliable {
            // In the order in which they were sent, also by a process that was frozen meanwhile.
            link.inbox.borrow_mut().push_back(command);
            world.wake(link.task);
            continue;
        }
        if world.draw_fault(world.mix.loss) {
            continue;
        }
        let copies = if world.draw_fault(world.mix.duplication) { 2 } else { 1 };
        for _ in 0..copies {
            let late = world.draw_fault(100);
            let delay = if late { world.draw(|rng| rng.between(20, 300)) } else { 0 };
            let (w, to) = (world.clone(), link.clone());
            world.spawn(link.process, async move {
                w.sleep(delay).await;
                to.inbox.borrow_mut().push_back(command);
                w.wake(to.task);
            });
        }
    }
}
