//! Tests the response to `commit`, `abort` and `get` in every state of a transaction. Each state is one *row* of three
//! expected responses, in that order. Every row must also hold after a restart.
//!
//! A `Driver` (`support/mod.rs`) runs the coordinator's state machine with a manual clock and a disk in memory.
//! `Driver::opened()` starts with one client, `c`, at epoch 1. A client is a named writer, like Kafka's transactional
//! id, and `begin("c", 1, ..)` begins its transaction 1. `call` runs a request and makes its changes durable.
//! `call_read_only` asserts that the request changes no stored data.
//!
//! A response's `summary()` has the HTTP status, any error code, the transaction's state, and what decided it. For
//! example, `200 COMMITTED CLIENT` is a commit that the client requested. The flag `replayed` marks a repeated request.
//! The flag `preserved` means that the transaction has finished, and only its outcome is retained.

use ratified_core::Limits;
use ratified_protocol::Outcome::{Aborted, Committed};
use serde_json::{Value, json};

use crate::support::{Driver, abort, ack, begin, commit, epoch, forget, get, open, prepare, resolve};

/// Returns request bodies with no epoch, an old epoch, the current epoch, and an epoch that was never issued.
fn every_epoch() -> Vec<Value> {
    vec![json!({}), epoch(1), epoch(2), epoch(9)]
}

/// Opens client `c` from a second process, which gets epoch 2 and fences epoch 1.
fn at_epoch_2(limits: Limits) -> Driver {
    let mut driver = Driver::opened_with(limits);
    assert_eq!(driver.call(open("c", 2)).field("epoch"), 2);
    driver
}

/// Begins transaction `n` at epoch 2, with the parameters in `extra`.
fn with_open_txn(n: u64, extra: &Value) -> Driver {
    let mut driver = at_epoch_2(Limits { min_committed_per_client: 0, ..Limits::default() });
    let mut parameters = epoch(2);
    parameters.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
    assert_eq!(driver.call(begin("c", n, &parameters)).summary(), "201 OPEN");
    driver
}

/// Asserts the responses for transaction 1, with each of the request bodies.
///
/// Each request runs on a fresh copy of `initial`, and again on a copy that has been restarted.
fn assert_row(initial: &Driver, bodies: &[Value], [expected_commit, expected_abort, expected_get]: [&str; 3]) {
    let mut restarted = initial.clone();
    restarted.restart();
    for driver in [initial, &restarted] {
        for body in bodies {
            assert_eq!(driver.clone().call(commit("c", 1, body)).summary(), expected_commit, "commit {body}");
            assert_eq!(driver.clone().call(abort("c", 1, body)).summary(), expected_abort, "abort {body}");
        }
        assert_eq!(driver.clone().call(get("c", 1)).summary(), expected_get);
    }
}

/// Asserts a row for a transaction that is decided or missing. The row must hold for every epoch, and no request may
/// write anything.
fn assert_read_only_row(initial: &Driver, row: [&str; 3]) {
    assert_row(initial, &every_epoch(), row);
    let mut driver = initial.clone();
    for body in every_epoch() {
        driver.call_read_only(commit("c", 1, &body));
        driver.call_read_only(abort("c", 1, &body));
    }
    driver.call_read_only(get("c", 1));
}

#[test]
fn open_transaction_can_be_committed_or_aborted() {
    assert_row(
        &with_open_txn(1, &json!({})),
        &[epoch(2)],
        ["200 COMMITTED CLIENT preserved", "200 ABORTED CLIENT preserved", "200 OPEN"],
    );
}

#[test]
fn open_transaction_with_participants_is_decided_and_awaits_acks() {
    assert_row(
        &with_open_txn(1, &json!({"participants": ["p"]})),
        &[epoch(2)],
        ["202 COMMITTING CLIENT", "202 ABORTING CLIENT", "200 OPEN"],
    );
}

#[test]
fn open_transaction_that_requires_prepare_cannot_be_committed() {
    assert_row(
        &with_open_txn(1, &json!({"requirePrepare": true})),
        &[epoch(2)],
        ["409 TXN_NOT_PREPARED: OPEN", "200 ABORTED CLIENT preserved", "200 OPEN"],
    );
}

#[test]
fn open_transaction_is_decided_only_with_the_current_epoch() {
    let driver = with_open_txn(1, &json!({}));
    assert_row(&driver, &[json!({})], ["400 INVALID_ARGUMENT: OPEN", "400 INVALID_ARGUMENT: OPEN", "200 OPEN"]);
    assert_row(&driver, &[epoch(1)], ["409 FENCED: OPEN", "409 FENCED: OPEN", "200 OPEN"]);
    assert_row(&driver, &[epoch(3)], ["409 EPOCH_UNKNOWN: OPEN", "409 EPOCH_UNKNOWN: OPEN", "200 OPEN"]);
}

fn with_prepared_txn() -> Driver {
    let mut driver = with_open_txn(1, &json!({}));
    assert_eq!(driver.call(prepare("c", 1, &epoch(2))).summary(), "200 PREPARED");
    driver
}

#[test]
fn prepared_transaction_can_be_committed_or_aborted() {
    assert_row(
        &with_prepared_txn(),
        &[epoch(2)],
        ["200 COMMITTED CLIENT preserved", "200 ABORTED CLIENT preserved", "200 PREPARED"],
    );
}

#[test]
fn prepared_transaction_needs_an_epoch_to_abort_but_not_to_commit() {
    assert_row(
        &with_prepared_txn(),
        &[json!({})],
        ["200 COMMITTED CLIENT preserved", "400 INVALID_ARGUMENT: PREPARED", "200 PREPARED"],
    );
}

#[test]
fn prepared_transaction_is_not_decided_with_a_wrong_epoch() {
    let driver = with_prepared_txn();
    assert_row(&driver, &[epoch(1)], ["409 FENCED: PREPARED", "409 FENCED: PREPARED", "200 PREPARED"]);
    assert_row(&driver, &[epoch(3)], ["409 EPOCH_UNKNOWN: PREPARED", "409 EPOCH_UNKNOWN: PREPARED", "200 PREPARED"]);
}

#[test]
fn committing_transaction_reports_its_decision_while_acks_are_missing() {
    let mut driver = with_open_txn(1, &json!({"participants": ["p", "q"]}));
    driver.call(commit("c", 1, &epoch(2)));
    driver.call(ack("c", 1, "p", Committed));
    assert_read_only_row(
        &driver,
        ["202 COMMITTING CLIENT replayed", "409 OUTCOME_COMMITTED: COMMITTING CLIENT", "200 COMMITTING CLIENT"],
    );
}

#[test]
fn committed_transaction_reports_its_outcome_to_every_epoch() {
    let row = [
        "200 COMMITTED CLIENT replayed preserved",
        "409 OUTCOME_COMMITTED: COMMITTED CLIENT preserved",
        "200 COMMITTED CLIENT preserved",
    ];
    let mut driver = with_open_txn(1, &json!({}));
    driver.call(commit("c", 1, &epoch(2)));
    assert_read_only_row(&driver, row);

    let mut driver = with_open_txn(1, &json!({"participants": ["p"]}));
    driver.call(commit("c", 1, &epoch(2)));
    driver.call(ack("c", 1, "p", Committed));
    assert_read_only_row(&driver, row);
}

#[test]
fn aborting_transaction_reports_its_decision_while_acks_are_missing() {
    let mut driver = with_open_txn(1, &json!({"participants": ["p"]}));
    driver.call(abort("c", 1, &epoch(2)));
    assert_read_only_row(
        &driver,
        ["409 OUTCOME_ABORTED: ABORTING CLIENT", "202 ABORTING CLIENT replayed", "200 ABORTING CLIENT"],
    );
}

fn aborted_row(reason: &str) -> [String; 3] {
    [
        format!("409 OUTCOME_ABORTED: ABORTED {reason} preserved"),
        format!("200 ABORTED {reason} replayed preserved"),
        format!("200 ABORTED {reason} preserved"),
    ]
}

fn assert_aborted_row(initial: &Driver, reason: &str) {
    let row = aborted_row(reason);
    assert_read_only_row(initial, [&row[0], &row[1], &row[2]]);
}

#[test]
fn abort_by_the_client_reports_reason_client() {
    let mut driver = with_open_txn(1, &json!({"participants": ["p"]}));
    driver.call(abort("c", 1, &epoch(2)));
    driver.call(ack("c", 1, "p", Aborted));
    assert_aborted_row(&driver, "CLIENT");
}

#[test]
fn abort_by_the_timeout_reports_reason_timeout() {
    let mut driver = with_open_txn(1, &json!({"timeoutMs": 100}));
    driver.advance_time(100);
    driver.call(get("c", 1));
    assert_aborted_row(&driver, "TIMEOUT");
}

#[test]
fn abort_by_a_new_owner_reports_reason_fenced() {
    let mut driver = with_open_txn(1, &json!({}));
    driver.call(open("c", 3));
    assert_aborted_row(&driver, "FENCED");
}

#[test]
fn abort_by_an_operator_reports_reason_operator() {
    let mut driver = with_prepared_txn();
    // With `resolve`, an operator decides a transaction in place of its client.
    driver.call(resolve("c", 1, "ABORT"));
    assert_aborted_row(&driver, "OPERATOR");
}

#[test]
fn abort_by_the_prepared_timeout_reports_reason_prepared_timeout() {
    let mut driver = with_open_txn(1, &json!({}));
    driver.call(prepare("c", 1, &json!({"epoch": 2, "preparedTimeoutMs": 100})));
    driver.advance_time(100);
    driver.call(get("c", 1));
    assert_aborted_row(&driver, "PREPARED_TIMEOUT");
}

#[test]
fn last_commit_is_reported_even_after_its_outcome_has_expired() {
    let mut driver = with_open_txn(1, &json!({}));
    driver.call(commit("c", 1, &epoch(2)));
    driver.advance_time(Limits::default().persist_time_ms);
    // Run the periodic cleanup that removes outcomes by age.
    driver.sweep(ratified_core::Sweep::Expiry);
    assert_read_only_row(
        &driver,
        ["200 COMMITTED CLIENT replayed", "409 OUTCOME_COMMITTED: COMMITTED CLIENT", "200 COMMITTED CLIENT"],
    );
}

/// The watermark is the greatest id whose outcome has been removed. A missing id above it has never begun.
#[test]
fn missing_id_above_the_watermark_is_not_found() {
    let absent = ["404 TXN_NOT_FOUND", "404 TXN_NOT_FOUND", "404 TXN_NOT_FOUND"];
    assert_read_only_row(&at_epoch_2(Limits::default()), absent);

    // A commit with a greater id makes no difference, because it does not raise the watermark.
    let mut driver = with_open_txn(5, &json!({}));
    driver.call(commit("c", 5, &epoch(2)));
    assert_read_only_row(&driver, absent);
}

/// Aborts transaction 1 and lets its outcome expire, which raises the watermark to that id.
fn with_expired_txn() -> Driver {
    let mut driver = with_open_txn(1, &json!({}));
    driver.call(abort("c", 1, &epoch(2)));
    driver.advance_time(Limits::default().persist_time_ms);
    driver.sweep(ratified_core::Sweep::Expiry);
    driver
}

#[test]
fn missing_id_at_or_below_the_watermark_is_expired() {
    let row = ["410 OUTCOME_EXPIRED", "410 OUTCOME_EXPIRED", "410 OUTCOME_EXPIRED"];
    assert_read_only_row(&with_expired_txn(), row);

    // Here transaction 1 never began. It is below the watermark, so the coordinator cannot know that.
    let mut driver = with_open_txn(2, &json!({}));
    driver.call(abort("c", 2, &epoch(2)));
    driver.advance_time(Limits::default().persist_time_ms);
    driver.sweep(ratified_core::Sweep::Expiry);
    assert_read_only_row(&driver, row);
    assert_eq!(driver.call_read_only(get("c", 3)).summary(), "404 TXN_NOT_FOUND");
}

#[test]
fn client_that_was_never_opened_is_not_found() {
    let row = ["404 CLIENT_NOT_FOUND", "404 CLIENT_NOT_FOUND", "404 CLIENT_NOT_FOUND"];
    let mut driver = Driver::new(Limits::default());
    driver.call(open("d", 1));
    assert_read_only_row(&driver, row);
}

#[test]
fn forgotten_client_keeps_its_watermark() {
    let mut driver = with_open_txn(1, &json!({}));
    driver.call(commit("c", 1, &epoch(2)));
    // An operator's `forget` deletes a client's history, and leaves only a tombstone.
    driver.call(forget("c"));
    assert_read_only_row(&driver, ["410 OUTCOME_EXPIRED", "410 OUTCOME_EXPIRED", "410 OUTCOME_EXPIRED"]);
    assert_eq!(driver.call_read_only(commit("c", 2, &epoch(2))).summary(), "404 TXN_NOT_FOUND");
    assert_eq!(driver.call_read_only(abort("c", 2, &epoch(2))).summary(), "404 TXN_NOT_FOUND");
    assert_eq!(driver.call_read_only(get("c", 2)).summary(), "404 TXN_NOT_FOUND");
}

#[test]
fn rejection_is_final_for_a_decided_or_expired_transaction() {
    // `retryable` means that the same request may succeed later. `final` means that no retry can change the response.
    let retryable_and_final =
        |response: crate::support::WireResponse| (response.field("retryable"), response.field("final"));
    let mut driver = with_open_txn(1, &json!({}));
    // A fenced epoch and an id that never began are neither.
    assert_eq!(retryable_and_final(driver.call(commit("c", 1, &epoch(1)))), (json!(false), json!(false)));
    assert_eq!(retryable_and_final(driver.call(commit("c", 2, &epoch(2)))), (json!(false), json!(false)));
    driver.call(commit("c", 1, &epoch(2)));
    assert_eq!(retryable_and_final(driver.call(abort("c", 1, &epoch(2)))), (json!(false), json!(true)));
    let mut driver = with_expired_txn();
    assert_eq!(retryable_and_final(driver.call(commit("c", 1, &epoch(2)))), (json!(false), json!(true)));
}

#[test]
fn get_returns_all_fields_while_unfinished_and_the_retained_ones_afterwards() {
    let mut driver =
        with_open_txn(1, &json!({"timeoutMs": 500, "participants": ["q", "p"], "labels": {"job": "orders"}}));
    driver.advance_time(10);
    driver.call(prepare("c", 1, &json!({"epoch": 2, "checkpointId": 42, "payload": "cGF5"})));
    driver.call(commit("c", 1, &json!({})));
    driver.call(ack("c", 1, "q", Committed));
    assert_eq!(
        driver.call(get("c", 1)).body,
        json!({
            "clientName": "c", "txnId": "00000000-0000-7000-8000-000000000001", "state": "COMMITTING",
            "replayed": false, "preserved": false, "epoch": 2, "checkpointId": 42,
            "beginTime": "1970-01-01T00:00:00.000Z", "prepareTime": "1970-01-01T00:00:00.010Z",
            "deadlineInMs": null, "endReason": "CLIENT",
            "participants": [{"name": "p", "acked": false}, {"name": "q", "acked": true}],
            "labels": {"job": "orders"}, "payload": "cGF5"
        })
    );
    driver.advance_time(10);
    driver.call(ack("c", 1, "p", Committed));
    assert_eq!(
        driver.call(get("c", 1)).body,
        json!({
            "clientName": "c", "txnId": "00000000-0000-7000-8000-000000000001", "state": "COMMITTED",
            "replayed": false, "preserved": true, "checkpointId": 42, "endTime": "1970-01-01T00:00:00.020Z",
            "deadlineInMs": null, "endReason": "CLIENT", "payload": "cGF5"
        })
    );
}
