//! The operator's commands on Kafka jobs, and the jobs that they and the continuity tests run.

use std::{
    io,
    sync::{Arc, Mutex},
    time::{Duration, SystemTime},
};

use ratified::TwoPhaseSink;
use ratified::job::{
    Command, CommandOptions, CommandReport, DeadLetter, Job, JobBuilder, JobSource, JobState, RunError, SeekTarget,
    Source as _, StopHandle, Summary,
};
use ratified_kafka::{KafkaGroup, KafkaJson, KafkaSource, KafkaTypedSink};
use tokio::task::JoinHandle;
use tracing::instrument::WithSubscriber as _;

use crate::{
    group::{Fixture, eventually},
    harness::TIMEOUT,
    source::{await_offsets, opened, reset_offsets},
};

pub(crate) type Numbers<J> = JobBuilder<J, KafkaTypedSink<u64>>;

impl Fixture {
    pub(crate) fn job<J: JobSource<Value = u64>>(&self, source: J) -> Numbers<J> {
        let job = Job::named(&self.job).source(source).sink(self.sink()).coordinator(self.url());
        job.checkpoint_interval(Duration::from_millis(200)).stop_on_signals(false)
    }

    pub(crate) fn source(&self) -> KafkaSource {
        KafkaSource::new(self.cluster.connection(), &self.input, &self.job).unwrap()
    }

    /// Ends with its input.
    pub(crate) fn plain(&self) -> Numbers<KafkaJson<u64>> {
        self.job(self.source().until_end().json())
    }

    pub(crate) fn grouped(&self) -> Numbers<KafkaJson<u64, KafkaGroup>> {
        self.job(self.group().json())
    }

    /// Runs the group until the output is exactly the numbers below `count`.
    pub(crate) async fn run_group(&self, count: u64) -> String {
        let running = Running::start(self.grouped());
        running.until("the output", || self.cluster.visible(&self.output).len() as u64 >= count).await;
        let log = running.stop().await;
        self.expect_output(count);
        log
    }

    pub(crate) fn sorted_output(&self) -> Vec<u64> {
        let mut numbers: Vec<u64> =
            self.cluster.visible(&self.output).iter().map(|text| text.parse().unwrap()).collect();
        numbers.sort_unstable();
        numbers
    }
}

#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A job with its warnings.
pub(crate) struct Running {
    stop: StopHandle,
    task: JoinHandle<Result<Summary, RunError>>,
    log: Log,
}

impl Running {
    pub(crate) fn start<J: JobSource, S: TwoPhaseSink>(job: JobBuilder<J, S>) -> Self {
        let stop = job.stop_handle();
        let log = Log::default();
        let writer = log.clone();
        let logger = tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_ansi(false);
        let logger = logger.with_writer(move || writer.clone()).finish();
        Self { stop, task: tokio::spawn(job.with_commands().run().with_subscriber(logger)), log }
    }

    pub(crate) fn log(&self) -> String {
        String::from_utf8(self.log.0.lock().unwrap().clone()).unwrap()
    }

    /// Also returns if the job has ended, so that its error is reported.
    pub(crate) async fn until(&self, what: &str, is_done: impl Fn() -> bool) {
        eventually(what, async || self.task.is_finished() || is_done()).await;
    }

    pub(crate) async fn kill(self) {
        self.task.abort();
        drop(self.task.await);
    }

    pub(crate) async fn stop(self) -> String {
        self.stop.stop();
        self.end().await
    }

    pub(crate) async fn end(mut self) -> String {
        (&mut self.task).await.unwrap().unwrap();
        self.log()
    }
}

/// The error of a job that must not run.
pub(crate) async fn stop_of<J: JobSource>(job: Numbers<J>) -> String {
    tokio::time::timeout(TIMEOUT * 2, job.with_commands().run()).await.unwrap().unwrap_err().to_string()
}

pub(crate) async fn apply<J: JobSource>(job: Numbers<J>, command: Command) -> CommandReport {
    let report = job.execute(command, CommandOptions::default()).await.unwrap();
    assert!(report.is_applied, "{report}");
    report
}

/// The first command that a message prints.
pub(crate) fn printed(message: &str) -> Command {
    match message.split('`').nth(1).unwrap_or_else(|| panic!("no command in: {message}")) {
        "accept" => Command::Accept,
        "reset" => Command::Reset,
        command => Command::Seek(match command.strip_prefix("seek --to ").unwrap() {
            "start" => SeekTarget::Start,
            "destination" => SeekTarget::Destination,
            position => SeekTarget::At(position.to_owned()),
        }),
    }
}

const RESET: &str = "were moved back, or written by";

fn reported_reset(log: &str) -> Command {
    let reports: Vec<_> = log.lines().filter(|line| line.contains(RESET)).collect();
    assert_eq!(reports.len(), 1, "{log}");
    printed(reports[0])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_reports_reset_offsets_with_the_seek_that_applies_them_and_reset_starts_over() {
    let fixture = Fixture::new(2).await;
    fixture.put(0, 0..2);
    fixture.put(1, 2..4);
    let running = Running::start(fixture.grouped());
    fixture.expect_output(4);
    let error = fixture.grouped().execute(Command::Reset, CommandOptions::default()).await.unwrap_err();
    assert!(error.to_string().contains("has 1 live members"), "{error}");
    eventually("the status of both partitions", async || {
        let status = fixture.grouped().execute(Command::Status, CommandOptions::default()).await.unwrap();
        status.clients.iter().map(|client| client.lag.lag_records).eq([Some(0); 2])
    })
    .await;
    assert!(!running.stop().await.contains(RESET));

    reset_offsets(&fixture.cluster, &fixture.input, &fixture.job, &[(0, 0), (1, 1)]);
    let running = Running::start(fixture.grouped());
    running.until("the report", || running.log().contains(RESET)).await;
    apply(fixture.grouped(), reported_reset(&running.stop().await)).await;
    let running = Running::start(fixture.grouped());
    fixture.await_records(&fixture.output, 7);
    assert!(!running.stop().await.contains(RESET));
    assert_eq!(fixture.sorted_output(), [0, 0, 1, 1, 2, 3, 3]);

    apply(fixture.grouped(), Command::Reset).await;
    fixture.cluster.empty_topic(&fixture.output, 1).await;
    fixture.cluster.empty_topic(&fixture.input, 2).await;
    fixture.put(1, 0..3);
    assert!(!fixture.run_group(3).await.contains(RESET));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_source_stops_at_a_reset_past_a_poison_message_and_seeks_to_each_target() {
    let fixture = Fixture::new(1).await;
    fixture.put(0, 0..2);
    fixture.plain().run().await.unwrap();
    await_offsets(&fixture.cluster, &fixture.input, &fixture.job, &[2]);
    fixture.cluster.put(&fixture.input, 0, "k", "poison");
    fixture.put(0, 2..4);
    reset_offsets(&fixture.cluster, &fixture.input, &fixture.job, &[(0, 3)]);
    apply(fixture.plain(), printed(&stop_of(fixture.plain()).await)).await;
    assert!(!Running::start(fixture.plain()).end().await.contains(RESET));
    fixture.expect_output(4);

    // An offset without a stamp, as an earlier release leaves it, is not reported after a seek.
    reset_offsets(&fixture.cluster, &fixture.input, &fixture.job, &[(0, 5)]);
    fixture.put(0, 100..102);
    let preview = apply(fixture.plain(), Command::Seek(SeekTarget::End)).await.to_string();
    assert!(preview.contains("skips 2 and repeats 0 offsets"), "{preview}");
    assert!(!Running::start(fixture.plain()).end().await.contains(RESET));
    fixture.expect_output(4);

    for (target, effect) in [
        (SeekTarget::Start, "skips 0 and repeats 7 offsets"),
        (SeekTarget::Time(SystemTime::UNIX_EPOCH), "skips 0 and repeats 7 offsets"),
        (SeekTarget::Time(SystemTime::now() + TIMEOUT), "skips 0 and repeats 0 offsets"),
        (SeekTarget::At(format!("{}:0=8", fixture.input)), "has no offset 8"),
        (SeekTarget::At(format!("{}:1=0", fixture.input)), "has no partition 1"),
        (SeekTarget::At("typo:0=0".to_owned()), "does not read the topic typo"),
    ] {
        let preview = fixture.plain().execute(Command::Seek(target), CommandOptions::default().dry_run(true)).await;
        let preview = preview.map_or_else(|error| error.to_string(), |report| report.to_string());
        assert!(preview.contains(effect), "{preview}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_letter_gets_its_key_back_until_the_record_expires() {
    let fixture = Fixture::new(1).await;
    fixture.cluster.put(&fixture.input, 0, "key", "one");
    let letter = DeadLetter::new(format!("{}-0@0", fixture.input), "0", "edited");
    let record = fixture.source().parse_letter(&letter).await.unwrap();
    assert_eq!((record.key.as_deref(), record.value.as_deref()), (Some(&b"key"[..]), Some(&b"0"[..])));
    fixture.cluster.empty_topic(&fixture.input, 1).await;
    assert!(fixture.source().parse_letter(&letter).await.unwrap_err().is_invalid_record());

    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, serde_json::to_string(&letter).unwrap() + "\n").unwrap();
    for is_new in [true, false] {
        let report =
            fixture.grouped().execute(Command::Redrive(file.path().to_owned()), CommandOptions::default()).await;
        assert_eq!(report.unwrap().is_applied, is_new);
    }
    fixture.expect_output(1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_lag_counts_from_the_committed_position_while_nothing_is_read() {
    let fixture = Fixture::new(3).await;
    let source = opened(fixture.source().split(0, 2).unwrap(), None).await;
    let committed = source.position();
    let probe = source.json::<u64>().hooks().lag_probe().unwrap();
    (0..3).for_each(|partition| fixture.put(partition, 0..5));
    for position in [Some(&committed), None] {
        eventually("the lag", async || probe.lag(position).await.is_ok_and(|lag| lag.lag_records == Some(10))).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_parked_group_stays_ready_and_takes_commands() {
    let fixture = Fixture::new(2).await;
    let parking = || fixture.grouped().park_on_error(true);
    let job = parking();
    let health = job.health();
    let readiness = job.readiness();
    let running = Running::start(job);
    fixture.put(0, 0..2);
    fixture.expect_output(2);

    fixture.cluster.put(&fixture.input, 1, "k", "no number");
    running.until("the job to park", || matches!(health.state(), JobState::Parked(_))).await;
    assert!(health.state().to_string().contains(&format!("{}-1@0", fixture.input)), "{}", running.log());
    assert!(readiness.is_ready());
    apply(parking(), Command::Skip).await;
    fixture.put(1, 2..4);
    running.until("the job to continue", || health.state() == JobState::Active).await;
    fixture.expect_output(4);
    running.stop().await;

    let resume = async || parking().execute(Command::Resume, CommandOptions::default()).await.unwrap().to_string();
    fixture.put(0, 4..5);
    fixture.put(1, 5..6);
    apply(parking(), Command::Seek(SeekTarget::End)).await;
    assert!(resume().await.contains("neither paused nor parked"));
    apply(parking(), Command::Reset).await;
    assert!(resume().await.contains("writes all input again"));
}
