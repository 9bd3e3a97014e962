//! [`Job::new`]: one attempt of the driver, without supervision.

use std::{marker::PhantomData, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use ratified_protocol::ClientName;

use crate::{
    boxed::boxed,
    commit::DynSinkBuilder,
    connector::{
        TwoPhaseSink,
        erased::{Batch, DynSource, Position, erase_source},
    },
    error::Cause,
    job::{
        DeadLetterBudget, JobError, JobReport, OwnFiles, Progress, Rejection, Source, StateStore, Step, StopHandle,
        Transform,
        driver::{Driver, config::JobConfig},
        progress::Reporter,
        rejects::Transformation,
        repeat::Repeatability,
        step::DynStep,
    },
    sink::JobSinkBuilder,
    span::in_job_span,
};

/// A source, its transforms and a sink. Start with [`Job::named`].
///
/// The transforms of a named job are methods of [`Pipeline`](crate::job::Pipeline), and its options are methods of
/// [`JobBuilder`](crate::job::JobBuilder). The other methods and defaults on this page are for a single run without restarts.
pub struct Job<Src: Source, T, S: TwoPhaseSink> {
    inner: SingleRun,
    transform: PhantomData<T>,
    connectors: PhantomData<fn() -> (Src, S)>,
}

/// A [`Job`] without its types.
struct SingleRun {
    client: ClientName,
    source: Box<dyn DynSource>,
    transformation: Transformation,
    sink: DynSinkBuilder,
    config: JobConfig,
    reporter: Reporter,
    stop: StopHandle,
}

impl<Src: Source, T: Transform<Src::Record, S::Record>, S: TwoPhaseSink> Job<Src, T, S> {
    /// Creates a job. The client name must belong to this job, or source split, permanently.
    ///
    /// Unlike `Job::named`, this job runs once and in one task. Its caller does the rest:
    ///
    /// * Set `first_start` for the first run only.
    /// * Call `stop_handle().stop()` on SIGTERM.
    /// * Restart if [`JobError::is_temporary`] is true. Never restart after `RuntimeError::Fenced`.
    /// * Set `direct_commit(true)` on the sink's builder, unless the sink should stage.
    /// * Route unreadable records in the transform.
    /// * Replace rejected records in [`on_rejected`](Self::on_rejected).
    /// * Resolve a stop with the `accept` options of the sink's builder, because there are no commands.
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
        let inner = SingleRun {
            client,
            source: erase_source(source),
            transformation: Transformation::new(DynStep::new(step)),
            sink: sink.erase().0,
            config: JobConfig::basic(),
            reporter: Reporter::default(),
            stop: StopHandle::default(),
        };
        Self { inner, transform: PhantomData, connectors: PhantomData }
    }

    /// Reads and transforms a few batches ahead of the sink, on two more threads if the runtime is multi-threaded. Reads
    /// shrink to keep a batch near 1 MiB, and each batch goes to the sink whole. Default: `false`.
    #[must_use]
    pub fn pipelined(mut self, is_pipelined: bool) -> Self {
        self.inner.config.reads_ahead = is_pipelined;
        self
    }

    /// The store for [state](crate::job::State) of more than 16 KiB. Default: none.
    #[must_use]
    pub fn state_store(mut self, store: impl StateStore) -> Self {
        self.inner.config.state_store = Some(Arc::new(store));
        self
    }

    /// Calls `hook` between batches, at most every 100 ms, and at the end of a successful run. It must not block.
    #[must_use]
    pub fn on_progress(mut self, hook: impl FnMut(&Progress) + Send + 'static) -> Self {
        self.inner.reporter.hook = Some(Box::new(hook));
        self
    }

    /// The bytes per checkpoint, rounded up to a batch. They are estimated if the sink reports no
    /// [staged bytes](crate::SinkWriter::staged_bytes). Default: no limit.
    #[must_use]
    pub fn checkpoint_bytes(mut self, bytes: u64) -> Self {
        self.inner.config.set_checkpoint_bytes(bytes);
        self
    }

    /// The number of input rows per checkpoint, rounded up to a batch. Default: 10,000; minimum: 1.
    #[must_use]
    pub fn checkpoint_records(mut self, count: u64) -> Self {
        self.inner.config.set_checkpoint_records(count);
        self
    }

    /// The time from the end of one checkpoint to the next. A changed position is committed even without records.
    /// Default: 10 seconds.
    #[must_use]
    pub fn checkpoint_interval(mut self, interval: Duration) -> Self {
        self.inner.config.set_checkpoint_interval(interval);
        self
    }

    /// The number of inputs per read. Default: 512; minimum: 1.
    #[must_use]
    pub fn batch_records(mut self, count: usize) -> Self {
        self.inner.config.batch_records = count.max(1);
        self
    }

    /// The delay before an idle source is polled again. Default: 50 ms, or less with a short checkpoint interval.
    #[must_use]
    pub fn idle_pause(mut self, pause: Duration) -> Self {
        self.inner.config.idle_pause = Some(pause);
        self
    }

    /// Limits the memory for a checkpoint's outputs, which are kept in case the sink rejects one. Default: 64 MiB, estimated
    /// from the bytes read and staged. At the limit, a job with a dead-letter handler checkpoints early. Any other job
    /// drops the outputs, and runs the transform again if it needs them.
    #[must_use]
    pub fn replay_buffer_bytes(mut self, bytes: usize) -> Self {
        self.inner.config.replay_buffer_bytes = bytes;
        self
    }

    /// Limits the inputs that may become dead letters. Default: [`DeadLetterBudget::default`].
    #[must_use]
    pub fn dead_letter_budget(mut self, budget: DeadLetterBudget) -> Self {
        self.inner.config.budget = budget;
        self
    }

    /// Sets the dead-letter handler. It receives each input that the sink or the transform
    /// [rejects](Cause::invalid_record), and emits records to write instead of that input's outputs, or nothing to drop it.
    /// The job stops if the handler fails or its records are rejected too. Without a handler, a rejection by the sink
    /// commits the preceding inputs and stops the job with [`JobError::Rejected`].
    ///
    /// The input is read from the source again; if that is impossible, the job stops with the sink's error. The handler's
    /// records commit exactly once, but its side effects may repeat.
    ///
    /// The transform runs once per input if the sink implements [`write_borrowed`](crate::SinkWriter::write_borrowed).
    /// Otherwise it runs again. The job detects a changed number of outputs ([`JobError::ReplayDiverged`]), but not changed
    /// values, such as a running total.
    ///
    /// The budget applies to the handler too. Set `DeadLetterBudget::unlimited()` if it is meant to repair most records.
    #[must_use]
    pub fn on_rejected<F>(mut self, mut handler: F) -> Self
    where
        F: FnMut(Src::Record, &Rejection, &mut Vec<S::Record>) -> Result<(), Cause> + Send + 'static,
    {
        self.inner.transformation.handler = Some(Box::new(move |rejected, rejection| {
            let mut outputs = Vec::new();
            for record in rejected.into_vec() {
                handler(record, rejection, &mut outputs)?;
            }
            Ok(Batch::new(outputs))
        }));
        self
    }

    /// A handle that stops the job gracefully.
    pub fn stop_handle(&self) -> StopHandle {
        self.inner.stop.clone()
    }

    /// Runs until the input ends or the job is stopped. On success, all committed output is visible.
    ///
    /// # Errors
    /// See [`JobError`]. Uncommitted output is removed, and the next run resumes from the last commit.
    pub async fn run(self) -> Result<JobReport<Src::Position>, JobError> {
        Ok(self.inner.start().await?.typed())
    }
}

impl SingleRun {
    fn start(self) -> BoxFuture<'static, Result<JobReport<Position>, JobError>> {
        boxed(in_job_span(self.client.clone(), self.run()))
    }

    async fn run(self) -> Result<JobReport<Position>, JobError> {
        let Self { client, mut source, transformation, sink, config, reporter, stop } = self;
        source.exclude(&OwnFiles::new(std::slice::from_ref(&client), &sink.sink.capabilities(), None));
        if transformation.handler.is_some() && !Repeatability::of(source.capabilities()).in_parts() {
            return Err(JobError::HandlerWithBoundaries);
        }
        let close_deadline = sink.settings.close_deadline;
        let mut driver = Driver::new(client, source, transformation, sink, config, reporter, stop.clone());
        let attempt = tokio::select! {
            biased;
            opened = boxed(driver.open()) => opened?,
            () = stop.overdue(close_deadline) => return Err(JobError::StopIncomplete { unfinished: 0, records: 0 }),
        };
        attempt.run().await
    }
}
