//! Tests the values behind the metrics endpoint: the counters that each request increments, and the gauges.
//!
//! A `Driver` (`support/mod.rs`) runs the coordinator's state machine with a manual clock and a disk in memory.
//! `Driver::opened()` starts with one client, `c`, at epoch 1. A client is a named writer, like Kafka's transactional
//! id, and `begin("c", 1, ..)` begins its transaction 1. `call` runs a request and makes its changes durable.

use ratified_core::{Gauges, Limits, Request, Stats, Sweep};
use ratified_protocol::Outcome;
use serde_json::json;

use crate::support::{
    Driver, abort, ack, begin, commit, epoch, forget, get, keep_alive, lookup, open, prepare, resolve, with_wait,
};

/// Runs a request, and asserts that it changes the counters exactly as `expected_change` does.
#[track_caller]
fn assert_counts(driver: &mut Driver, request: Request, expected_change: impl FnOnce(&mut Stats)) {
    let mut expected = *driver.machine.stats();
    driver.call(request);
    expected_change(&mut expected);
    assert_eq!(*driver.machine.stats(), expected);
}

/// A decision appends the outcome to the preserver, the table of outcomes in memory. Once the transaction has finished,
/// a flush writes that outcome to the store.
///
/// `decided[0][0]` counts the commits that a client requested, and `decided[1][0]` the aborts.
#[test]
fn transaction_is_counted_at_begin_at_its_decision_and_at_its_flush() {
    let mut driver = Driver::opened();
    assert_counts(&mut driver, begin("c", 1, &epoch(1)), |stats| stats.begun += 1);
    assert_counts(&mut driver, prepare("c", 1, &epoch(1)), |_| {});
    assert_counts(&mut driver, commit("c", 1, &json!({})), |stats| {
        stats.decided[0][0] += 1;
        stats.preserver_appends += 1;
        stats.preserver_flush_writes += 1;
    });
    assert_counts(&mut driver, begin("c", 2, &json!({"epoch": 1, "participants": ["p"]})), |stats| stats.begun += 1);
    assert_counts(&mut driver, abort("c", 2, &epoch(1)), |stats| {
        stats.decided[1][0] += 1;
        stats.preserver_appends += 1;
    });
    assert_counts(&mut driver, ack("c", 2, "p", Outcome::Aborted), |stats| stats.preserver_flush_writes += 1);
}

#[test]
fn decisions_are_counted_by_reason() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &json!({"epoch": 1, "timeoutMs": 10})));
    driver.call(begin("c", 2, &epoch(1)));
    driver.call(prepare("c", 2, &json!({"epoch": 1, "preparedTimeoutMs": 10})));
    driver.call(begin("c", 3, &epoch(1)));
    driver.call(begin("c", 4, &epoch(1)));
    driver.call(prepare("c", 4, &epoch(1)));
    driver.call(begin("c", 5, &epoch(1)));
    driver.advance_time(10);
    // Run the periodic task that aborts timed-out transactions and ends timed-out long polls.
    driver.sweep(Sweep::Timeouts);
    // With `resolve`, an operator decides a transaction in place of its client.
    driver.call(resolve("c", 3, "ABORT"));
    driver.call(resolve("c", 4, "COMMIT"));
    // A new owner takes the client over, which aborts transaction 5 as FENCED.
    driver.call(open("c", 2));
    // The rows are commits and aborts. The columns are CLIENT, TIMEOUT, FENCED, OPERATOR, PREPARED_TIMEOUT, CHECK_BACK
    // and CHECKS_EXHAUSTED.
    assert_eq!(driver.machine.stats().decided, [[0, 0, 0, 1, 0, 0, 0], [0, 1, 1, 1, 1, 0, 0]]);
}

#[test]
fn request_for_a_decided_transaction_counts_as_a_hit_and_a_retry_as_a_replay() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &epoch(1)));
    let replay = |stats: &mut Stats| stats.replays += 1;
    let hit = |stats: &mut Stats| stats.lookup_hits += 1;
    let replayed_hit = |stats: &mut Stats| {
        stats.replays += 1;
        stats.lookup_hits += 1;
    };
    assert_counts(&mut driver, begin("c", 1, &epoch(1)), replay);
    assert_counts(&mut driver, get("c", 1), |_| {});
    driver.call(commit("c", 1, &epoch(1)));
    assert_counts(&mut driver, get("c", 1), hit);
    assert_counts(&mut driver, lookup("c", 1), hit);
    assert_counts(&mut driver, abort("c", 1, &epoch(1)), hit);
    assert_counts(&mut driver, begin("c", 1, &epoch(1)), replayed_hit);
    assert_counts(&mut driver, commit("c", 1, &epoch(1)), replayed_hit);
    driver.advance_time(Limits::default().persist_time_ms);
    // Run the cleanup of old outcomes, which takes one step. A client's newest commits never expire.
    assert_eq!(driver.sweep(Sweep::Expiry), 1);
    assert_counts(&mut driver, lookup("c", 1), hit);
}

#[test]
fn request_for_a_missing_transaction_counts_as_expired_or_as_a_miss() {
    let limits = Limits { persist_count: 1, max_outcomes_per_client: 1, ..Limits::default() };
    let mut driver = Driver::opened_with(limits);
    for n in [1, 2] {
        driver.call(begin("c", n, &epoch(1)));
        driver.call(abort("c", n, &epoch(1)));
    }
    let expired = |stats: &mut Stats| stats.lookup_expired += 1;
    let missed = |stats: &mut Stats| stats.lookup_misses += 1;
    assert_eq!(driver.machine.stats().evicted_by_limit, 1);
    assert_counts(&mut driver, get("c", 1), expired);
    assert_counts(&mut driver, begin("c", 1, &epoch(1)), expired);
    assert_counts(&mut driver, lookup("c", 1), expired);
    assert_counts(&mut driver, get("c", 3), missed);
    assert_counts(&mut driver, lookup("c", 3), missed);
}

#[test]
fn requests_of_a_superseded_owner_are_counted_as_fenced() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &epoch(1)));
    driver.call(prepare("c", 1, &epoch(1)));
    driver.call(open("c", 2));
    let fenced = |stats: &mut Stats| stats.fenced_calls += 1;
    assert_counts(&mut driver, keep_alive("c", 1, &epoch(1)), fenced);
    assert_counts(&mut driver, abort("c", 1, &epoch(1)), fenced);
    assert_counts(&mut driver, open("c", 1), fenced);
    // Epoch 3 was never issued, so this rejection does not count as fenced.
    assert_counts(&mut driver, abort("c", 1, &epoch(3)), |_| {});
}

/// Builds this state, and advances the clock to 45:
///
/// - Client `gone` is a tombstone, because an operator has forgotten it.
/// - Client `c` has transaction 1 OPEN since time 5. At time 20, 2 became PREPARED, 3 COMMITTING, 4 ABORTING, 5
///   COMMITTED, and 6 and 7 ABORTED.
/// - Transaction 3 lacks two acks, and its commit request is waiting for them. Transaction 4 lacks one ack.
/// - The payloads of transactions 2, 3 and 5 have 1, 3 and 2 bytes.
fn with_every_state() -> Driver {
    let mut driver = Driver::opened();
    driver.call(open("gone", 1));
    driver.call(forget("gone"));
    driver.advance_time(5);
    driver.call(begin("c", 1, &epoch(1)));
    driver.advance_time(10);
    driver.call(begin("c", 2, &epoch(1)));
    driver.advance_time(5);
    driver.call(prepare("c", 2, &json!({"epoch": 1, "payload": "eA=="})));
    driver.call(begin("c", 3, &json!({"epoch": 1, "participants": ["p", "q"]})));
    driver.submit(with_wait(commit("c", 3, &json!({"epoch": 1, "payload": "eHh4"})), 1000));
    driver.call(begin("c", 4, &json!({"epoch": 1, "participants": ["p"]})));
    driver.call(abort("c", 4, &epoch(1)));
    driver.call(begin("c", 5, &epoch(1)));
    driver.call(commit("c", 5, &json!({"epoch": 1, "payload": "eHg="})));
    for n in [6, 7] {
        driver.call(begin("c", n, &epoch(1)));
        driver.call(abort("c", n, &epoch(1)));
    }
    driver.advance_time(25);
    driver
}

#[test]
fn gauges_describe_the_current_state() {
    let mut driver = with_every_state();
    let actual = driver.machine.gauges(driver.now().uptime);
    let expected = Gauges {
        clients: 1,
        tombstones: 1,
        // OPEN, PREPARED, COMMITTING and ABORTING transactions.
        live: [1, 1, 1, 1],
        // The outcomes of finished commits and aborts.
        preserved: [1, 2],
        pending_acks: 3,
        checks: 0,
        waiting: 1,
        payload_bytes: 6,
        // Capacity is allocated for two commits and two aborts, of 68 bytes each.
        outcome_bytes: 4 * 68,
        transaction_bytes: actual.transaction_bytes,
        client_bytes: actual.client_bytes,
        oldest_open_ms: 40,
        oldest_prepared_ms: 25,
        oldest_ending_ms: 25,
    };
    assert_eq!(actual, expected);
    // A restart resumes the clock at the last write, 25 ms earlier. It drops the waiting commit, and allocates no spare
    // capacity for outcomes.
    driver.restart();

    let expected = Gauges {
        waiting: 0,
        outcome_bytes: 3 * 68,
        oldest_open_ms: 15,
        oldest_prepared_ms: 0,
        oldest_ending_ms: 0,
        ..expected
    };
    assert_eq!(driver.machine.gauges(driver.now().uptime), expected);
}

#[test]
fn oldest_ending_ms_is_the_age_of_the_oldest_unacknowledged_decision() {
    let mut driver = Driver::opened();
    for n in [1, 2] {
        driver.call(begin("c", n, &json!({"epoch": 1, "participants": ["p"]})));
        driver.call(abort("c", n, &epoch(1)));
        driver.advance_time(10);
    }
    let oldest = |driver: &Driver| driver.machine.gauges(driver.now().uptime).oldest_ending_ms;
    assert_eq!(oldest(&driver), 20);
    driver.call(ack("c", 1, "p", Outcome::Aborted));
    assert_eq!(oldest(&driver), 10);
    driver.call(ack("c", 2, "p", Outcome::Aborted));
    assert_eq!(oldest(&driver), 0);
}

#[test]
fn memory_gauges_follow_the_clients_transactions_and_outcomes() {
    let mut driver = Driver::opened();
    let one_client = driver.machine.gauges(driver.now().uptime);
    assert!((200..=1000).contains(&one_client.client_bytes), "{}", one_client.client_bytes);
    driver.call(open("d", 1));
    driver.call(begin("d", 1, &epoch(1)));
    let two_clients = driver.machine.gauges(driver.now().uptime);
    assert_eq!((two_clients.client_bytes, two_clients.outcome_bytes), (2 * one_client.client_bytes, 0));
    assert!((2000..=10_000).contains(&two_clients.transaction_bytes), "{}", two_clients.transaction_bytes);
    driver.call(commit("d", 1, &epoch(1)));
    let after_commit = driver.machine.gauges(driver.now().uptime);
    // The first commit allocates capacity for two outcomes of 68 bytes.
    assert_eq!((after_commit.transaction_bytes, after_commit.outcome_bytes), (0, 2 * 68));
}

#[test]
fn gauges_of_an_empty_state_machine_are_zero() {
    let driver = Driver::new(Limits::default());
    assert_eq!(driver.machine.gauges(driver.now().uptime), Gauges::default());
}
