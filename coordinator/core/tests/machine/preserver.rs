//! Tests the *preserver*, the table that retains the outcomes of finished transactions for retried requests.
//!
//! Two periodic cleanups remove outcomes: `Sweep::Gc` *evicts* them by count, and `Sweep::Expiry` *expires* them by
//! age. Each client remembers its greatest removed id, the *watermark* (`evictedThrough`). An absent id at or below it
//! gets 410, because it may have been used. An absent id above it gets 404.
//!
//! A `Driver` (`support/mod.rs`) runs the coordinator's state machine with a manual clock and a disk in memory.
//! `Driver::opened()` starts with one client, `c`, at epoch 1. A client is a named writer, like Kafka's transactional
//! id, and `begin("c", 1, ..)` begins its transaction 1. `call` runs a request and makes its changes durable.
//! `call_read_only` asserts that the request changes no stored data.
//!
//! A response's `summary()` has the HTTP status, any error code, the transaction's state, and what decided it. For
//! example, `200 COMMITTED CLIENT` is a commit that the client requested. The flag `replayed` marks a repeated request.
//! The flag `preserved` means that the transaction has finished, and only its outcome is retained.

use ratified_core::{Key, Limits, Sweep, Write};
use ratified_protocol::Outcome::{Aborted, Committed};
use serde_json::{Value, json};

use crate::support::{
    Driver, abort, ack, begin, client, commit, epoch, forget, get, id, id_text, list_outcomes, lookup, prepare, retire,
};

/// The minimum age at which an outcome is evicted by count.
const GC_RETENTION_MS: u64 = 100;
/// The age at which an outcome expires.
const EXPIRY_MS: u64 = 1000;

/// Returns limits that keep the newest 2 commits and 2 aborts, allow at most 4 of each, and exempt none from expiry.
fn small_limits() -> Limits {
    Limits {
        persist_count: 2,
        persist_time_ms: EXPIRY_MS,
        gc_retention_ms: GC_RETENTION_MS,
        max_outcomes_per_client: 4,
        min_committed_per_client: 0,
        ..Limits::default()
    }
}

/// Begins transaction `n` of client `c`, and finishes it with `decide`, which is `commit` or `abort`.
fn finish(driver: &mut Driver, n: u64, decide: fn(&str, u64, &Value) -> ratified_core::Request) {
    driver.call(begin("c", n, &epoch(1)));
    assert_eq!(driver.call(decide("c", n, &epoch(1))).status, 200);
}

/// Returns the transactions whose outcomes client `c` retains, newest first.
fn retained_ids(driver: &mut Driver) -> Vec<u64> {
    driver.call_read_only(list_outcomes("c")).ids("outcomes")
}

fn watermark(driver: &mut Driver) -> Value {
    driver.call_read_only(list_outcomes("c")).field("evictedThrough")
}

#[test]
fn listing_returns_outcomes_newest_first_with_the_watermark_and_last_commit() {
    let mut driver = Driver::opened_with(small_limits());
    finish(&mut driver, 2, commit);
    driver.advance_time(5);
    finish(&mut driver, 1, abort);
    driver.call(begin("c", 3, &json!({"epoch": 1, "participants": ["p"]})));
    driver.call(prepare("c", 3, &json!({"epoch": 1, "checkpointId": 8, "payload": "eA=="})));
    driver.call(commit("c", 3, &json!({})));
    driver.call(begin("c", 4, &epoch(1)));
    assert_eq!(
        // `keptForMs` is how much longer the outcome is guaranteed to stay: `GC_RETENTION_MS` minus its age.
        // Transaction 3 awaits an ack, so it has no end time, and has not begun to age.
        driver.call_read_only(list_outcomes("c")).body,
        json!({
            "clientName": "c", "persistCount": 2,
            "outcomes": [
                {"txnId": id_text(3), "outcome": "COMMITTED", "endReason": "CLIENT", "checkpointId": 8,
                 "keptForMs": 100},
                {"txnId": id_text(1), "outcome": "ABORTED", "endReason": "CLIENT", "checkpointId": null,
                 "endTime": "1970-01-01T00:00:00.005Z", "keptForMs": 100},
                {"txnId": id_text(2), "outcome": "COMMITTED", "endReason": "CLIENT", "checkpointId": null,
                 "endTime": "1970-01-01T00:00:00.000Z", "keptForMs": 95}
            ],
            "evictedThrough": null,
            "lastCommitted": {"txnId": id_text(3), "checkpointId": 8, "payload": "eA==",
                              "endTime": "1970-01-01T00:00:00.005Z", "endReason": "CLIENT"}
        })
    );
    assert_eq!(driver.call_read_only(list_outcomes("x")).summary(), "404 CLIENT_NOT_FOUND");
}

#[test]
fn lookup_follows_a_transaction_from_begin_until_its_client_is_forgotten() {
    let mut driver = Driver::opened_with(small_limits());
    driver.call(begin("c", 1, &json!({"epoch": 1, "participants": ["p"]})));
    assert_eq!(driver.call_read_only(lookup("c", 1)).summary(), "409 INVALID_TXN_STATE: OPEN");
    driver.call(prepare("c", 1, &json!({"epoch": 1, "checkpointId": 8})));
    assert_eq!(driver.call_read_only(lookup("c", 1)).summary(), "409 INVALID_TXN_STATE: PREPARED");
    driver.call(commit("c", 1, &json!({})));
    // Builds the expected response. `keptForMs` is the remaining guaranteed retention, or null if it has no time limit.
    let expected_body = |outcome: &str, end_time: Value, kept_for_ms: Value| {
        let mut body = json!({"txnId": id_text(1), "outcome": outcome, "endReason": "CLIENT", "checkpointId": 8,
                              "endTime": end_time, "keptForMs": kept_for_ms});
        if end_time.is_null() {
            body.as_object_mut().unwrap().remove("endTime");
        }
        body
    };
    assert_eq!(
        driver.call_read_only(lookup("c", 1)).body,
        expected_body("COMMITTED", Value::Null, json!(100)),
        "a COMMITTING transaction already has its outcome"
    );
    driver.advance_time(3);
    driver.call(ack("c", 1, "p", Committed));
    driver.advance_time(4);
    let end_time = json!("1970-01-01T00:00:00.003Z");
    assert_eq!(driver.call_read_only(lookup("c", 1)).body, expected_body("COMMITTED", end_time.clone(), json!(96)));
    driver.advance_time(EXPIRY_MS);
    driver.sweep(Sweep::Expiry);
    assert_eq!(
        driver.call_read_only(lookup("c", 1)).body,
        expected_body("COMMITTED", end_time, Value::Null),
        "the expired outcome is still the client's last commit"
    );
    assert_eq!(driver.call_read_only(lookup("c", 2)).summary(), "404 TXN_NOT_FOUND");
    assert_eq!(driver.call_read_only(lookup("x", 1)).summary(), "404 CLIENT_NOT_FOUND");
    // An operator's `forget` deletes a client's history, and leaves only a tombstone.
    driver.call(forget("c"));
    assert_eq!(driver.call_read_only(lookup("c", 1)).summary(), "410 OUTCOME_EXPIRED");
}

#[test]
fn lookup_aborts_a_timed_out_transaction_and_returns_that_outcome() {
    let mut driver = Driver::opened_with(small_limits());
    driver.call(begin("c", 1, &json!({"epoch": 1, "timeoutMs": 10, "participants": ["p"]})));
    driver.advance_time(10);
    let response = driver.call(lookup("c", 1));
    assert_eq!((response.field("outcome"), response.field("endReason")), (json!("ABORTED"), json!("TIMEOUT")));
}

#[test]
fn eviction_by_count_keeps_the_newest_commits_and_the_newest_aborts() {
    let mut driver = Driver::opened_with(small_limits());
    for n in [1, 2, 3] {
        finish(&mut driver, n, commit);
        finish(&mut driver, n + 10, abort);
    }
    driver.advance_time(GC_RETENTION_MS - 1);
    driver.sweep(Sweep::Gc);
    assert_eq!(retained_ids(&mut driver), [13, 3, 12, 2, 11, 1], "the outcomes are too recent to evict");
    driver.advance_time(1);
    driver.sweep(Sweep::Gc);
    assert_eq!(retained_ids(&mut driver), [13, 3, 12, 2]);
    assert_eq!(watermark(&mut driver), id_text(11));
    assert_eq!(driver.call_read_only(get("c", 1)).summary(), "410 OUTCOME_EXPIRED");
    assert_eq!(
        driver.call_read_only(get("c", 4)).summary(),
        "410 OUTCOME_EXPIRED",
        "an unused id below the watermark looks like an evicted one"
    );
    assert_eq!(driver.call_read_only(get("c", 14)).summary(), "404 TXN_NOT_FOUND");
    assert_eq!(driver.machine.stats().evicted_by_count, 2);
    driver.restart();
    assert_eq!(retained_ids(&mut driver), [13, 3, 12, 2]);
    assert_eq!(watermark(&mut driver), id_text(11));
}

#[test]
fn aborts_never_evict_a_commit() {
    let mut driver = Driver::opened_with(small_limits());
    finish(&mut driver, 1, commit);
    finish(&mut driver, 2, commit);
    for n in 3..=20 {
        finish(&mut driver, n, abort);
    }
    driver.advance_time(GC_RETENTION_MS);
    driver.sweep(Sweep::Gc);
    assert_eq!(retained_ids(&mut driver), [20, 19, 2, 1]);
    assert_eq!(driver.call_read_only(commit("c", 1, &json!({}))).summary(), "200 COMMITTED CLIENT replayed preserved");
}

#[test]
fn eviction_follows_the_finish_order_and_not_the_id_order() {
    let mut driver = Driver::opened_with(small_limits());
    for n in [1, 2, 3] {
        driver.call(begin("c", n, &json!({"epoch": 1, "participants": ["p"]})));
        driver.call(abort("c", n, &epoch(1)));
    }
    for n in [3, 1, 2] {
        driver.call(ack("c", n, "p", Aborted));
    }
    driver.advance_time(GC_RETENTION_MS);
    driver.sweep(Sweep::Gc);
    assert_eq!(retained_ids(&mut driver), [2, 1]);
    assert_eq!(watermark(&mut driver), id_text(3));
    // A retained outcome is returned even if its id is below the watermark.
    assert_eq!(driver.call_read_only(get("c", 1)).summary(), "200 ABORTED CLIENT preserved");
}

#[test]
fn max_outcomes_per_client_evicts_in_the_batch_that_exceeds_it() {
    let mut driver = Driver::opened_with(small_limits());
    for n in 1..=4 {
        finish(&mut driver, n, abort);
    }
    assert_eq!(retained_ids(&mut driver), [4, 3, 2, 1], "persist_count does not apply within gc_retention_ms");
    driver.call(begin("c", 5, &epoch(1)));
    // `submit` runs the request in memory. `seal` ends the batch of writes and returns them, and `sync` makes them
    // durable.
    driver.submit(abort("c", 5, &epoch(1)));
    let writes = driver.seal();
    driver.sync();
    assert!(writes.contains(&Write::Delete(Key::Outcome(client("c"), id(1)))), "{writes:?}");
    let raises_watermark = |write: &Write| match write {
        Write::Put(ratified_core::Record::Client(_, record)) => record.evicted_through == Some(id(1)),
        _ => false,
    };
    assert!(writes.iter().any(raises_watermark), "the same batch raises the watermark: {writes:?}");
    assert_eq!(retained_ids(&mut driver), [5, 4, 3, 2]);
    assert_eq!((driver.machine.stats().evicted_by_limit, driver.machine.stats().evicted_by_count), (1, 0));
    // The limit applies to commits and aborts separately.
    finish(&mut driver, 6, commit);
    assert_eq!(retained_ids(&mut driver), [6, 5, 4, 3, 2]);
}

#[test]
fn max_outcomes_per_client_is_raised_to_persist_count() {
    let mut driver = Driver::opened_with(Limits { max_outcomes_per_client: 1, ..small_limits() });
    for n in 1..=3 {
        finish(&mut driver, n, abort);
    }
    assert_eq!(retained_ids(&mut driver), [3, 2]);
}

#[test]
fn outcomes_expire_after_the_persist_time() {
    let mut driver = Driver::opened_with(small_limits());
    finish(&mut driver, 1, abort);
    driver.advance_time(1);
    finish(&mut driver, 2, abort);
    driver.advance_time(EXPIRY_MS - 2);
    driver.sweep(Sweep::Expiry);
    assert_eq!(retained_ids(&mut driver), [2, 1]);
    driver.advance_time(1);
    driver.sweep(Sweep::Expiry);
    assert_eq!((retained_ids(&mut driver), watermark(&mut driver)), (vec![2], json!(id_text(1))));
    assert_eq!(driver.call_read_only(abort("c", 1, &epoch(1))).summary(), "410 OUTCOME_EXPIRED");
    driver.advance_time(1);
    driver.sweep(Sweep::Expiry);
    assert_eq!((retained_ids(&mut driver), watermark(&mut driver)), (vec![], json!(id_text(2))));
    assert_eq!(driver.machine.stats().expired, 2);
    assert_eq!(driver.synced.len(), 1, "the outcome records are deleted, so that a restart cannot reload them");
}

#[test]
fn downtime_does_not_age_outcomes() {
    let mut driver = Driver::opened_with(small_limits());
    finish(&mut driver, 1, abort);
    driver.advance_time(EXPIRY_MS - 1);
    // This write stores the coordinator's clock, which resumes from there after the restart.
    driver.call(begin("c", 2, &epoch(1)));
    driver.restart();
    driver.sweep(Sweep::Expiry);
    assert_eq!(retained_ids(&mut driver), [1]);
}

#[test]
fn outcome_is_retained_for_at_least_its_kept_for_ms() {
    let mut driver = Driver::opened_with(Limits { max_outcomes_per_client: 1000, ..small_limits() });
    finish(&mut driver, 1, commit);
    driver.advance_time(99);
    assert_eq!(driver.call_read_only(lookup("c", 1)).field("keptForMs"), 1);
    for n in 2..=9 {
        finish(&mut driver, n, commit);
    }
    driver.sweep(Sweep::Gc);
    assert!(retained_ids(&mut driver).contains(&1));
    driver.advance_time(1);
    assert_eq!(driver.call_read_only(lookup("c", 1)).field("keptForMs"), 0, "the guaranteed retention is over");
    driver.sweep(Sweep::Gc);
    assert!(!retained_ids(&mut driver).contains(&1));
    let mut driver = Driver::opened_with(Limits { gc_retention_ms: EXPIRY_MS * 2, ..small_limits() });
    finish(&mut driver, 1, abort);
    driver.advance_time(1);
    assert_eq!(driver.call_read_only(lookup("c", 1)).field("keptForMs"), 999, "expiry comes before eviction");
}

/// A job's checkpoint may list several commits, and the job needs their outcomes however late it restarts.
#[test]
fn newest_commits_never_expire() {
    let mut driver = Driver::opened();
    let limits = Limits::default();
    for n in 1..=9 {
        finish(&mut driver, n, commit);
        finish(&mut driver, n + 10, abort);
    }
    driver.advance_time(limits.persist_time_ms * 10);
    driver.sweep(Sweep::Expiry);
    assert_eq!(retained_ids(&mut driver), [9, 8, 7, 6, 5, 4, 3, 2], "the newest 8 commits remain, and no abort");
    assert_eq!(driver.call_read_only(commit("c", 2, &json!({}))).summary(), "200 COMMITTED CLIENT replayed preserved");
    driver.restart();
    finish(&mut driver, 20, commit);
    driver.sweep(Sweep::Expiry);
    assert_eq!(retained_ids(&mut driver), [20, 9, 8, 7, 6, 5, 4, 3], "commit 2 expires as soon as 8 newer ones exist");
}

#[test]
fn min_committed_per_client_sets_how_many_commits_never_expire() {
    for (min_committed_per_client, expected) in [(0, vec![]), (1, vec![3]), (2, vec![3, 2])] {
        let mut driver = Driver::opened_with(Limits { min_committed_per_client, ..small_limits() });
        for n in 1..=3 {
            finish(&mut driver, n, commit);
        }
        driver.advance_time(EXPIRY_MS);
        driver.sweep(Sweep::Expiry);
        assert_eq!(retained_ids(&mut driver), expected, "{min_committed_per_client}");
    }
}

#[test]
fn last_commit_outlives_its_outcome_until_the_next_commit() {
    let mut driver = Driver::opened_with(small_limits());
    finish(&mut driver, 1, commit);
    driver.advance_time(EXPIRY_MS);
    driver.sweep(Sweep::Expiry);
    assert_eq!(
        (retained_ids(&mut driver), watermark(&mut driver)),
        (vec![], Value::Null),
        "the watermark stays, because the id is still known as the last commit"
    );
    assert_eq!(driver.call_read_only(commit("c", 1, &json!({}))).summary(), "200 COMMITTED CLIENT replayed");
    finish(&mut driver, 2, commit);
    assert_eq!((retained_ids(&mut driver), watermark(&mut driver)), (vec![2], json!(id_text(1))));
    assert_eq!(driver.call_read_only(commit("c", 1, &json!({}))).summary(), "410 OUTCOME_EXPIRED");
}

#[test]
fn new_last_commit_does_not_raise_the_watermark_while_the_old_outcome_is_retained() {
    let mut driver = Driver::opened_with(small_limits());
    finish(&mut driver, 1, commit);
    finish(&mut driver, 2, commit);
    assert_eq!((retained_ids(&mut driver), watermark(&mut driver)), (vec![2, 1], Value::Null));
}

#[test]
fn forget_raises_the_watermark_to_the_newest_id() {
    let mut driver = Driver::opened_with(small_limits());
    finish(&mut driver, 7, abort);
    finish(&mut driver, 3, commit);
    driver.call(forget("c"));
    assert_eq!((retained_ids(&mut driver), watermark(&mut driver)), (vec![], json!(id_text(7))));
}

#[test]
fn persist_count_of_zero_evicts_every_outcome_after_the_retention() {
    let mut driver = Driver::opened_with(Limits { persist_count: 0, ..small_limits() });
    finish(&mut driver, 1, abort);
    finish(&mut driver, 2, commit);
    assert_eq!(retained_ids(&mut driver), [2, 1], "gc_retention_ms still applies");
    driver.advance_time(GC_RETENTION_MS);
    driver.sweep(Sweep::Gc);
    assert_eq!((retained_ids(&mut driver), watermark(&mut driver)), (vec![], json!(id_text(1))));
    assert_eq!(driver.call_read_only(abort("c", 1, &epoch(1))).summary(), "410 OUTCOME_EXPIRED");
    assert_eq!(driver.call_read_only(commit("c", 2, &json!({}))).summary(), "200 COMMITTED CLIENT replayed");
}

#[test]
fn outcome_is_kept_while_acks_are_missing_and_ages_from_the_last_ack() {
    let mut driver = Driver::opened_with(small_limits());
    driver.call(begin("c", 1, &json!({"epoch": 1, "participants": ["p"]})));
    driver.call(abort("c", 1, &epoch(1)));
    for n in 2..=9 {
        finish(&mut driver, n, abort);
    }
    driver.advance_time(EXPIRY_MS * 2);
    driver.sweep(Sweep::Gc);
    driver.sweep(Sweep::Expiry);
    assert_eq!(retained_ids(&mut driver), [1]);
    assert_eq!(driver.call_read_only(get("c", 1)).summary(), "200 ABORTING CLIENT");
    driver.call(ack("c", 1, "p", Aborted));
    driver.advance_time(EXPIRY_MS - 1);
    driver.sweep(Sweep::Expiry);
    assert_eq!(retained_ids(&mut driver), [1]);
    driver.advance_time(1);
    driver.sweep(Sweep::Expiry);
    assert!(retained_ids(&mut driver).is_empty());
    assert_eq!(watermark(&mut driver), id_text(9), "the watermark never decreases");
}

/// A decision *appends* its outcome to the preserver in memory. A *flush* writes all of a client's new outcomes to the
/// store.
#[test]
fn two_outcomes_in_one_batch_share_one_flush() {
    let mut driver = Driver::opened_with(small_limits());
    driver.call(begin("c", 1, &epoch(1)));
    driver.call(begin("c", 2, &epoch(1)));
    driver.submit(commit("c", 1, &epoch(1)));
    driver.submit(abort("c", 2, &epoch(1)));
    let count_outcomes = |writes: &[Write]| {
        let is_outcome = |write: &&Write| matches!(write, Write::Put(ratified_core::Record::Outcome(..)));
        writes.iter().filter(is_outcome).count()
    };
    let writes = driver.seal();
    assert_eq!(count_outcomes(&writes), 2);
    assert_eq!((driver.machine.stats().preserver_appends, driver.machine.stats().preserver_flush_writes), (2, 1));
    assert_eq!(driver.seal(), []);
    assert_eq!(driver.machine.stats().preserver_flush_writes, 1);
    driver.sync();
}

#[test]
fn outcome_is_written_only_after_every_ack() {
    let mut driver = Driver::opened_with(small_limits());
    driver.call(begin("c", 1, &json!({"epoch": 1, "participants": ["p"]})));
    driver.call(begin("c", 2, &epoch(1)));
    driver.call(commit("c", 1, &epoch(1)));
    driver.call(commit("c", 2, &epoch(1)));
    let is_stored = |driver: &Driver, key: Key| driver.synced.contains_key(&key);
    assert!(!is_stored(&driver, Key::Outcome(client("c"), id(1))), "the participant has not acknowledged yet");
    assert!(is_stored(&driver, Key::Transaction(client("c"), id(1))));
    assert!(is_stored(&driver, Key::Outcome(client("c"), id(2))));
    assert!(
        !is_stored(&driver, Key::Transaction(client("c"), id(2))),
        "the batch that writes the outcome deletes the transaction record"
    );
    // An operator's `retire` declares a participant gone, so that no transaction waits for it or can add it.
    driver.call(retire("p"));
    assert!(is_stored(&driver, Key::Outcome(client("c"), id(1))));
}

#[test]
fn outcome_evicted_before_its_first_flush_leaves_only_the_watermark() {
    let mut driver = Driver::opened_with(Limits { persist_count: 1, max_outcomes_per_client: 1, ..small_limits() });
    for n in 1..=3 {
        driver.submit(begin("c", n, &epoch(1)));
        driver.submit(abort("c", n, &epoch(1)));
    }
    let writes = driver.seal();
    driver.sync();
    assert_eq!(writes.len(), 2, "the client and the newest outcome: {writes:?}");
    assert_eq!((retained_ids(&mut driver), watermark(&mut driver)), (vec![3], json!(id_text(2))));
}
