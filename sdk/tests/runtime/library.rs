//! A job as one part of a larger program: what it prints, and what it leaves behind.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use async_trait::async_trait;
use ratified::{
    EngineSinkBuilder, SinkError,
    half::HalfMessages,
    job::{Command, CommandOptions, Read, Source},
    prelude::*,
    testkit::{MemorySink, SinkMethod},
};
use tokio::sync::Notify;

use crate::{
    signals::run_child,
    support::{World, checkpoint, completed, name},
};

#[tokio::test]
async fn every_api_reports_the_start_and_the_end_of_an_outage_without_a_subscriber() {
    if let Some(child) = run_child("library::every_api_reports_the_start_and_the_end_of_an_outage_without_a_subscriber")
    {
        let stderr = String::from_utf8_lossy(&child.stderr);
        for api in ["loop", "engine", "half", "job"] {
            let lines: Vec<_> = stderr.split(&format!("<{api}>\n")).nth(1).unwrap().lines().take(2).collect();
            assert!(
                lines[0].contains("no route to host") && lines[1].contains("the outage is over"),
                "{api}: {stderr}"
            );
        }
        return;
    }
    let world = World::start().await;
    let failing = |api: &str, method| {
        eprintln!("<{api}>");
        let output = MemorySink::<u64>::new();
        output.fail_next(method, SinkError::determinate("no route to host"));
        output
    };
    let named = JobSink::named("loop", failing("loop", SinkMethod::Begin));
    named.coordinator_api(world.api()).open().await.unwrap().write(1).await.unwrap();

    let builder = EngineSinkBuilder::new(failing("engine", SinkMethod::Commit), world.api()).first_start(true);
    let mut engine = builder.open(name(), None, []).await.unwrap();
    engine.write(1).await.unwrap();
    engine.pre_commit(checkpoint(1)).await.unwrap();
    engine.checkpoint_completed(completed(1)).unwrap();
    engine.close().await.unwrap();

    let half = HalfMessages::builder("half".parse().unwrap(), "one", failing("half", SinkMethod::Commit), world.api());
    let half = half.open().await.unwrap();
    half.send(vec![1]).await.unwrap().commit().await.unwrap();
    half.until_idle().await.unwrap();

    let job = Job::named("job").source(MemorySource::new([1])).sink(failing("job", SinkMethod::Write));
    job.coordinator_api(world.api()).run().await.unwrap();
}

#[tokio::test]
async fn a_sink_without_claims_runs_and_its_start_and_status_name_the_missing_guarantees() {
    const MISSING: &str = "guarantees 9 (one writer per destination) and 10 (no gap) do not hold";
    if let Some(child) =
        run_child("library::a_sink_without_claims_runs_and_its_start_and_status_name_the_missing_guarantees")
    {
        assert_eq!(String::from_utf8_lossy(&child.stderr).matches(MISSING).count(), 1);
        return;
    }
    let world = World::start().await;
    for has_claims in [true, false] {
        let output = MemorySink::new().store_claims(has_claims);
        let job =
            || Job::named(has_claims).source(MemorySource::new([1])).sink(output.clone()).coordinator_api(world.api());
        job().run().await.unwrap();
        let status = job().execute(Command::Status, CommandOptions::default()).await.unwrap();
        assert_eq!(status.to_string().contains(MISSING), !has_claims, "{status}");
        assert_eq!(output.visible(), [1]);
    }
}

#[tokio::test]
async fn status_names_the_missing_guarantees_if_one_member_of_a_composite_lacks_claims() {
    let world = World::start().await;
    for has_claims in [true, false] {
        let all = |number: &u64, records: &mut Vec<u64>| records.push(*number);
        let first = ratified::sinks::composite::Composite::builder().member("first", MemorySink::new(), all);
        let both = first.member("second", MemorySink::new().store_claims(has_claims), all).build().unwrap();
        let job = Job::named("both").source(MemorySource::new([1])).sink(both).coordinator_api(world.api());
        let status = job.execute(Command::Status, CommandOptions::default()).await.unwrap();
        assert_eq!(status.to_string().contains("stores no claims"), !has_claims, "{status}");
    }
}

#[tokio::test]
async fn errors_escape_the_control_characters_of_a_record() {
    let world = World::start().await;
    let quoting = || SinkError::invalid_record("bad row \u{1b}[31m\nsecond line");
    let output = MemorySink::<u64>::new();
    output.fail_next(SinkMethod::PreCommit, quoting());
    let mut sink = JobSink::named("loop", output.clone()).coordinator_api(world.api()).open().await.unwrap();
    sink.write(1).await.unwrap();
    let job = Job::named("job").source(MemorySource::new([1])).try_map(move |_| Err(quoting().into())).sink(output);
    let errors = [
        sink.commit(b"1").await.unwrap_err().to_string(),
        job.coordinator_api(world.api()).run().await.unwrap_err().to_string(),
    ];
    for error in errors {
        assert!(error.contains(r"bad row \u{1b}[31m\nsecond line"), "{error:?}");
    }
}

/// Returns ten numbers per request, and fails every third request.
struct RateLimited {
    next: u64,
    requests: u64,
}

#[async_trait]
impl Source for RateLimited {
    type Record = u64;
    type Position = u64;

    async fn seek(&mut self, position: Option<&u64>) -> Result<(), Cause> {
        self.next = position.copied().unwrap_or(0);
        Ok(())
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<u64>, Cause> {
        self.requests += 1;
        if self.requests.is_multiple_of(3) {
            return Err(Cause::temporary("429 Too Many Requests"));
        }
        let page: Vec<_> = (self.next..50).take(max_records.min(10)).collect();
        self.next += page.len() as u64;
        Ok(if page.is_empty() { Read::End } else { Read::Records(page) })
    }

    fn position(&self) -> u64 {
        self.next
    }
}

#[tokio::test]
async fn a_source_that_fails_more_often_than_checkpoints_are_due_loads_everything() {
    let world = World::start().await;
    let output = MemorySink::new();
    let job = Job::named("pages").source(CustomSource::new(RateLimited { next: 0, requests: 0 })).sink(output.clone());
    let job = job.retry_policy(RetryPolicy::default().max_restarts_without_progress(2));
    job.checkpoint_interval(Duration::from_secs(3600)).coordinator_api(world.api()).run().await.unwrap();
    assert_eq!(output.visible(), (0..50).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dropped_job_runs_again_at_once() {
    let state = tempfile::tempdir().unwrap();
    let output = MemorySink::new();
    let job = || {
        let job = Job::named("numbers").source(MemorySource::new(0..100)).sink(output.clone());
        job.checkpoint_records(1).stop_on_signals(false).state_dir(state.path())
    };
    for passes in 0..20 {
        let reached = Arc::new(Notify::new());
        let notifier = reached.clone();
        let seen = AtomicU64::new(0);
        let hook = move |_| {
            if seen.fetch_add(1, SeqCst) == passes % 5 {
                notifier.notify_one();
            }
        };
        tokio::select! {
            () = reached.notified() => {}
            ended = job().sink_options(|options| options.on_point(hook)).run() => drop(ended.unwrap()),
        }
    }
    job().run().await.unwrap();
    assert_eq!(output.visible(), (0..100).collect::<Vec<_>>());
}

/// The coordinator of a dropped job releases its store some time after the job has released the directory.
#[tokio::test]
async fn a_job_waits_for_the_store_of_its_predecessor() {
    use ratified::embedded::{Config, Coordinator};

    let state = tempfile::tempdir().unwrap();
    let predecessor = Coordinator::start(Config::local(state.path().join("coordinator"))).await.unwrap();
    let job = Job::named("numbers").source(MemorySource::new([1])).sink(MemorySink::new()).state_dir(state.path());
    let release = async {
        // The job writes its credentials just before it starts its coordinator.
        while !state.path().join("tokens.toml").exists() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
        predecessor.shutdown().await.unwrap();
    };
    assert_eq!(tokio::join!(job.run(), release).0.unwrap().records_out, 1);
}
