//! Injects storage errors while the coordinator starts and loads its store.
//!
//! For each system call, the tests fail a later use in each round, until the startup no longer reaches the fault. The
//! coordinator must exit with code 3 and name the failure, or serve normally if the error is harmless. The next start
//! must find all data.
//!
//! By default the tests sample the uses, according to `TEST_SEED`. `TEST_STRIDE=1` fails every one.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "a failure here is a failed test")]

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use ratified_tests::{
    config::Config,
    fiu::{Errno, Times},
    from_environment,
    process::{Ratifyd, exit_message},
    process_wrapper::ProcessWrapper,
    sample::{populate, read_all},
    session::Session,
    strace::Strace,
    tally,
};
use serde_json::json;

/// The system calls to fail, each with a factor for the stride. `read` is so frequent that it is sampled less.
const CALLS: [(&str, u64); 7] =
    [("fsync", 1), ("fdatasync", 1), ("pwrite64", 1), ("openat", 1), ("renameat", 1), ("unlinkat", 1), ("read", 3)];

/// Returns every path that a start may access: the existing ones, and the temporary files that it creates.
fn paths(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    walk(dir, &mut found);
    found.extend(["log/next", "log/copy"].map(|name| dir.join(name)));
    found.sort();
    found.dedup();
    found
}

fn walk(dir: &Path, found: &mut Vec<PathBuf>) {
    found.push(dir.to_owned());
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() { walk(&path, found) } else { found.push(path) }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn storage_error_at_startup_is_reported_and_the_next_start_finds_all_data() {
    let stride = from_environment("TEST_STRIDE", 6);
    let seed = from_environment("TEST_SEED", 61);
    tally::seed("storage errors while loading", seed);
    let mut rng = StdRng::seed_from_u64(seed);
    let mut ratifyd = Ratifyd::start(Config::new()).await;
    let c = populate(&ratifyd).await;
    ratifyd.crash().await;
    let before = read_all(&c).await;
    let errors: Vec<_> = Errno::ALL.into_iter().flat_map(|errno| Times::ALL.map(|times| (errno, times))).collect();
    let mut results = BTreeMap::<(&str, &str), u64>::new();
    for (call, stride_factor) in CALLS {
        let mut nth = 1;
        loop {
            ratifyd.kill();
            let (errno, times) = errors[rng.random_range(0..errors.len())];
            let trace = ratifyd.scratch_dir().join("trace");
            let strace = Strace::watch(&trace, call, paths(&ratifyd.data_dir())).failing(call, errno, nth, times);
            ratifyd.run_inside(strace.around());
            let context = format!("{call} {nth} {errno:?} {times:?}");
            let log_start = ratifyd.log().len();
            ratifyd.spawn();
            let pid = ratifyd.pid();
            let result = match ratifyd.until_ready_or_exited().await {
                Some(status) => {
                    let log = ratifyd.log()[log_start..].to_owned();
                    let line = exit_message(&log);
                    println!("{context}: {status}: {line}");
                    // Errors up to the locking of the directory precede the load, so they have their own messages.
                    let data = ratifyd.data_dir();
                    let lock_steps = [("list", ""), ("create the data directory", ""), ("open", ""), ("open", "/LOCK")];
                    let is_reported = |(action, file): (&str, &str)| {
                        line.starts_with(&format!("{action} {}{file}: ", data.display()))
                    };
                    let failed_to_lock = lock_steps.into_iter().any(is_reported);
                    assert!(failed_to_lock || line.starts_with("the load failed: "), "{context}: {line}");
                    assert_eq!(status.code(), Some(3), "{context}: {log}");
                    "ended"
                }
                None => {
                    println!("{context}: served");
                    assert_eq!(read_all(&c).await, before, "{context}");
                    ratifyd.kill();
                    "served"
                }
            };
            let fired = strace.injected(pid).await > 0;
            *results.entry((call, if fired { result } else { "not reached" })).or_default() += 1;
            ratifyd.run_inside(ProcessWrapper::none());
            ratifyd.start_again().await;
            assert_eq!(read_all(&c).await, before, "{context}");
            if !fired {
                assert_eq!(result, "served", "{context}");
                break;
            }
            nth += if stride == 1 { 1 } else { rng.random_range(1..2 * stride * stride_factor) };
        }
    }
    println!("{results:?}");
    for (call, _) in CALLS {
        assert!(results.get(&(call, "ended")).is_some_and(|n| *n > 0), "{call} never failed");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn storage_error_at_the_first_start_does_not_prevent_the_second() {
    let stride = from_environment("TEST_STRIDE", 6);
    let seed = from_environment("TEST_SEED", 71);
    tally::seed("storage errors while creating a store", seed);
    let mut rng = StdRng::seed_from_u64(seed);
    let mut failed = 0;
    for call in ["fsync", "fdatasync", "pwrite64", "mkdir", "rename"] {
        let mut nth = 1;
        loop {
            let mut ratifyd = Ratifyd::stopped(&Config::new());
            let errno = Errno::ALL[rng.random_range(0..2)];
            let strace = Strace::watch(&ratifyd.scratch_dir().join("trace"), call, Vec::new());
            let strace = strace.failing(call, errno, nth, Times::Once);
            ratifyd.run_inside(strace.around());
            ratifyd.spawn();
            let pid = ratifyd.pid();
            let context = format!("{call} {nth} {errno:?}");
            match ratifyd.until_ready_or_exited().await {
                Some(status) => {
                    assert_eq!(status.code(), Some(3), "{context}: {}", ratifyd.log());
                }
                None => ratifyd.kill(),
            }
            if strace.injected(pid).await == 0 {
                break;
            }
            failed += 1;
            ratifyd.run_inside(ProcessWrapper::none());
            ratifyd.start_again().await;
            let c = Session::open(&ratifyd.raw(), "c", 1).await;
            c.begin(1, json!({})).await.ok(201);
            ratifyd.crash().await;
            assert_eq!(c.commit(1, json!({})).await.ok(200)["state"], "COMMITTED", "{context}");
            nth += rng.random_range(1..2 * stride);
        }
    }
    assert!(failed >= 5, "{failed} starts failed");
}
