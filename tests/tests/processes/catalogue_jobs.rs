//! What can go wrong around a job's process and its host, each with what must happen instead.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "a failure here is a failed test")]

use std::{fs, path::Path};

use ratified_crash::{
    Ended,
    check::{check_exactly_once, read_files},
    job::{Api, JobSpec},
};
use ratified_tests::{config::Config, process::Ratifyd};
use tempfile::TempDir;

/// A coordinator, and a directory for a job.
async fn scene() -> (Ratifyd, TempDir) {
    (Ratifyd::start(Config::new()).await, tempfile::tempdir().unwrap())
}

fn job(ratifyd: &Ratifyd, dir: &Path) -> JobSpec {
    JobSpec::new(env!("CARGO_BIN_EXE_job"), Api::Named, ratifyd.url(), dir, "job")
}

/// Decided, then host and disk lost: the next one finds what it needs at the coordinator.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_lost_host_had_decided_is_finished_by_the_next_one() {
    let (ratifyd, dir) = scene().await;
    let job = job(&ratifyd, dir.path());
    assert!(job.run_to("decided", 3).kill());
    fs::remove_dir_all(&job.pending).unwrap();
    assert_eq!(job.run(), Ended::Finished);
    check_exactly_once(&job.out(), job.records).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_torn_pending_file_is_cut_and_a_damaged_one_is_refused() {
    let (ratifyd, dir) = scene().await;
    let job = job(&ratifyd, dir.path());
    assert!(job.run_to("begun", 3).kill());
    let file = job.pending.join("job.pending");
    let whole = fs::read(&file).unwrap();
    let used = whole.iter().rposition(|byte| *byte != 0).unwrap();
    let mut damaged = whole.clone();
    damaged[used / 2] ^= 1;
    fs::write(&file, &damaged).unwrap();
    assert_eq!(job.run(), Ended::Failed);
    let log = fs::read_to_string(job.dir.join("job.log")).unwrap();
    assert!(log.contains("damaged"), "{log}");
    fs::write(&file, &whole[..used - 3]).unwrap();
    assert_eq!(job.run(), Ended::Finished);
    check_exactly_once(&job.out(), job.records).unwrap();
}

/// Materialize #11334: two jobs of one name must not fence each other for ever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_two_jobs_with_one_name_the_loser_stops_and_names_both() {
    let (ratifyd, dir) = scene().await;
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
