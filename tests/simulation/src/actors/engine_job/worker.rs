//! A worker of a job under an engine. What it does is what the SDK's runtime decides; here it is carried out against the
//! simulated coordinator and sink.

use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    rc::Rc,
};

use ratified_core::TxnCall;
use ratified_protocol::{BeginRequest, CheckpointId, ClientName, Epoch, EpochRequest, Incarnation, Outcome, TxnId};
use ratified_runtime::{
    Barrier, RuntimeError, SinkName, UnnamedPolicy, Worker as Place,
    runtime::decide::{
        Barriers, Course, Endings, KeptAlive, RUN_LABEL, Rules, Share, Unclaimed, of_ack, of_keep_alive, of_txn,
        unclaimed,
    },
};

use super::{
    EngineJob, WorkerHandle,
    messages::{Command, Element, Failure, Report},
    recovery,
};
use crate::{
    actors::{ack_as_own_sink, begin, client_name, commit, handle_payload, participant_name, prepare},
    coverage::probes::Probe,
    defects::model_defect::ModelDefect,
    invariants::TxnKey,
    model::{
        scheduler::TaskId,
        sink::{CommitResult, Row},
        world::World,
    },
};

/// How long open, begin and prepare keep asking.
pub const RETRY_TIMEOUT_MS: u64 = 1500;

/// How often an OPEN transaction is renewed.
const KEEP_ALIVE_MS: u64 = 80;
/// How many transactions may wait for a completed checkpoint.
const MAX_PREPARED: usize = 6;

/// How a worker is started.
#[derive(Debug, Clone)]
pub struct WorkerConfig {
    /// Of which attempt.
    pub attempt: u64,
    /// Which of the workers.
    pub assignment: Place,
    /// The restored checkpoint.
    pub restored: Option<u64>,
    /// Whether unknown clients may be made.
    pub is_first_start: bool,
    /// The handles of the restored checkpoint that this worker was given.
    pub elements: Vec<Element>,
    /// Where its partitions begin.
    pub positions: BTreeMap<u64, u64>,
}

/// What a worker's tasks share.
#[derive(Debug)]
pub struct WorkerState {
    /// The epoch of its own client.
    pub epoch: Epoch,
    /// What is prepared and in no completed checkpoint.
    pub barriers: Barriers<Element>,
    /// What is to be committed.
    endings: Endings<Element>,
    /// What `open` left to whoever has restored its handle.
    pub unclaimed: Vec<TxnKey>,
    /// The transaction being written.
    pub open_txn: Option<TxnId>,
    /// Ids must be drawn above this.
    pub newest_txn_id: Option<TxnId>,
    /// Why nothing goes on.
    pub fatal_error: Option<Failure>,
    committer: Option<TaskId>,
}

/// A worker.
#[derive(Debug)]
pub struct Worker {
    /// Everything.
    pub world: Rc<World>,
    /// Its job.
    pub job: Rc<EngineJob>,
    /// How it was started.
    pub config: WorkerConfig,
    /// Its own client.
    pub client: ClientName,
    /// The name of its sink.
    pub sink_name: SinkName,
    /// How it goes on.
    pub rules: Rules,
    /// Drawn for this open.
    pub incarnation: Incarnation,
    /// What its tasks share.
    pub state: RefCell<WorkerState>,
    inbox: Rc<RefCell<VecDeque<Command>>>,
}

fn rules(world: &World, job: &EngineJob, start: &WorkerConfig) -> Rules {
    Rules::Engine {
        restored: start.restored.map(CheckpointId::new),
        named: start.elements.iter().map(|element| (element.txn_id, element.client.clone())).collect(),
        share: Share::of(start.assignment),
        unnamed: world.mix.unnamed,
        run: Some(job.sink_name.clone()),
        accept_rewind: false,
    }
}

/// Starts a worker in a process of its own.
///
/// # Panics
/// The job's sink has no name.
pub fn spawn(world: &Rc<World>, job: &Rc<EngineJob>, start: WorkerConfig) -> WorkerHandle {
    let proc = world.scheduler.borrow_mut().new_process();
    let inbox = Rc::new(RefCell::new(VecDeque::new()));
    let slot = start.assignment.slot();
    let incarnation = if world.mix.defect.is(ModelDefect::IncarnationPerHost) {
        Incarnation::new(uuid::Uuid::from_u128(1 + u128::from(slot.as_u32())))
    } else {
        world.new_incarnation()
    };
    let restored = start.restored.map(CheckpointId::new);
    let worker = Rc::new(Worker {
        client: client_name(&format!("{}.{}", job.sink_name, slot.as_u32())),
        sink_name: job.sink_name.parse().unwrap(),
        rules: rules(world, job, &start),
        incarnation,
        state: RefCell::new(WorkerState {
            epoch: Epoch::new(0),
            barriers: Barriers::restored(restored, MAX_PREPARED),
            endings: Endings::default(),
            unclaimed: Vec::new(),
            open_txn: None,
            newest_txn_id: None,
            fatal_error: None,
            committer: None,
        }),
        inbox: inbox.clone(),
        world: world.clone(),
        job: job.clone(),
        config: start,
    });
    let task = world.spawn(proc, async move {
        let failure = worker.run().await.err();
        let report = failure.map_or(Report::Closed, Report::Failed);
        worker.world.trace(|| format!("worker {} of attempt {}: {report:?}", worker.client, worker.config.attempt));
        worker.report(report);
    });
    world.killable.borrow_mut().insert(proc, ());
    WorkerHandle { process: proc, task, inbox }
}

impl Worker {
    /// Tells the engine.
    pub fn report(&self, report: Report) {
        self.job.report(&self.world, self.config.attempt, self.config.assignment.slot().as_u32().into(), report);
    }

    fn has(&self, fault: ModelDefect) -> bool {
        self.world.mix.defect.is(fault)
    }

    async fn run(self: &Rc<Self>) -> Result<(), Failure> {
        // Some start late, perhaps after the attempt was given up.
        let late = self.world.draw_fault(50);
        let wait = self.world.draw(|rng| if late { rng.between(50, 900) } else { rng.below(5) });
        self.world.sleep(wait).await;
        recovery::open(self).await?;
        self.report(Report::Opened);
        let committer = self.clone();
        let task =
            self.world.spawn(self.world.current_process(), async move { committer.commit_in_background().await });
        self.state.borrow_mut().committer = Some(task);
        let keeper = self.clone();
        self.world.spawn(self.world.current_process(), async move { keeper.keep_alive().await });
        self.work().await
    }

    async fn work(self: &Rc<Self>) -> Result<(), Failure> {
        let mut positions = self.config.positions.clone();
        loop {
            self.check()?;
            let command = self.inbox.borrow_mut().pop_front();
            match command {
                Some(Command::Barrier(checkpoint)) => self.pre_commit(checkpoint, &positions).await?,
                Some(Command::Completed(checkpoint)) => self.completed(checkpoint),
                Some(Command::Aborted(checkpoint)) => self.aborted(checkpoint).await?,
                Some(Command::Close) => return self.close().await,
                None => self.write_some(&mut positions).await?,
            }
        }
    }

    fn check(&self) -> Result<(), Failure> {
        match &self.state.borrow().fatal_error {
            Some(failure) => Err(failure.clone()),
            None => Ok(()),
        }
    }

    async fn write_some(&self, positions: &mut BTreeMap<u64, u64>) -> Result<(), Failure> {
        let end = self.world.mix.records;
        let next = positions.iter().find(|(_, position)| **position < end).map(|(p, position)| (*p, *position));
        let Some((partition, index)) = next else {
            self.world.park(self.world.now() + 50).await;
            return Ok(());
        };
        self.state.borrow().barriers.may_write()?;
        let id = self.begun().await?;
        if self.world.draw_fault(self.world.mix.sink_failure) {
            return Err(Failure::Sink);
        }
        let key = (self.client.clone(), id);
        let row = Row { job: self.job.number, partition, index };
        self.world.sink.borrow_mut().write(&key, &[row]);
        positions.insert(partition, index + 1);
        let pause = self.world.draw(|rng| rng.between(1, 12));
        self.world.park(self.world.now() + pause).await;
        Ok(())
    }

    /// The OPEN transaction; begun lazily, at the first record.
    async fn begun(&self) -> Result<TxnId, Failure> {
        if let Some(id) = self.state.borrow().open_txn {
            return Ok(id);
        }
        let newest = self.state.borrow().newest_txn_id;
        let id = if self.has(ModelDefect::IdsRestart) {
            crate::actors::txn_id_from_number(1 + newest.map_or(0, crate::actors::txn_number))
        } else {
            self.world.new_txn_id([newest])
        };
        self.state.borrow_mut().newest_txn_id = Some(id);
        let epoch = self.state.borrow().epoch;
        let mut participants = vec![(&self.client).into()];
        if self.job.number == 1 && self.world.mix.participants > 0 {
            participants.push(participant_name("p0"));
        }
        let mut request = begin(epoch, 250, true, participants);
        if let TxnCall::Begin(BeginRequest { labels, .. }) = &mut request {
            *labels = BTreeMap::from([(RUN_LABEL.to_owned(), self.job.sink_name.clone())]).try_into().unwrap();
        }
        // A resource that only pulls may have been declared gone: without it the job cannot go on as configured.
        self.about(id, request, Some(RETRY_TIMEOUT_MS)).await?;
        self.state.borrow_mut().open_txn = Some(id);
        Ok(id)
    }

    /// A call about a transaction that it writes.
    async fn about(&self, id: TxnId, request: TxnCall, limit_ms: Option<u64>) -> Result<(), Failure> {
        of_txn(&self.client, id, self.world.call_txn((&self.client, id), request, limit_ms).await)?;
        Ok(())
    }

    /// Flush, then prepare. Any error is sticky.
    async fn pre_commit(self: &Rc<Self>, checkpoint: u64, positions: &BTreeMap<u64, u64>) -> Result<(), Failure> {
        let barrier = Barrier::checkpoint(CheckpointId::new(checkpoint));
        self.state.borrow().barriers.may_draw(barrier)?;
        let open = self.state.borrow().open_txn;
        if let Some(id) = open {
            match self.prepare(checkpoint, id).await {
                Err(failure) if !self.has(ModelDefect::PreCommitErrorNotSticky) => return Err(failure),
                _ => self.state.borrow_mut().open_txn = None,
            }
        }
        self.state.borrow_mut().barriers.drawn(barrier);
        self.check()?;
        self.report(Report::Snapshot(checkpoint, positions.clone(), self.snapshot()));
        Ok(())
    }

    /// All that is not finished to its end.
    fn snapshot(&self) -> Vec<Element> {
        let state = self.state.borrow();
        let ending = state.endings.unfinished().filter(|_| !self.has(ModelDefect::SnapshotWithoutDecided));
        let mut elements: Vec<_> = ending.chain(state.barriers.uncovered()).cloned().collect();
        if self.has(ModelDefect::SnapshotNewestOnly) {
            elements.drain(..elements.len().saturating_sub(1));
        }
        elements
    }

    async fn prepare(self: &Rc<Self>, checkpoint: u64, id: TxnId) -> Result<(), Failure> {
        if self.world.draw_fault(self.world.mix.sink_failure) {
            return Err(Failure::Sink);
        }
        let epoch = self.state.borrow().epoch;
        let timeout = self.world.mix.prepared_timeouts.then_some(400);
        self.about(id, prepare(epoch, checkpoint, handle_payload(id), timeout), Some(RETRY_TIMEOUT_MS)).await?;
        let element = Element { client: self.client.clone(), txn_id: id, checkpoint };
        self.state.borrow_mut().barriers.prepared(id, CheckpointId::new(checkpoint), element);
        Ok(())
    }

    /// Late, repeated, skipped and reordered notifications are fine.
    fn completed(self: &Rc<Self>, checkpoint: u64) {
        let covered_by = if self.has(ModelDefect::CommitAboveCheckpoint) { u64::MAX } else { checkpoint };
        let mut state = self.state.borrow_mut();
        let covered = state.barriers.completed(CheckpointId::new(covered_by));
        self.world.probes.borrow_mut().add(Probe::CommittedSeveral, u64::from(covered.len() > 1));
        for element in covered {
            state.endings.enqueue(element.txn_id, element);
        }
        if let Some(committer) = state.committer {
            self.world.wake(committer);
        }
        let left = std::mem::take(&mut state.unclaimed);
        let settler = self.clone();
        self.world.spawn(self.world.current_process(), async move {
            if let Err(failure) = settler.settle(left).await {
                settler.state.borrow_mut().fatal_error.get_or_insert(failure);
            }
        });
    }

    /// What no snapshot of this worker names: every worker has opened, whoever has its handle has ended it by now.
    async fn settle(&self, left: Vec<TxnKey>) -> Result<(), Failure> {
        if self.world.mix.unnamed == UnnamedPolicy::LeaveAlone {
            return Ok(());
        }
        let mut unnamed = Vec::new();
        for (client, id) in left {
            let looked_up = self.world.call_txn((&client, id), TxnCall::Get, None).await;
            let state = match of_txn(&client, id, looked_up) {
                Ok(txn) => Some(txn.state),
                Err(RuntimeError::TxnExpired { .. } | RuntimeError::TxnNotFound { .. }) => None,
                Err(error) => return Err(error.into()),
            };
            if unclaimed(self.world.mix.unnamed, state.as_ref()) == Unclaimed::Fail {
                unnamed.push((client, id));
            }
        }
        let restored = self.config.restored.map(CheckpointId::new);
        if unnamed.is_empty() { Ok(()) } else { Err(RuntimeError::Unnamed { restored, txns: unnamed }.into()) }
    }

    /// A failed checkpoint ends nothing.
    async fn aborted(&self, checkpoint: u64) -> Result<(), Failure> {
        if self.has(ModelDefect::CheckpointAbortedAborts) {
            self.abort_prepared(|element| element.checkpoint == checkpoint).await?;
        }
        Ok(())
    }

    async fn close(self: &Rc<Self>) -> Result<(), Failure> {
        let open = self.state.borrow_mut().open_txn.take();
        if self.has(ModelDefect::CloseAbortsPrepared) {
            self.abort_prepared(|_| true).await?;
        }
        if let Some(id) = open {
            let epoch = self.state.borrow().epoch;
            let _ = self.about(id, crate::actors::abort(epoch), Some(RETRY_TIMEOUT_MS)).await;
        }
        Ok(())
    }

    /// For seeded faults: aborts what the worker itself has prepared.
    async fn abort_prepared(&self, is_meant: impl Fn(&Element) -> bool) -> Result<(), Failure> {
        let (epoch, elements) = (self.state.borrow().epoch, self.snapshot());
        for element in elements.into_iter().filter(is_meant) {
            let key = (element.client, element.txn_id);
            recovery::abort(self, &key, epoch).await?;
        }
        Ok(())
    }

    async fn commit_in_background(self: Rc<Self>) {
        while self.state.borrow().fatal_error.is_none() {
            let next = self.state.borrow().endings.first().cloned();
            let Some(element) = next else {
                self.world.park(self.world.now() + 10_000).await;
                continue;
            };
            let finished = self.finish_commit(&(element.client, element.txn_id), Course::Decide).await;
            let mut state = self.state.borrow_mut();
            match finished {
                Ok(()) => state.endings.finished(element.txn_id),
                Err(failure) => state.fatal_error = Some(failure),
            }
        }
    }

    /// Decision, sink.commit, ack: each to the end before the next.
    ///
    /// # Errors
    /// A definite refusal, or a loss by the sink.
    pub async fn finish_commit(&self, key: &TxnKey, mut course: Course) -> Result<(), Failure> {
        loop {
            course = match course {
                Course::Decide => self.request_commit(key).await?,
                Course::Apply(_) => {
                    if self.has(ModelDefect::AckBeforeSinkCommit) {
                        self.acknowledge(key, Outcome::Committed).await?;
                    }
                    self.sink_commit(key).await?;
                    course.applied()
                }
                Course::Acknowledge => {
                    self.acknowledge(key, Outcome::Committed).await?;
                    Course::Done
                }
                Course::Done => return Ok(()),
            };
        }
    }

    /// Has a transaction decided for commit.
    ///
    /// # Errors
    /// A definite refusal.
    pub async fn request_commit(&self, key: &TxnKey) -> Result<Course, Failure> {
        if self.has(ModelDefect::SinkCommitBeforeDecision) {
            self.sink_commit(key).await?;
        }
        let with_epoch = key.0 == self.client && self.world.draw(crate::model::rng::Rng::coin);
        let mut epoch = with_epoch.then(|| self.state.borrow().epoch);
        if self.has(ModelDefect::CommitWithOldEpoch) {
            epoch = Some(Epoch::FIRST);
        }
        let (client, id) = key;
        let decided = of_txn(client, *id, self.world.call_txn((client, *id), commit(epoch), None).await)?;
        Ok(Course::decided(&decided.state))
    }

    async fn sink_commit(&self, key: &TxnKey) -> Result<(), Failure> {
        loop {
            let pause = self.world.draw(|rng| rng.below(6));
            self.world.sleep(pause).await;
            // The answer of the sink may be lost: before or after it has happened.
            if self.world.draw_fault(40) {
                continue;
            }
            let committed = self.world.sink.borrow_mut().commit(key);
            if self.world.draw_fault(40) {
                continue;
            }
            let twice = self.world.sink.borrow().find_duplicate();
            if let Some(row) = twice {
                self.world.record_violation(|| format!("every record is visible exactly once: {row:?} is twice"));
            }
            return match committed {
                Ok(CommitResult::Published) => Ok(()),
                Ok(CommitResult::AlreadyPublished) => {
                    self.world.hit_probe(Probe::SinkAlreadyCommitted);
                    Ok(())
                }
                Err(_) => Err(Failure::LostBySink(key.clone())),
            };
        }
    }

    /// Tells the coordinator that the sink has applied the outcome.
    ///
    /// # Errors
    /// A refusal, which must not be.
    pub async fn acknowledge(&self, key: &TxnKey, outcome: Outcome) -> Result<(), Failure> {
        let (client, id) = key;
        of_ack(self.world.call_txn((client, *id), ack_as_own_sink(client, outcome), None).await).map_err(|error| {
            self.world.record_violation(|| format!("an ack of the told outcome is taken: {key:?} {outcome} {error}"));
            error.into()
        })
    }

    async fn keep_alive(self: Rc<Self>) {
        loop {
            self.world.sleep(KEEP_ALIVE_MS).await;
            let (open, epoch) = {
                let state = self.state.borrow();
                (state.open_txn, state.epoch)
            };
            let Some(id) = open else { continue };
            while self.state.borrow().open_txn == Some(id) {
                let request = TxnCall::KeepAlive(EpochRequest { epoch: Some(epoch) });
                let answer = self.world.call_txn((&self.client, id), request, Some(KEEP_ALIVE_MS)).await;
                match of_keep_alive(&self.client, id, answer) {
                    Ok(KeptAlive::Renewed) => break,
                    Ok(KeptAlive::AskAgain) => {}
                    // A refusal of what is no longer OPEN tells nothing.
                    Err(_) if self.state.borrow().open_txn != Some(id) => break,
                    Err(error) => {
                        self.state.borrow_mut().fatal_error.get_or_insert(error.into());
                        return;
                    }
                }
            }
        }
    }
}
