//! A simulated job without a checkpointing engine. Each commit stores the job's source position in the coordinator.
//!
//! A supervisor runs one instance of the job after another. Each instance does the following:
//!
//! 1. It opens the job's *client*, which is like a Kafka transactional id. That raises the client's epoch, and fences
//!    earlier instances. It then finishes the transactions that they left.
//! 2. It resumes the source at the position in the last commit.
//! 3. It begins a transaction, and *stages* a few records: it writes them to the sink, where they are not yet visible.
//! 4. It commits at the coordinator, without a prepare. One durable write stores the decision and the new position.
//! 5. It publishes the records in the sink, acknowledges the outcome, and continues with step 3.
//!
//! In some runs, a job also writes to a database, the [`Destination`], whose own commit then decides each outcome.
//! [`direct_commit`] replaces step 4 for such a job.
//!
//! The SDK's real `spi::rules` makes the decisions, and this file simulates the I/O. Each `has_defect` branch is a
//! planted defect that the simulation must detect, and `hit_probe` counts a rare path for coverage.

pub mod direct_commit;

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};

use ratified_core::{MachineResponse, Request, TxnCall};
use ratified_protocol::{ClientName, CommitRequest, Epoch, OpenRequest, OpenResponse, Outcome, TxnId, TxnState};
use ratified_runtime::{
    RuntimeError,
    spi::{
        Slot,
        rules::{
            Acked, CommitStep, OwnedClient, Progress, RecoveryInput, RecoveryRules, RecoveryStep, check_sink,
            interpret_abort, interpret_ack, interpret_client_response, interpret_txn_response, newest_known_id, plan,
            unfinished_states,
        },
    },
};

use self::direct_commit::Destination;
use super::{CallError, abort, ack_as_own_sink, begin, client_name, engine_job::worker::RETRY_TIMEOUT_MS, txn_request};
use crate::{
    coverage::probes::Probe,
    defects::model_defect::ModelDefect,
    invariants::TxnKey,
    model::{
        scheduler::{ProcessId, TaskId},
        sink::{CommitResult, Row},
        world::World,
    },
};

/// The state that all instances of a job share with their supervisor.
#[derive(Debug)]
pub struct SelfCheckpointingJob {
    pub(crate) number: u64,
    pub(crate) client: ClientName,
    /// The database that decides each outcome, if the job uses direct commit. The job still writes to the world's sink.
    pub(crate) destination: Option<Rc<Destination>>,
    /// `None` while the job runs, `Some(None)` once it has finished, and `Some(Some(reason))` once it has halted.
    pub(crate) ended: RefCell<Option<Option<String>>>,
    /// Whether any instance has opened the client. After that, no instance may create the client again: a new client
    /// has no source position, so the job would write every record a second time.
    has_opened: Cell<bool>,
    /// The instances that the supervisor has replaced without killing them.
    zombies: RefCell<Vec<ProcessId>>,
}

/// Why an instance stopped before the end of its source.
#[derive(Debug)]
pub(super) enum StopReason {
    /// A new instance can continue the job.
    Restart,
    /// The job has failed permanently, with this message.
    Halt(String),
}

/// Creates the job `s{number}` and starts its supervisor.
pub fn start(world: &Rc<World>, number: u64) -> Rc<SelfCheckpointingJob> {
    let job = Rc::new(SelfCheckpointingJob {
        number,
        client: client_name(&format!("s{number}.0")),
        // `world.mix` is the run's random configuration. Only job 0 may use direct commit.
        destination: (world.mix.direct && number == 0).then(Rc::default),
        ended: RefCell::default(),
        has_opened: Cell::new(false),
        zombies: RefCell::default(),
    });
    let process = world.new_process();
    world.spawn(process, supervise(world.clone(), job.clone()));
    job
}

/// Starts a new instance whenever the previous one stops, is killed or is presumed dead, until the job ends.
async fn supervise(world: Rc<World>, job: Rc<SelfCheckpointingJob>) {
    while !job.has_ended() {
        let process = world.new_killable_process();
        let has_stopped = Rc::new(Cell::new(false));
        world.spawn(process, run_instance(world.clone(), job.clone(), has_stopped.clone(), world.current_task()));
        let presume_dead_at = world.now() + world.draw(|rng| rng.between(400, 3000));
        while !has_stopped.get() && world.scheduler.borrow().is_alive(process) {
            world.park(world.now() + 60).await;
            // While faults occur, the supervisor may wrongly presume the instance dead. It starts the next one without
            // killing this one, so two instances run at once.
            if world.now() > presume_dead_at && world.mix.process_faults && !world.is_healed.get() {
                job.zombies.borrow_mut().push(process);
                break;
            }
        }
        world.sleep(5).await;
    }
}

/// Runs one instance, and notifies the supervisor when it stops.
async fn run_instance(
    world: Rc<World>,
    job: Rc<SelfCheckpointingJob>,
    has_stopped: Rc<Cell<bool>>,
    supervisor: TaskId,
) {
    match process_source(&world, &job).await {
        Ok(()) => *job.ended.borrow_mut() = Some(None),
        Err(StopReason::Halt(reason)) => *job.ended.borrow_mut() = Some(Some(reason)),
        Err(StopReason::Restart) => {}
    }
    has_stopped.set(true);
    world.wake(supervisor);
}

/// Recovers, and then commits one transaction after another until the source is exhausted.
async fn process_source(world: &Rc<World>, job: &SelfCheckpointingJob) -> Result<(), StopReason> {
    // Step 1: open the client, and finish the transactions of earlier instances.
    let is_first_start = !job.has_opened.get();
    let opened = open_client(world, job).await?;
    let epoch = opened.epoch;
    let mut newest_id = newest_known_id(&opened);
    if let Some(destination) = &job.destination {
        direct_commit::recover(world, destination, &opened).await?;
    }
    finish_earlier_txns(world, job, &opened, is_first_start).await?;

    // Step 2: resume. The SDK's `Progress` tracks the source position and the checkpoint number of the last commit.
    let resumed = Progress::resumed(opened.last_committed.as_ref());
    let mut progress = resumed.map_err(|error| halt_with_violation(world, job, &error))?;
    if progress.position().is_some() {
        world.hit_probe(Probe::ResumedFromLastCommitted);
    }
    let mut position = committed_position(&progress);
    // Steps 3 to 5, once per transaction. Each id must be greater than the previous one.
    while position < world.mix.records {
        let id = world.new_txn_id([newest_id]);
        newest_id = Some(id);
        position = begin_and_write(world, job, epoch, id, position).await?;
        let key = (job.client.clone(), id);
        let is_committed = commit_with_position(world, job, &key, epoch, &progress, position).await?;
        progress.record_commit(&position.to_be_bytes());
        if is_committed {
            apply_commit(world, job, &key).await?;
        }
    }
    Ok(())
}

/// Decodes the source offset of the last commit. Returns 0 if there is no commit yet.
fn committed_position(progress: &Progress) -> u64 {
    progress.position().and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_be_bytes)
}

/// Finishes the transactions that earlier instances left, by executing the SDK's recovery plan.
async fn finish_earlier_txns(
    world: &Rc<World>,
    job: &SelfCheckpointingJob,
    opened: &OpenResponse,
    is_first_start: bool,
) -> Result<(), StopReason> {
    // Collect the plan's input: the client's transactions at the coordinator, and the ids that the sink has published
    // (`visible`) or only staged.
    let owned = OwnedClient {
        client: job.client.clone(),
        unfinished: unfinished_states(&opened.unfinished),
        // For a direct commit or a sink with claims, the SDK accepts no output that is newer than the last commit.
        newest: opened.last_committed.as_ref().map(|last| last.txn_id),
        visible: Some(world.sink.borrow().visible(&job.client)),
        staged: world.sink.borrow().staged(&job.client),
    };
    let findings = RecoveryInput { owned: vec![owned], ..RecoveryInput::default() };
    // These are the recovery rules for a job that resumes from its last commit, and has no engine's checkpoint.
    let rules = RecoveryRules::LastCommit;
    // `check_sink` fails if the sink has published a transaction that is unknown or must abort.
    let commands = check_sink(&rules, &findings, is_first_start && opened.newest_txn_id.is_none())
        .and_then(|()| plan(&rules, &findings))
        .map_err(|error| stop_after_failed_recovery(world, job, opened.epoch, &error))?;
    // `Apply` and `Remove` finish a transaction that the coordinator has already committed or aborted, respectively.
    for command in commands {
        match command {
            // Defect: the committed rows are not published. The source resumes after them, so they are lost.
            RecoveryStep::Apply(_) if world.has_defect(ModelDefect::OpenSkipsCommitting) => {}
            RecoveryStep::Apply((id, client)) => apply_commit(world, job, &(client, id)).await?,
            RecoveryStep::Remove((id, client)) => apply_abort(world, job, &(client, id)).await?,
            // Only a direct commit prepares, so only such a job can find a prepared transaction to abort.
            RecoveryStep::Abort((id, client)) if job.destination.is_some() => {
                let result = world.call_txn((&client, id), abort(opened.epoch), None).await;
                match interpret_abort(&client, id, result) {
                    // The transaction has aborted.
                    Ok(Some(_)) => apply_abort(world, job, &(client, id)).await?,
                    // Defect: the abort found the transaction committed, but the job keeps the position from before
                    // that commit. It therefore writes the same records again.
                    Ok(None) if world.has_defect(ModelDefect::PositionFromOpen) => {
                        apply_commit(world, job, &(client, id)).await?
                    }
                    // The transaction is committed (`None`), or the client has a newer owner. In both cases the
                    // position must be read again.
                    Ok(None) | Err(_) => return Err(StopReason::Restart),
                }
            }
            // Any other step is a violation: this job has no snapshots, and without direct commit never prepares.
            other => world.record_violation(|| format!("{} has prepared nothing: {other:?}", job.client)),
        }
    }
    Ok(())
}

/// Removes an aborted transaction's staged rows, and acknowledges the abort.
async fn apply_abort(world: &Rc<World>, job: &SelfCheckpointingJob, key: &TxnKey) -> Result<(), StopReason> {
    if let Some(destination) = &job.destination {
        world.check(destination.check_same_outcome(key, Outcome::Aborted));
    }
    let result = world.sink.borrow_mut().abort(key);
    world.check(result);
    acknowledge(world, key, Outcome::Aborted).await
}

/// Handles a failed recovery check. The failure is expected if a newer instance has meanwhile fenced this one: the sink
/// may then hold that instance's transactions, which this one does not know. It is also expected if the client was
/// forgotten, which deletes its last commit, and a delayed `open` has created it again. Otherwise it is a violation.
fn stop_after_failed_recovery(
    world: &World,
    job: &SelfCheckpointingJob,
    epoch: Epoch,
    error: &RuntimeError,
) -> StopReason {
    let is_fenced = world.oracle.borrow().client(&job.client).is_some_and(|client| client.epoch > epoch);
    let was_forgotten = world.oracle.borrow().was_forgotten(&job.client);
    match error {
        _ if is_fenced => StopReason::Restart,
        RuntimeError::SinkAhead { .. } if was_forgotten => StopReason::Halt("its client was forgotten".to_owned()),
        _ => halt_with_violation(world, job, error),
    }
}

/// Halts the job, and records a violation because no injected fault justifies the error.
fn halt_with_violation(world: &World, job: &SelfCheckpointingJob, error: &RuntimeError) -> StopReason {
    world.record_violation(|| format!("{} halts only for a reason: {error}", job.client));
    StopReason::Halt(error.to_string())
}

/// Opens the job's client. The coordinator raises its epoch, which fences earlier instances.
async fn open_client(world: &Rc<World>, job: &SelfCheckpointingJob) -> Result<OpenResponse, StopReason> {
    let request = Request::Open {
        client: job.client.clone(),
        body: OpenRequest {
            incarnation: world.new_incarnation(),
            owner: None,
            create: !job.has_opened.get(),
            generation: None,
            if_epoch: None,
        },
        by: None,
    };
    let result = world.call_with_retries(&request, Some(RETRY_TIMEOUT_MS)).await;
    match interpret_client_response(&job.client, result.map_err(CallError::into_api_error)) {
        Ok(MachineResponse::Open(opened)) => {
            job.has_opened.set(true);
            Ok(*opened)
        }
        // The client can be unknown only if it was deleted (*forgotten*), by an operator or for being idle.
        Err(error @ RuntimeError::ClientUnknown { .. }) => {
            let was_forgotten = world.oracle.borrow().was_forgotten(&job.client);
            if was_forgotten {
                Err(StopReason::Halt("its client was forgotten".to_owned()))
            } else {
                Err(halt_with_violation(world, job, &error))
            }
        }
        _ => Err(StopReason::Restart),
    }
}

/// Begins a transaction, and writes a few records from the source offset `start`. Returns the next offset to read.
async fn begin_and_write(
    world: &Rc<World>,
    job: &SelfCheckpointingJob,
    epoch: Epoch,
    id: TxnId,
    start: u64,
) -> Result<u64, StopReason> {
    // A participant must acknowledge the outcome before the transaction ends. The job's sink is one, so the coordinator
    // keeps the transaction until the sink has applied its outcome. With the defect, the commit ends the transaction at
    // once. If the job then crashes, the next instance does not learn that it must publish the rows.
    let participants =
        if world.has_defect(ModelDefect::NotAParticipant) { Vec::new() } else { vec![(&job.client).into()] };
    // The transaction times out after 300 ms. `false` allows a commit without a prepare.
    let request = txn_request(&job.client, id, begin(epoch, 300, false, participants));
    match world.call_with_retries(&request, Some(RETRY_TIMEOUT_MS)).await {
        Ok(MachineResponse::Txn(_, txn)) if txn.state == TxnState::Open => {}
        _ => return Err(StopReason::Restart),
    }
    let count = world.draw(|rng| rng.between(1, 4));
    let end = (start + count).min(world.mix.records);
    for index in start..end {
        let pause = world.draw(|rng| rng.between(0, 10));
        world.sleep(pause).await;
        if world.draw_fault(world.mix.sink_failure) {
            return Err(StopReason::Restart);
        }
        // All simulated jobs share one sink. Adding 100 to the job number keeps these rows apart from those of the jobs
        // in `engine_job`.
        let row = Row { job: 100 + job.number, partition: 0, index };
        world.sink.borrow_mut().write(&(job.client.clone(), id), &[row]);
    }
    if let Some(destination) = &job.destination {
        destination.write(id, start..end);
    }
    Ok(end)
}

/// Commits the transaction together with the source position. Returns whether the commit is confirmed. Only a planted
/// defect returns `false`, which makes the job continue without a confirmation.
async fn commit_with_position(
    world: &Rc<World>,
    job: &SelfCheckpointingJob,
    key: &TxnKey,
    epoch: Epoch,
    progress: &Progress,
    position: u64,
) -> Result<bool, StopReason> {
    let (client, id) = key;
    // The handle is the data that another instance needs to finish the transaction. This sink needs only the id.
    let handle = Some(id.as_bytes().to_vec());
    // The payload holds the worker's index (`Slot`, always 0 here), the handle and the source position.
    let payload = progress.payload(Slot::new(0), handle, &position.to_be_bytes());
    let commit = CommitRequest {
        epoch: Some(epoch),
        checkpoint_id: Some(progress.checkpoint()),
        payload: payload.map_err(|error| StopReason::Halt(error.to_string()))?,
    };
    if let Some(destination) = &job.destination {
        direct_commit::commit(world, destination, key, commit).await?;
        return Ok(true);
    }
    // Defect: the commit is sent only once. If it is lost, these records are never published. The next commit stores a
    // position after them, so they are not read again either.
    if world.has_defect(ModelDefect::CommitNotAwaited) {
        let response = world.call_once(&txn_request(client, *id, TxnCall::Commit(commit))).await;
        return Ok(matches!(response, Some(MachineResponse::Txn(..))));
    }
    let result = world.call_txn((client, *id), TxnCall::Commit(commit), None).await;
    match interpret_txn_response(client, *id, result) {
        Ok(_) => Ok(true),
        // Defect: the job ignores the rejection and reads on, so this transaction's records are lost.
        Err(_) if world.has_defect(ModelDefect::RejectionIsSuccess) => Ok(false),
        Err(_) => Err(StopReason::Restart),
    }
}

/// Publishes a committed transaction in the sink, and then acknowledges it. The SDK's `CommitStep` names the next step.
async fn apply_commit(world: &Rc<World>, job: &SelfCheckpointingJob, key: &TxnKey) -> Result<(), StopReason> {
    // Defect: the acknowledgement ends the transaction. After a crash before the sink's commit, the next instance does
    // not learn that it must publish the rows.
    if world.has_defect(ModelDefect::AckBeforeSinkCommit) {
        acknowledge(world, key, Outcome::Committed).await?;
    }
    // The coordinator has already decided, so start with publishing (`Apply`), which is not yet acknowledged.
    let mut next_step = CommitStep::Apply(Acked::NotYet);
    loop {
        next_step = match next_step {
            CommitStep::Apply(_) => {
                commit_in_sink(world, job, key).await?;
                next_step.after_apply()
            }
            CommitStep::Acknowledge => {
                acknowledge(world, key, Outcome::Committed).await?;
                CommitStep::Done
            }
            CommitStep::Decide | CommitStep::Done => return Ok(()),
        };
    }
}

/// Makes a transaction's rows visible, and checks that none is lost or duplicated.
async fn commit_in_sink(world: &Rc<World>, job: &SelfCheckpointingJob, key: &TxnKey) -> Result<(), StopReason> {
    let pause = world.draw(|rng| rng.below(8));
    world.sleep(pause).await;
    if let Some(destination) = &job.destination {
        world.check(destination.check_same_outcome(key, Outcome::Committed));
    }
    let result = world.sink.borrow_mut().commit(key);
    let duplicate = world.sink.borrow().find_duplicate();
    if let Some(row) = duplicate {
        world.record_violation(|| format!("every record is visible exactly once: {row:?} is twice"));
    }
    match result {
        Ok(CommitResult::Published) => {}
        Ok(CommitResult::AlreadyPublished) => world.hit_probe(Probe::SinkAlreadyCommitted),
        Err(error) => {
            world.record_violation(|| format!("{}: what was decided is staged or visible: {error}", job.client));
            return Err(StopReason::Halt(error));
        }
    }
    Ok(())
}

/// Notifies the coordinator that the sink has applied the outcome. A rejection is a violation.
async fn acknowledge(world: &Rc<World>, key: &TxnKey, outcome: Outcome) -> Result<(), StopReason> {
    let (client, id) = key;
    let result = world.call_txn((client, *id), ack_as_own_sink(client, outcome), None).await;
    // The message means: the coordinator must accept an acknowledgement of the outcome that it reported.
    if let Err(error) = interpret_ack(result) {
        world.record_violation(|| format!("an ack of the told outcome is taken: {key:?} {outcome} {error}"));
        return Err(StopReason::Restart);
    }
    Ok(())
}

impl SelfCheckpointingJob {
    /// Returns whether the job has finished or halted.
    pub fn has_ended(&self) -> bool {
        self.ended.borrow().is_some()
    }

    /// Returns the name of the job's client.
    pub fn client_name(&self) -> String {
        self.client.to_string()
    }

    /// Returns the instances that were replaced but may still be running.
    pub fn zombies(&self) -> Vec<ProcessId> {
        self.zombies.borrow().clone()
    }
}
