//! One attempt of a job: it writes the batches of its [`Feed`] and takes checkpoints. A checkpoint that the sink rejects
//! goes to [`Recovery`](super::recovery::Recovery).

mod checkpoint;
mod write;

use std::{collections::VecDeque, sync::Arc};

use ratified_protocol::TxnId;
use tokio::time::Instant;

use super::{
    Ended, Job, JobError, JobReport, Source, Step, StopHandle,
    dead_letters::{DeadLetterHandler, DeadLetterLog, DivertReason, Diverted},
    decode_position,
    feed::{Feed, Mark, Shared},
    history::History,
    inputs::Inputs,
    limits::Limits,
    outputs::Outputs,
    position::Checkpoint,
    progress::{Reporter, Totals},
    state::CommittedState,
    step::Properties,
};
use crate::{
    connector::TwoPhaseSink,
    error::Cause,
    runtime::{JobSink, RuntimeError},
};

/// How the outputs of a rejected checkpoint are obtained again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Retention {
    /// They are kept in memory.
    Keep,
    /// They are not kept. The job returns to the last commit and continues with `KeepFor`.
    Rewind,
    /// They are kept until this many inputs have passed without a rejection.
    KeepFor(u64),
}

pub(super) struct Running<'j, Src: Source, S: TwoPhaseSink> {
    pub(super) inputs: Inputs<Src>,
    pub(super) step: Shared<Step<Src::Record, S::Record>>,
    pub(super) properties: Properties,
    pub(super) handler: &'j mut Option<DeadLetterHandler<Src::Record, S::Record>>,
    pub(super) runtime: JobSink<S>,
    pub(super) limits: Limits,
    pub(super) dead_letters: DeadLetterLog,
    pub(super) diverted: Diverted,
    has_replayed: bool,
    /// The counts since the last commit.
    pub(super) interval: Totals,
    pub(super) sink: Arc<S>,
    divert_reason: Option<DivertReason<S::Record>>,
    reporter: &'j mut Reporter,
    stop: StopHandle,
    feed: Option<Feed<Src, S::Record>>,
    state: CommittedState,
    history: Shared<History>,
    /// The end of the last batch received.
    mark: Mark<Src::Position>,
    outputs: Outputs<S::Record>,
    /// Batches of the previous checkpoint. One is freed per new batch, so that no checkpoint waits for all of them.
    retired: VecDeque<Vec<S::Record>>,
    retention: Retention,
    /// A checkpoint that has dropped its outputs needs a replay in any case, and a rewind does that in bounded memory.
    may_rewind_when_full: bool,
    /// While set, outputs are only collected, and recovery stages them at the checkpoint. It stays set after a
    /// checkpoint with dead letters, because the next one is likely to have some too.
    rejection: Option<RuntimeError>,
    /// The checkpoints since the sink last rejected one.
    clean_checkpoints: u32,
    has_boundaries: bool,
    /// The estimated memory of the checkpoint's outputs, whether or not they are kept.
    output_bytes: usize,
    unacknowledged: VecDeque<(TxnId, Src::Position)>,
    resumed_from: Option<Src::Position>,
    total: Totals,
    committed_at: Instant,
}

impl<'j, Src: Source, S: TwoPhaseSink> Running<'j, Src, S> {
    /// Returns the source and the state to the last commit.
    pub(super) async fn resume<T>(job: &'j mut Job<Src, T, S>, runtime: JobSink<S>) -> Result<Self, JobError> {
        let stored = runtime.position().map(Checkpoint::decode).transpose()?;
        let resumed_from = stored.as_ref().map(|stored| decode_position(stored.position)).transpose()?;
        let state =
            CommittedState::load(job.client.to_string(), job.state_store.clone(), stored.map(|stored| stored.state));
        let (state, mut step) = (state.await.map_err(JobError::State)?, job.step.lock().await);
        state.restore(step.states()).map_err(JobError::State)?;
        let properties = step.properties;
        if properties.is_stateful {
            state.clean_up(runtime.next_sequence()).await;
        }
        let mut source = job.source.lock().await;
        source.seek(resumed_from.as_ref()).await.map_err(JobError::Source)?;
        if let Some(position) = &resumed_from {
            // Opening has applied every commit, and the previous run may have ended before it acknowledged the last.
            source.acknowledge(position).await.map_err(JobError::Source)?;
        }
        let mut history = job.history.lock().await;
        if (resumed_from.is_none() || source.capabilities().commits_start) && !source.capabilities().can_rewind {
            // The source may have started from a newer snapshot.
            *history = History::default();
        }
        history.resume(runtime.next_sequence().1);
        Ok(Self {
            inputs: Inputs::new(job.source.clone(), source.position(), resumed_from.is_none()),
            step: job.step.clone(),
            properties,
            handler: &mut job.handler,
            runtime,
            limits: job.limits.clone(),
            dead_letters: DeadLetterLog::default(),
            diverted: Diverted::default(),
            has_replayed: false,
            interval: Totals::default(),
            sink: job.sink.sink.clone(),
            divert_reason: job.diverted,
            reporter: &mut job.reporter,
            stop: job.stop.clone(),
            feed: None,
            state,
            history: job.history.clone(),
            mark: Mark::of(&*source, &job.limits),
            outputs: Outputs::default(),
            retired: VecDeque::new(),
            retention: if properties.is_repeatable && source.capabilities().can_rewind {
                Retention::Rewind
            } else {
                Retention::Keep
            },
            may_rewind_when_full: History::covers(&job.limits, properties) && source.capabilities().can_rewind,
            rejection: None,
            clean_checkpoints: 0,
            has_boundaries: source.capabilities().has_boundaries,
            output_bytes: 0,
            unacknowledged: VecDeque::new(),
            resumed_from,
            total: Totals::default(),
            committed_at: Instant::now(),
        })
    }

    /// Reads to the end or until it is stopped; everything committed is then visible.
    pub(super) async fn run(&mut self) -> Result<Ended, JobError> {
        let result = self.write_all().await;
        self.close_feed().await;
        let ended = result?;
        self.runtime.drain().await?;
        self.acknowledge().await?;
        Ok(ended)
    }

    async fn write_all(&mut self) -> Result<Ended, JobError> {
        self.commit_start().await?;
        loop {
            let ended = match self.feed()?.next().await? {
                Some((read, emitted)) => {
                    let ended = read.is_last.then_some(Ended::EndOfInput);
                    self.process(read, emitted).await?;
                    ended
                }
                None => Some(Ended::Stopped),
            };
            self.runtime.check()?;
            match (self.mark.is_boundary, ended) {
                (true, _) if ended.is_some() || self.is_checkpoint_due() => self.checkpoint().await?,
                (false, Some(Ended::Stopped)) => self.runtime.discard().await?,
                (false, Some(Ended::EndOfInput)) => {
                    let why =
                        "the input ended between two boundaries; records after the last checkpoint were not committed";
                    return Err(JobError::Source(Cause::new(why)));
                }
                _ => {}
            }
            if self.must_rewind() {
                self.rewind().await?;
            } else if let Some(ended) = ended {
                return Ok(ended);
            }
            self.acknowledge().await?;
            self.reporter.report(self.interval, self.mark.progress, self.state.bytes(), false);
        }
    }

    fn feed(&mut self) -> Result<&mut Feed<Src, S::Record>, JobError> {
        match &mut self.feed {
            Some(feed) => Ok(feed),
            closed => {
                let (source, step) = (self.inputs.source.clone(), self.step.clone());
                let (history, needs_copies) = (self.history.clone(), self.retention != Retention::Rewind);
                let feed =
                    Feed::start(source, step, self.properties, history, needs_copies, &self.limits, self.stop.clone());
                Ok(closed.insert(feed?))
            }
        }
    }

    async fn close_feed(&mut self) {
        // A failed recovery leaves the source at the wrong position, so the reader must not see it again.
        if self.inputs.is_paused() {
            self.feed = None;
        }
        if let Some(mut feed) = self.feed.take() {
            feed.close().await;
        }
    }

    /// Reports to the source what is visible in the sink, never earlier.
    async fn acknowledge(&mut self) -> Result<(), JobError> {
        let finished = self.runtime.finished();
        let visible = self.unacknowledged.partition_point(|(txn_id, _)| Some(*txn_id) <= finished);
        let Some((_, position)) = self.unacknowledged.drain(..visible).next_back() else { return Ok(()) };
        self.inputs.source.lock().await.acknowledge(&position).await.map_err(JobError::Source)
    }

    /// Aborts the open checkpoint after an error.
    pub(super) async fn abandon(mut self, error: JobError) -> JobError {
        let error = match error {
            JobError::Runtime(error) => self.runtime.fail(error).await.into(),
            JobError::Rejected(rejection) => {
                self.runtime.fail(rejection.error.clone()).await;
                JobError::Rejected(rejection)
            }
            other => other,
        };
        if let Err(unflushed) = self.runtime.close().await {
            tracing::warn!(%unflushed, "uncommitted records were discarded; the next run reads them again");
        }
        error
    }

    /// Ends an overdue stop. The next run finishes the decided commits and reads the rest again.
    pub(super) async fn break_off(self) -> JobError {
        let (unfinished, records) = (self.runtime.unfinished(), self.interval.records_in);
        if let Err(error) = self.runtime.close_at_once().await {
            tracing::warn!(%error, "stopped before all records were committed");
        }
        JobError::StopIncomplete { unfinished, records }
    }

    pub(super) async fn finish(self, ended: Ended) -> Result<JobReport<Src::Position>, JobError> {
        let opened = self.runtime.report().clone();
        let replays = opened.already_committed + self.runtime.already_committed();
        self.runtime.close().await?;
        self.reporter.report(Totals::default(), self.mark.progress, self.state.bytes(), true);
        Ok(JobReport {
            resumed_from: self.resumed_from,
            position: self.inputs.start().clone(),
            records_in: self.total.records_in,
            records_out: self.total.records_out,
            rejected: self.total.rejected,
            commits: self.total.commits,
            replays,
            opened,
            ended,
        })
    }
}
