//! Kills the coordinator repeatedly under load, and checks with a reference model that no acknowledged request is lost.
//! Also tests graceful stops, suspension, and the exit codes of failed starts.
//!
//! `TEST_KILLS` sets the number of kills in each run, and `TEST_SEED` sets the seed.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "a failure here is a failed test")]

use std::{
    fs::{self, File},
    os::unix::process::ExitStatusExt,
    time::Duration,
};

use ratified_crash::SeededRng;
use ratified_tests::{
    config::Config,
    from_environment,
    load::{Load, Mix},
    poll,
    process::{Ratifyd, run_to_exit},
    process_wrapper::ProcessWrapper,
    session::Session,
    strace::Strace,
    tally,
};
use rustix::process::Signal;
use serde_json::json;

/// The system calls that every recovery makes while it replaces the last log segment with a copy.
const RECOVERY_CALLS: [&str; 4] = ["pwrite64", "fdatasync", "renameat", "fsync"];

/// Starts the coordinator, and kills it just before its first use of the system call `call`.
async fn kill_in_recovery(ratifyd: &mut Ratifyd, call: &str) {
    let strace = Strace::watch(&ratifyd.scratch_dir().join("trace"), call, Vec::new());
    ratifyd.run_inside(strace.killing_before(call, 1).around());
    ratifyd.spawn();
    let signal = ratifyd.until_ready_or_exited().await.and_then(|status| status.signal());
    assert_eq!(signal, Some(Signal::KILL.as_raw()), "the recovery did not reach {call}");
    tally::fault("SIGKILL coordinator");
    ratifyd.run_inside(ProcessWrapper::none());
}

/// Kills the coordinator repeatedly under load. Some kills interrupt the recovery from the previous one. `keep` is how
/// many outcomes of each kind `config` retains, or `None` if it retains all.
async fn kill_under_load(label: &str, config: Config, keep: Option<usize>, default_seed: u64) {
    let kills = from_environment("TEST_KILLS", 60);
    let seed = from_environment("TEST_SEED", default_seed);
    tally::seed(&format!("kills of the coordinator, {label}"), seed);
    let mut draw = SeededRng::new(seed);
    // Use small segments, so that kills also hit segment switches and compaction.
    let mut ratifyd = Ratifyd::start(config.with("log_segment_bytes", 65_536)).await;
    let mix = Mix { seed, clients: 4, contested: 1, keep };
    let mut load = Load::start(ratifyd.raw(), mix);
    let mut killed = 0;
    let mut in_recovery = 0;
    while killed < kills {
        load.until_responses(1 + draw.below(119)).await;
        tokio::time::sleep(Duration::from_micros(draw.below(3000))).await;
        ratifyd.kill();
        killed += 1;
        if killed < kills && killed % 8 == 4 {
            kill_in_recovery(&mut ratifyd, RECOVERY_CALLS[in_recovery % RECOVERY_CALLS.len()]).await;
            killed += 1;
            in_recovery += 1;
        } else if killed < kills && killed % 8 == 0 {
            ratifyd.spawn();
            tokio::time::sleep(Duration::from_micros(draw.below(40_000))).await;
            ratifyd.kill();
            killed += 1;
        }
        ratifyd.start_again().await;
        // With eviction, a lost outcome would later look evicted, so all transactions are checked after each kill.
        if keep.is_some() { load.verify().await } else { load.verify_newest().await }
    }
    load.until_responses(100).await;
    load.stop().await;
    load.verify().await;
    assert_eq!(ratifyd.terminate().await.code(), Some(0));
    ratifyd.start_again().await;
    load.verify().await;
    let names = fs::read_dir(ratifyd.data_dir().join("log")).unwrap().map(|entry| entry.unwrap().file_name());
    let mut names: Vec<_> = names.map(|name| name.into_string().unwrap()).filter(|name| name != "next").collect();
    names.sort();
    let first_is_gone = names[0] != "00000000000000000001.seg";
    assert!(first_is_gone || names.len() > 2, "the log grew too little: {names:?}");
    assert!(first_is_gone || keep.is_none(), "the log was never compacted: {names:?}");
    let counts = load.counts();
    println!("{label}: segments from {} on, {} of them", names[0], names.len());
    println!("{label}: {killed} kills, {in_recovery} of them in recovery, {counts:?}");
    assert!(in_recovery > 0 && counts.acknowledged > 10 * kills, "the run covered too little");
    assert!(counts.rejected > 0 && counts.unknown > 0 && counts.fenced > 0, "the run covered too little");
    assert_eq!(counts.expired > 0, keep.is_some(), "expired outcomes: {}", counts.expired);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_requests_survive_every_kill() {
    kill_under_load("everything kept", Config::keeping_every_outcome(), None, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn eviction_under_kills_respects_the_retained_count() {
    let config = Config::evicting(4).with("max_outcomes_per_client", 4);
    kill_under_load("four of each outcome kept", config, Some(4), 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_graceful_stop_under_load_loses_nothing_and_exits_with_zero() {
    let mut ratifyd = Ratifyd::start(Config::new()).await;
    let mut load = Load::start(ratifyd.raw(), Mix { seed: 3, clients: 3, contested: 1, keep: None });
    for _ in 0..10 {
        load.until_responses(50).await;
        assert_eq!(ratifyd.terminate().await.code(), Some(0));
        ratifyd.start_again().await;
        load.verify_newest().await;
    }
    load.stop().await;
    load.verify().await;
}

#[tokio::test]
async fn second_process_on_the_same_directory_is_rejected_and_the_first_continues() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    c.begin(1, json!({})).await.ok(201);
    let (status, stderr) = run_to_exit(&mut ratifyd.command());
    assert_eq!(status.code(), Some(1), "{stderr}");
    assert!(stderr.contains("in use by another coordinator"), "the error must name the cause: {stderr}");
    assert_eq!(c.commit(1, json!({})).await.ok(200)["state"], "COMMITTED");
}

#[tokio::test]
async fn data_directory_is_unlocked_after_a_kill() {
    let mut ratifyd = Ratifyd::start(Config::new()).await;
    for _ in 0..3 {
        ratifyd.kill();
        ratifyd.start_again().await;
    }
    assert_eq!(ratifyd.raw().get("/v1").await.loads(), 4);
}

#[tokio::test]
async fn invalid_configuration_prevents_the_start_and_names_the_key() {
    for (key, value) in [
        ("max_clients", "0"),
        ("no_such_key", "1"),
        ("gc_interval_seconds", "\"soon\""),
        ("transaction_meta_persist_count", "-1"),
    ] {
        let ratifyd = Ratifyd::stopped(&Config::new().with(key, value));
        let (status, stderr) = run_to_exit(&mut ratifyd.command());
        assert_eq!(status.code(), Some(1), "{stderr}");
        assert!(stderr.contains(key), "{key}: {stderr}");
    }
}

#[tokio::test]
async fn unwritable_stderr_does_not_change_the_exit_code() {
    let ratifyd = Ratifyd::stopped(&Config::new().with("max_clients", "0"));
    let full = File::options().write(true).open("/dev/full").unwrap();
    assert_eq!(ratifyd.command().stderr(full).status().unwrap().code(), Some(1));
}

#[tokio::test]
async fn invalid_command_line_exits_with_code_2() {
    let ratifyd = Ratifyd::stopped(&Config::new());
    let (status, stderr) = run_to_exit(ratifyd.command().arg("--no-such-flag"));
    assert_eq!(status.code(), Some(2), "{stderr}");
    assert!(stderr.contains("--no-such-flag"), "{stderr}");
}

#[tokio::test]
async fn suspended_coordinator_applies_elapsed_timeouts_when_it_resumes() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    // A suspended process cannot be polled, so a second coordinator with the same timeout serves as a timer.
    let peer = Ratifyd::start(Config::new()).await;
    let timed = Session::open(&peer.raw(), "timed", 1).await;
    for n in 1..=3 {
        c.begin(n, json!({"timeoutMs": 1_000})).await.ok(201);
    }
    c.begin(4, json!({"timeoutMs": 600_000})).await.ok(201);
    c.prepare(2, json!({})).await.ok(200);
    c.prepare(3, json!({"preparedTimeoutMs": 1_000})).await.ok(200);
    ratifyd.signal(Signal::STOP);
    timed.begin(1, json!({"timeoutMs": 1_000})).await.ok(201);
    poll::until("the peer's transaction to time out", || async {
        (timed.get(1).await.ok(200)["state"] == "ABORTED").then_some(())
    })
    .await;
    let late = tokio::spawn({
        let c = c.clone();
        async move { c.commit(1, json!({})).await }
    });
    tokio::task::yield_now().await;
    ratifyd.signal(Signal::CONT);
    let rejection = late.await.unwrap().rejected("OUTCOME_ABORTED");
    assert_eq!(rejection["txn"]["endReason"], "TIMEOUT");
    assert_eq!(c.get(2).await.ok(200)["state"], "PREPARED");
    let prepared = c.get(3).await.ok(200);
    assert_eq!((&prepared["state"], &prepared["endReason"]), (&json!("ABORTED"), &json!("PREPARED_TIMEOUT")));
    assert_eq!(c.get(4).await.ok(200)["state"], "OPEN");
    assert_eq!(c.commit(2, json!({})).await.ok(200)["state"], "COMMITTED");
}
