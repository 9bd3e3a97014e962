//! Storage errors under a real job: the job returns the error, and its restart loses and duplicates nothing.
//!
//! These jobs run `Job::new`, because `Job::named` would hide temporary errors by restarting.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "a failure here is a failed test")]

use ratified_crash::{
    Ended,
    job::{Api, JobSpec},
};
use ratified_tests::{
    around::Around,
    config::Config,
    fiu::{Errno, Fiu, Times},
    process::Ratifyd,
    site::check_job,
    tally,
};
use tempfile::TempDir;

/// Behind which the next call fails.
const PLACES: [&str; 9] = [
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
const CALLS: [&str; 3] = ["posix/io/sync/fsync", "posix/io/sync/fdatasync", "posix/io/oc/open"];

fn job(ratifyd: &Ratifyd, dir: &TempDir, api: Api, name: &str) -> JobSpec {
    JobSpec::new(env!("CARGO_BIN_EXE_job"), api, ratifyd.url(), dir.path(), name)
}

async fn check(job: &JobSpec) {
    assert_eq!(job.run(), Ended::Finished, "{}", job.name);
    check_job(job, &job.name).await;
}

/// Lets one call of each kind fail behind each place.
async fn fail_everywhere(api: Api) {
    let (ratifyd, dir) = (Ratifyd::start(Config::new()).await, tempfile::tempdir().unwrap());
    let fiu = Fiu::new(dir.path());
    let (mut told, mut mended) = (0, 0);
    for (at, place) in PLACES.into_iter().enumerate() {
        for (call, nth) in CALLS.into_iter().zip([1, 0, 2]) {
            let errno = Errno::ALL[(at + nth) % 2];
            let short = call.rsplit('/').next().unwrap();
            let job = job(&ratifyd, &dir, api, &format!("{api:?}-{place}-{nth}-{short}"));
            let mut running = fiu.fail_job(&job, (place, nth as u32 + 1), call, errno, Times::Once);
            let (ended, log, what) = (running.wait(), running.log(), &job.name);
            if ended == Ended::Failed {
                let names_it = if errno == Errno::Eio { "os error 5" } else { "os error 28" };
                assert!(log.contains(names_it), "{what}: it ended, but not of the fault\n{log}");
                told += 1;
                tally::fault(&format!("{} {short} in a job", errno.name()));
            } else {
                mended += 1;
            }
            assert!(place != "out.SyncFile" || short != "fsync" || ended == Ended::Failed, "{what}: not told\n{log}");
            check(&job).await;
        }
    }
    println!("{api:?}: {told} faults reported, {mended} retried successfully or never reached");
    assert!(told >= PLACES.len(), "{told} faults told");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_self_checkpointing_job_that_meets_a_storage_error_at_any_place_writes_every_record_once() {
    fail_everywhere(Api::New).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_under_an_engine_that_meets_a_storage_error_at_any_place_writes_every_record_once() {
    fail_everywhere(Api::Engine).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_fails_for_good_stops_a_job_each_time_it_is_started() {
    let (ratifyd, dir) = (Ratifyd::start(Config::new()).await, tempfile::tempdir().unwrap());
    let fiu = Fiu::new(dir.path());
    let [fsync, _, open] = CALLS;
    for api in [Api::New, Api::Engine] {
        let job = job(&ratifyd, &dir, api, &format!("{api:?}-for-good"));
        for (place, nth, call) in [("out.SyncFile", 4, fsync), ("out.Write", 1, fsync), ("begun", 1, open)] {
            let mut running = fiu.fail_job(&job, (place, nth), call, Errno::Eio, Times::Always);
            assert_eq!(running.wait(), Ended::Failed, "{api:?}, {place}");
            assert!(running.log().contains("os error 5"), "{}", running.log());
            tally::fault("EIO for good in a job");
        }
        check(&job).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_that_may_grow_no_further_tear_records_of_a_job_and_none_is_lost_or_doubled() {
    let (ratifyd, dir) = (Ratifyd::start(Config::new()).await, tempfile::tempdir().unwrap());
    for api in [Api::New, Api::Engine] {
        for limit in [0, 20, 41, 100, 170, 400] {
            let job = job(&ratifyd, &dir, api, &format!("{api:?}-limit-{limit}"));
            // Its log would meet the limit too.
            let words =
                ["prlimit", &format!("--fsize={limit}"), "sh", "-c", "trap '' XFSZ; exec \"$@\" 2>/dev/null", "sh"];
            let ended = job.start_inside(&Around::program(words)).wait();
            println!("{api:?}, {limit} bytes: {ended:?}");
            if ended == Ended::Failed {
                tally::fault("EFBIG in a job");
            }
            assert!(ended == Ended::Failed || limit == 400, "{api:?}, {limit} bytes");
            check(&job).await;
        }
    }
}
