//! What a job logs and stores about its errors: within its span, without credentials, and of a limited length.

use std::fs;

use ratified::{
    SinkError,
    job::{Command, CommandOptions, Jobs, RetryPolicy},
    prelude::*,
    testkit::{MemoryHooks, MemorySink, SinkCall, SinkMethod},
};
use serde::{Deserialize, Deserializer};
use tracing::{Instrument as _, info, info_span};

use crate::{
    service::Log,
    support::site::{POISON, Row, Site},
};

const SECRET: &str = "hunter2";

fn leak() -> String {
    format!("postgres://job:{SECRET}@db/shop failed {} with password={SECRET}", "x".repeat(100_000))
}

#[track_caller]
fn assert_masked(text: &str, max_bytes: usize) {
    assert!(text.contains("postgres://***@db") && !text.contains(SECRET), "{text:.300}");
    assert!(text.len() <= max_bytes, "{} bytes", text.len());
}

/// Rejects the poison in this way.
struct Rejects(fn(String) -> SinkError);

impl MemoryHooks<u64> for Rejects {
    fn check_records(&self, _: SinkCall<'_>, records: &[u64]) -> Result<(), SinkError> {
        if records.contains(&POISON) { Err(self.0(leak())) } else { Ok(()) }
    }
}

#[tokio::test]
async fn skip_and_redrive_keep_the_content_and_mask_the_error() {
    for fails_in_step in [true, false] {
        let site = Site::new();
        let content = format!("password=kept,{POISON}");
        fs::write(site.path("in.csv"), format!("note,id\n{content}\nn,1\n")).unwrap();
        let sink = MemorySink::new();
        let job = |is_fixed: bool| {
            let step = move |row: Row| match row.id {
                POISON if fails_in_step && !is_fixed => Err(leak().into()),
                id => Ok(id),
            };
            let sink = if is_fixed { sink.clone() } else { sink.clone().hooks(Rejects(SinkError::unusable)) };
            let job = Job::named("load").source(CsvSource::<Row>::new(site.path("in.csv"))).try_map(step).sink(sink);
            job.dead_letters(FileSink::json(site.path("rejects"))).state_dir(site.path("state")).stop_on_signals(false)
        };
        let execute = async |command| job(false).execute(command, CommandOptions::default()).await.unwrap().to_string();

        let error = job(false).run().await.unwrap_err();
        assert_masked(&error.to_string(), 17_000);
        assert!(!format!("{:?}", error.job_error()).contains(SECRET));
        assert_masked(&execute(Command::Skip).await, 3000);
        let history = execute(Command::Status).await;
        assert_masked(&history, 1500);
        let letter = site.letters().remove(0);
        assert_masked(letter.cause(), 2000);
        assert_eq!(letter.content, content);

        // The header in the letter replaces that of the file.
        fs::remove_file(site.path("in.csv")).unwrap();
        job(true).execute(Command::Redrive(site.path("rejects")), CommandOptions::default()).await.unwrap();
        assert!(sink.visible().contains(&POISON));
    }
}

/// A topic's letter has the message's key and headers in its reason.
#[cfg(feature = "topic")]
#[tokio::test]
async fn masking_leaves_the_parts_of_a_reason_that_redrive_reads() {
    use ratified::topic::{LocalLog, Message, Topic};

    let site = Site::new();
    let topic = Topic::new(LocalLog::open(site.path("topic")).await.unwrap()).unwrap();
    let key = format!("token={}", "k".repeat(3000));
    topic.publish(&"shop".parse().unwrap(), vec![Message::new("x").with_key(key.clone())]).await.unwrap();
    let sink = MemorySink::new();
    let job = |sink: MemorySink<u64>| {
        let key = key.clone();
        let ids = Job::named("load").source(topic.reader()).map(move |record| {
            assert_eq!(record.message.key.unwrap(), key);
            POISON
        });
        ids.sink(sink).dead_letters(FileSink::json(site.path("rejects"))).state_dir(site.path("state"))
    };
    let broken = job(sink.clone().hooks(Rejects(SinkError::unusable)));
    broken.execute(Command::Skip, CommandOptions::default()).await.unwrap();
    assert_masked(site.letters()[0].cause(), 6000);
    job(sink.clone()).execute(Command::Redrive(site.path("rejects")), CommandOptions::default()).await.unwrap();
    assert_eq!(sink.visible(), [POISON]);
}

/// Logs on the thread that parses it. The id 3 is unreadable.
#[derive(Debug)]
struct Parsed(u64);

impl<'de> Deserialize<'de> for Parsed {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        info!("in the source");
        match u64::deserialize(deserializer)? {
            3 => Err(serde::de::Error::custom(format!("postgres://job:{SECRET}@db/shop failed"))),
            id => Ok(Self(id)),
        }
    }
}

#[tokio::test]
async fn the_reasons_of_all_dead_letters_and_their_warnings_are_masked() {
    let (log, _guard) = Log::capture();
    let site = Site::new();
    fs::write(site.path("in.jsonl"), format!("1\n2\n3\n4\n{POISON}\n")).unwrap();
    let invalid_if = |id, invalid| if id == invalid { Err(Cause::invalid_record(leak())) } else { Ok(id) };
    let source = Job::named("load").source(JsonLinesSource::<Parsed>::new(site.path("in.jsonl")));
    let steps = source.parse(move |id| Ok(invalid_if(id.0, 2)?)).try_map(move |id| Ok(invalid_if(id, 4)?));
    let job = steps.sink(MemorySink::new().hooks(Rejects(SinkError::invalid_record)));
    job.dead_letters(FileSink::json(site.path("rejects"))).state_dir(site.path("state")).run().await.unwrap();
    assert_eq!(site.letters().len(), 4);
    site.letters().iter().for_each(|letter| assert_masked(letter.cause(), 2000));
    log.text().lines().filter(|line| line.contains("error=")).for_each(|line| assert_masked(line, 17_000));
    assert!(log.text().contains("rejected records were passed"));
}

#[tokio::test(start_paused = true)]
async fn a_step_that_keeps_failing_is_masked_in_the_log_and_in_status() {
    let (log, _guard) = Log::capture();
    let sink = MemorySink::<u64>::new();
    let job = || {
        let steps = Job::named("load").source(MemorySource::new([1])).try_map(|_| Err(Cause::temporary(leak()).into()));
        let job = steps.sink(sink.clone()).state_in_destination().stop_on_signals(false);
        job.retry_policy(RetryPolicy::default().max_restarts_without_progress(1))
    };
    assert_masked(&job().run().await.unwrap_err().to_string(), 17_000);
    let status = job().execute(Command::Status, CommandOptions::default()).await.unwrap();
    assert_masked(status.clients[0].problem.as_ref().unwrap(), 1000);
    let log = log.text();
    assert!(log.contains("***") && !log.contains(SECRET) && log.lines().all(|line| line.len() < 17_000));
}

/// Logs in each call. Commits run in a task of their own.
struct Logs;

#[async_trait::async_trait]
impl MemoryHooks<u64> for Logs {
    async fn before(&self, call: SinkCall<'_>) -> Result<(), SinkError> {
        info!("in the sink's {}", call.method);
        ratified::author::blocking(|| {
            info!("in blocking work");
            Ok(())
        })
        .await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_work_of_a_job_is_in_its_span_inside_that_of_the_caller() {
    let site = Site::new();
    fs::write(site.path("in.jsonl"), "1\n").unwrap();
    let job = |name: &'static str| {
        let ids = Job::named(name).source(JsonLinesSource::<Parsed>::new(site.path("in.jsonl"))).map(move |id| {
            info!("in the step of {name}");
            id.0
        });
        ids.sink(MemorySink::new().hooks(Logs)).state_in_destination().stop_on_signals(false)
    };
    let (log, _guard) = Log::capture();
    let run = async {
        job("alone").run().await.unwrap();
        Jobs::new().add(job("a")).add(job("b")).run().await.unwrap();
    };
    run.instrument(info_span!("service")).await;

    let log = log.text();
    assert!(log.lines().all(|line| line.contains(" service:job{name=")), "{log}");
    for name in ["alone", "a", "b"] {
        let span = format!(" service:job{{name={name}}}: ");
        let commit = format!("in the sink's {}", SinkMethod::Commit);
        for event in ["in the source", &format!("in the step of {name}"), &commit, "in blocking work", "has started"] {
            assert!(log.lines().any(|line| line.contains(&span) && line.contains(event)), "{name}: {event}\n{log}");
        }
    }
}
