//! Signals end a whole process, so each test runs again in a child.

use std::{
    env, fs,
    process::{self, Command},
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    time::Duration,
};

use ratified::{
    job::{Ended, channel},
    prelude::*,
};
use serde::{Deserialize, Deserializer, Serialize};

use crate::support::World;

const IS_CHILD: &str = "SIGNALS_CHILD";

/// Returns `true` in the child. In the parent, asserts that the child passes.
fn is_child(test: &str) -> bool {
    if env::var_os(IS_CHILD).is_some() {
        return true;
    }
    let mut child = Command::new(env::current_exe().unwrap());
    let ended = child.args(["--exact", &format!("signals::{test}")]).env(IS_CHILD, "1").output().unwrap();
    let output = String::from_utf8_lossy(&ended.stdout);
    assert!(ended.status.success() && output.contains("1 passed"), "{}: {output}", ended.status);
    false
}

fn terminate() {
    assert!(Command::new("sh").args(["-c", &format!("kill -TERM {}", process::id())]).status().unwrap().success());
}

#[tokio::test]
async fn the_first_signal_lets_a_stream_finish_a_stop_that_came_earlier() {
    if !is_child("the_first_signal_lets_a_stream_finish_a_stop_that_came_earlier") {
        return;
    }
    let (world, (mut sender, source)) = (World::start().await, channel::<String, u64>(1));
    world.sink.close_gate();
    let job =
        Job::named("stream").source(source).sink(world.sink.clone()).coordinator_api(world.api()).checkpoint_records(1);
    let (stop, running) = (job.stop_handle(), tokio::spawn(job.run()));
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
