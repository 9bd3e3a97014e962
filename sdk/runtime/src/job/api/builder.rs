//! The builder's second half: dead letters, the coordinator and tuning.

use std::{
    marker::PhantomData,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use ratified_protocol::TxnId;

use super::{
    commands::{Command, CommandOptions, CommandReport},
    connectors::{IntoSink, JobSource, RecordOf, SinkContext},
    inline::Inline,
    launch::{EmbeddedLauncher, Service, connect},
    named::{DynJob, erase_job_source},
    outcome::{RunError, Summary},
    pipeline::Steps,
};
use crate::{
    api::CoordinatorApi,
    connector::TwoPhaseSink,
    connectors::composite::Composite,
    job::{
        DeadLetter, DeadLetterBudget, Progress, Readiness, RetryPolicy, StateStore, StopHandle, rejects::JobSinks,
        step::DynStep,
    },
    runtime::JobSinkBuilder,
};

/// A job with a source and a sink. It also needs a place for its state: a `state_dir` from `ratified::prelude::JobExt`,
/// [its destination](Self::state_in_destination), or a [`coordinator`](Self::coordinator).
#[must_use = "a job does nothing until it is run"]
pub struct JobBuilder<J: JobSource, S: TwoPhaseSink> {
    pub(super) job: DynJob,
    types: PhantomData<fn() -> (J, S)>,
}

impl<J: JobSource, S: TwoPhaseSink> JobBuilder<J, S> {
    pub(super) fn new(
        name: &str,
        source: J,
        steps: Steps<J, S::Record>,
        inline: Option<Inline<RecordOf<J>, S::Record>>,
        sink: impl IntoSink<Sink = S>,
    ) -> Self {
        let steps = Box::new(move || DynStep::new(steps()));
        let sink = Box::new(|context: &SinkContext| {
            let context = SinkContext { has_large_records: J::HAS_LARGE_RECORDS, ..context.clone() };
            let sink = sink.into_sink(&context)?;
            let block_format = inline.zip(sink.block_format()).map(|(inline, format)| inline.into_format(format));
            Ok(JobSinks::new(sink, block_format))
        });
        Self { job: DynJob::new(name, erase_job_source(source), steps, sink), types: PhantomData }
    }

    /// Writes unreadable and rejected inputs to this sink, in the same transaction as the output. Without it, the first
    /// such input stops the job.
    ///
    /// If the source [has boundaries](crate::job::SourceCapabilities::has_boundaries), a rejection by the sink always stops the job.
    pub fn dead_letters<K>(self, sink: K) -> Self
    where
        K: IntoSink<Sink: TwoPhaseSink<Record = DeadLetter>>,
    {
        self.dead_letters_with(sink, DeadLetter::clone)
    }

    /// Like [`dead_letters`](Self::dead_letters), for a sink with another record type. `convert` also receives sample
    /// letters, which check the sink's schema and are not written.
    pub fn dead_letters_with<K, R>(
        mut self,
        sink: K,
        convert: impl Fn(&DeadLetter) -> R + Send + Sync + 'static,
    ) -> Self
    where
        K: IntoSink<Sink: TwoPhaseSink<Record = R>>,
    {
        self.job = self.job.with_dead_letters(Box::new(|context| {
            let sink = sink.into_sink(context)?;
            Ok(Composite::builder().member("dead-letters", sink, move |letter, emit| emit.push(convert(letter))))
        }));
        self
    }

    /// Limits the inputs that may become dead letters. Default: [`DeadLetterBudget::default`].
    pub fn dead_letter_budget(mut self, budget: DeadLetterBudget) -> Self {
        self.job.settings.config.budget = budget;
        self
    }

    /// How the job restarts after temporary failures. Default: without limit, with backoff.
    pub fn retry_policy(mut self, policy: RetryPolicy) -> Self {
        self.job.settings.retry = policy;
        self
    }

    /// Uses a shared coordinator at one URL, or a comma-separated list. Credentials come from the same variables as for
    /// `ratify`: `RATIFY_TOKEN_FILE` or `RATIFY_TOKEN`, `RATIFY_CA`, `RATIFY_CERT` and `RATIFY_KEY`.
    pub fn coordinator(mut self, urls: impl AsRef<str>) -> Self {
        self.job.process.coordinator = Some(connect(urls.as_ref()));
        self
    }

    /// Uses a shared coordinator through a client with its own [options](crate::ApiOptions).
    pub fn coordinator_api(mut self, api: CoordinatorApi) -> Self {
        self.job.process.coordinator = Some(Ok(api));
        self
    }

    /// Keeps the job's position and state in its destination, so that it needs neither a disk nor a coordinator. A new
    /// copy, on any host, takes over from a running one.
    ///
    /// To switch an existing job, keep its `state_dir` or `coordinator` call beside this one for one run.
    pub fn state_in_destination(mut self) -> Self {
        self.job.process.is_in_destination = true;
        self
    }

    /// Declares that a directory survives restarts, and that every host of the job mounts it. With
    /// [`state_in_destination`](Self::state_in_destination), sinks and stores may use only such directories.
    pub fn durable_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.job.process.durable_dirs.push(dir.into());
        self
    }

    /// Where transform state is kept once it outgrows the commit payload. Default: under `state_dir`, or beside the
    /// output for a job that keeps its state there.
    pub fn state_store(mut self, store: impl StateStore) -> Self {
        self.job.settings.config.state_store = Some(Arc::new(store));
        self
    }

    /// The number of input rows per checkpoint. Default: the sink's [hint](crate::Capabilities::checkpoint_hint).
    pub fn checkpoint_records(mut self, count: u64) -> Self {
        self.job.settings.config.set_checkpoint_records(count);
        self
    }

    /// The staged bytes per checkpoint. Default: the sink's hint.
    pub fn checkpoint_bytes(mut self, bytes: u64) -> Self {
        self.job.settings.config.set_checkpoint_bytes(bytes);
        self
    }

    /// The time from the end of one checkpoint to the next. By default, a job with a transactional sink commits whenever
    /// its source has no more input, at most ten times a second. Other sinks choose an interval.
    pub fn checkpoint_interval(mut self, interval: Duration) -> Self {
        self.job.settings.config.set_checkpoint_interval(interval);
        self
    }

    /// The number of inputs per read.
    pub fn batch_records(mut self, count: usize) -> Self {
        self.job.settings.config.batch_records = count.max(1);
        self
    }

    /// See [`Job::replay_buffer_bytes`](crate::job::Job::replay_buffer_bytes).
    pub fn replay_buffer_bytes(mut self, bytes: usize) -> Self {
        self.job.settings.config.replay_buffer_bytes = bytes;
        self
    }

    /// Creates the client even if the sink cannot prove that this is the first start. Set it for one run only.
    pub fn first_start(self, is_first: bool) -> Self {
        self.sink_options(move |options| options.first_start(is_first))
    }

    /// See [`SinkBuilder::accept_unknown_data_through`](crate::SinkBuilder::accept_unknown_data_through).
    pub fn accept_unknown_data_through(self, newest: TxnId) -> Self {
        self.sink_options(move |options| options.accept_unknown_data_through(newest))
    }

    /// Changes deadlines, the pending store and the other options of [`SinkBuilder`](crate::SinkBuilder).
    pub fn sink_options(
        mut self,
        change: impl FnOnce(JobSinkBuilder<()>) -> JobSinkBuilder<()> + Send + 'static,
    ) -> Self {
        self.job.process.sink_options.push(Box::new(change));
        self
    }

    /// See [`Job::on_progress`](crate::job::Job::on_progress). Each split of a partitioned source reports separately.
    pub fn on_progress(mut self, observe: impl FnMut(&Progress) + Send + 'static) -> Self {
        self.job.settings.on_progress = Some(Arc::new(Mutex::new(observe)));
        self
    }

    /// Whether SIGTERM and SIGINT stop the job gracefully. Default: `true`.
    ///
    /// The program's own handlers receive the signal too. A repeated signal exits the process while a job is still
    /// stopping. After the last job has ended, a signal exits only a program that has no handler for it.
    pub fn stop_on_signals(mut self, is_enabled: bool) -> Self {
        self.job.process.ignores_signals = !is_enabled;
        self
    }

    /// Makes a fenced job wait until it is stopped before it returns its error. Use this under a supervisor that restarts
    /// every exited process, such as Kubernetes, since a new process takes the job over. Default: `false`.
    pub fn idle_when_fenced(mut self, is_enabled: bool) -> Self {
        self.job.process.idles_when_fenced = is_enabled;
        self
    }

    /// A handle that stops the job gracefully.
    pub fn stop_handle(&self) -> StopHandle {
        self.job.process.stop.clone()
    }

    /// A handle that tells whether the job is running, for your service's readiness probe.
    pub fn readiness(&self) -> Readiness {
        self.job.process.readiness.clone()
    }

    /// For the `ratified` crate, which alone links the coordinator.
    #[doc(hidden)]
    pub fn with_state_dir(mut self, dir: PathBuf, launcher: Option<EmbeddedLauncher>) -> Self {
        (self.job.process.state_dir, self.job.process.launcher) = (Some(dir), launcher);
        self
    }

    /// For the `ratified` crate: the metrics server.
    #[doc(hidden)]
    pub fn with_service(mut self, service: Service) -> Self {
        self.job.process.service = Some(service);
        self
    }

    /// Runs until the input ends or the job is stopped. On success, all committed output is visible. After a temporary
    /// failure of the source, a sink or the coordinator, the job resumes from its last commit, with backoff.
    ///
    /// # Errors
    /// An invalid configuration, a permanent error, fencing, a stop during an outage, or a sink or coordinator that is
    /// unreachable for the first `open_deadline`. A signal that stops the job before the end of a bounded input is an
    /// [error](RunError::interrupted) too. The next run resumes from the last commit.
    pub async fn run(self) -> Result<Summary, RunError> {
        self.job.run().await
    }

    /// Carries out a command instead of running the job. `run_cli`, of the feature `cli`, offers the same on the command
    /// line.
    ///
    /// # Errors
    /// The job is running, the command cannot be right for this source or transform, or a server fails. Repeating a
    /// command is always safe.
    pub async fn execute(self, command: Command, options: CommandOptions) -> Result<CommandReport, RunError> {
        self.job.execute(command, options).await
    }

    /// Declares that the program offers the job's commands on its command line, which errors then refer to. `run_cli`
    /// and `run_command` do this themselves.
    pub fn with_commands(mut self) -> Self {
        self.job.process.has_commands = true;
        self
    }
}
