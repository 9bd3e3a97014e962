//! A job whose output is known exactly: numbers in, one [`Row`] or dead letter out for each.

mod engine;
mod half;
mod input;
mod own_loop;
mod spec;
mod transfer;

use std::{io, process::ExitCode, sync::Arc, time::Duration};

use clap::Parser;
use ratified::{
    ApiOptions, BoxError, Cause, CoordinatorApi, TwoPhaseSink, TxnQuery, TxnState,
    engine::SinkBuilder,
    job::{
        CustomSource, DeadLetter, IntoSink, Job, JobBuilder, JobCommand, JobSource, RetryPolicy, State, StateDirectory,
    },
    pending::FileStore,
    prelude::JobExt as _,
    sinks::{
        composite::Composite,
        file::{FileSink, TargetName},
    },
    spi::{FileSinkTuning as _, RetryDelays, SinkContext},
};

use self::input::{Counts, Numbers};
pub use self::{
    input::Row,
    spec::{
        Api, COPY, Connector, INPUT, JobSpec, KafkaMode, LETTERS, OUT, PostgresMode, Replica, SqlDialect, TABLE,
        Variant,
    },
    transfer::{ACCOUNTS, Transfer},
};
use crate::{Control, InstrumentedSink};

/// Small enough that a transaction's rows reach the sink in several pieces.
pub const BUFFER_BYTES: usize = 64;
/// Only the number of records ends a transaction. A timer would end one early on a busy machine, before its first dead
/// letter, and the job would then skip points that it passes otherwise.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(3600);

/// A sink that takes the job's rows.
pub trait RowSink: TwoPhaseSink<Record: From<Row>> {}

impl<S: TwoPhaseSink<Record: From<Row>>> RowSink for S {}

/// A sink of the job's dead letters, or its builder.
pub trait LetterSink: IntoSink<Sink: RowSink> {}

impl<K: IntoSink<Sink: RowSink>> LetterSink for K {}

/// Instruments a dead-letter sink once the job has built it.
struct InstrumentedLetters<K>(Workload, K);

impl<K: IntoSink> IntoSink for InstrumentedLetters<K> {
    type Sink = InstrumentedSink<K::Sink>;

    fn into_sink(self, context: &SinkContext) -> Result<Self::Sink, Cause> {
        let Self(job, letters) = self;
        Ok(job.instrument(LETTERS, letters.into_sink(context)?))
    }
}

/// The child's side of a job.
#[derive(Debug, Clone)]
pub struct Workload {
    /// The job.
    pub spec: JobSpec,
    /// Receives the points that the job passes.
    pub control: Arc<Control>,
}

#[derive(Parser)]
#[command(no_binary_name = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<JobCommand>,
}

/// The result of a command line, which has already printed its error.
#[derive(Debug, thiserror::Error)]
#[error("{0:?}")]
struct Exited(ExitCode);

/// Runs the job that `json` describes under its parent's control. Exits with 1 if the job fails.
pub async fn main(json: &str, run: impl AsyncFnOnce(Workload) -> Result<(), BoxError>) -> ExitCode {
    let start = || {
        let spec: JobSpec = serde_json::from_str(json)?;
        io::Result::Ok(Workload { control: Control::start_traced(spec.hold.clone())?, spec })
    };
    exit(async { run(start()?).await }.await)
}

/// Prints an error, and returns the exit code that a [`JobProcess`](crate::JobProcess) expects.
pub fn exit(result: Result<(), BoxError>) -> ExitCode {
    match result.map_err(|error| error.downcast::<Exited>()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(Ok(exited)) => exited.0,
        Err(Err(error)) => {
            eprintln!("job: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Routes even and odd rows to different targets, so that a commit publishes several files.
///
/// # Errors
/// Never: the names are valid.
pub fn by_parity() -> Result<(TargetName, impl Fn(&Row) -> TargetName + Send + Sync), BoxError> {
    let even: TargetName = "even".parse()?;
    let odd: TargetName = "odd".parse()?;
    Ok((even.clone(), move |row: &Row| if row.n.is_multiple_of(2) { even.clone() } else { odd.clone() }))
}

impl JobSpec {
    /// A client with short timeouts, so that a test does not wait long for retries.
    pub fn coordinator(&self) -> Result<CoordinatorApi, BoxError> {
        let delays = RetryDelays { first: Duration::from_millis(2), longest: Duration::from_millis(50) };
        let options = ApiOptions::default().request_timeout(Duration::from_millis(200)).delays(delays);
        Ok(CoordinatorApi::with_options(&self.url, options.call_deadline(Duration::from_secs(60)))?)
    }

    /// A topic cannot list its commits, so it cannot prove a first start.
    fn needs_first_start(&self) -> bool {
        matches!(self.connector, Connector::LocalTopic | Connector::Nats(_))
    }

    /// The number of the job's unfinished transactions at the coordinator.
    pub async fn unfinished(&self) -> Result<usize, BoxError> {
        let query = TxnQuery { client_prefix: Some(self.sink_name()), ..TxnQuery::default() };
        let mut txns = self.coordinator()?.txns(&query).await?.items;
        // No instance takes over a message that was never prepared. It stays open until its timeout.
        txns.retain(|txn| self.api != Api::HalfTakeover || txn.state.known() != Some(TxnState::Open));
        Ok(txns.len())
    }
}

impl Workload {
    /// A job that runs in the caller's process.
    pub fn in_process(spec: JobSpec) -> Self {
        Self { spec, control: Arc::default() }
    }

    /// A hook that passes a part's steps as kill points. The dead-letter sink runs the same code as the output, so only
    /// its calls are points.
    pub fn steps(&self, part: &'static str) -> impl Fn(&dyn std::fmt::Debug) + Send + Sync + use<> {
        let control = self.control.clone();
        move |step| {
            if part != LETTERS {
                control.step(part, step);
            }
        }
    }

    /// The file sink of a part.
    pub fn files(&self, part: &'static str) -> Result<FileSink<Row>, BoxError> {
        let (target, route) = by_parity()?;
        let pass = self.steps(part);
        let sink = FileSink::json_lines(self.spec.dir.join(part), target).route(route).buffer_bytes(BUFFER_BYTES);
        let sink = sink.on_step(move |step| {
            pass(&step);
            Ok(())
        });
        Ok(sink.build()?)
    }

    /// Runs the job with file sinks.
    pub async fn run_files(&self) -> Result<(), BoxError> {
        self.drive(self.files(OUT)?, self.files(LETTERS)?).await
    }

    /// Runs the job with the sinks that `sink` creates for [`OUT`] and [`LETTERS`].
    pub async fn run<S: RowSink>(
        &self,
        sink: impl AsyncFn(&Self, &'static str) -> Result<S, BoxError>,
    ) -> Result<(), BoxError> {
        self.run_with(sink(self, OUT).await?, sink(self, LETTERS).await?).await
    }

    /// Runs the job with these sinks.
    pub async fn run_with(&self, out: impl RowSink, letters: impl LetterSink) -> Result<(), BoxError> {
        if !self.spec.is_composite {
            return self.drive(out, letters).await;
        }
        // The members take turns to reject a row, so that the other one has to discard a valid row.
        let every = self.spec.bad_every.unwrap_or(1);
        let for_member = move |row: &Row, turn| {
            if row.value.is_nan() && row.n / every % 2 != turn { Row::new(row.n) } else { *row }
        };
        let both = Composite::builder()
            .member(OUT, out, move |row: &Row, emit| emit.push(for_member(row, 0).into()))
            .member(COPY, self.files(COPY)?, move |row: &Row, emit| emit.push(for_member(row, 1)));
        self.drive(both.build()?, letters).await
    }

    async fn drive(&self, out: impl RowSink, letters: impl LetterSink) -> Result<(), BoxError> {
        let out = self.instrument(OUT, out);
        match self.spec.api {
            Api::Named | Api::Stateful => self.run_named(out, letters).await,
            Api::Plain => self.run_plain(out).await,
            Api::Loop => own_loop::run(self, out).await,
            Api::Engine => engine::run(self, out).await,
            Api::Half | Api::HalfTakeover => half::run(self, out).await,
        }
    }

    /// Runs a `Job::named` that reads the numbers.
    pub async fn run_named<S: RowSink>(&self, out: S, letters: impl LetterSink) -> Result<(), BoxError> {
        let parser = self.spec.clone();
        let spec = self.spec.clone();
        let source = CustomSource::new(Numbers::of(&spec));
        let inputs = Job::named(&spec.name).source(source).parse(move |n| Ok(parser.parse(*n)?));
        let rows = if spec.api == Api::Stateful {
            inputs.stateful(State::version(1), move |counts: &mut Counts, n, emit| {
                emit.push(S::Record::from(spec.row(n, counts.add(n))));
                Ok(())
            })
        } else {
            inputs.try_map(move |n| match spec.poison {
                Some(poison) if poison == n => Err(format!("cannot transform {n}").into()),
                _ => Ok(S::Record::from(spec.row(n, 1.0))),
            })
        };
        self.finish_named(rows.sink(out), letters).await
    }

    /// Adds the dead-letter sink and the options to a `Job::named`, and runs it.
    pub async fn finish_named<J: JobSource, S: TwoPhaseSink, L: LetterSink>(
        &self,
        job: JobBuilder<J, S>,
        letters: L,
    ) -> Result<(), BoxError> {
        let this = self.clone();
        let control = self.control.clone();
        let convert = |letter: &DeadLetter| Row::of_letter(letter).into();
        let job = if self.spec.joins_letters {
            job.dead_letters_with(letters, convert)
        } else {
            job.dead_letters_with(InstrumentedLetters(self.clone(), letters), convert)
        };
        let job = job
            .checkpoint_records(self.spec.per_txn)
            .checkpoint_interval(self.spec.interval.unwrap_or(CHECKPOINT_INTERVAL))
            .batch_records(self.batch_records());
        let job = self.spec.durable_dir().into_iter().fold(job, JobBuilder::durable_dir);
        let job = if self.spec.has_no_disk { job.state_in_destination() } else { job };
        let job = match self.spec.replica {
            Some(replica) => job.standby(true).standby_timeout(replica.timeout),
            None => job,
        };
        let job = match &self.spec.state_dir {
            None if self.spec.has_no_disk => {
                job.sink_options(|options| options.on_point(move |point| control.point(point)))
            }
            Some(dir) => job
                .state_dir(dir)
                .first_start(self.spec.needs_first_start())
                .sink_options(|options| options.on_point(move |point| control.point(point))),
            None => job
                .coordinator_api(self.spec.coordinator()?)
                .sink_options(move |options| this.options(options))
                .state_store(StateDirectory::new(self.spec.dir.join("state"))),
        };
        let Some(arguments) = &self.spec.arguments else { return Ok(job.with_commands().run().await.map(drop)?) };
        let command = Arguments::try_parse_from(arguments.split(' '))?.command;
        Err(Exited(job.run_command(command).await).into())
    }

    async fn run_plain<S: RowSink>(&self, out: S) -> Result<(), BoxError> {
        let this = self.clone();
        let job = Job::named(&self.spec.name)
            .source(CustomSource::new(Numbers::of(&self.spec)))
            .map(|n| S::Record::from(Row::new(n)))
            .sink(out)
            .coordinator_api(self.spec.coordinator()?)
            .sink_options(move |options| this.options(options).direct_commit(false))
            .retry_policy(RetryPolicy::default().max_restarts_without_progress(0));
        let job = job.checkpoint_records(self.spec.per_txn).checkpoint_interval(CHECKPOINT_INTERVAL);
        job.batch_records(self.batch_records()).run().await?;
        Ok(())
    }

    /// Wraps a part's sink, so that its calls are kill points and it can be sabotaged.
    pub fn instrument<S: TwoPhaseSink>(&self, part: &'static str, sink: S) -> InstrumentedSink<S> {
        let sabotage = self.spec.sabotage.as_ref().filter(|(broken, _)| broken == part);
        let tracer = (self.spec.traces_claims && part == OUT).then(|| self.control.clone());
        InstrumentedSink::of_part(part, sink, self.control.clone(), sabotage.map(|(_, how)| *how), self.spec.loses)
            .tracing_claims(tracer)
    }

    /// The builder of a `JobSink` or an `EngineSink`.
    pub fn builder<S: TwoPhaseSink, D: Default>(&self, sink: S) -> Result<SinkBuilder<S, D>, BoxError> {
        Ok(self
            .options(SinkBuilder::new(sink, self.spec.coordinator()?))
            .accept_unknown_data(self.spec.accepts_unknown))
    }

    fn options<S, D>(&self, mut builder: SinkBuilder<S, D>) -> SinkBuilder<S, D> {
        if let Some(timeout) = self.spec.timeout_ms.and_then(|ms| ms.try_into().ok()) {
            builder = builder.transaction_timeout(timeout);
        }
        let control = self.control.clone();
        builder
            .pending(FileStore::new(&self.spec.pending))
            .first_start(true)
            .on_point(move |point| control.point(point))
    }

    /// Two writes per transaction.
    fn batch_records(&self) -> usize {
        self.spec.per_txn.div_ceil(2) as usize
    }
}
