//! Makes the wall clock jump with libfaketime, before a start and in a running process.
//!
//! Only reported timestamps may follow the wall clock. A jump must not time out a transaction or expire an outcome.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "a failure here is a failed test")]

use std::time::{Duration, SystemTime};

use ratified_crash::{
    Ended,
    job::{Api, JobSpec},
};
use ratified_tests::{
    clock::FakeClock, config::Config, deployment::check_job, poll, process::Ratifyd, raw::Reply, session::Session,
};
use serde_json::json;

const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;

/// Returns a configuration in which outcomes expire after an hour, and the sweeps for timeouts and expiry run every
/// second. A sweep that used the wall clock would therefore act right after a jump.
fn config() -> Config {
    Config::new()
        .with("transaction_meta_persist_time_in_hour", 1)
        .with("transaction_meta_expire_check_interval_in_second", 1)
        .with("gc_interval_seconds", 1)
        .with("timeout_sweep_interval_seconds", 1)
}

/// Returns how many seconds a timestamp in a response is ahead of the real time.
fn offset_of(response: &Reply, field: &str) -> i64 {
    let instant = humantime::parse_rfc3339(response[field].as_str().unwrap()).unwrap();
    let seconds = |duration: Duration| i64::try_from(duration.as_secs()).unwrap();
    match instant.duration_since(SystemTime::now()) {
        Ok(ahead) => seconds(ahead),
        Err(behind) => -seconds(behind.duration()),
    }
}

/// Begins transaction `n` and waits for its timeout, which is longer than the sweep interval. Also checks that its
/// begin time shows the clock's `offset`.
async fn wait_for_sweeps(c: &Session, n: u64, offset: i64) {
    let begun = c.begin(n, json!({"timeoutMs": 1_200})).await.ok(201);
    let reported = offset_of(&begun, "beginTime");
    assert!((reported - offset).abs() < 60, "the clock's offset is {offset} s, but the timestamp's is {reported} s");
    assert!(begun["deadlineInMs"].as_u64().is_some_and(|ms| ms <= 1_200), "{}", begun.text);
    let ended = poll::until("the transaction to time out", || async {
        let txn = c.get(n).await.ok(200);
        (txn["state"] != "OPEN").then_some(txn)
    })
    .await;
    assert_eq!((&ended["state"], &ended["endReason"]), (&json!("ABORTED"), &json!("TIMEOUT")));
}

async fn assert_states_unchanged(c: &Session, context: &str) {
    for (n, state) in [(1, "OPEN"), (2, "PREPARED"), (3, "PREPARED"), (4, "COMMITTED"), (5, "ABORTED")] {
        assert_eq!(c.get(n).await.ok(200)["state"], state, "{context}: {n}");
    }
    assert_eq!(c.commit(4, json!({})).await.ok(200)["replayed"], true, "{context}");
    c.keep_alive(1).await.ok(200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn coordinator_clock_jump_aborts_no_transaction_and_expires_no_outcome() {
    let mut ratifyd = Ratifyd::stopped(&config());
    let clock = FakeClock::new(&ratifyd.scratch_dir().join("clock"));
    ratifyd.run_inside(clock.around());
    ratifyd.start_again().await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    for n in 1..=5 {
        c.begin(n, json!({"timeoutMs": 600_000})).await.ok(201);
    }
    c.prepare(2, json!({})).await.ok(200);
    c.prepare(3, json!({"preparedTimeoutMs": 600_000})).await.ok(200);
    c.commit(4, json!({})).await.ok(200);
    c.abort(5).await.ok(200);
    let mut n = 10;
    for offset in [HOUR, -HOUR, 30 * DAY, -30 * DAY, 0] {
        clock.set(offset);
        wait_for_sweeps(&c, n, offset).await;
        assert_states_unchanged(&c, &format!("a jump to {offset} s while it runs")).await;
        ratifyd.kill();
        clock.set(-offset);
        ratifyd.start_again().await;
        wait_for_sweeps(&c, n + 1, -offset).await;
        assert_states_unchanged(&c, &format!("a start at {} s", -offset)).await;
        n += 2;
    }
    assert_eq!(c.commit(2, json!({})).await.ok(200)["state"], "COMMITTED");
    assert_eq!(c.commit(3, json!({})).await.ok(200)["state"], "COMMITTED");
    assert_eq!(c.commit(1, json!({})).await.ok(200)["state"], "COMMITTED");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn job_writes_every_record_once_while_both_clocks_jump() {
    let dir = tempfile::tempdir().unwrap();
    let mut ratifyd = Ratifyd::stopped(&config());
    let coordinator_clock = FakeClock::new(&dir.path().join("theirs"));
    let job_clock = FakeClock::new(&dir.path().join("ours"));
    ratifyd.run_inside(coordinator_clock.around());
    ratifyd.start_again().await;
    for api in [Api::Named, Api::Engine] {
        let program = env!("CARGO_BIN_EXE_job");
        let job =
            JobSpec { records: 400, ..JobSpec::new(program, api, ratifyd.url(), dir.path(), &format!("{api:?}")) };
        // The job waits in each transaction until the clocks have jumped, so it cannot outrun the jumps.
        let mut running = job.held_at("begun", 1).start_inside(&job_clock.around());
        let mut offsets = [HOUR, -HOUR, 30 * DAY, -30 * DAY, 0].into_iter().cycle();
        let mut jumps = 0;
        let ended = loop {
            if let Err(ended) = running.until_held() {
                break ended;
            }
            let offset = offsets.next().unwrap();
            coordinator_clock.set(offset);
            job_clock.set(-offset);
            jumps += 1;
            running.hold_at("begun");
            running.resume();
        };
        assert_eq!(ended, Ended::Finished, "{api:?}: {}", running.log());
        println!("{api:?}: {jumps} jumps");
        assert!(jumps >= 5, "{api:?}: {jumps} jumps");
        check_job(&job, &job.name).await;
    }
}
