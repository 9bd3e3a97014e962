//! Self-checkpointing jobs: a source, a transform and a sink.
//!
//! At each checkpoint, one durable write at the coordinator commits the output together with the source position. A
//! restarted job resumes from that position.

mod builder;
mod dead_letters;
mod feed;
mod history;
mod inputs;
mod limits;
mod outputs;
mod position;
mod progress;
mod recovery;
mod run;
mod state;
mod step;

use std::{marker::PhantomData, sync::Arc, time::Duration};

use ratified_protocol::ClientName;
use thiserror::Error;
use tokio::sync::{Mutex, watch};

pub use builder::*;
pub use dead_letters::{DeadLetterBudget, Rejection};
pub use position::{PositionError, decode_position, encode_position};
pub use progress::Progress;
pub use state::{State, StateDirectory, StateStore};
pub use step::Step;

#[cfg(feature = "csv")]
pub use crate::connectors::file::source::csv::*;
pub use crate::{
    connector::{Read, Source, SourceCapabilities, SourceProgress},
    connectors::{
        channel::{ChannelError, ChannelSender, ChannelSource, channel},
        file::source::*,
        memory::MemorySource,
    },
};

use self::{
    dead_letters::{DeadLetterHandler, DivertReason},
    feed::Shared,
    history::History,
    limits::Limits,
    progress::{Reporter, Totals},
    run::Running,
};
use crate::{
    connector::TwoPhaseSink,
    error::Cause,
    runtime::{JobSinkBuilder, OpenReport, RuntimeError},
};

/// Maps one input to any number of sink records. Its fields are not checkpointed; use [`Step::stateful`] for state.
pub trait Transform<I, O>: Send + 'static {
    /// Appends the outputs of one input to `emit`.
    ///
    /// # Errors
    /// Any error stops the job.
    fn apply(&mut self, record: I, emit: &mut Vec<O>) -> Result<(), Cause>;
}

impl<I, O, F> Transform<I, O> for F
where
    F: FnMut(I, &mut Vec<O>) -> Result<(), Cause> + Send + 'static,
{
    fn apply(&mut self, record: I, emit: &mut Vec<O>) -> Result<(), Cause> {
        self(record, emit)
    }
}

/// Why a job failed. The next run resumes from the last commit.
#[derive(Debug, Clone, Error)]
#[non_exhaustive]
pub enum JobError {
    /// The source failed.
    #[error("the source failed: {0}")]
    Source(Cause),
    /// The transform or the dead-letter handler returned an error.
    #[error("the transform failed: {0}")]
    Transform(Cause),
    /// The source position cannot be encoded or decoded.
    #[error(transparent)]
    Position(#[from] PositionError),
    /// The sink rejected a record and the job has no [dead-letter handler](Job::on_rejected), or it rejected the
    /// handler's output too.
    #[error("the sink rejected the record before position {}: {}; fix the record, or emit a valid replacement in \
         on_rejected", .0.position, .0.error)]
    Rejected(Rejection),
    /// A stop did not complete within the sink's `close_deadline`. The next run finishes the decided commits and
    /// rereads the rest, so nothing is lost or duplicated.
    #[error(
        "stopped with {unfinished} commits not yet visible and {records} records not committed; run the job \
         again to finish them"
    )]
    StopIncomplete {
        /// Commits that are decided and not visible or not acknowledged.
        unfinished: usize,
        /// Records read and not committed.
        records: u64,
    },
    /// The sink's runtime stopped.
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    /// A checkpoint exceeded the [dead-letter budget](Job::dead_letter_budget), and was not committed.
    #[error(
        "{rejected} of {records} records of one checkpoint were rejected; check the input and the sink, or allow \
         this with dead_letter_budget. Most common cause: {cause}"
    )]
    #[non_exhaustive]
    TooManyRejected {
        /// Inputs rejected.
        rejected: u64,
        /// Inputs checked.
        records: u64,
        /// An example of the most common error.
        cause: String,
    },
    /// The transform or the dead-letter handler had to run twice for one input, and emitted a different number of records.
    #[error(
        "a stateful transform or dead-letter handler cannot be replayed: it emitted {first} records for an input, then \
         {second}. Move its state into a `stateful` step. A rejection needs no replay if the sink implements \
         write_borrowed and the checkpoint fits replay_buffer_bytes. The replay followed this error: {cause}"
    )]
    #[non_exhaustive]
    ReplayDiverged {
        /// Records emitted the first time.
        first: usize,
        /// Records emitted the second time.
        second: usize,
        /// The sink's error.
        cause: String,
    },
    /// [`Job::on_rejected`] was combined with a source that [has boundaries](SourceCapabilities::has_boundaries).
    #[error("on_rejected would split the transactions of a source with boundaries; remove it from this job")]
    HandlerWithBoundaries,
    /// The state of a [stateful transform](Step::stateful) cannot be saved or restored.
    #[error("cannot save or restore the transform's state: {0}")]
    State(Cause),
}

/// Why a job ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Ended {
    /// The source is exhausted.
    EndOfInput,
    /// [`StopHandle::stop`] was called.
    Stopped,
}

/// The summary of a run.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct JobReport<P> {
    /// The position that the run resumed from; `None` if nothing was committed before.
    pub resumed_from: Option<P>,
    /// The final position. All earlier output is visible in the sink.
    pub position: P,
    /// Records read by this run.
    pub records_in: u64,
    /// Records written to the sink by this run.
    pub records_out: u64,
    /// Inputs that became dead letters.
    pub rejected: u64,
    /// Transactions committed by this run that wrote something, not counting those of earlier runs it finished.
    pub commits: u64,
    /// Commits that were already published, including those of earlier runs.
    pub replays: u64,
    /// The recovery performed at startup.
    pub opened: OpenReport,
    /// Why it ended.
    pub ended: Ended,
}

/// Stops a job gracefully: it commits the records it has read and returns within the sink's `close_deadline`.
#[derive(Debug, Clone, Default)]
pub struct StopHandle(Arc<watch::Sender<bool>>);

impl StopHandle {
    /// A handle that belongs to no job yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// Requests the stop. Idempotent.
    pub fn stop(&self) {
        self.0.send_replace(true);
    }

    /// Waits until a stop is requested.
    pub async fn stopped(&self) {
        // The sender lives as long as `self`.
        let _ = self.0.subscribe().wait_for(|is_stopped| *is_stopped).await;
    }

    async fn overdue(&self, timeout: Duration) {
        self.stopped().await;
        tokio::time::sleep(timeout).await;
    }

    /// Whether a stop was requested.
    pub fn is_stopped(&self) -> bool {
        *self.0.borrow()
    }
}

/// A job: set it up, then [`run`](Self::run) it.
pub struct Job<Src: Source, T, S: TwoPhaseSink> {
    source: Shared<Src>,
    step: Shared<Step<Src::Record, S::Record>>,
    transform: PhantomData<T>,
    handler: Option<DeadLetterHandler<Src::Record, S::Record>>,
    diverted: Option<DivertReason<S::Record>>,
    sink: JobSinkBuilder<S>,
    client: ClientName,
    limits: Limits,
    state_store: Option<Arc<dyn StateStore>>,
    history: Shared<History>,
    reporter: Reporter,
    stop: StopHandle,
}

impl<Src: Source, T: Transform<Src::Record, S::Record>, S: TwoPhaseSink> Job<Src, T, S> {
    /// Creates a job. The client name must belong to this job, or source split, permanently.
    pub fn new(client: ClientName, source: Src, transform: T, sink: JobSinkBuilder<S>) -> Self {
        Self::assemble(client, source, Step::from_transform(transform), sink)
    }
}

impl<Src: Source, S: TwoPhaseSink> Job<Src, Step<Src::Record, S::Record>, S> {
    /// Like [`new`](Self::new), with a transform that may be asynchronous or stateful.
    pub fn from_step(
        client: ClientName,
        source: Src,
        step: Step<Src::Record, S::Record>,
        sink: JobSinkBuilder<S>,
    ) -> Self {
        Self::assemble(client, source, step, sink)
    }
}

impl<Src: Source, T, S: TwoPhaseSink> Job<Src, T, S> {
    fn assemble(client: ClientName, source: Src, step: Step<Src::Record, S::Record>, sink: JobSinkBuilder<S>) -> Self {
        let (source, step) = (Arc::new(Mutex::new(source)), Arc::new(Mutex::new(step)));
        let (transform, handler, diverted, limits, state_store, history, reporter, stop) = Default::default();
        Self { source, step, transform, handler, diverted, sink, client, limits, state_store, history, reporter, stop }
    }

    /// Replaces all limits with the defaults of `Job::named` for this sink.
    fn tuned(mut self) -> Self {
        self.limits = Limits::tuned(self.sink.sink.capabilities().checkpoint_hint);
        self
    }

    /// Reads and transforms a few batches ahead of the sink, on two more threads if the runtime is multi-threaded. Reads
    /// shrink to keep a batch near 1 MiB, and each batch goes to the sink whole. Default: `false`.
    #[must_use]
    pub fn pipelined(mut self, is_pipelined: bool) -> Self {
        self.limits.is_pipelined = is_pipelined;
        self
    }

    /// The store for [state](State) of more than 16 KiB. Default: none.
    #[must_use]
    pub fn state_store(mut self, store: impl StateStore) -> Self {
        self.state_store = Some(Arc::new(store));
        self
    }

    /// Calls `hook` between batches, at most every 100 ms, and at the end of a successful run. It must not block.
    #[must_use]
    pub fn on_progress(mut self, hook: impl FnMut(&Progress) + Send + 'static) -> Self {
        self.reporter.hook = Some(Box::new(hook));
        self
    }

    /// The bytes per checkpoint, rounded up to a batch. They are estimated if the sink reports no
    /// [staged bytes](crate::SinkWriter::staged_bytes). Default: no limit.
    #[must_use]
    pub fn checkpoint_bytes(mut self, bytes: u64) -> Self {
        self.limits.checkpoint_bytes = bytes.max(1);
        self.limits.follows_buffer = false;
        self
    }

    /// The number of input rows per checkpoint, rounded up to a batch. Default: 10,000; minimum: 1.
    #[must_use]
    pub fn checkpoint_records(mut self, count: u64) -> Self {
        self.limits.checkpoint_records = count.max(1);
        self.limits.follows_buffer = false;
        self
    }

    /// The time between checkpoints. A changed position is committed even without records. Default: 10 seconds.
    #[must_use]
    pub fn checkpoint_interval(mut self, interval: Duration) -> Self {
        self.limits.checkpoint_interval = interval;
        self
    }

    /// The number of inputs per read. Default: 512; minimum: 1.
    #[must_use]
    pub fn batch_records(mut self, count: usize) -> Self {
        self.limits.batch_records = count.max(1);
        self
    }

    /// The delay before an idle source is polled again. Default: 50 ms.
    #[must_use]
    pub fn idle_pause(mut self, pause: Duration) -> Self {
        self.limits.idle_pause = pause;
        self
    }

    /// Limits the memory for a checkpoint's outputs, which are kept in case the sink rejects one. Default: 64 MiB, estimated
    /// from the bytes read and staged. At the limit, a job with a dead-letter handler checkpoints early. Any other job
    /// drops the outputs, and runs the transform again if it needs them.
    #[must_use]
    pub fn replay_buffer_bytes(mut self, bytes: usize) -> Self {
        self.limits.replay_buffer_bytes = bytes;
        self
    }

    /// Stops the job with [`JobError::TooManyRejected`] instead of committing a checkpoint that exceeds the budget.
    ///
    /// Without a budget, that happens only if a sink that states no [scope](crate::ErrorScope) rejects a whole checkpoint
    /// of 10 or more inputs, or the first 100.
    #[must_use]
    pub fn dead_letter_budget(mut self, budget: DeadLetterBudget) -> Self {
        self.limits.budget = Some(budget);
        self
    }

    /// Sets the dead-letter handler. If the sink rejects an output for its content, none of that input's outputs are
    /// written. The handler receives the input and emits records to write instead, or nothing to drop it. The job stops if
    /// the handler fails or its records are rejected too. Without a handler, the job commits the preceding inputs and
    /// stops with [`JobError::Rejected`].
    ///
    /// The input is read from the source again; if that is impossible, the job stops with the sink's error. The handler's
    /// records commit exactly once, but its side effects may repeat.
    ///
    /// The transform runs once per input if the sink implements [`write_borrowed`](crate::SinkWriter::write_borrowed).
    /// Otherwise it runs again. The job detects a changed number of outputs ([`JobError::ReplayDiverged`]), but not changed
    /// values, such as a running total.
    #[must_use]
    pub fn on_rejected<F>(mut self, handler: F) -> Self
    where
        F: FnMut(Src::Record, &Rejection, &mut Vec<S::Record>) -> Result<(), Cause> + Send + 'static,
    {
        self.handler = Some(Box::new(handler));
        self
    }

    /// A handle that stops the job gracefully.
    pub fn stop_handle(&self) -> StopHandle {
        self.stop.clone()
    }

    /// Runs until the input ends or the job is stopped. On success, all committed output is visible.
    ///
    /// # Errors
    /// See [`JobError`]. Uncommitted output is removed, and the next run resumes from the last commit.
    pub async fn run(mut self) -> Result<JobReport<Src::Position>, JobError> {
        self.attempt().await
    }

    /// Opens the sink and runs from the last commit. It can be called again after an error.
    async fn attempt(&mut self) -> Result<JobReport<Src::Position>, JobError> {
        const NOT_STARTED: JobError = JobError::StopIncomplete { unfinished: 0, records: 0 };
        if self.handler.is_some() && self.source.lock().await.capabilities().has_boundaries {
            return Err(JobError::HandlerWithBoundaries);
        }
        self.reporter.start();
        let (stop, is_named) = (self.stop.clone(), self.limits.is_named);
        let runtime = tokio::select! {
            biased;
            () = stop.stopped(), if is_named => return Err(NOT_STARTED),
            opened = self.sink.clone().open(self.client.clone()) => opened?,
        };
        let mut overdue = std::pin::pin!(stop.overdue(self.sink.settings.close_deadline));
        let mut running = tokio::select! {
            biased;
            resumed = Box::pin(Running::resume(self, runtime)) => resumed?,
            () = stop.stopped(), if is_named => return Err(NOT_STARTED),
            () = &mut overdue => return Err(NOT_STARTED),
        };
        let ended = tokio::select! {
            biased;
            ended = Box::pin(running.run()) => Some(ended),
            () = overdue => None,
        };
        match ended {
            Some(Ok(ended)) => running.finish(ended).await,
            Some(Err(error)) => Err(running.abandon(error).await),
            None => Err(running.break_off().await),
        }
    }

    /// The committed counts of all attempts.
    fn totals(&self) -> Totals {
        self.reporter.committed
    }
}
