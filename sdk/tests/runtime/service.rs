//! A job inside a service: its polls, its stop and its log.

use std::{
    io,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use async_trait::async_trait;
use ratified::{
    job::{Command, CommandOptions, Read, Source, SourceCapabilities},
    prelude::*,
    spi::RetryDelays,
    testkit::MemorySink,
};
use tokio::sync::Notify;

use crate::support::site::{Row, Site};

const HOUR: Duration = Duration::from_secs(3600);

#[derive(Clone, Default)]
pub(crate) struct Log(Arc<Mutex<Vec<u8>>>);

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Log {
    /// Collects this thread's events at the default level.
    pub(crate) fn capture() -> (Self, tracing::subscriber::DefaultGuard) {
        let log = Self::default();
        let writer = log.clone();
        let logger = tracing_subscriber::fmt().with_ansi(false).with_writer(move || writer.clone());
        (log, tracing::subscriber::set_default(logger.finish()))
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8(self.0.lock().unwrap().clone()).unwrap()
    }
}

/// Never has a record.
struct Polled {
    /// Otherwise it declares its interval.
    sleeps: bool,
    polls: Arc<(AtomicU64, Notify)>,
}

#[async_trait]
impl Source for Polled {
    type Record = u64;
    type Position = u64;

    async fn seek(&mut self, _: Option<&u64>) -> Result<(), Cause> {
        Ok(())
    }

    async fn read(&mut self, _: usize) -> Result<Read<u64>, Cause> {
        self.polls.0.fetch_add(1, SeqCst);
        self.polls.1.notify_one();
        if self.sleeps {
            tokio::time::sleep(HOUR).await;
        }
        Ok(Read::Idle)
    }

    fn position(&self) -> u64 {
        0
    }

    fn capabilities(&self) -> SourceCapabilities {
        if self.sleeps { SourceCapabilities::default() } else { SourceCapabilities::default().poll_interval(HOUR) }
    }
}

#[tokio::test]
async fn a_source_is_polled_at_its_interval_and_a_stop_interrupts_the_wait() {
    for sleeps in [false, true] {
        let polls = Arc::<(AtomicU64, Notify)>::default();
        let source = CustomSource::new(Polled { sleeps, polls: polls.clone() });
        let job = Job::named("polled").source(source).sink(MemorySink::new()).state_in_destination();
        let stop = job.stop_handle();
        let running = tokio::spawn(job.stop_on_signals(false).run());
        polls.1.notified().await;
        tokio::time::sleep(Duration::from_millis(300)).await;
        stop.stop();
        running.await.unwrap().unwrap();
        assert_eq!(polls.0.load(SeqCst), 1);
    }
}

#[tokio::test]
async fn the_log_does_not_grow_with_the_commits_and_names_the_location_of_a_dead_letter() {
    let site = Site::new();
    site.append((1..=40).map(|id| if id == 5 { "x".to_owned() } else { id.to_string() }));
    let (log, _guard) = Log::capture();
    assert!(site.job().checkpoint_records(1).batch_records(1).run().await.unwrap().commits >= 40);
    let log = log.text();
    assert!((2..10).contains(&log.lines().count()), "{log}");
    // A low limit of open files causes another warning.
    let names_letter = |line: &str| ["WARN", "job=load", "line 6", "rejects"].iter().all(|part| line.contains(part));
    assert!(log.lines().any(names_letter), "{log}");
}

#[tokio::test]
async fn an_input_that_always_fails_temporarily_is_named_and_can_be_skipped() {
    let site = Site::new();
    site.append(1..=5);
    let job = || {
        let look_up =
            async |row: Row| if row.id == 3 { Err(Cause::temporary("status 500").into()) } else { Ok(row.id) };
        let delays = RetryDelays { first: Duration::from_millis(1), longest: Duration::from_millis(1) };
        let ids = Job::named("load").source(CsvSource::<Row>::new(site.path("in.csv"))).map_async(2, look_up);
        let job = ids.sink(FileSink::json(site.path("out"))).dead_letters(FileSink::json(site.path("rejects")));
        let job = job.retry_policy(RetryPolicy::default().max_restarts_without_progress(1).delays(delays));
        job.stop_on_signals(false).state_dir(site.path("state"))
    };
    let status = async || job().execute(Command::Status, CommandOptions::default()).await.unwrap().to_string();
    let (log, _guard) = Log::capture();
    job().run().await.unwrap_err();
    assert!(log.text().contains("line 4") && !log.text().contains("outage is over"), "{}", log.text());
    let blocked = status().await;
    assert!(["line 4", "status 500", "`skip`"].iter().all(|part| blocked.contains(part)), "{blocked}");

    job().execute(Command::Skip, CommandOptions::default()).await.unwrap();
    job().run().await.unwrap();
    assert_eq!((site.rows("out"), site.letters().len()), (vec![1, 2, 4, 5], 1));
    assert!(!status().await.contains("problem"));
}
