//! The builder's second half: dead letters, the coordinator and tuning.

use std::{
    marker::PhantomData,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use super::{
    connectors::{IntoSink, JobSource, RecordOf, SinkContext},
    inline::Inline,
    named::{DynJob, DynJobSource},
    pipeline::Steps,
};
use crate::{
    api::CoordinatorApi,
    caller_loop::JobSinkBuilder,
    connector::{SinkRecordHooks, TwoPhaseSink, composite::Composite},
    job::{
        DeadLetter, DeadLetterBudget, Progress, Readiness, RetryPolicy, StateStore, StopHandle,
        commands::{Command, CommandOptions, CommandReport},
        rejects::JobSinks,
        run::{
            launch::{EmbeddedLauncher, ProcessOptions, Service, connect},
            outcome::{RunError, Summary},
        },
        step::DynStep,
    },
};

/// A job with a source and a sink. If all its sinks are remote or in a `durable_dir`, it keeps its state in
/// [its destination](Self::state_in_destination) by default. Otherwise it needs a `state_dir` from
/// `ratified::prelude::JobExt`, or a [`coordinator`](Self::coordinator).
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
        let input = source.into_input();
        let has_large_records = input.has_large_records;
        let steps = Box::new(move || DynStep::new(steps()));
        let sink = Box::new(|context: &SinkContext| {
            let context = SinkContext { has_large_records, ..context.clone() };
            let sink = sink.into_sink(&context)?;
            // `inline` is the transform as one plain function. With it, a source can encode whole blocks for the sink.
            let block_format = inline
                .zip(sink.record_hooks().and_then(SinkRecordHooks::block_format))
                .map(|(inline, format)| inline.into_format(format));
            Ok(JobSinks::new(sink, block_format))
        });
        Self { job: DynJob::new(name, DynJobSource::new::<J>(input), steps, sink), types: PhantomData }
    }

    /// Writes unreadable and rejected inputs to this sink. One decision commits the output and its letters, but the
    /// letters can become visible after the output.
    ///
    /// Without a dead-letter sink, the first such input stops the job. If the input was unreadable or the sink rejected
    /// it, the job first commits the preceding inputs.
    ///
    /// If a letter is too large for this sink, the job shortens it, and its content ends with `[shortened]`. If the
    /// sink rejects even the shortened letter, the job stops.
    ///
    /// Each committed letter increments `ratified_sdk_rejected_total`. The job logs at most one warning about dead
    /// letters every 10 seconds.
    ///
    /// If the source [has boundaries](crate::job::SourceCapabilities::has_boundaries), a rejection by the sink always
    /// stops the job.
    pub fn dead_letters<K>(self, sink: K) -> Self
    where
        K: IntoSink<Sink: TwoPhaseSink<Record = DeadLetter>>,
    {
        self.dead_letters_with(sink, DeadLetter::clone)
    }

    /// Like [`dead_letters`](Self::dead_letters), for a sink with another record type. `convert` also receives sample
    /// letters, which check the sink's schema and are not written.
    ///
    /// For example, `dead_letters_with(sink, |letter| letter.reason.clone())` writes only the reasons. If you will
    /// redrive the converted records, store `letter.stored_reason()` as their reason.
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

    /// Takes over the position and the state that the job has [kept in the destination](Self::state_in_destination) of
    /// another sink, as when it changes from `PostgresSink` to `SqlSink`. The job fences that sink's owner, and writes
    /// no record to it.
    ///
    /// One run is enough, and the call must be removed once the other sink's table is gone. A job with a state
    /// directory or a coordinator continues without this call, and ignores it.
    pub fn previous_sink(mut self, sink: impl IntoSink) -> Self {
        self.job = self.job.with_previous_sink(Box::new(|context| Ok(JobSinks::new(sink.into_sink(context)?, None))));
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
    ///
    /// Pending transaction ids stay in memory, unless the job also has a `state_dir`. That directory then holds them,
    /// large transform state and the identity of the coordinator's store, which reveals a restored coordinator.
    ///
    /// To move a job from an embedded coordinator, stop it, serve its store with
    /// `ratifyd serve --data-dir STATE/coordinator`, and add this call.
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
    /// # Where the state goes
    /// The position and up to 16 KiB of transform state go into the sink's commit records. Larger state and the index
    /// of a directory source go to a state store. Back up both with the output, and exclude them from lifecycle rules.
    ///
    /// | Output | Commit records | Default state store |
    /// |---|---|---|
    /// | PostgreSQL, mirror | The control table `ratified.staged` | The same table |
    /// | Object store | `_ratified/.claims/` | `_ratified/.state/` |
    /// | Delta Lake, Iceberg | The staging directory | `state/` in the staging directory |
    /// | Files | `.claims/` | `.state/` |
    /// | Kafka, Pulsar | The marker topic | None |
    /// | Topics, one-trait sinks | Their claims or markers | None |
    ///
    /// Without a default store, a job with a stateful transform or a directory source needs a
    /// [`state_store`](Self::state_store), such as `ratified::postgres::PostgresStateStore::new(&database)` or an
    /// `ObjectStateStore`. A transform can instead set `State::max_bytes` to at most 16,000. `redrive` also uses the
    /// store once it has delivered more than about 400 letters.
    ///
    /// # Local directories
    /// The first start rejects a sink or store that would be lost with the host, unless it is in a
    /// [`durable_dir`](Self::durable_dir). Examples are a `FileSink`, a local lake table, a `Spool::directory` and a
    /// `StateDirectory`. A lake sink with many partitions spills rows to a temporary file, so it needs a writable
    /// `TMPDIR`. So do `redrive` and a source that reads a bucket. These files need not survive a restart.
    ///
    /// # Identity
    /// Two deployments with one name in one destination are the same job if they share a table, topic or target.
    /// Otherwise the newer one and its commands are rejected. To send a job's later output to another table of the same
    /// database, run `accept --force` with the new configuration. A job with another destination finds no state, and
    /// reads its whole input.
    ///
    /// A new job appends to a table that already has rows only after a `seek`. A Kafka or Pulsar source that starts at
    /// a time, at the end or with `continue_group()` needs no command. It starts there again if its state is lost.
    ///
    /// # Restores
    /// After a restore of the destination, a file source needs the files that it read after the restored commit. If it
    /// reads a directory, or its file is replaced or rotated, the job also records each commit in its `index_dir`, or
    /// in `.ratified` beside the input. It can then stop if some of those files are gone. Restore them, or give them up
    /// with `accept`. An `index_dir` inside the output is not used for this, because it would be restored too.
    ///
    /// If the input is read-only, set `index_dir` to a directory that every host can write. Without one, the job
    /// notices only a restore that happens while it runs, so restore removed files before you start it.
    ///
    /// A separate `state_store` is not restored with the destination, nor is a lake's with its catalog or log. The job
    /// keeps two superseded snapshots there, and up to 32 if they fit in 64 MiB. For an older commit, restore the store
    /// too.
    ///
    /// # Switching an existing job
    /// 1. Add this call, and keep the `state_dir` or `coordinator` call.
    /// 2. Start the job once. It finishes its pending commits, copies its snapshots and its index, and logs that its
    ///    state has moved. A crash in this step is safe. Until the state has moved, commands act on the old
    ///    coordinator.
    /// 3. Remove the old call and the volume.
    ///
    /// If the old state is already lost, run `seek --to destination`. To switch back, replace this call with
    /// `state_dir` and run `seek --to destination`. A job with large state then needs a `state_store` that names its
    /// present store.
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
    ///
    /// A snapshot is written before its commit, and verified by length and CRC-32 when it is read. The job does not
    /// start if the current snapshot is missing or damaged. It deletes superseded snapshots after each commit.
    ///
    /// To back up a job by copying files, stop it first. Then copy the state store together with the coordinator's
    /// store.
    ///
    /// A store outside the destination also keeps two earlier snapshots, and up to 32 if they fit in 64 MiB. After a
    /// failover, `seek --to destination` is exact within that many commits.
    pub fn state_store(mut self, store: impl StateStore) -> Self {
        self.job.settings.config.state_store = Some(Arc::new(store));
        self
    }

    /// The number of input rows per checkpoint, rounded up to a batch. Default: the sink's
    /// [hint](crate::author::Capabilities::checkpoint_hint), or 100,000.
    ///
    /// Unless you set this or `checkpoint_bytes`, the job adjusts the size:
    ///
    /// * A job with dead letters checkpoints early, before its output reaches twice the [replay
    ///   buffer](Self::replay_buffer_bytes).
    /// * A job that keeps no output in memory makes its checkpoints five times as large after five in a row without a
    ///   rejection.
    /// * If the sink rejects a record, such a job keeps its output for a while. It then checkpoints when the replay
    ///   buffer is three quarters full, which leaves memory for finding the next rejected record.
    /// * Under a backlog, checkpoints grow with the size of the transform's state.
    pub fn checkpoint_records(mut self, count: u64) -> Self {
        self.job.settings.config.set_checkpoint_records(count);
        self
    }

    /// The staged bytes per checkpoint. Default: the sink's hint, or 128 MiB.
    pub fn checkpoint_bytes(mut self, bytes: u64) -> Self {
        self.job.settings.config.set_checkpoint_bytes(bytes);
        self
    }

    /// The time from the end of one checkpoint to the next. By default, a job with a transactional sink commits
    /// whenever its source has no more input, at most ten times a second. That is up to 200 times with `SqlSink` or
    /// `PostgresSink`, if the job keeps its state in the destination. Other sinks choose an interval.
    ///
    /// A changed position is committed even without records. Slow commits are spaced further apart. With the default
    /// interval, so are commits that keep writing dead letters to files.
    pub fn checkpoint_interval(mut self, interval: Duration) -> Self {
        self.job.settings.config.set_checkpoint_interval(interval);
        self
    }

    /// The number of inputs per read, and of outputs per write. Default: 2,048, but a sink may ask for larger writes.
    pub fn batch_records(mut self, count: usize) -> Self {
        self.job.settings.config.set_batch_records(count);
        self
    }

    /// Limits the memory for a checkpoint's outputs, which the job keeps in case the sink rejects one. Default: 20 MiB,
    /// or up to 64 MiB for a sink that prefers large files. The size is estimated from the bytes read and staged. At
    /// the limit, a job with dead letters checkpoints early. Any other job drops the outputs, and runs its steps again
    /// if it needs them.
    ///
    /// A job keeps no outputs if its source can rewind and its only transforms are `parse`, `stateful` and pure ones.
    /// It reads a rejected checkpoint again instead.
    pub fn replay_buffer_bytes(mut self, bytes: usize) -> Self {
        self.job.settings.config.replay_buffer_bytes = bytes;
        self
    }

    /// Creates the client even if the sink cannot prove that this is the first start. Set it for one run only.
    ///
    /// A new job normally registers itself. It does so if the coordinator does not know it, its pending store is new
    /// and its sinks hold none of its transactions. A custom sink without `list_visible` cannot report its
    /// transactions, so such a job needs this option or `ratify register NAME` once.
    pub fn first_start(self, is_first: bool) -> Self {
        self.sink_options(move |options| options.first_start(is_first))
    }

    /// Says whether the job may start without a stored position. A new name, a wrong database or dropped control tables
    /// look like a first start, and the job would apply all its input again.
    ///
    /// | Call | A job without a position |
    /// |---|---|
    /// | None | Stops if its table has rows that a replay would change, or if another name has loaded its input there |
    /// | `true` | Always stops, also after a `reset` |
    /// | `false` | Starts. Use it in tests, and for the first run of a program without commands |
    ///
    /// After such a stop, run `seek --to initial` or another `seek` once. Do not repeat it at each deploy, because it
    /// would then also replace a lost position. A consumer group needs a position for at least one partition.
    pub const fn require_position(mut self, is_required: bool) -> Self {
        self.job.settings.requires_position = Some(is_required);
        self
    }

    /// See [`SinkBuilder::allow_new_targets`](crate::SinkBuilder::allow_new_targets).
    pub fn allow_new_targets(self, is_allowed: bool) -> Self {
        self.sink_options(move |options| options.allow_new_targets(is_allowed))
    }

    /// Changes deadlines, the pending store and the other options of [`SinkBuilder`](crate::SinkBuilder).
    ///
    /// For example, `.sink_options(|options| options.direct_commit(false))` makes the job stage its output.
    pub fn sink_options(
        mut self,
        change: impl FnOnce(JobSinkBuilder<()>) -> JobSinkBuilder<()> + Send + 'static,
    ) -> Self {
        self.job.process.sink_options.push(Box::new(change));
        self
    }

    /// Calls `observe` between batches, at most every 100 ms, and at the end of a successful run. It must not block.
    /// Each split of a partitioned source reports separately.
    ///
    /// `run_cli()` shows a progress line itself if it runs on a terminal.
    pub fn on_progress(mut self, observe: impl FnMut(&Progress) + Send + 'static) -> Self {
        self.job.settings.on_progress = Some(Arc::new(Mutex::new(observe)));
        self
    }

    /// Whether SIGTERM and SIGINT stop the job gracefully. Default: `true`.
    ///
    /// The job commits what it has processed. If an outage or a failing step prevents that, it returns an error within
    /// `close_deadline` (30 s), and the next run finishes the work. A second signal exits the process at once, if it
    /// arrives at least a second after the first.
    ///
    /// After the last job has ended, a signal exits the process. A program that handles signals itself must therefore
    /// pass `false`, and stop the job with its [`stop_handle`](Self::stop_handle).
    pub fn stop_on_signals(mut self, is_enabled: bool) -> Self {
        self.job.process.ignores_signals = !is_enabled;
        self
    }

    /// A handle that stops the job gracefully. `run()` then returns the report, whose field `ended` shows whether the
    /// input is finished.
    pub fn stop_handle(&self) -> StopHandle {
        self.job.process.stop.clone()
    }

    /// A handle that tells whether the job is running, for your service's readiness probe.
    pub fn readiness(&self) -> Readiness {
        self.job.process.readiness.clone()
    }

    /// Runs until the input ends or the job is stopped. On success, all committed output is visible. After a temporary
    /// failure of the source, a sink or the coordinator, the job resumes from its last commit, with backoff.
    ///
    /// Dropping the future is as safe as a crash, and you can run the job again at once. [`RunError::exit_code`] gives
    /// the exit code for an error.
    ///
    /// # Errors
    /// An invalid configuration, a permanent error, fencing, a stop during an outage, or a sink or coordinator that is
    /// unreachable for the first `open_deadline`. A signal that stops the job before the end of a bounded input is an
    /// [error](RunError::interrupted) too. The next run resumes from the last commit.
    pub async fn run(self) -> Result<Summary, RunError> {
        self.job.run().await
    }

    /// Carries out a command instead of running the job. `run_cli`, of the feature `cli`, offers the same on the
    /// command line.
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

impl<J: JobSource, S: TwoPhaseSink> ProcessOptions for JobBuilder<J, S> {
    fn set_state_dir(&mut self, dir: PathBuf, launcher: Option<EmbeddedLauncher>) {
        self.job.process.state_dir = Some(dir);
        self.job.process.launcher = launcher;
    }

    fn set_service(&mut self, service: Service) {
        self.job.process.service = Some(service);
    }
}
