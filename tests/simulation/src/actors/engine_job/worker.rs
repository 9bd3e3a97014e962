//! One simulated worker of a job under a checkpointing engine such as Flink.
//!
//! The worker owns one *client* at the coordinator, which is like a Kafka transactional id. Its [`recovery`] opens that
//! client, which raises the client's epoch and fences the previous owner. It then runs a two-phase commit:
//!
//! 1. It begins a transaction at the first record, and *stages* records: it writes them to the sink, where they are not
//!    yet visible. A second task sends keep-alives.
//! 2. At a checkpoint barrier, it prepares the transaction, and sends the engine a snapshot of its unfinished
//!    transactions.
//! 3. When the checkpoint completes, a third task, the committer, finishes each transaction that was prepared for this
//!    or an earlier checkpoint. It commits at the coordinator, commits in the sink, and acknowledges the outcome.
//!
//! The SDK's real `spi::rules` makes the decisions, and this file simulates the I/O. Each `has_defect` branch is a
//! planted defect that the simulation must detect, and `hit_probe` counts a rare path for coverage.

use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    rc::Rc,
};

use ratified_core::TxnCall;
use ratified_protocol::{BeginRequest, CheckpointId, ClientName, Epoch, EpochRequest, Incarnation, Outcome, TxnId};
use ratified_runtime::{
    Barrier, RuntimeError, SinkName, UnnamedPolicy, Worker as WorkerAssignment,
    spi::rules::{
        Barriers, CommitStep, KeepAliveResult, RUN_LABEL, RecoveryRules, SnapshotShare, UnclaimedTxnAction,
        UnfinishedCommits, interpret_ack, interpret_keep_alive, interpret_txn_response, unclaimed_txn_action,
    },
};

use super::{
    EngineJob, WorkerHandle,
    messages::{Command, Element, Failure, Report, SourcePositions},
    recovery,
};
use crate::{
    actors::{
        abort, ack_as_own_sink, begin, client_name, commit, handle_payload, participant_name, prepare,
        txn_id_from_number, txn_number,
    },
    coverage::probes::Probe,
    defects::model_defect::ModelDefect,
    invariants::TxnKey,
    model::{
        rng::Rng,
        scheduler::TaskId,
        sink::{CommitResult, Row},
        world::World,
    },
};

/// How long a job retries calls such as `open`, `begin` and `prepare`. Commits and acknowledgements have no limit.
pub const RETRY_TIMEOUT_MS: u64 = 1500;

/// The interval between keep-alives for the open transaction.
const KEEP_ALIVE_MS: u64 = 80;
/// The maximum number of prepared transactions that wait for a completed checkpoint.
const MAX_PREPARED: usize = 6;

/// The parameters with which the engine starts a worker.
#[derive(Debug, Clone)]
pub struct WorkerConfig {
    /// The number of the worker's attempt. The engine begins a new attempt each time it restarts the job.
    pub attempt: u64,
    /// The worker's index, also called its slot, and the number of workers.
    pub assignment: WorkerAssignment,
    /// The id of the restored checkpoint, or `None` if the job starts from the beginning.
    pub restored: Option<u64>,
    /// Whether the job has never completed a checkpoint. The worker may then create its client.
    pub is_first_start: bool,
    /// The worker's share of the restored checkpoint. Each `Element` names one prepared transaction that it must
    /// commit.
    pub elements: Vec<Element>,
    /// The worker's source partitions and their start offsets.
    pub positions: SourcePositions,
}

/// The mutable state that a worker's tasks share.
#[derive(Debug)]
pub struct WorkerState {
    /// The epoch of the worker's own client. Recovery sets it.
    pub epoch: Epoch,
    /// The barriers so far, and the prepared transactions that no completed checkpoint covers yet.
    pub barriers: Barriers<Element>,
    /// The transactions that a completed checkpoint covers, until the committer has finished them.
    commit_queue: UnfinishedCommits<Element>,
    /// The prepared transactions that recovery left alone, because they may be in a snapshot that another worker has
    /// restored. `check_unclaimed` later checks that they have not stayed prepared.
    pub unclaimed: Vec<TxnKey>,
    /// The transaction that receives new records, if one has begun.
    pub open_txn: Option<TxnId>,
    /// The greatest transaction id known for the worker's client. The next id must be greater.
    pub newest_txn_id: Option<TxnId>,
    /// The failure of a background task. The main task stops when it sees one.
    pub fatal_error: Option<Failure>,
    committer_task: Option<TaskId>,
}

/// One worker of one attempt.
#[derive(Debug)]
pub struct Worker {
    /// The simulation.
    pub world: Rc<World>,
    /// The job that the worker belongs to.
    pub job: Rc<EngineJob>,
    /// The parameters from the engine.
    pub config: WorkerConfig,
    /// The client under which the worker begins transactions: `{sink_name}.{slot}`.
    pub client: ClientName,
    /// The name of the job's sink.
    pub sink_name: SinkName,
    /// The restored checkpoint and the job's policies, from which the SDK plans the recovery.
    pub recovery_rules: RecoveryRules,
    /// Identifies this worker in its `open` requests, so that a retry does not count as a new owner.
    pub incarnation: Incarnation,
    /// The state that the worker's tasks share.
    pub state: RefCell<WorkerState>,
    inbox: Rc<RefCell<VecDeque<Command>>>,
}

/// Builds the input of the SDK's recovery plan.
fn recovery_rules(world: &World, job: &EngineJob, config: &WorkerConfig) -> RecoveryRules {
    RecoveryRules::Engine {
        restored: config.restored.map(CheckpointId::new),
        // The transactions that this worker's restored snapshots list.
        named: config.elements.iter().map(|element| (element.txn_id, element.client.clone())).collect(),
        // Whether other workers have snapshots too.
        share: SnapshotShare::of(config.assignment),
        // The policy for a prepared transaction that no snapshot lists.
        unnamed: world.mix.unnamed,
        // The label that `ensure_open_txn` puts on this job's transactions, to distinguish them from those of another
        // submission of the job.
        run: Some(job.sink_name.clone()),
        // The SDK must reject a checkpoint that is older than the committed output.
        accept_rewind: false,
    }
}

/// Starts a worker in its own process.
///
/// # Panics
/// Panics if the job's sink name is invalid.
pub fn spawn(world: &Rc<World>, job: &Rc<EngineJob>, config: WorkerConfig) -> WorkerHandle {
    let process = world.new_killable_process();
    let inbox = Rc::new(RefCell::new(VecDeque::new()));
    let slot = config.assignment.slot();
    // Defect: all attempts of a slot use the same id. The coordinator takes a new attempt's `open` for a retry, and so
    // does not fence the old attempt.
    let incarnation = if world.has_defect(ModelDefect::IncarnationPerHost) {
        Incarnation::new(uuid::Uuid::from_u128(1 + u128::from(slot.as_u32())))
    } else {
        world.new_incarnation()
    };
    let restored = config.restored.map(CheckpointId::new);
    let worker = Rc::new(Worker {
        client: client_name(&format!("{}.{}", job.sink_name, slot.as_u32())),
        sink_name: job.sink_name.parse().unwrap(),
        recovery_rules: recovery_rules(world, job, &config),
        incarnation,
        state: RefCell::new(WorkerState {
            epoch: Epoch::new(0),
            barriers: Barriers::restored(restored, MAX_PREPARED),
            commit_queue: UnfinishedCommits::default(),
            unclaimed: Vec::new(),
            open_txn: None,
            newest_txn_id: None,
            fatal_error: None,
            committer_task: None,
        }),
        inbox: inbox.clone(),
        world: world.clone(),
        job: job.clone(),
        config,
    });
    let task = world.spawn(process, async move {
        let report = match worker.run().await {
            Ok(()) => Report::Closed,
            Err(failure) => Report::Failed(failure),
        };
        worker.world.trace(|| format!("worker {} of attempt {}: {report:?}", worker.client, worker.config.attempt));
        worker.report(report);
    });
    WorkerHandle { process, task, inbox }
}

impl Worker {
    /// Sends a report to the engine.
    pub fn report(&self, report: Report) {
        self.job.report(&self.world, self.config.attempt, self.config.assignment.slot().as_u32().into(), report);
    }

    /// Recovers, starts the background tasks, and processes records until the worker closes or fails.
    async fn run(self: &Rc<Self>) -> Result<(), Failure> {
        // Some workers start late, possibly after the engine has abandoned their attempt. `draw_fault(n)` is true with
        // a probability of n in 1,000.
        let is_late = self.world.draw_fault(50);
        let delay = self.world.draw(|rng| if is_late { rng.between(50, 900) } else { rng.below(5) });
        self.world.sleep(delay).await;
        recovery::recover(self).await?;
        self.report(Report::Opened);
        let process = self.world.current_process();
        let committer_task = self.world.spawn(process, self.clone().run_committer());
        self.state.borrow_mut().committer_task = Some(committer_task);
        self.world.spawn(process, self.clone().send_keep_alives());
        self.run_main_loop().await
    }

    /// Handles the engine's commands, and writes records whenever the inbox is empty.
    async fn run_main_loop(self: &Rc<Self>) -> Result<(), Failure> {
        let mut positions = self.config.positions.clone();
        loop {
            self.check_fatal_error()?;
            let command = self.inbox.borrow_mut().pop_front();
            match command {
                Some(Command::Barrier(checkpoint)) => self.pre_commit(checkpoint, &positions).await?,
                Some(Command::Completed(checkpoint)) => self.on_checkpoint_completed(checkpoint),
                Some(Command::Aborted(checkpoint)) => self.on_checkpoint_aborted(checkpoint).await?,
                Some(Command::Close) => return self.close().await,
                None => self.write_next_record(&mut positions).await?,
            }
        }
    }

    /// Fails if a background task has failed.
    fn check_fatal_error(&self) -> Result<(), Failure> {
        match &self.state.borrow().fatal_error {
            Some(failure) => Err(failure.clone()),
            None => Ok(()),
        }
    }

    /// Stages the next source record in the sink. At the end of the source, waits for a command instead.
    async fn write_next_record(&self, positions: &mut SourcePositions) -> Result<(), Failure> {
        // `world.mix` is the run's random configuration, and `records` is the length of each partition.
        let next = positions.iter().find(|(_, offset)| **offset < self.world.mix.records);
        let Some((&partition, &index)) = next else {
            // `park` sleeps until the given time, or until the task is woken.
            self.world.park(self.world.now() + 50).await;
            return Ok(());
        };
        // This fails if `MAX_PREPARED` transactions already wait for a completed checkpoint.
        self.state.borrow().barriers.check_write()?;
        let id = self.ensure_open_txn().await?;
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

    /// Returns the open transaction, and begins one if there is none.
    async fn ensure_open_txn(&self) -> Result<TxnId, Failure> {
        if let Some(id) = self.state.borrow().open_txn {
            return Ok(id);
        }
        let newest = self.state.borrow().newest_txn_id;
        // Defect: each attempt counts from 1, so it reuses the ids of earlier attempts.
        let id = if self.world.has_defect(ModelDefect::IdsRestart) {
            txn_id_from_number(1 + newest.map_or(0, txn_number))
        } else {
            self.world.new_txn_id([newest])
        };
        self.state.borrow_mut().newest_txn_id = Some(id);
        let epoch = self.state.borrow().epoch;
        // A *participant* is a system that must acknowledge the outcome before the transaction ends. The worker's own
        // sink is always one, under the client's name. Job number 1 also names a simulated external system, `p0`, if
        // the run has one.
        let mut participants = vec![(&self.client).into()];
        if self.job.number == 1 && self.world.mix.participants > 0 {
            participants.push(participant_name("p0"));
        }
        // The transaction times out after 250 ms without a keep-alive. `true` requires a prepare before the commit.
        let mut call = begin(epoch, 250, true, participants);
        // The label lets a restart without a checkpoint recognize this job's own prepared transactions.
        if let TxnCall::Begin(BeginRequest { labels, .. }) = &mut call {
            *labels = BTreeMap::from([(RUN_LABEL.to_owned(), self.job.sink_name.clone())]).try_into().unwrap();
        }
        // One cause of a rejection is that an operator has declared `p0` gone (*retired* it).
        self.call_own_txn(id, call).await?;
        self.state.borrow_mut().open_txn = Some(id);
        Ok(id)
    }

    /// Sends a call on a transaction of the worker's own client, and retries it for up to [`RETRY_TIMEOUT_MS`].
    async fn call_own_txn(&self, id: TxnId, call: TxnCall) -> Result<(), Failure> {
        let result = self.world.call_txn((&self.client, id), call, Some(RETRY_TIMEOUT_MS)).await;
        interpret_txn_response(&self.client, id, result)?;
        Ok(())
    }

    /// Handles a barrier: prepares the open transaction and reports a snapshot. Any error stops the worker, because a
    /// later checkpoint would otherwise skip the records of the failed transaction.
    async fn pre_commit(self: &Rc<Self>, checkpoint: u64, positions: &SourcePositions) -> Result<(), Failure> {
        let barrier = Barrier::checkpoint(CheckpointId::new(checkpoint));
        // `check_barrier` rejects a barrier that is out of order.
        self.state.borrow().barriers.check_barrier(barrier)?;
        let open_txn = self.state.borrow().open_txn;
        if let Some(id) = open_txn {
            let result = self.flush_and_prepare(checkpoint, id).await;
            // Defect: the error is ignored. The snapshot then has source positions after these records, but does not
            // list their transaction. The records are neither committed nor read again.
            if !self.world.has_defect(ModelDefect::PreCommitErrorNotSticky) {
                result?;
            }
            self.state.borrow_mut().open_txn = None;
        }
        self.state.borrow_mut().barriers.record_barrier(barrier);
        self.check_fatal_error()?;
        self.report(Report::Snapshot(checkpoint, positions.clone(), self.snapshot()));
        Ok(())
    }

    /// Returns every transaction that is prepared but not finished, including those that are being committed.
    fn snapshot(&self) -> Vec<Element> {
        let state = self.state.borrow();
        let mut elements = Vec::new();
        // Add the transactions that wait for the committer. Defect: they are omitted, so after a restore from this
        // snapshot, no worker is obliged to commit them.
        if !self.world.has_defect(ModelDefect::SnapshotWithoutDecided) {
            elements.extend(state.commit_queue.unfinished().cloned());
        }
        // Add the prepared transactions that no completed checkpoint covers yet.
        elements.extend(state.barriers.uncovered().cloned());
        // Defect: all but the newest transaction are omitted, with the same effect.
        if self.world.has_defect(ModelDefect::SnapshotNewestOnly) {
            elements.drain(..elements.len().saturating_sub(1));
        }
        elements
    }

    /// Flushes the sink, prepares the transaction at the coordinator, and remembers it for the snapshots.
    async fn flush_and_prepare(self: &Rc<Self>, checkpoint: u64, id: TxnId) -> Result<(), Failure> {
        let has_flush_failed = self.world.draw_fault(self.world.mix.sink_failure);
        if has_flush_failed {
            return Err(Failure::Sink);
        }
        let epoch = self.state.borrow().epoch;
        // In some runs, the coordinator aborts a transaction that stays prepared for 400 ms.
        let timeout_ms = self.world.mix.prepared_timeouts.then_some(400);
        // The payload is the transaction's handle: the data that another process needs to finish it.
        self.call_own_txn(id, prepare(epoch, checkpoint, handle_payload(id), timeout_ms)).await?;
        let element = Element { client: self.client.clone(), txn_id: id, checkpoint };
        self.state.borrow_mut().barriers.record_prepared(id, CheckpointId::new(checkpoint), element);
        Ok(())
    }

    /// Passes the transactions that a completed checkpoint covers to the committer. A checkpoint also covers all
    /// earlier ones, so lost, late and repeated notifications are harmless.
    fn on_checkpoint_completed(self: &Rc<Self>, checkpoint: u64) {
        // Defect: the worker also commits for later checkpoints. If those never complete, a restore finds output that
        // is ahead of its checkpoint.
        let commit_up_to =
            if self.world.has_defect(ModelDefect::CommitAboveCheckpoint) { u64::MAX } else { checkpoint };
        let mut state = self.state.borrow_mut();
        let covered = state.barriers.take_covered(CheckpointId::new(commit_up_to));
        if covered.len() > 1 {
            self.world.hit_probe(Probe::CommittedSeveral);
        }
        for element in covered {
            state.commit_queue.enqueue(element.txn_id, element);
        }
        if let Some(committer_task) = state.committer_task {
            self.world.wake(committer_task);
        }
        // Check the transactions that recovery left to other workers. A separate task does so, because it waits for the
        // coordinator.
        let unclaimed_txns = std::mem::take(&mut state.unclaimed);
        let worker = self.clone();
        self.world.spawn(self.world.current_process(), async move {
            if let Err(failure) = worker.check_unclaimed(unclaimed_txns).await {
                worker.state.borrow_mut().fatal_error.get_or_insert(failure);
            }
        });
    }

    /// Checks the prepared transactions that recovery left to other workers. A completed checkpoint proves that every
    /// worker has recovered, so a transaction that is still prepared is in no snapshot. The job's policy then decides
    /// whether the worker fails.
    async fn check_unclaimed(&self, txns: Vec<TxnKey>) -> Result<(), Failure> {
        // "Unnamed" is the SDK's word for a prepared transaction that no snapshot lists.
        if self.world.mix.unnamed == UnnamedPolicy::LeaveAlone {
            return Ok(());
        }
        let mut orphans = Vec::new();
        for (client, id) in txns {
            // Read the transaction's state. `None` as the last argument retries without a time limit.
            let result = self.world.call_txn((&client, id), TxnCall::Get, None).await;
            let state = match interpret_txn_response(&client, id, result) {
                Ok(txn) => Some(txn.state),
                Err(RuntimeError::TxnExpired { .. } | RuntimeError::TxnNotFound { .. }) => None,
                Err(error) => return Err(error.into()),
            };
            if unclaimed_txn_action(self.world.mix.unnamed, state.as_ref()) == UnclaimedTxnAction::Fail {
                orphans.push((client, id));
            }
        }
        let restored = self.config.restored.map(CheckpointId::new);
        if orphans.is_empty() { Ok(()) } else { Err(RuntimeError::Unnamed { restored, txns: orphans }.into()) }
    }

    /// Ignores an aborted checkpoint. Its transactions stay prepared, and the next completed checkpoint covers them.
    async fn on_checkpoint_aborted(&self, checkpoint: u64) -> Result<(), Failure> {
        // Defect: the worker aborts the checkpoint's transactions. The source does not read their records again, so the
        // records are lost.
        if self.world.has_defect(ModelDefect::CheckpointAbortedAborts) {
            self.abort_prepared(|element| element.checkpoint == checkpoint).await?;
        }
        Ok(())
    }

    /// Tries to abort the open transaction. Prepared transactions stay, because a completed checkpoint may list them.
    async fn close(self: &Rc<Self>) -> Result<(), Failure> {
        let open_txn = self.state.borrow_mut().open_txn.take();
        // Defect: the worker aborts its prepared transactions too, so the next attempt cannot commit those that its
        // checkpoint lists.
        if self.world.has_defect(ModelDefect::CloseAbortsPrepared) {
            self.abort_prepared(|_| true).await?;
        }
        if let Some(id) = open_txn {
            let epoch = self.state.borrow().epoch;
            // If this fails, the transaction's timeout or the client's next `open` aborts it.
            let _ = self.call_own_txn(id, abort(epoch)).await;
        }
        Ok(())
    }

    /// Aborts the worker's prepared transactions that match `should_abort`. Only planted defects call this.
    async fn abort_prepared(&self, should_abort: impl Fn(&Element) -> bool) -> Result<(), Failure> {
        let epoch = self.state.borrow().epoch;
        for element in self.snapshot().into_iter().filter(should_abort) {
            let key = (element.client, element.txn_id);
            recovery::abort_txn(self, &key, epoch).await?;
        }
        Ok(())
    }

    /// Finishes the transactions in the commit queue, one at a time and oldest first.
    async fn run_committer(self: Rc<Self>) {
        while self.state.borrow().fatal_error.is_none() {
            let oldest = self.state.borrow().commit_queue.first().cloned();
            let Some(element) = oldest else {
                // The next completed checkpoint wakes this task.
                self.world.park(self.world.now() + 10_000).await;
                continue;
            };
            // `Decide` is the first step, the commit at the coordinator.
            let result = self.finish_commit(&(element.client, element.txn_id), CommitStep::Decide).await;
            let mut state = self.state.borrow_mut();
            match result {
                Ok(()) => state.commit_queue.remove(element.txn_id),
                Err(failure) => state.fatal_error = Some(failure),
            }
        }
    }

    /// Runs the remaining steps of a commit, starting at `next_step`: commit at the coordinator, commit in the sink,
    /// acknowledge. Each step must succeed before the next one starts.
    ///
    /// # Errors
    /// Fails if the coordinator rejects a call, or if the sink has lost the transaction's rows.
    pub async fn finish_commit(&self, key: &TxnKey, mut next_step: CommitStep) -> Result<(), Failure> {
        loop {
            next_step = match next_step {
                CommitStep::Decide => self.request_commit(key).await?,
                // `Apply` is the commit in the sink.
                CommitStep::Apply(_) => {
                    // Defect: the worker acknowledges first, which can end the transaction at the coordinator. If the
                    // worker crashes before the sink's commit, the coordinator no longer reports that rows wait to be
                    // published.
                    if self.world.has_defect(ModelDefect::AckBeforeSinkCommit) {
                        self.acknowledge(key, Outcome::Committed).await?;
                    }
                    self.commit_in_sink(key).await?;
                    // This is `Acknowledge`, or `Done` if an earlier attempt has already acknowledged.
                    next_step.after_apply()
                }
                CommitStep::Acknowledge => {
                    self.acknowledge(key, Outcome::Committed).await?;
                    CommitStep::Done
                }
                CommitStep::Done => return Ok(()),
            };
        }
    }

    /// Commits a prepared transaction at the coordinator, and returns the next step for [`Worker::finish_commit`].
    ///
    /// # Errors
    /// Fails if the coordinator rejects the commit.
    pub async fn request_commit(&self, key: &TxnKey) -> Result<CommitStep, Failure> {
        // Defect: the rows become visible while the transaction can still abort.
        if self.world.has_defect(ModelDefect::SinkCommitBeforeDecision) {
            self.commit_in_sink(key).await?;
        }
        let (client, id) = key;
        // The epoch is optional for a prepared transaction, so the worker tests both forms on its own client.
        let sends_epoch = *client == self.client && self.world.draw(Rng::coin);
        let mut epoch = sends_epoch.then(|| self.state.borrow().epoch);
        // Defect: the commit carries the first epoch. Once the client has been opened a second time, the coordinator
        // rejects that epoch as fenced.
        if self.world.has_defect(ModelDefect::CommitWithOldEpoch) {
            epoch = Some(Epoch::FIRST);
        }
        let result = self.world.call_txn((client, *id), commit(epoch), None).await;
        let txn = interpret_txn_response(client, *id, result)?;
        Ok(CommitStep::after_decision(&txn.state))
    }

    /// Makes a transaction's rows visible, and retries until the sink responds. Checks that no row is duplicated.
    async fn commit_in_sink(&self, key: &TxnKey) -> Result<(), Failure> {
        loop {
            let pause = self.world.draw(|rng| rng.below(6));
            self.world.sleep(pause).await;
            let is_request_lost = self.world.draw_fault(40);
            if is_request_lost {
                continue;
            }
            let result = self.world.sink.borrow_mut().commit(key);
            let is_response_lost = self.world.draw_fault(40);
            if is_response_lost {
                continue;
            }
            let duplicate = self.world.sink.borrow().find_duplicate();
            if let Some(row) = duplicate {
                self.world.record_violation(|| format!("every record is visible exactly once: {row:?} is twice"));
            }
            return match result {
                Ok(CommitResult::Published) => Ok(()),
                Ok(CommitResult::AlreadyPublished) => {
                    self.world.hit_probe(Probe::SinkAlreadyCommitted);
                    Ok(())
                }
                Err(_) => Err(Failure::LostBySink(key.clone())),
            };
        }
    }

    /// Notifies the coordinator that the sink has applied the outcome.
    ///
    /// # Errors
    /// Fails if the coordinator rejects the acknowledgement, which is also a violation.
    pub async fn acknowledge(&self, key: &TxnKey, outcome: Outcome) -> Result<(), Failure> {
        let (client, id) = key;
        let result = self.world.call_txn((client, *id), ack_as_own_sink(client, outcome), None).await;
        // The message means: the coordinator must accept an acknowledgement of the outcome that it reported.
        if let Err(error) = interpret_ack(result) {
            self.world.record_violation(|| format!("an ack of the told outcome is taken: {key:?} {outcome} {error}"));
            return Err(error.into());
        }
        Ok(())
    }

    /// Periodically extends the open transaction's timeout. A rejection fails the worker.
    async fn send_keep_alives(self: Rc<Self>) {
        loop {
            self.world.sleep(KEEP_ALIVE_MS).await;
            let Some(id) = self.state.borrow().open_txn else { continue };
            let epoch = self.state.borrow().epoch;
            while self.state.borrow().open_txn == Some(id) {
                let call = TxnCall::KeepAlive(EpochRequest { epoch: Some(epoch) });
                let result = self.world.call_txn((&self.client, id), call, Some(KEEP_ALIVE_MS)).await;
                match interpret_keep_alive(&self.client, id, result) {
                    Ok(KeepAliveResult::Renewed) => break,
                    // The result is unknown. Waiting for another interval could let the transaction time out.
                    Ok(KeepAliveResult::Retry) => {}
                    // The main task has prepared or closed the transaction meanwhile, so the rejection is irrelevant.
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
