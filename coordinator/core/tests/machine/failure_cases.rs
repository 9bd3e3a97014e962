//! Regression tests for failures that other systems have had, as far as the state machine alone can reproduce them.
//! Case numbers such as F1 and Z1 refer to `tests/failure-cases.md` at the repository's root.
//!
//! A `Driver` (`support/mod.rs`) runs the coordinator's state machine with a manual clock and a disk in memory.
//! `Driver::opened()` starts with one client, `c`, at epoch 1. A client is a named writer, like Kafka's transactional
//! id, and `begin("c", 1, ..)` begins its transaction 1. `call` runs a request and makes its changes durable.
//! `call_read_only` asserts that the request changes no stored data.
//!
//! Some tests take the stages of `call` one by one: `submit` runs the request in memory, `seal` ends the batch of
//! writes, and `sync` makes that batch durable. `take_response` returns `None` until the response has been sent.
//!
//! A response's `summary()` has the HTTP status, any error code, the transaction's state, and what decided it. For
//! example, `200 COMMITTED CLIENT` is a commit that the client requested. The flag `replayed` marks a repeated request.
//! The flag `preserved` means that the transaction has finished, and only its outcome is retained.

use ratified_core::{Input, Limits, Sweep};
use ratified_protocol::Outcome::{Aborted, Committed};
use serde_json::json;

use crate::support::{
    Driver, abort, ack, begin, commit, epoch, get, id_text, list_outcomes, open, poll_decisions, prepare, register,
    retire,
};

/// F1, Pulsar #19629, pulsar-flink #417: the commit succeeds, its response is lost, and the job retries it.
#[test]
fn retried_commit_returns_the_preserved_outcome_across_restarts() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &epoch(1)));
    driver.call(prepare("c", 1, &epoch(1)));
    driver.submit(commit("c", 1, &json!({})));
    driver.seal();
    driver.sync();
    for restart in 0..5 {
        driver.restart();
        // A new process, identified by the number, takes the client over with the next epoch.
        driver.call(open("c", 10 + restart));
        assert_eq!(
            driver.call_read_only(commit("c", 1, &json!({}))).summary(),
            "200 COMMITTED CLIENT replayed preserved"
        );
    }
}

/// F2, Pulsar PR 20356: the client's name must be part of a transaction's key.
#[test]
fn same_id_in_another_client_is_a_different_transaction() {
    let mut driver = Driver::opened();
    driver.call(open("d", 1));
    driver.call(begin("c", 1, &epoch(1)));
    driver.call(begin("d", 1, &epoch(1)));
    driver.call(commit("c", 1, &epoch(1)));
    assert_eq!(driver.call_read_only(get("d", 1)).summary(), "200 OPEN");
    assert_eq!(driver.call(abort("d", 1, &epoch(1))).summary(), "200 ABORTED CLIENT preserved");
    assert_eq!(driver.call_read_only(get("c", 1)).summary(), "200 COMMITTED CLIENT preserved");
}

/// F3, Pulsar PR 20356: more transactions are finishing at once than the number of outcomes to retain.
#[test]
fn unacknowledged_outcomes_are_not_evicted_beyond_persist_count() {
    let mut driver = Driver::opened_with(Limits { persist_count: 2, gc_retention_ms: 0, ..Limits::default() });
    for n in 1..=6 {
        driver.call(begin("c", n, &json!({"epoch": 1, "participants": ["p"]})));
        driver.call(abort("c", n, &epoch(1)));
    }
    // Run the periodic cleanup that removes a client's outcomes beyond the newest `persist_count`.
    driver.sweep(Sweep::Gc);
    for n in 1..=6 {
        assert_eq!(driver.call_read_only(abort("c", n, &epoch(1))).summary(), "202 ABORTING CLIENT replayed");
    }
}

/// F5: each attempt of a crash-looping job aborts the transaction that the previous attempt began.
#[test]
fn aborts_of_a_crash_looping_job_do_not_evict_its_checkpointed_commit() {
    let mut driver = Driver::opened_with(Limits { gc_retention_ms: 0, ..Limits::default() });
    driver.call(begin("c", 1, &epoch(1)));
    driver.call(prepare("c", 1, &epoch(1)));
    driver.call(commit("c", 1, &json!({})));
    // A client's last commit is always kept. Commit again, so that transaction 1 depends on its retained outcome.
    driver.call(begin("c", 2, &epoch(1)));
    driver.call(commit("c", 2, &epoch(1)));
    for attempt in 2..80 {
        driver.call(open("c", u128::from(attempt)));
        driver.call(begin("c", attempt + 1, &epoch(attempt)));
        driver.sweep(Sweep::Gc);
    }
    // The newest 64 aborts remain (the default `persist_count`), and so do both commits.
    assert_eq!(driver.call_read_only(list_outcomes("c")).ids("outcomes").len(), 64 + 2);
    assert_eq!(driver.call_read_only(commit("c", 1, &json!({}))).summary(), "200 COMMITTED CLIENT replayed preserved");
}

/// F7, Pulsar PR 10131: a retry during COMMITTING must join the commit that is in progress.
#[test]
fn commit_retried_while_committing_does_not_decide_again() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &json!({"epoch": 1, "participants": ["p"]})));
    driver.call(commit("c", 1, &epoch(1)));
    assert_eq!(driver.call_read_only(commit("c", 1, &epoch(1))).summary(), "202 COMMITTING CLIENT replayed");
    assert_eq!(
        driver.call_read_only(poll_decisions("p", None)).ids("decisions"),
        [1],
        "the participant gets one decision"
    );
}

/// F9, FLINK-7784, FLINK-24131: a prepared transaction timed out. The job only logged the loss, and stayed healthy.
#[test]
fn commit_after_the_prepared_timeout_fails_with_that_reason() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &epoch(1)));
    driver.call(prepare("c", 1, &json!({"epoch": 1, "preparedTimeoutMs": 10})));
    driver.advance_time(10);
    assert_eq!(
        driver.call(commit("c", 1, &json!({}))).summary(),
        "409 OUTCOME_ABORTED: ABORTED PREPARED_TIMEOUT preserved"
    );
}

/// F17, KAFKA-6119, Jepsen on Bufstream: a timeout was reported as fencing.
#[test]
fn timeout_is_never_reported_as_fenced() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &json!({"epoch": 1, "timeoutMs": 10})));
    driver.advance_time(10);
    driver.call(open("c", 2));
    assert_eq!(
        driver.call_read_only(commit("c", 1, &epoch(1))).summary(),
        "409 OUTCOME_ABORTED: ABORTED TIMEOUT preserved"
    );
}

/// F13, FLINK-31363, RisingWave PR 26498: a transaction without data must need no special handling.
#[test]
fn empty_transaction_is_prepared_committed_and_retried_like_any_other() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &epoch(1)));
    assert_eq!(driver.call(prepare("c", 1, &epoch(1))).summary(), "200 PREPARED");
    assert_eq!(driver.call_read_only(prepare("c", 1, &epoch(1))).summary(), "200 PREPARED replayed");
    assert_eq!(driver.call(commit("c", 1, &json!({}))).summary(), "200 COMMITTED CLIENT preserved");
    assert_eq!(driver.call_read_only(commit("c", 1, &json!({}))).summary(), "200 COMMITTED CLIENT replayed preserved");
}

/// F21, KAFKA-14055, Pulsar PR 25884: a decision was deleted while a participant could still request it.
#[test]
fn decision_is_kept_while_an_ack_is_missing() {
    let mut driver = Driver::opened_with(Limits { persist_count: 0, gc_retention_ms: 0, ..Limits::default() });
    driver.call(begin("c", 1, &json!({"epoch": 1, "participants": ["p", "q"]})));
    driver.call(commit("c", 1, &json!({"epoch": 1, "payload": "eA=="})));
    driver.call(ack("c", 1, "q", Committed));
    for _ in 0..3 {
        driver.advance_time(Limits::default().persist_time_ms);
        for sweep in Sweep::ALL {
            driver.sweep(sweep);
        }
        driver.restart();
        let response = driver.call_read_only(poll_decisions("p", None));
        assert_eq!(
            (response.ids("decisions"), response.body["decisions"][0]["payload"].clone()),
            (vec![1], json!("eA=="))
        );
    }
}

/// F22, Seata #1812: a participant joined while the rollback was running.
#[test]
fn participant_cannot_join_an_aborting_transaction() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &json!({"epoch": 1, "participants": ["p"]})));
    driver.call(abort("c", 1, &epoch(1)));
    assert_eq!(
        driver.call_read_only(register("c", 1, "late", &epoch(1))).summary(),
        "409 INVALID_TXN_STATE: ABORTING CLIENT"
    );
    assert_eq!(driver.call(ack("c", 1, "p", Aborted)).summary(), "200 ABORTED CLIENT preserved");
}

/// F19, KAFKA-14880, RocketMQ #9500: one entry that hangs must not block the others.
#[test]
fn stuck_participant_delays_only_its_own_transactions() {
    let mut driver = Driver::opened();
    for n in 1..=3 {
        let participant = if n == 2 { "stuck" } else { "well" };
        driver.call(begin("c", n, &json!({"epoch": 1, "timeoutMs": 10, "participants": [participant]})));
    }
    driver.advance_time(10);
    // Run the periodic task that aborts timed-out transactions and ends timed-out long polls.
    driver.sweep(Sweep::Timeouts);
    for n in driver.call_read_only(poll_decisions("well", None)).ids("decisions") {
        driver.call(ack("c", n, "well", Aborted));
    }
    assert_eq!(driver.call_read_only(get("c", 1)).summary(), "200 ABORTED TIMEOUT preserved");
    assert_eq!(driver.call_read_only(get("c", 2)).summary(), "200 ABORTING TIMEOUT");
    assert_eq!(driver.call_read_only(get("c", 3)).summary(), "200 ABORTED TIMEOUT preserved");
    // An operator's `retire` declares a participant gone, so that no transaction waits for it or can add it.
    driver.call(retire("stuck"));
    assert_eq!(driver.call_read_only(get("c", 2)).summary(), "200 ABORTED TIMEOUT preserved");
}

/// F20, KAFKA-8803: the clock moves backwards.
#[test]
fn clock_that_moves_backwards_violates_no_invariant() {
    let mut driver = Driver::opened();
    driver.now_ms = 1_000_000;
    driver.call(begin("c", 1, &json!({"epoch": 1, "timeoutMs": 10})));
    driver.call(abort("c", 1, &epoch(1)));
    driver.now_ms = 5;
    driver.call(begin("c", 2, &json!({"epoch": 1, "timeoutMs": 10})));
    driver.call(abort("c", 2, &epoch(1)));
    for sweep in Sweep::ALL {
        assert_eq!(driver.step(Input::Sweep(sweep)), []);
    }
    assert_eq!(driver.call_read_only(list_outcomes("c")).ids("outcomes"), [2, 1]);
}

/// F33, observed with Flink 2.3: every restore commits all of the checkpoint's transactions again. It does so in any
/// order, and either before or after `open`.
#[test]
fn commits_retried_by_any_owner_in_any_order_change_nothing() {
    let mut driver = Driver::opened();
    for n in 1..=3 {
        driver.call(begin("c", n, &epoch(1)));
        driver.call(prepare("c", n, &json!({"epoch": 1, "checkpointId": 5})));
    }
    for n in [2, 1, 3] {
        assert_eq!(driver.call(commit("c", n, &json!({}))).summary(), "200 COMMITTED CLIENT preserved");
    }
    for attempt in 2..13 {
        for n in [3, 1, 2] {
            assert_eq!(
                driver.call_read_only(commit("c", n, &json!({}))).summary(),
                "200 COMMITTED CLIENT replayed preserved"
            );
        }
        driver.call(open("c", attempt));
    }
    assert_eq!(driver.call_read_only(list_outcomes("c")).body["lastCommitted"]["txnId"], id_text(3));
}

/// F35, Greenplum PR 10393: a slow `prepare` arrives after the owner has changed.
#[test]
fn late_prepare_from_the_previous_owner_leaves_no_orphan() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &epoch(1)));
    driver.call(open("c", 2));
    assert_eq!(
        driver.call_read_only(prepare("c", 1, &epoch(1))).summary(),
        "409 OUTCOME_ABORTED: ABORTED FENCED preserved"
    );
    driver.call(begin("c", 2, &epoch(2)));
    assert_eq!(driver.call_read_only(prepare("c", 2, &epoch(1))).summary(), "409 FENCED: OPEN");
}

/// Z1 - Z6: an old process wakes up after a takeover, and continues to send requests.
#[test]
fn fenced_owner_that_wakes_up_changes_nothing() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &epoch(1)));
    driver.call(prepare("c", 1, &epoch(1)));
    driver.call(open("c", 2));
    driver.call(begin("c", 2, &epoch(2)));
    // `call_read_only` asserts that each of these requests changes nothing.
    driver.call_read_only(begin("c", 3, &epoch(1)));
    driver.call_read_only(abort("c", 1, &epoch(1)));
    driver.call_read_only(abort("c", 2, &epoch(1)));
    driver.call_read_only(commit("c", 2, &epoch(1)));
    driver.call_read_only(register("c", 2, "p", &epoch(1)));
    driver.call_read_only(open("c", 1));
    assert_eq!(driver.call_read_only(get("c", 1)).summary(), "200 PREPARED");
    assert_eq!(driver.call_read_only(get("c", 2)).summary(), "200 OPEN");
}

/// K13: the host is lost after the decision, but before the data is applied.
#[test]
fn next_owner_receives_the_decided_transaction_with_its_payload() {
    let mut driver = Driver::opened();
    // The job is its own participant: it acknowledges once it has applied the data.
    driver.call(begin("c", 1, &json!({"epoch": 1, "participants": ["c"]})));
    driver.call(prepare("c", 1, &json!({"epoch": 1, "checkpointId": 4, "payload": "eA=="})));
    driver.call(commit("c", 1, &json!({})));
    driver.restart();
    let response = driver.call(open("c", 2));
    assert_eq!(response.field_of_each("unfinished", "state"), ["COMMITTING"]);
    assert_eq!(response.body["unfinished"][0]["payload"], "eA==");
    assert_eq!(driver.call(ack("c", 1, "c", Committed)).summary(), "200 COMMITTED CLIENT preserved");
}

/// D1 - D3, dtm, Stripe: a duplicate request arrives late, both before and after the outcome expires.
#[test]
fn late_duplicate_of_begin_does_not_revive_the_transaction() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &epoch(1)));
    driver.call(abort("c", 1, &epoch(1)));
    assert_eq!(driver.call_read_only(begin("c", 1, &epoch(1))).summary(), "200 ABORTED CLIENT replayed preserved");
    driver.advance_time(Limits::default().persist_time_ms);
    // Run the periodic cleanup that removes outcomes by age.
    driver.sweep(Sweep::Expiry);
    assert_eq!(driver.call_read_only(begin("c", 1, &epoch(1))).summary(), "410 TXN_ID_TOO_OLD");
    driver.restart();
    assert_eq!(driver.call_read_only(begin("c", 1, &epoch(1))).summary(), "410 TXN_ID_TOO_OLD");
}

/// F30, Materialize #11334: two jobs with the same name fence each other. The rejection must name the winner.
#[test]
fn of_two_concurrent_opens_exactly_one_epoch_wins() {
    let mut driver = Driver::opened();
    let first = driver.submit(open("c", 2));
    let second = driver.submit(open("c", 3));
    driver.seal();
    driver.sync();
    let epochs =
        [driver.take_response(first).unwrap().field("epoch"), driver.take_response(second).unwrap().field("epoch")];
    assert_eq!(epochs, [json!(2), json!(3)]);
    let response = driver.call_read_only(begin("c", 1, &epoch(2)));
    assert_eq!((response.summary().as_str(), response.field("owner")), ("409 FENCED", json!("owner-3")));
    assert_eq!(driver.call(begin("c", 1, &epoch(3))).summary(), "201 OPEN");
}
