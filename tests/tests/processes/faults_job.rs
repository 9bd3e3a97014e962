//! Injects storage errors into a job's process. The job must return the error, and its restart must neither lose nor
//! duplicate a record.
//!
//! These jobs do not restart by themselves, because that would hide temporary errors.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "a failure here is a failed test")]

use ratified_crash::{
    Ended,
    job::{Api, JobSpec},
};
use ratified_tests::{
    config::Config,
    deployment::check_job,
    fiu::{Errno, Fiu, Times},
    process::Ratifyd,
    process_wrapper::ProcessWrapper,
    tally,
};
use tempfile::TempDir;

/// The steps of a transaction after which a system call is made to fail.
const KILL_POINTS: [&str; 9] = [
    "begun",
    "out.Write",
    "out.SyncFile",
    "out.SyncDirectory",
    "pre-committed",
    "decided",
    "out.Rename.1",
    "applied",
    "acked",
];
/// The system calls to fail, by their names in libfiu.
const CALLS: [&str; 3] = ["posix/io/sync/fsync", "posix/io/sync/fdatasync", "posix/io/oc/open"];

fn job(ratifyd: &Ratifyd, dir: &TempDir, api: Api, name: &str) -> JobSpec {
    JobSpec::new(env!("CARGO_BIN_EXE_job"), api, ratifyd.url(), dir.path(), name)
}

/// Runs the job without faults, and checks that every record is written once.
async fn rerun_and_check(job: &JobSpec) {
    assert_eq!(job.run(), Ended::Finished, "{}", job.name);
    check_job(job, &job.name).await;
}

/// Fails each kind of call once after each kill point, in a separate job.
async fn fail_everywhere(api: Api) {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let dir = tempfile::tempdir().unwrap();
    let fiu = Fiu::new(dir.path());
    let mut reported = 0;
    let mut unreported = 0;
    for (index, point) in KILL_POINTS.into_iter().enumerate() {
        for (call, nth) in CALLS.into_iter().zip([1, 0, 2]) {
            let errno = Errno::ALL[(index + nth) % 2];
            let call_name = call.rsplit('/').next().unwrap();
            let job = job(&ratifyd, &dir, api, &format!("{api:?}-{point}-{nth}-{call_name}"));
            let mut running = fiu.fail_job(&job, (point, nth as u32 + 1), call, errno, Times::Once);
            let ended = running.wait();
            let log = running.log();
            let name = &job.name;
            if ended == Ended::Failed {
                let os_error = if errno == Errno::Eio { "os error 5" } else { "os error 28" };
                assert!(log.contains(os_error), "{name}: the job failed with another error\n{log}");
                reported += 1;
                tally::fault(&format!("{} {call_name} in a job", errno.name()));
            } else {
                unreported += 1;
            }
            assert!(
                point != "out.SyncFile" || call_name != "fsync" || ended == Ended::Failed,
                "{name}: the failed sync was not reported\n{log}"
            );
            rerun_and_check(&job).await;
        }
    }
    println!("{api:?}: {reported} faults reported, {unreported} retried successfully or never reached");
    assert!(reported >= KILL_POINTS.len(), "only {reported} faults were reported");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn self_checkpointing_job_writes_every_record_once_after_a_storage_error_at_any_step() {
    fail_everywhere(Api::Plain).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn engine_job_writes_every_record_once_after_a_storage_error_at_any_step() {
    fail_everywhere(Api::Engine).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn permanent_disk_failure_stops_the_job_at_every_start() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let dir = tempfile::tempdir().unwrap();
    let fiu = Fiu::new(dir.path());
    let [fsync, _, open] = CALLS;
    for api in [Api::Plain, Api::Engine] {
        let job = job(&ratifyd, &dir, api, &format!("{api:?}-for-good"));
        for (point, nth, call) in [("out.SyncFile", 4, fsync), ("out.Write", 1, fsync), ("begun", 1, open)] {
            let mut running = fiu.fail_job(&job, (point, nth), call, Errno::Eio, Times::Always);
            assert_eq!(running.wait(), Ended::Failed, "{api:?}, {point}");
            assert!(running.log().contains("os error 5"), "{}", running.log());
            tally::fault("EIO for good in a job");
        }
        rerun_and_check(&job).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn file_size_limit_tears_writes_but_no_record_is_lost_or_duplicated() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let dir = tempfile::tempdir().unwrap();
    for api in [Api::Plain, Api::Engine] {
        for limit in [0, 20, 41, 100, 170, 400] {
            let job = job(&ratifyd, &dir, api, &format!("{api:?}-limit-{limit}"));
            // The shell ignores SIGXFSZ, so that writes fail with EFBIG. It discards stderr, because the log file would
            // reach the limit too.
            let wrapper =
                ["prlimit", &format!("--fsize={limit}"), "sh", "-c", "trap '' XFSZ; exec \"$@\" 2>/dev/null", "sh"];
            let ended = job.start_inside(&ProcessWrapper::program(wrapper)).wait();
            println!("{api:?}, {limit} bytes: {ended:?}");
            if ended == Ended::Failed {
                tally::fault("EFBIG in a job");
            }
            assert!(ended == Ended::Failed || limit == 400, "{api:?}, {limit} bytes");
            rerun_and_check(&job).await;
        }
    }
}
