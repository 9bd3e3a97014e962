//! Signals end a whole process, so each test runs again in a child.

use std::{
    env, fs,
    process::{self, Command, Output},
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    time::Duration,
};

use ratified::{
    job::{Ended, channel},
    prelude::*,
};
use serde::{Deserialize, Deserializer, Serialize};
use tokio::signal::unix::{SignalKind, signal};

use crate::support::World;

const IS_CHILD: &str = "SIGNALS_CHILD";

/// Runs a test again in a child. Returns `None` in that child.
fn start_child(test: &str) -> Option<Output> {
    let mut child = Command::new(env::current_exe().unwrap());
    child.args(["--exact", test, "--nocapture"]).env(IS_CHILD, "1");
    env::var_os(IS_CHILD).is_none().then(|| child.output().unwrap())
}

/// Like `start_child`, and asserts that the child passes.
pub(crate) fn run_child(test: &str) -> Option<Output> {
    start_child(test).inspect(|ended| {
        assert!(ended.status.success() && String::from_utf8_lossy(&ended.stdout).contains("1 passed"), "{ended:?}");
    })
}

fn is_child(test: &str) -> bool {
    run_child(&format!("signals::{test}")).is_none()
}

fn terminate() {
    assert!(Command::new("sh").args(["-c", &format!("kill -TERM {}", process::id())]).status().unwrap().success());
}

#[tokio::test]
async fn the_first_signal_lets_a_stream_finish_a_stop_that_came_earlier() {
    if !is_child("the_first_signal_lets_a_stream_finish_a_stop_that_came_earlier") {
        return;
    }
    let world = World::start().await;
    let (mut sender, source) = channel::<String, u64>(1);
    world.sink.close_gate();
    let job =
        Job::named("stream").source(source).sink(world.sink.clone()).coordinator_api(world.api()).checkpoint_records(1);
    let stop = job.stop_handle();
    let running = tokio::spawn(job.run());
    sender.send(1, "a".to_owned()).await.unwrap();
    world.sink.until_called("commit 0").await;
    stop.stop();
    terminate();
    tokio::time::sleep(Duration::from_millis(300)).await;
    world.sink.open_gate();
    assert_eq!(
        (running.await.unwrap().unwrap().ended, world.sink.visible().concat()),
        (Ended::Stopped, "a".to_owned())
    );
}

/// Stands for a line that takes very long to read.
#[derive(Serialize)]
struct Endless;

impl<'de> Deserialize<'de> for Endless {
    fn deserialize<D: Deserializer<'de>>(_: D) -> Result<Self, D::Error> {
        static HAS_SIGNALLED: AtomicBool = AtomicBool::new(false);
        if !HAS_SIGNALLED.swap(true, SeqCst) {
            terminate();
        }
        loop {
            std::thread::park();
        }
    }
}

#[tokio::test]
async fn an_interrupted_load_is_an_error_and_exits_during_a_long_read() {
    if !is_child("an_interrupted_load_is_an_error_and_exits_during_a_long_read") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("in.jsonl"), "null\n").unwrap();
    let job = Job::named("load").source(JsonLinesSource::<Endless>::new(dir.path().join("in.jsonl")));
    let job = job.sink(FileSink::json(dir.path().join("out"))).state_dir(dir.path().join("state"));
    let error = job.sink_options(|options| options.close_deadline(Duration::from_millis(100))).run().await.unwrap_err();
    assert_eq!(error.interrupted().map(|summary| summary.records_in), Some(0), "{error}");
}

async fn run_a_job(stops_on_signals: bool) {
    let world = World::start().await;
    let job = Job::named("load").source(MemorySource::new(["a".to_owned()])).sink(world.sink.clone());
    job.coordinator_api(world.api()).stop_on_signals(stops_on_signals).run().await.unwrap();
}

/// Handles the signal as a service would, and then gives the job's listener time to exit.
async fn drain(mut signals: tokio::signal::unix::Signal) {
    terminate();
    signals.recv().await.unwrap();
    tokio::time::sleep(Duration::from_millis(500)).await;
}

#[tokio::test]
async fn a_job_that_ignores_signals_leaves_them_to_the_program() {
    if is_child("a_job_that_ignores_signals_leaves_them_to_the_program") {
        let signals = signal(SignalKind::terminate()).unwrap();
        run_a_job(false).await;
        drain(signals).await;
    }
}

#[tokio::test]
async fn the_handler_of_the_program_shares_the_signal_with_a_running_job() {
    if !is_child("the_handler_of_the_program_shares_the_signal_with_a_running_job") {
        return;
    }
    let world = World::start().await;
    let (mut sender, source) = channel::<String, u64>(1);
    let running =
        tokio::spawn(Job::named("stream").source(source).sink(world.sink.clone()).coordinator_api(world.api()).run());
    sender.resume_after().await.unwrap();
    drain(signal(SignalKind::terminate()).unwrap()).await;
    assert_eq!(running.await.unwrap().unwrap().ended, Ended::Stopped);
}

#[tokio::test]
async fn after_the_last_job_a_signal_exits_and_names_the_option() {
    if let Some(ended) = start_child("signals::after_the_last_job_a_signal_exits_and_names_the_option") {
        assert_eq!(ended.status.code(), Some(143), "{ended:?}");
        assert!(String::from_utf8_lossy(&ended.stderr).contains("call .stop_on_signals(false)"), "{ended:?}");
        return;
    }
    run_a_job(true).await;
    terminate();
    tokio::time::sleep(Duration::from_secs(60)).await;
}
