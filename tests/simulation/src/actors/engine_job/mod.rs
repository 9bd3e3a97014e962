//! A job under a checkpointing engine such as Flink. This file is the engine. It never fails, but its workers do.
//!
//! 1. The engine starts an attempt: a set of workers, restored from a checkpoint.
//! 2. Each worker fences earlier owners, and finishes the transactions that they left ([`recovery`]).
//! 3. The workers write records, and prepare their transactions at each checkpoint barrier ([`worker`]).
//! 4. The engine reports the completed checkpoint ([`messages`]), and the workers commit. That notification may be
//!    lost, duplicated or late.
//! 5. After a failure, the engine starts another attempt. The old workers may keep running as zombies.
//!
//! An attempt normally restores the newest checkpoint. A *rewind* restores an older one, or none. If later output is
//! already committed, a rewind would duplicate it, so the SDK must reject the rewind.
//!
//! If no further attempt can succeed, the job *halts*. That is a violation, which fails the simulation run, unless an
//! earlier event justifies it. `halt_reason` lists these cases.
//!
//! `world.draw_fault(n)` is true with a probability of n in 1,000. `world.mix` is the run's random configuration, which
//! enables the kinds of fault. `world.hit_probe` counts a rare path for the coverage report.

pub mod messages;
pub mod recovery;
pub mod worker;

use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    rc::Rc,
};

use ratified_protocol::{ClientName, TxnId};
use ratified_runtime::{RuntimeError, Worker as WorkerAssignment};

use self::messages::{Checkpoint, Command, Element, Failure, Report, SourcePositions};
use crate::{
    coverage::probes::Probe,
    invariants::{CheckResult, ensure},
    model::{
        scheduler::{ProcessId, TaskId},
        world::World,
    },
};

/// The number of partitions in each job's source.
pub const PARTITIONS: u64 = 2;
/// The maximum number of workers in one attempt.
pub const MAX_PARALLELISM: u64 = 3;
/// The number of completed checkpoints that the engine keeps.
const RETAINED_CHECKPOINTS: usize = 3;
/// How long the engine waits for all workers of an attempt to finish their recovery.
const OPEN_TIMEOUT_MS: u64 = 3000;
/// How long the engine waits for all snapshots of a checkpoint.
const CHECKPOINT_TIMEOUT_MS: u64 = 500;

/// The status of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Status {
    /// The job is running or restarting.
    Running,
    /// The job has committed all source records.
    Done,
    /// The job has failed permanently, with this message.
    Halted(String),
}

/// The engine's handle to one worker.
#[derive(Debug, Clone)]
pub struct WorkerHandle {
    /// The worker's process.
    pub process: ProcessId,
    /// The task that reads the inbox.
    pub task: TaskId,
    /// The commands that the worker has not yet handled.
    pub inbox: Rc<RefCell<VecDeque<Command>>>,
}

impl WorkerHandle {
    /// Adds a command to the inbox and wakes the worker.
    fn deliver(&self, world: &World, command: Command) {
        self.inbox.borrow_mut().push_back(command);
        world.wake(self.task);
    }
}

/// One job, shared by its engine and its workers.
#[derive(Debug)]
pub struct EngineJob {
    /// The job's number, from 0.
    pub number: u64,
    /// The name of the job's sink. The worker with index `i` begins its transactions as the *client* `{sink_name}.{i}`,
    /// which is like a Kafka transactional id.
    pub sink_name: String,
    /// The engine's state.
    pub state: RefCell<EngineState>,
}

/// The engine's state, which survives all attempts.
#[derive(Debug)]
pub struct EngineState {
    /// The job's status.
    pub status: Status,
    /// The retained completed checkpoints, oldest first.
    pub checkpoints: Vec<Checkpoint>,
    /// The number of the current attempt.
    pub attempt: u64,
    /// The workers of the current attempt.
    pub workers: Vec<WorkerHandle>,
    /// The workers of earlier attempts that were not killed, and may still be running.
    pub zombies: Vec<ProcessId>,
    /// Whether the engine ever abandoned an attempt without killing or closing its workers.
    pub had_zombies: bool,
    /// Whether any attempt was a rewind.
    pub was_rewound: bool,
    /// Whether the current attempt is a rewind that some of its workers have not accepted.
    is_rewinding: bool,
    /// The last checkpoint that the current attempt has completed.
    completed_in_attempt: Option<u64>,
    /// The reports that the engine has not yet handled.
    reports: VecDeque<QueuedReport>,
    next_checkpoint_id: u64,
    /// The number of workers in the current attempt, or 0 before the first.
    parallelism: u64,
    has_completed_checkpoint: bool,
    engine_task: Option<TaskId>,
}

impl EngineState {
    fn newest_checkpoint_id(&self) -> Option<u64> {
        self.checkpoints.last().map(|checkpoint| checkpoint.id)
    }

    /// Notes that a new attempt restores this checkpoint.
    fn note_restore(&mut self, restored_id: Option<u64>) {
        self.is_rewinding = restored_id != self.newest_checkpoint_id();
        self.was_rewound |= self.is_rewinding;
        self.completed_in_attempt = None;
    }

    /// Checks the engine itself. If it lost a completed checkpoint, the job would halt, and a halted job's output is
    /// not checked.
    fn check_newest_checkpoint(&self) -> CheckResult {
        let Some(completed) = self.completed_in_attempt else { return Ok(()) };
        let newest = self.newest_checkpoint_id();
        ensure(newest == Some(completed), || {
            format!("the engine keeps its last completed checkpoint: it is {completed}, not {newest:?}")
        })
    }
}

/// A report with its sender.
#[derive(Debug)]
struct QueuedReport {
    attempt: u64,
    worker_index: u64,
    report: Report,
}

impl EngineJob {
    /// Creates the job `j{number}` without starting it.
    pub fn new(number: u64) -> Rc<Self> {
        let state = EngineState {
            status: Status::Running,
            checkpoints: Vec::new(),
            attempt: 0,
            workers: Vec::new(),
            zombies: Vec::new(),
            had_zombies: false,
            was_rewound: false,
            is_rewinding: false,
            completed_in_attempt: None,
            reports: VecDeque::new(),
            next_checkpoint_id: 1,
            parallelism: 0,
            has_completed_checkpoint: false,
            engine_task: None,
        };
        Rc::new(Self { number, sink_name: format!("j{number}"), state: RefCell::new(state) })
    }

    /// Queues a worker's report and wakes the engine.
    pub fn report(&self, world: &World, attempt: u64, worker_index: u64, report: Report) {
        let mut state = self.state.borrow_mut();
        state.reports.push_back(QueuedReport { attempt, worker_index, report });
        if let Some(engine_task) = state.engine_task {
            world.wake(engine_task);
        }
    }

    /// Returns whether `attempt` is the current attempt, and `restored` is the newest checkpoint.
    pub fn is_current(&self, attempt: u64, restored: Option<u64>) -> bool {
        let state = self.state.borrow();
        state.attempt == attempt && state.newest_checkpoint_id() == restored
    }

    fn pop_report(&self) -> Option<QueuedReport> {
        self.state.borrow_mut().reports.pop_front()
    }

    fn has_killed_worker(&self, world: &World) -> bool {
        self.state.borrow().workers.iter().any(|worker| !world.scheduler.borrow().is_alive(worker.process))
    }
}

/// Starts a job's engine.
pub fn start(world: &Rc<World>, job: &Rc<EngineJob>) {
    let process = world.new_process();
    let task = world.spawn(process, run_engine(world.clone(), job.clone()));
    job.state.borrow_mut().engine_task = Some(task);
}

/// How an attempt ended.
enum AttemptResult {
    /// All workers closed at the end of the source.
    Done,
    /// A worker reported this failure. `None` means that a worker was killed or opened too slowly, or that the engine
    /// restarted the job at random.
    Failed(Option<Failure>),
}

/// Runs one attempt after another, until the job finishes or halts.
async fn run_engine(world: Rc<World>, job: Rc<EngineJob>) {
    let mut retry_rewind = false;
    loop {
        let restored = choose_checkpoint(&world, &job, retry_rewind);
        let restored_id = restored.as_ref().map(|checkpoint| checkpoint.id);
        job.state.borrow_mut().note_restore(restored_id);
        start_workers(&world, &job, restored.as_ref());
        if world.mix.process_faults && world.draw_fault(60) {
            // The engine starts the job twice, and the workers of the first start keep running.
            abandon_as_zombies(&world, &job);
            continue;
        }

        let result = run_attempt(&world, &job, restored_id).await;
        world.check(job.state.borrow().check_newest_checkpoint());
        let AttemptResult::Failed(failure) = result else {
            job.state.borrow_mut().status = Status::Done;
            stop_workers(&world, &job);
            return;
        };
        // Once all workers have accepted the restored checkpoint, the attempt is an ordinary one.
        let is_rewind = job.state.borrow().is_rewinding;
        // Decide whether the next attempt tries a rewind again, from a newly drawn checkpoint. It does if this rewind
        // failed for an unrelated reason, such as a killed worker. If the SDK rejected the rewind, the engine gives it
        // up.
        retry_rewind = is_rewind && !failure.as_ref().is_some_and(is_rewind_rejection);
        if world.mix.process_faults && world.draw_fault(300) {
            abandon_as_zombies(&world, &job);
        } else {
            stop_workers(&world, &job);
        }
        if let Some(failure) = failure
            && let Some(reason) = halt_reason(&world, &job, &failure, is_rewind)
        {
            world.trace(|| format!("job {} halts: {reason}", job.sink_name));
            world.hit_probe(Probe::JobHalted);
            job.state.borrow_mut().status = Status::Halted(reason);
            return;
        }
        world.hit_probe(Probe::JobRestarted);
        let pause = world.draw(|rng| rng.between(1, 40));
        world.sleep(pause).await;
    }
}

/// Returns the checkpoint to restore, or `None` to start from the beginning. This is usually the newest checkpoint,
/// but a simulated operator may pick any retained one, or none.
fn choose_checkpoint(world: &World, job: &EngineJob, retry_rewind: bool) -> Option<Checkpoint> {
    let state = job.state.borrow();
    if retry_rewind || (world.mix.rewinds && world.draw_fault(150)) {
        // The last of the choices is past the end of the list. It yields `None`, a start from the beginning.
        let choices = state.checkpoints.len() as u64 + 1;
        let index = world.draw(|rng| rng.below(choices)) as usize;
        return state.checkpoints.get(index).cloned();
    }
    state.checkpoints.last().cloned()
}

/// Begins a new attempt with a random number of workers, and distributes the restored checkpoint among them.
fn start_workers(world: &Rc<World>, job: &Rc<EngineJob>, restored: Option<&Checkpoint>) {
    let parallelism = world.draw(|rng| rng.between(1, MAX_PARALLELISM));
    let mut state = job.state.borrow_mut();
    state.attempt += 1;
    state.reports.clear();
    if state.parallelism != 0 && state.parallelism != parallelism {
        world.hit_probe(Probe::JobRescaled);
    }
    state.parallelism = parallelism;
    let attempt = state.attempt;
    let is_first_start = !state.has_completed_checkpoint;
    drop(state);

    // Distribute the checkpoint's unfinished transactions (its elements) among the workers.
    let mut elements_by_worker: Vec<Vec<Element>> = vec![Vec::new(); parallelism as usize];
    if let Some(checkpoint) = restored {
        for element in &checkpoint.elements {
            // An engine may assign a restored transaction to any worker.
            let index = world.draw(|rng| rng.below(parallelism)) as usize;
            elements_by_worker[index].push(element.clone());
        }
    }
    // Start the workers. The source partitions are assigned round-robin, each with its offset in the checkpoint.
    let restored_position =
        |partition| restored.and_then(|checkpoint| checkpoint.positions.get(&partition)).copied().unwrap_or_default();
    let mut workers = Vec::new();
    for (index, elements) in (0..parallelism).zip(elements_by_worker) {
        let partitions = (0..PARTITIONS).filter(|partition| partition % parallelism == index);
        let config = worker::WorkerConfig {
            attempt,
            assignment: WorkerAssignment::new(index as u32, parallelism as u32).unwrap(),
            restored: restored.map(|checkpoint| checkpoint.id),
            is_first_start,
            elements,
            positions: partitions.map(|partition| (partition, restored_position(partition))).collect(),
        };
        workers.push(worker::spawn(world, job, config));
    }
    job.state.borrow_mut().workers = workers;
}

/// Ends the current attempt. Each worker is either killed or sent [`Command::Close`].
fn stop_workers(world: &World, job: &EngineJob) {
    let workers = std::mem::take(&mut job.state.borrow_mut().workers);
    for worker in workers {
        let closes_gracefully = world.draw_fault(500);
        if closes_gracefully {
            // The worker keeps running until it handles the command. List it as a zombie, so that the simulation kills
            // it when the faults stop.
            job.state.borrow_mut().zombies.push(worker.process);
            worker.deliver(world, Command::Close);
        } else {
            world.kill(worker.process);
        }
    }
}

/// Ends the current attempt, but leaves its workers running.
fn abandon_as_zombies(world: &World, job: &EngineJob) {
    world.hit_probe(Probe::ZombieAttempt);
    let mut state = job.state.borrow_mut();
    state.had_zombies = true;
    for worker in std::mem::take(&mut state.workers) {
        // The result is unused. Removing the draw would shift all later random numbers, and change the runs of the
        // regression seeds.
        world.draw_fault(500);
        state.zombies.push(worker.process);
    }
}

/// Returns whether the SDK rejected the restored checkpoint because the committed output is ahead of it.
fn is_rewind_rejection(failure: &Failure) -> bool {
    let Failure::Runtime(error) = failure else { return false };
    matches!(**error, RuntimeError::Rewound { .. } | RuntimeError::SinkAhead { .. })
}

/// Returns why a failure halts the job, or `None` if another attempt may succeed. A halt is a violation unless an
/// event of this run justifies it, such as a rewind or an operator action.
fn halt_reason(world: &World, job: &EngineJob, failure: &Failure, is_rewind: bool) -> Option<String> {
    let state = job.state.borrow();
    // The oracle, the simulation's reference model, remembers the events that justify a halt.
    let oracle = world.oracle.borrow();
    let is_checkpointed = |client: &ClientName, id: TxnId| {
        let mut elements = state.checkpoints.iter().flat_map(|checkpoint| &checkpoint.elements);
        elements.any(|element| element.client == *client && element.txn_id == id)
    };
    let (reason, is_justified) = match failure {
        // A write to the sink failed, or a newer worker fenced this one. Another attempt may succeed.
        Failure::Sink | Failure::Superseded => return None,
        // The sink has lost the records of a committed transaction. Nothing justifies that.
        Failure::LostBySink(key) => (format!("{key:?} is lost by the sink"), false),
        // The SDK has correctly rejected a rewind. The next attempt can still restore the newest checkpoint.
        Failure::Runtime(_) if is_rewind && is_rewind_rejection(failure) => return None,
        Failure::Runtime(error) => {
            let is_justified = match &**error {
                // The committed output is ahead of even the newest checkpoint, so no checkpoint can be restored. An
                // earlier rewind can cause this. So can an *overridden* transaction: one that was decided against the
                // current attempt's will, by an operator or by a worker of an outdated attempt.
                RuntimeError::Rewound { .. } | RuntimeError::SinkAhead { .. } => {
                    state.was_rewound || oracle.has_overridden_txn(&job.sink_name)
                }
                // A completed checkpoint lists a transaction that has aborted, so its records are lost. That is
                // justified if the transaction was overridden, if the job was rewound, or if this run lets prepared
                // transactions time out.
                RuntimeError::TxnAborted { client, txn_id, .. } if is_checkpointed(client, *txn_id) => {
                    let was_overridden = oracle.was_overridden(&(client.clone(), *txn_id));
                    was_overridden || state.was_rewound || world.mix.prepared_timeouts
                }
                // A completed checkpoint lists a transaction that the coordinator does not know. That is justified only
                // if its outcome was removed (*evicted*) under the retention limits.
                RuntimeError::TxnExpired { client, txn_id } | RuntimeError::TxnNotFound { client, txn_id }
                    if is_checkpointed(client, *txn_id) =>
                {
                    oracle.was_evicted(&(client.clone(), *txn_id))
                }
                // A client can be unknown only if it was deleted (*forgotten*), by an operator or for being idle.
                RuntimeError::ClientUnknown { .. } => oracle.has_forgotten_client(&job.sink_name),
                // The coordinator has a prepared transaction that the restored checkpoint should list, but does not. A
                // zombie that prepares late can leave one behind, and so can a rewind.
                RuntimeError::Unnamed { .. } => state.had_zombies || state.was_rewound,
                // No completed checkpoint lists the transaction, so the next attempt writes its records again.
                RuntimeError::TxnAborted { .. }
                | RuntimeError::TxnExpired { .. }
                | RuntimeError::TxnNotFound { .. } => {
                    return None;
                }
                // These errors are temporary: a newer owner took the client, a call to the coordinator failed, recovery
                // kept racing with another process, or too many checkpoints were incomplete.
                RuntimeError::Fenced { .. }
                | RuntimeError::Coordinator(_)
                | RuntimeError::Contended { .. }
                | RuntimeError::TooManyPrepared { .. } => return None,
                _ => false,
            };
            (error.to_string(), is_justified)
        }
    };
    drop(oracle);
    if !is_justified {
        world.record_violation(|| format!("a job halts only for a reason: {} {reason}", job.sink_name));
    }
    Some(reason)
}

/// A checkpoint that waits for the workers' snapshots.
struct PendingCheckpoint {
    id: u64,
    /// The snapshots received so far, by worker index.
    snapshots: BTreeMap<u64, (SourcePositions, Vec<Element>)>,
    deadline: u64,
}

/// Handles the workers' reports and takes periodic checkpoints, until the attempt ends.
async fn run_attempt(world: &Rc<World>, job: &Rc<EngineJob>, restored_id: Option<u64>) -> AttemptResult {
    let current_attempt = job.state.borrow().attempt;
    let worker_count = job.state.borrow().workers.len();
    let checkpoint_interval = world.draw(|rng| rng.between(15, 70));
    let mut opened_count = 0;
    let mut closed_count = 0;
    let mut pending: Option<PendingCheckpoint> = None;
    let mut next_checkpoint_at = world.now() + checkpoint_interval;
    let open_deadline = world.now() + OPEN_TIMEOUT_MS;
    loop {
        while let Some(QueuedReport { attempt, worker_index, report }) = job.pop_report() {
            // Ignore the reports of workers from earlier attempts.
            if attempt != current_attempt {
                continue;
            }
            match report {
                Report::Opened => opened_count += 1,
                Report::Closed => closed_count += 1,
                Report::Failed(failure) => return AttemptResult::Failed(Some(failure)),
                Report::Snapshot(id, positions, elements) => {
                    if let Some(checkpoint) = &mut pending
                        && checkpoint.id == id
                    {
                        checkpoint.snapshots.insert(worker_index, (positions, elements));
                    }
                }
            }
            // A worker reports `Opened` only if the SDK has accepted the restored checkpoint. Once all workers have,
            // the rewind has taken effect, and the checkpoints after the restored one are obsolete.
            if job.state.borrow().is_rewinding && opened_count == worker_count {
                finish_rewind(world, job, restored_id);
            }
        }
        // All reports are handled. End the attempt if it has finished or failed.
        if closed_count == worker_count {
            return AttemptResult::Done;
        }
        let has_open_timed_out = opened_count < worker_count && world.now() > open_deadline;
        if job.has_killed_worker(world) || has_open_timed_out || world.draw_fault(world.mix.restarts) {
            return AttemptResult::Failed(None);
        }

        // Complete the pending checkpoint, abort it after its timeout, or start the next one.
        let are_all_running = opened_count == worker_count && closed_count == 0;
        if let Some(checkpoint) = pending.take_if(|checkpoint| checkpoint.snapshots.len() == worker_count) {
            complete_checkpoint(world, job, checkpoint);
            next_checkpoint_at = world.now() + checkpoint_interval;
        } else if let Some(checkpoint) = pending.take_if(|checkpoint| world.now() >= checkpoint.deadline) {
            notify_workers(world, job, Command::Aborted(checkpoint.id));
            next_checkpoint_at = world.now() + checkpoint_interval;
        } else if pending.is_none() && are_all_running && world.now() >= next_checkpoint_at {
            pending = Some(trigger_checkpoint(world, job));
        }
        let wake_at = match &pending {
            Some(checkpoint) => checkpoint.deadline,
            None => next_checkpoint_at.max(world.now() + 1),
        };
        // A killed worker sends no report, so the engine also wakes up periodically.
        world.park(wake_at.min(world.now() + 100)).await;
    }
}

/// Discards the checkpoints that are newer than `restored_id`, or all of them if that is `None`.
fn finish_rewind(world: &World, job: &EngineJob, restored_id: Option<u64>) {
    let mut state = job.state.borrow_mut();
    state.checkpoints.retain(|checkpoint| Some(checkpoint.id) <= restored_id);
    state.is_rewinding = false;
    world.hit_probe(Probe::RewindAccepted);
}

/// Starts the next checkpoint by sending a barrier to every worker.
fn trigger_checkpoint(world: &Rc<World>, job: &Rc<EngineJob>) -> PendingCheckpoint {
    let id = job.state.borrow().next_checkpoint_id;
    job.state.borrow_mut().next_checkpoint_id += 1;
    notify_workers(world, job, Command::Barrier(id));
    PendingCheckpoint { id, snapshots: BTreeMap::new(), deadline: world.now() + CHECKPOINT_TIMEOUT_MS }
}

/// Stores a checkpoint and notifies the workers. It also closes them if the job is finished: the checkpoint is at the
/// end of the source, and lists no unfinished transaction.
fn complete_checkpoint(world: &Rc<World>, job: &Rc<EngineJob>, pending: PendingCheckpoint) {
    let id = pending.id;
    let mut checkpoint = Checkpoint { id, positions: BTreeMap::new(), elements: Vec::new() };
    for (positions, elements) in pending.snapshots.into_values() {
        checkpoint.positions.extend(positions);
        checkpoint.elements.extend(elements);
    }
    let is_source_exhausted = checkpoint.positions.values().all(|position| *position == world.mix.records);
    let is_job_finished = is_source_exhausted && checkpoint.elements.is_empty();
    world.trace(|| format!("job {} checkpoint {id} complete: {checkpoint:?}", job.sink_name));
    let mut state = job.state.borrow_mut();
    state.checkpoints.push(checkpoint);
    let surplus = state.checkpoints.len().saturating_sub(RETAINED_CHECKPOINTS);
    state.checkpoints.drain(..surplus);
    state.has_completed_checkpoint = true;
    state.completed_in_attempt = Some(id);
    drop(state);
    notify_workers(world, job, Command::Completed(id));
    if is_job_finished {
        notify_workers(world, job, Command::Close);
    }
}

/// Sends a command to every worker of the current attempt. `Barrier` and `Close` arrive once and in order, even at a
/// frozen worker. `Completed` and `Aborted` may be lost, duplicated, delayed and reordered.
fn notify_workers(world: &Rc<World>, job: &Rc<EngineJob>, command: Command) {
    let workers = job.state.borrow().workers.clone();
    let is_reliable = matches!(command, Command::Barrier(_) | Command::Close);
    // Deliver a reliable command at once. Otherwise drop it, or send one or two copies that may each be late.
    for worker in workers {
        if is_reliable {
            worker.deliver(world, command);
            continue;
        }
        if world.draw_fault(world.mix.loss) {
            continue;
        }
        let copies = if world.draw_fault(world.mix.duplication) { 2 } else { 1 };
        for _ in 0..copies {
            let is_late = world.draw_fault(100);
            let delay = if is_late { world.draw(|rng| rng.between(20, 300)) } else { 0 };
            world.spawn(worker.process, deliver_after_delay(world.clone(), worker.clone(), command, delay));
        }
    }
}

async fn deliver_after_delay(world: Rc<World>, worker: WorkerHandle, command: Command, delay: u64) {
    world.sleep(delay).await;
    worker.deliver(&world, command);
}
