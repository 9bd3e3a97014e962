//! Tests failures of a job's process and host, from tests/failure-cases.md.
//!
//! A job records the ids of its unfinished transactions in a local pending file. `run_to` runs the job until it passes
//! a named step for the n-th time.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "a failure here is a failed test")]

use std::{fs, path::Path};

use ratified_crash::{
    Ended,
    check::{check_exactly_once, read_files},
    job::{Api, JobSpec},
};
use ratified_tests::{config::Config, process::Ratifyd};
use tempfile::TempDir;

/// Starts a coordinator, and creates a directory for a job.
async fn setup() -> (Ratifyd, TempDir) {
    (Ratifyd::start(Config::new()).await, tempfile::tempdir().unwrap())
}

fn job(ratifyd: &Ratifyd, dir: &Path) -> JobSpec {
    JobSpec::new(env!("CARGO_BIN_EXE_job"), Api::Named, ratifyd.url(), dir, "job")
}

/// The host and its disk are lost after the decision. The coordinator has all that the successor needs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn successor_finishes_the_commit_of_a_lost_host() {
    let (ratifyd, dir) = setup().await;
    let job = job(&ratifyd, dir.path());
    assert!(job.run_to("decided", 3).kill());
    fs::remove_dir_all(&job.pending).unwrap();
    assert_eq!(job.run(), Ended::Finished);
    check_exactly_once(&job.out(), job.records).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn torn_pending_file_is_truncated_and_a_damaged_one_is_rejected() {
    let (ratifyd, dir) = setup().await;
    let job = job(&ratifyd, dir.path());
    assert!(job.run_to("begun", 3).kill());
    let file = job.pending.join("job.pending");
    let original = fs::read(&file).unwrap();
    let used = original.iter().rposition(|byte| *byte != 0).unwrap();
    let mut damaged = original.clone();
    damaged[used / 2] ^= 1;
    fs::write(&file, &damaged).unwrap();
    assert_eq!(job.run(), Ended::Failed);
    let log = fs::read_to_string(job.dir.join("job.log")).unwrap();
    assert!(log.contains("damaged"), "{log}");
    fs::write(&file, &original[..used - 3]).unwrap();
    assert_eq!(job.run(), Ended::Finished);
    check_exactly_once(&job.out(), job.records).unwrap();
}

/// Materialize #11334: two jobs with the same name must not fence each other forever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fenced_job_exits_and_its_error_names_both_processes() {
    let (ratifyd, dir) = setup().await;
    let job = job(&ratifyd, dir.path());
    let mut loser = job.run_to("begun", 3).suspended();
    let mut winner = job.on_another_host().run_to("begun", 1).suspended();
    loser.resume();
    assert_eq!(loser.wait(), Ended::Failed);
    let log = loser.log();
    for pid in [loser.id(), winner.id()] {
        assert!(log.contains(&format!(":{pid}")), "{pid} is not named: {log}");
    }
    winner.resume();
    assert_eq!(winner.wait(), Ended::Finished);
    assert_eq!(read_files(&job.out()).len(), 60);
}
