//! Corrupts, empties and rolls back the coordinator's store.
//!
//! After a bit flip, the coordinator must either fail to start or return the same data as before. An emptied or
//! rolled-back store checks the test harness instead: its oracle, the reference model, must detect the loss.
//!
//! `TEST_FLIPS` sets the number of bit flips, each in a fresh copy. `TEST_SEED` selects the bits.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "a failure here is a failed test")]

use std::{
    fs,
    path::{Path, PathBuf},
};

use ratified_crash::SeededRng;
use ratified_tests::{
    config::Config,
    from_environment,
    load::{Load, Mix},
    process::{Ratifyd, copy_dir},
    sample::{populate, read_all},
    tally,
};

/// Returns all non-empty files under `dir`, sorted.
fn files(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.append(&mut files(&path));
        } else if path.metadata().unwrap().len() > 0 {
            found.push(path);
        }
    }
    found.sort();
    found
}

/// Flips a random bit in a random file, and returns a description of the bit.
fn flip_bit(dir: &Path, draw: &mut SeededRng) -> String {
    let files = files(dir);
    let path = &files[draw.index(files.len())];
    let mut bytes = fs::read(path).unwrap();
    // Segments are zero-filled in advance, so only the part up to the last non-zero byte holds data.
    let used = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0) + 1;
    let offset = draw.index(used);
    let bit = draw.index(8);
    bytes[offset] ^= 1 << bit;
    fs::write(path, bytes).unwrap();
    format!("bit {bit} of byte {offset} of {used} of {}", path.display())
}

#[tokio::test]
async fn damaged_store_is_rejected_or_returns_the_same_data_and_never_panics() {
    let mut ratifyd = Ratifyd::start(Config::new()).await;
    let c = populate(&ratifyd).await;
    ratifyd.crash().await;
    let before = read_all(&c).await;
    assert_eq!(ratifyd.terminate().await.code(), Some(0));
    let backup = tempfile::tempdir().unwrap();
    copy_dir(&ratifyd.data_dir(), backup.path());
    let seed = from_environment("TEST_SEED", 7);
    tally::seed("flipped bits", seed);
    let mut draw = SeededRng::new(seed);
    let mut rejected = 0;
    let mut served = 0;
    let mut failures = Vec::new();
    for _ in 0..from_environment("TEST_FLIPS", 60) {
        ratifyd.restore(backup.path());
        let flipped = flip_bit(&ratifyd.data_dir(), &mut draw);
        let log_start = ratifyd.log().len();
        ratifyd.spawn();
        match ratifyd.until_ready_or_exited().await {
            Some(status) if status.code() == Some(1) => rejected += 1,
            Some(status) => failures.push(format!("{flipped}: {status}")),
            None => {
                served += 1;
                if read_all(&c).await != before {
                    failures.push(format!("{flipped}: the responses changed"));
                }
                ratifyd.kill();
            }
        }
        let log = ratifyd.log()[log_start..].to_owned();
        if let Some(line) = log.lines().find(|line| line.contains("panicked")) {
            failures.push(format!("{flipped}: {line}"));
        }
    }
    println!("{rejected} rejected, {served} served");
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert!(rejected > 0, "no damage was ever noticed");
}

/// Starts a coordinator, and runs a short load. Returns the running coordinator and the stopped load.
async fn start_and_run_load(seed: u64) -> (Ratifyd, Load) {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let mut load = Load::start(ratifyd.raw(), Mix { seed, clients: 2, contested: 0, keep: None });
    load.until_responses(200).await;
    load.stop().await;
    load.verify().await;
    (ratifyd, load)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oracle_detects_an_emptied_store() {
    let (mut ratifyd, load) = start_and_run_load(11).await;
    ratifyd.kill();
    fs::remove_dir_all(ratifyd.data_dir()).unwrap();
    ratifyd.start_again().await;
    assert!(!load.violations().await.is_empty(), "the oracle missed the loss of all data");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oracle_detects_a_rolled_back_store() {
    let mut ratifyd = Ratifyd::start(Config::new()).await;
    populate(&ratifyd).await;
    ratifyd.terminate().await;
    let backup = tempfile::tempdir().unwrap();
    copy_dir(&ratifyd.data_dir(), backup.path());
    ratifyd.start_again().await;
    let mut load = Load::start(ratifyd.raw(), Mix { seed: 13, clients: 2, contested: 0, keep: None });
    load.until_responses(100).await;
    load.stop().await;
    ratifyd.kill();
    ratifyd.restore(backup.path());
    ratifyd.start_again().await;
    assert!(!load.violations().await.is_empty(), "the oracle missed the loss of the newest transactions");
}
