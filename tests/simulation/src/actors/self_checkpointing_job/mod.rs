//! A job without an engine. It commits straight from OPEN, and the commit stores its source position.
//!
//! The SDK's runtime takes the decisions, and this file executes them against the simulated coordinator and sink. A job
//! with a [`Destination`] lets that database decide each outcome instead: see [`direct_commit`].

pub mod direct_commit;

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};

use ratified_core::{Answer, Request, TxnCall};
use ratified_protocol::{ClientName, CommitRequest, Epoch, OpenAnswer, OpenRequest, Outcome, TxnId, TxnState};
use ratified_runtime::{
    RuntimeError, Slot,
    runtime::decide::{
        Acked, Command, Course, Findings, OwnedClient, Progress, Rules, check_sink, newest_of, of_abort, of_ack,
        of_client, of_txn, plan, unfinished_of,
    },
};

use self::direct_commit::Destination;
use super::{CallError, abort, ack_as_own_sink, begin, client_name, engine_job::worker::RETRY_TIMEOUT_MS, txn_request};
use crate::{
    coverage::probes::Probe,
    defects::model_defect::ModelDefect,
    invariants::TxnKey,
    model::{
        scheduler::ProcessId,
        sink::{CommitResult, Row},
        world::World,
    },
};

/// A job that keeps its position in the coordinator.
#[derive(Debug)]
pub struct SelfCheckpointingJob {
    pub(crate) number: u64,
    pub(crate) client: ClientName,
    /// The sink that decides. The world's sink is then the second, staged member.
    pub(crate) destination: Option<Rc<Destination>>,
    /// Why it has stopped for good; `Some(None)` = it is done.
    pub(crate) ended: RefCell<Option<Option<String>>>,
    has_opened: Cell<bool>,
    zombies: RefCell<Vec<ProcessId>>,
}

/// Why an instance stopped.
#[derive(Debug)]
pub(super) enum StopReason {
    /// A new instance may go on.
    Restart,
    /// Nobody may.
    Halt(String),
}

/// Starts the job and whoever restarts it.
pub fn start(world: &Rc<World>, number: u64) -> Rc<SelfCheckpointingJob> {
    let job = Rc::new(SelfCheckpointingJob {
        number,
        client: client_name(&format!("s{number}.0")),
        destination: (world.mix.direct && number == 0).then(Rc::default),
        ended: RefCell::default(),
        has_opened: Cell::new(false),
        zombies: RefCell::default(),
    });
    let proc = world.scheduler.borrow_mut().new_process();
    let (w, j) = (world.clone(), job.clone());
    world.spawn(proc, async move { supervise(&w, &j).await });
    job
}

async fn supervise(world: &Rc<World>, job: &Rc<SelfCheckpointingJob>) {
    while job.ended.borrow().is_none() {
        let proc = world.scheduler.borrow_mut().new_process();
        world.killable.borrow_mut().insert(proc, ());
        let stopped = Rc::new(Cell::new(false));
        let (w, j, s) = (world.clone(), job.clone(), stopped.clone());
        let supervisor = world.current_task();
        world.spawn(proc, async move {
            match run(&w, &j).await {
                Ok(()) => *j.ended.borrow_mut() = Some(None),
                Err(StopReason::Halt(why)) => *j.ended.borrow_mut() = Some(Some(why)),
                Err(StopReason::Restart) => {}
            }
            s.set(true);
            w.wake(supervisor);
        });
        let patience = world.now() + world.draw(|rng| rng.between(400, 3000));
        while !stopped.get() && world.scheduler.borrow().is_alive(proc) {
            world.park(world.now() + 60).await;
            // Taken for dead although it lives: two instances at once.
            if world.now() > patience && world.mix.process_faults && !world.is_healed.get() {
                job.zombies.borrow_mut().push(proc);
                break;
            }
        }
        world.sleep(5).await;
    }
}

async fn run(world: &Rc<World>, job: &SelfCheckpointingJob) -> Result<(), StopReason> {
    let is_first_start = !job.has_opened.get();
    let opened = open(world, job).await?;
    let epoch = opened.epoch;
    let mut newest = newest_of(&opened);
    if let Some(destination) = &job.destination {
        direct_commit::recover(world, destination, &opened).await?;
    }
    finish(world, job, &opened, is_first_start).await?;
    let resumed = Progress::resumed(opened.last_committed.as_ref());
    let mut progress = resumed.map_err(|error| unfounded(world, job, &error))?;
    world.probes.borrow_mut().add(Probe::ResumedFromLastCommitted, u64::from(progress.position().is_some()));
    let mut position = read_to(&progress);
    while position < world.mix.records {
        let id = world.new_txn_id([newest]);
        newest = Some(id);
        position = interval(world, job, epoch, id, position).await?;
        let key = (job.client.clone(), id);
        let is_decided = decide(world, job, &key, epoch, &progress, position).await?;
        progress.decided(&position.to_be_bytes());
        if is_decided {
            apply(world, job, &key).await?;
        }
    }
    Ok(())
}

fn read_to(progress: &Progress) -> u64 {
    progress.position().and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_be_bytes)
}

/// What earlier instances left.
async fn finish(
    world: &Rc<World>,
    job: &SelfCheckpointingJob,
    opened: &OpenAnswer,
    is_first_start: bool,
) -> Result<(), StopReason> {
    let (visible, staged) = {
        let sink = world.sink.borrow();
        (Some(sink.visible(&job.client)), sink.staged(&job.client))
    };
    let unfinished = unfinished_of(&opened.unfinished);
    let owned = OwnedClient { client: job.client.clone(), unfinished, newest: opened.newest_txn_id, visible, staged };
    let findings = Findings { owned: vec![owned], ..Findings::default() };
    let rules = Rules::LastCommit;
    let commands = check_sink(&rules, &findings, is_first_start).and_then(|()| plan(&rules, &findings));
    for command in commands.map_err(|error| refused(world, job, opened.epoch, &error))? {
        match command {
            Command::Apply(_) if world.mix.defect.is(ModelDefect::OpenSkipsCommitting) => {}
            Command::Apply((id, client)) => apply(world, job, &(client, id)).await?,
            Command::Remove((id, client)) => remove(world, job, &(client, id)).await?,
            Command::Abort((id, client)) if job.destination.is_some() => {
                match of_abort(&client, id, world.call_txn((&client, id), abort(opened.epoch), None).await) {
                    Ok(Some(_)) => remove(world, job, &(client, id)).await?,
                    Ok(None) if world.mix.defect.is(ModelDefect::PositionFromOpen) => {
                        apply(world, job, &(client, id)).await?
                    }
                    // It is committed or has a newer owner, so the position must be read again.
                    Ok(None) | Err(_) => return Err(StopReason::Restart),
                }
            }
            other => world.record_violation(|| format!("{} has prepared nothing: {other:?}", job.client)),
        }
    }
    Ok(())
}

async fn remove(world: &Rc<World>, job: &SelfCheckpointingJob, key: &TxnKey) -> Result<(), StopReason> {
    job.destination.iter().for_each(|destination| world.check(destination.check_same_outcome(key, Outcome::Aborted)));
    let aborted = world.sink.borrow_mut().abort(key);
    world.check(aborted);
    acknowledge(world, key, Outcome::Aborted).await
}

/// An owner that was overtaken while it opened finds what its successor has written, and stops; others may only for a reason.
fn refused(world: &World, job: &SelfCheckpointingJob, epoch: Epoch, error: &RuntimeError) -> StopReason {
    let current = world.oracle.borrow().client(&job.client).map(|client| client.epoch);
    if current > Some(epoch) { StopReason::Restart } else { unfounded(world, job, error) }
}

/// A job may stop for good only for a reason.
fn unfounded(world: &World, job: &SelfCheckpointingJob, error: &RuntimeError) -> StopReason {
    world.record_violation(|| format!("{} halts only for a reason: {error}", job.client));
    StopReason::Halt(error.to_string())
}

async fn open(world: &Rc<World>, job: &SelfCheckpointingJob) -> Result<OpenAnswer, StopReason> {
    let request = Request::Open {
        client: job.client.clone(),
        body: OpenRequest {
            incarnation: world.new_incarnation(),
            owner: None,
            create: !job.has_opened.get(),
            generation: None,
        },
        by: None,
    };
    let answer = world.call_with_retries(&request, Some(RETRY_TIMEOUT_MS)).await;
    match of_client(&job.client, answer.map_err(CallError::into_api_error)) {
        Ok(Answer::Open(answer)) => {
            job.has_opened.set(true);
            Ok(*answer)
        }
        Err(error @ RuntimeError::ClientUnknown { .. }) => {
            let forgotten = world.oracle.borrow().was_forgotten(&job.client);
            if forgotten {
                Err(StopReason::Halt("its client was forgotten".to_owned()))
            } else {
                Err(unfounded(world, job, &error))
            }
        }
        _ => Err(StopReason::Restart),
    }
}

/// Begins, writes some rows and flushes. Returns where the source stands then.
async fn interval(
    world: &Rc<World>,
    job: &SelfCheckpointingJob,
    epoch: Epoch,
    id: TxnId,
    from: u64,
) -> Result<u64, StopReason> {
    let absent = world.mix.defect.is(ModelDefect::NotAParticipant);
    let participants = if absent { Vec::new() } else { vec![(&job.client).into()] };
    let request = txn_request(&job.client, id, begin(epoch, 300, false, participants));
    match world.call_with_retries(&request, Some(RETRY_TIMEOUT_MS)).await {
        Ok(Answer::Txn(_, txn)) if txn.state == TxnState::Open => {}
        _ => return Err(StopReason::Restart),
    }
    let to = (from + world.draw(|rng| rng.between(1, 4))).min(world.mix.records);
    for index in from..to {
        let pause = world.draw(|rng| rng.between(0, 10));
        world.sleep(pause).await;
        if world.draw_fault(world.mix.sink_failure) {
            return Err(StopReason::Restart);
        }
        let row = Row { job: 100 + job.number, partition: 0, index };
        world.sink.borrow_mut().write(&(job.client.clone(), id), &[row]);
    }
    job.destination.iter().for_each(|destination| destination.write(id, from..to));
    Ok(to)
}

/// One durable write decides and stores the position. False: a seeded fault reads on without the answer.
async fn decide(
    world: &Rc<World>,
    job: &SelfCheckpointingJob,
    key: &TxnKey,
    epoch: Epoch,
    progress: &Progress,
    position: u64,
) -> Result<bool, StopReason> {
    let handle = Some(key.1.as_bytes().to_vec());
    let payload = progress.payload(Slot::new(0), handle, &position.to_be_bytes());
    let commit = CommitRequest {
        epoch: Some(epoch),
        checkpoint_id: Some(progress.checkpoint()),
        payload: payload.map_err(|error| StopReason::Halt(error.to_string()))?,
    };
    if let Some(destination) = &job.destination {
        return direct_commit::commit(world, destination, key, commit).await.map(|()| true);
    }
    let (client, id) = key;
    if world.mix.defect.is(ModelDefect::CommitNotAwaited) {
        let answer = world.call_once(&txn_request(client, *id, TxnCall::Commit(commit))).await;
        return Ok(matches!(answer, Some(Answer::Txn(..))));
    }
    match of_txn(client, *id, world.call_txn((client, *id), TxnCall::Commit(commit), None).await) {
        Ok(_) => Ok(true),
        Err(_) if world.mix.defect.is(ModelDefect::RejectionIsSuccess) => Ok(false),
        Err(_) => Err(StopReason::Restart),
    }
}

/// What is decided, to its end.
async fn apply(world: &Rc<World>, job: &SelfCheckpointingJob, key: &TxnKey) -> Result<(), StopReason> {
    if world.mix.defect.is(ModelDefect::AckBeforeSinkCommit) {
        acknowledge(world, key, Outcome::Committed).await?;
    }
    let mut course = Course::Apply(Acked::NotYet);
    loop {
        course = match course {
            Course::Apply(_) => {
                sink_commit(world, job, key).await?;
                course.applied()
            }
            Course::Acknowledge => {
                acknowledge(world, key, Outcome::Committed).await?;
                Course::Done
            }
            Course::Decide | Course::Done => return Ok(()),
        };
    }
}

async fn sink_commit(world: &Rc<World>, job: &SelfCheckpointingJob, key: &TxnKey) -> Result<(), StopReason> {
    let pause = world.draw(|rng| rng.below(8));
    world.sleep(pause).await;
    job.destination.iter().for_each(|destination| world.check(destination.check_same_outcome(key, Outcome::Committed)));
    let committed = world.sink.borrow_mut().commit(key);
    let twice = world.sink.borrow().find_duplicate();
    if let Some(row) = twice {
        world.record_violation(|| format!("every record is visible exactly once: {row:?} is twice"));
    }
    match committed {
        Ok(CommitResult::Published) => {}
        Ok(CommitResult::AlreadyPublished) => world.hit_probe(Probe::SinkAlreadyCommitted),
        Err(what) => {
            world.record_violation(|| format!("{}: what was decided is staged or visible: {what}", job.client));
            return Err(StopReason::Halt(what));
        }
    }
    Ok(())
}

async fn acknowledge(world: &Rc<World>, key: &TxnKey, outcome: Outcome) -> Result<(), StopReason> {
    let (client, id) = key;
    of_ack(world.call_txn((client, *id), ack_as_own_sink(client, outcome), None).await).map_err(|error| {
        world.record_violation(|| format!("an ack of the told outcome is taken: {key:?} {outcome} {error}"));
        StopReason::Restart
    })
}

impl SelfCheckpointingJob {
    /// Whether it is done, or has stopped for good.
    pub fn has_ended(&self) -> bool {
        self.ended.borrow().is_some()
    }

    /// The name of its client.
    pub fn client_name(&self) -> String {
        self.client.to_string()
    }

    /// Instances that live on although others took their place.
    pub fn zombies(&self) -> Vec<ProcessId> {
        self.zombies.borrow().clone()
    }
}
