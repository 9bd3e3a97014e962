//! Tests the requests that come before a decision: `begin`, `prepare`, `keep_alive`, and `register`, which adds a
//! participant (a party that must acknowledge the decision). All are idempotent, and all are fenced by the epoch.
//!
//! A `Driver` (`support/mod.rs`) runs the coordinator's state machine with a manual clock and a disk in memory.
//! `Driver::opened()` starts with one client, `c`, at epoch 1. A client is a named writer, like Kafka's transactional
//! id, and `begin("c", 1, ..)` begins its transaction 1. `call` runs a request and makes its changes durable.
//! `call_read_only` asserts that the request changes no stored data.
//!
//! A response's `summary()` has the HTTP status, any error code, the transaction's state, and what decided it. For
//! example, `200 COMMITTED CLIENT` is a commit that the client requested. The flag `replayed` marks a repeated request.
//! The flag `preserved` means that the transaction has finished, and only its outcome is retained.

use ratified_core::{Limits, Sweep};
use ratified_protocol::Outcome::Committed;
use serde_json::{Value, json};

use crate::support::{Driver, abort, ack, begin, commit, epoch, get, keep_alive, open, prepare, register, retire};

/// Returns a request body with epoch `n` and the fields of `extra`.
fn with_epoch(n: u64, extra: &Value) -> Value {
    let mut body = epoch(n);
    body.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
    body
}

#[test]
fn begin_returns_the_new_transaction_with_its_defaults() {
    let mut driver = Driver::opened();
    driver.advance_time(5);
    let response = driver.call(begin("c", 1, &epoch(1)));
    assert_eq!(response.status, 201);
    assert_eq!(
        response.body,
        json!({
            "clientName": "c", "txnId": "00000000-0000-7000-8000-000000000001", "state": "OPEN",
            "replayed": false, "preserved": false, "epoch": 1, "beginTime": "1970-01-01T00:00:00.005Z",
            "deadlineInMs": 60000, "participants": [], "labels": {}
        })
    );
}

#[test]
fn retried_begin_returns_the_same_transaction_and_writes_nothing() {
    let mut driver = Driver::opened();
    let parameters = json!({"epoch": 1, "timeoutMs": 9, "requirePrepare": true, "participants": ["b", "a"],
                            "labels": {"x": "y"}});
    assert_eq!(driver.call(begin("c", 1, &parameters)).summary(), "201 OPEN");
    let reordered = json!({"epoch": 1, "timeoutMs": 9, "requirePrepare": true, "participants": ["a", "b", "a"],
                           "labels": {"x": "y"}});
    assert_eq!(driver.call_read_only(begin("c", 1, &reordered)).summary(), "200 OPEN replayed");
    driver.restart();
    assert_eq!(driver.call_read_only(begin("c", 1, &parameters)).summary(), "200 OPEN replayed");
}

#[test]
fn begin_of_an_unfinished_id_with_different_parameters_is_rejected() {
    let mut driver = Driver::opened();
    let parameters = json!({"timeoutMs": 9000, "requirePrepare": true, "participants": ["p"], "labels": {"x": "y"}});
    driver.call(begin("c", 1, &with_epoch(1, &parameters)));
    for (field, different_value) in [
        ("timeoutMs", json!(9001)),
        ("requirePrepare", json!(false)),
        ("participants", json!([])),
        ("participants", json!(["p", "q"])),
        ("labels", json!({"x": "z"})),
        ("labels", json!({})),
    ] {
        let mut body = with_epoch(1, &parameters);
        body[field] = different_value;
        assert_eq!(driver.call_read_only(begin("c", 1, &body)).summary(), "422 TXN_ID_REUSED: OPEN", "{field}");
    }
    driver.call(prepare("c", 1, &epoch(1)));
    assert_eq!(driver.call_read_only(begin("c", 1, &epoch(1))).summary(), "422 TXN_ID_REUSED: PREPARED");
    assert_eq!(driver.call_read_only(begin("c", 1, &with_epoch(1, &parameters))).summary(), "200 PREPARED replayed");
}

#[test]
fn retried_begin_ignores_a_newer_epoch_and_later_registrations() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &json!({"epoch": 1, "participants": ["p"]})));
    driver.call(register("c", 1, "q", &epoch(1)));
    driver.call(prepare("c", 1, &epoch(1)));
    // A second process (number 2, named `owner-2`) takes the client over. It gets epoch 2, which fences epoch 1.
    driver.call(open("c", 2));
    assert_eq!(
        driver.call_read_only(begin("c", 1, &json!({"epoch": 2, "participants": ["p"]}))).summary(),
        "200 PREPARED replayed"
    );
    assert_eq!(
        driver.call_read_only(begin("c", 1, &json!({"epoch": 2, "participants": ["p", "q"]}))).summary(),
        "422 TXN_ID_REUSED: PREPARED"
    );
}

#[test]
fn retried_begin_succeeds_after_a_participant_is_retired() {
    let mut driver = Driver::opened();
    let body = json!({"epoch": 1, "participants": ["p", "q"]});
    driver.call(begin("c", 1, &body));
    // An operator's `retire` declares a participant gone, so that no transaction waits for it or can add it.
    driver.call(retire("p"));
    assert_eq!(driver.call_read_only(begin("c", 1, &body)).summary(), "200 OPEN replayed");
}

#[test]
fn begin_of_a_decided_id_returns_the_outcome_for_any_epoch_and_parameters() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &json!({"epoch": 1, "participants": ["p"]})));
    driver.call(commit("c", 1, &epoch(1)));
    driver.call(begin("c", 2, &epoch(1)));
    driver.call(abort("c", 2, &epoch(1)));
    for body in [json!({}), epoch(1), epoch(7), json!({"timeoutMs": 1})] {
        assert_eq!(driver.call_read_only(begin("c", 1, &body)).summary(), "200 COMMITTING CLIENT replayed");
        assert_eq!(driver.call_read_only(begin("c", 2, &body)).summary(), "200 ABORTED CLIENT replayed preserved");
    }
    driver.call(ack("c", 1, "p", Committed));
    assert_eq!(driver.call_read_only(begin("c", 1, &json!({}))).summary(), "200 COMMITTED CLIENT replayed preserved");
}

/// The watermark is the greatest id whose outcome has been removed. Any id up to it may have been used already.
#[test]
fn begin_at_or_below_the_watermark_is_rejected() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 5, &epoch(1)));
    driver.call(abort("c", 5, &epoch(1)));
    driver.advance_time(Limits::default().persist_time_ms);
    // Run the periodic cleanup that removes outcomes by age.
    driver.sweep(Sweep::Expiry);
    for n in [4, 5] {
        for body in [json!({}), epoch(1), epoch(9)] {
            let response = driver.call_read_only(begin("c", n, &body));
            assert_eq!(response.summary(), "410 TXN_ID_TOO_OLD");
            assert_eq!(response.field("final"), true);
        }
    }
    assert_eq!(driver.call(begin("c", 6, &epoch(1))).summary(), "201 OPEN");
}

#[test]
fn begin_needs_the_current_epoch() {
    let mut driver = Driver::opened();
    driver.call(open("c", 2));
    assert_eq!(driver.call_read_only(begin("c", 1, &json!({}))).summary(), "400 INVALID_ARGUMENT");
    let fenced = driver.call_read_only(begin("c", 1, &epoch(1)));
    assert_eq!(fenced.summary(), "409 FENCED");
    assert_eq!((fenced.field("currentEpoch"), fenced.field("owner")), (json!(2), json!("owner-2")));
    assert_eq!(driver.call_read_only(begin("c", 1, &epoch(3))).summary(), "409 EPOCH_UNKNOWN");
    driver.call(begin("c", 1, &epoch(2)));
    // A retry needs the current epoch too.
    assert_eq!(driver.call_read_only(begin("c", 1, &epoch(1))).summary(), "409 FENCED: OPEN");
    assert_eq!(driver.call_read_only(begin("c", 1, &json!({}))).summary(), "400 INVALID_ARGUMENT: OPEN");
}

#[test]
fn begin_with_a_retired_participant_is_rejected() {
    let mut driver = Driver::opened();
    driver.call(retire("p"));
    let body = json!({"epoch": 1, "participants": ["p", "q"]});
    assert_eq!(driver.call_read_only(begin("c", 1, &body)).summary(), "409 PARTICIPANT_RETIRED");
    assert_eq!(driver.call_read_only(get("c", 1)).summary(), "404 TXN_NOT_FOUND");
}

#[test]
fn max_open_per_client_counts_open_but_not_prepared_transactions() {
    let mut driver = Driver::opened_with(Limits { max_open_per_client: 2, ..Limits::default() });
    driver.call(begin("c", 1, &epoch(1)));
    driver.call(begin("c", 2, &json!({"epoch": 1, "timeoutMs": 100})));
    let rejection = driver.call_read_only(begin("c", 3, &epoch(1)));
    assert_eq!((rejection.summary().as_str(), rejection.field("retryable")), ("429 TOO_MANY_OPEN", json!(true)));
    assert_eq!(driver.call_read_only(begin("c", 1, &epoch(1))).summary(), "200 OPEN replayed");
    driver.call(prepare("c", 1, &epoch(1)));
    assert_eq!(driver.call(begin("c", 3, &epoch(1))).summary(), "201 OPEN");
    assert_eq!(driver.call_read_only(begin("c", 4, &epoch(1))).summary(), "429 TOO_MANY_OPEN");
    // `begin` aborts a timed-out transaction to free capacity, without waiting for the timeout sweep.
    driver.advance_time(100);
    assert_eq!(driver.call(begin("c", 4, &epoch(1))).summary(), "201 OPEN");
    assert_eq!(driver.call_read_only(get("c", 2)).summary(), "200 ABORTED TIMEOUT preserved");
}

#[test]
fn max_unfinished_per_client_counts_every_unfinished_state() {
    let limits = Limits { max_open_per_client: 2, max_unfinished_per_client: 3, ..Limits::default() };
    let mut driver = Driver::opened_with(limits);
    for n in 1..=2 {
        driver.call(begin("c", n, &json!({"epoch": 1, "participants": ["p"]})));
        driver.call(prepare("c", n, &epoch(1)));
    }
    assert_eq!(driver.call(commit("c", 1, &epoch(1))).summary(), "202 COMMITTING CLIENT");
    assert_eq!(driver.call(begin("c", 3, &json!({"epoch": 1, "timeoutMs": 100}))).summary(), "201 OPEN");
    let rejection = driver.call_read_only(begin("c", 4, &epoch(1)));
    assert_eq!((rejection.summary().as_str(), rejection.field("retryable")), ("429 TOO_MANY_OPEN", json!(true)));
    assert!(
        rejection.field("detail").to_string().contains("max_unfinished_per_client"),
        "{}",
        rejection.field("detail")
    );
    assert_eq!(
        driver.call_read_only(begin("c", 2, &json!({"epoch": 1, "participants": ["p"]}))).summary(),
        "200 PREPARED replayed"
    );
    // A timeout frees capacity, and so does the last acknowledgement of a decision.
    driver.advance_time(100);
    assert_eq!(driver.call(begin("c", 4, &epoch(1))).summary(), "201 OPEN");
    assert_eq!(driver.call_read_only(begin("c", 5, &epoch(1))).summary(), "429 TOO_MANY_OPEN");
    driver.call(ack("c", 1, "p", Committed));
    assert_eq!(driver.call(begin("c", 5, &epoch(1))).summary(), "201 OPEN");
}

#[test]
fn max_unfinished_per_client_is_raised_to_max_open_per_client() {
    let limits = Limits { max_open_per_client: 2, max_unfinished_per_client: 1, ..Limits::default() };
    let mut driver = Driver::opened_with(limits);
    driver.call(begin("c", 1, &epoch(1)));
    assert_eq!(driver.call(begin("c", 2, &epoch(1))).summary(), "201 OPEN");
    assert_eq!(driver.call_read_only(begin("c", 3, &epoch(1))).summary(), "429 TOO_MANY_OPEN");
}

/// Prepares transaction 1 with a timeout of 1000 ms. Also returns the body of that `prepare`.
fn with_prepared_txn() -> (Driver, Value) {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &epoch(1)));
    let body = json!({"epoch": 1, "checkpointId": 7, "payload": "eA==", "preparedTimeoutMs": 1000});
    driver.advance_time(3);
    assert_eq!(
        driver.call(prepare("c", 1, &body)).body,
        json!({
            "clientName": "c", "txnId": "00000000-0000-7000-8000-000000000001", "state": "PREPARED",
            "replayed": false, "preserved": false, "epoch": 1, "checkpointId": 7,
            "beginTime": "1970-01-01T00:00:00.000Z", "prepareTime": "1970-01-01T00:00:00.003Z",
            "deadlineInMs": 1000, "participants": [], "labels": {}, "payload": "eA=="
        })
    );
    (driver, body)
}

#[test]
fn retried_prepare_with_the_same_body_succeeds() {
    let (mut driver, body) = with_prepared_txn();
    assert_eq!(driver.call_read_only(prepare("c", 1, &body)).summary(), "200 PREPARED replayed");
    driver.restart();
    assert_eq!(driver.call_read_only(prepare("c", 1, &body)).summary(), "200 PREPARED replayed");
}

#[test]
fn retried_prepare_with_a_different_body_is_rejected() {
    let (mut driver, body) = with_prepared_txn();
    for (field, different_value) in [
        ("checkpointId", json!(8)),
        ("checkpointId", Value::Null),
        ("payload", json!("eQ==")),
        ("payload", json!("")),
        ("payload", Value::Null),
        ("preparedTimeoutMs", json!(1001)),
        ("preparedTimeoutMs", Value::Null),
    ] {
        let mut different_body = body.clone();
        different_body[field] = different_value;
        assert_eq!(
            driver.call_read_only(prepare("c", 1, &different_body)).summary(),
            "422 TXN_ID_REUSED: PREPARED",
            "{field}"
        );
    }
}

#[test]
fn empty_payload_differs_from_an_absent_payload() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &epoch(1)));
    assert_eq!(driver.call(prepare("c", 1, &json!({"epoch": 1, "payload": ""}))).field("payload"), "");
    assert_eq!(driver.call_read_only(prepare("c", 1, &epoch(1))).summary(), "422 TXN_ID_REUSED: PREPARED");
    driver.restart();
    assert_eq!(driver.call_read_only(get("c", 1)).field("payload"), "");
}

/// Asserts the responses that `prepare` and `keep_alive` share for a transaction that is neither OPEN nor PREPARED.
fn assert_reports_decided_and_missing_txns(build_request: fn(&str, u64, &Value) -> ratified_core::Request) {
    let mut driver = Driver::opened();
    // Transactions 1 and 3 keep waiting for `p`, so they stay COMMITTING and ABORTING. 2 and 4 finish at once.
    for (n, participants) in [(1, json!(["p"])), (2, json!([])), (3, json!(["p"])), (4, json!([]))] {
        driver.call(begin("c", n, &json!({"epoch": 1, "participants": participants})));
    }
    driver.call(commit("c", 1, &epoch(1)));
    driver.call(commit("c", 2, &epoch(1)));
    driver.call(abort("c", 3, &epoch(1)));
    driver.call(abort("c", 4, &epoch(1)));
    for body in [json!({}), epoch(1), epoch(5)] {
        assert_eq!(driver.call_read_only(build_request("c", 1, &body)).summary(), "200 COMMITTING CLIENT replayed");
        assert_eq!(
            driver.call_read_only(build_request("c", 2, &body)).summary(),
            "200 COMMITTED CLIENT replayed preserved"
        );
        assert_eq!(
            driver.call_read_only(build_request("c", 3, &body)).summary(),
            "409 OUTCOME_ABORTED: ABORTING CLIENT"
        );
        assert_eq!(
            driver.call_read_only(build_request("c", 4, &body)).summary(),
            "409 OUTCOME_ABORTED: ABORTED CLIENT preserved"
        );
        assert_eq!(driver.call_read_only(build_request("c", 5, &body)).summary(), "404 TXN_NOT_FOUND");
        assert_eq!(driver.call_read_only(build_request("x", 1, &body)).summary(), "404 CLIENT_NOT_FOUND");
    }
    driver.advance_time(Limits::default().persist_time_ms);
    driver.sweep(Sweep::Expiry);
    assert_eq!(driver.call_read_only(build_request("c", 4, &epoch(1))).summary(), "410 OUTCOME_EXPIRED");
}

/// Asserts that a request for an undecided transaction is rejected if its epoch is missing, old or not yet issued.
fn assert_needs_epoch(build_request: fn(&str, u64, &Value) -> ratified_core::Request) {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &epoch(1)));
    driver.call(prepare("c", 1, &epoch(1)));
    driver.call(open("c", 2));
    driver.call(begin("c", 2, &epoch(2)));
    for (n, state) in [(1, "PREPARED"), (2, "OPEN")] {
        let mut summary_for = |body: &Value| driver.call_read_only(build_request("c", n, body)).summary();
        assert_eq!(summary_for(&json!({})), format!("400 INVALID_ARGUMENT: {state}"));
        assert_eq!(summary_for(&epoch(1)), format!("409 FENCED: {state}"));
        assert_eq!(summary_for(&epoch(3)), format!("409 EPOCH_UNKNOWN: {state}"));
    }
}

#[test]
fn prepare_of_a_decided_transaction_reports_the_decision() {
    assert_reports_decided_and_missing_txns(prepare);
}

#[test]
fn prepare_needs_the_current_epoch() {
    assert_needs_epoch(prepare);
}

#[test]
fn keep_alive_of_a_decided_transaction_reports_the_decision() {
    assert_reports_decided_and_missing_txns(keep_alive);
}

#[test]
fn keep_alive_needs_the_current_epoch() {
    assert_needs_epoch(keep_alive);
}

#[test]
fn register_needs_the_current_epoch() {
    assert_needs_epoch(|name, n, body| register(name, n, "p", body));
}

#[test]
fn keep_alive_renews_the_timeout_without_a_write() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &json!({"epoch": 1, "timeoutMs": 100})));
    driver.advance_time(99);
    let response = driver.call_read_only(keep_alive("c", 1, &epoch(1)));
    assert_eq!((response.summary().as_str(), response.field("deadlineInMs")), ("200 OPEN", json!(100)));
    driver.advance_time(99);
    assert_eq!(driver.call_read_only(get("c", 1)).field("deadlineInMs"), 1);
    driver.advance_time(1);
    assert_eq!(driver.call(keep_alive("c", 1, &epoch(1))).summary(), "409 OUTCOME_ABORTED: ABORTED TIMEOUT preserved");
}

#[test]
fn delayed_keep_alive_does_not_shorten_the_deadline() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &json!({"epoch": 1, "timeoutMs": 100})));
    driver.advance_time(50);
    driver.call_read_only(keep_alive("c", 1, &epoch(1)));
    // A request is evaluated at its arrival time. This one arrived earlier, and was delayed in the coordinator's queue.
    driver.now_ms = 20;
    driver.call_read_only(keep_alive("c", 1, &epoch(1)));
    driver.now_ms = 149;
    assert_eq!(driver.call_read_only(get("c", 1)).summary(), "200 OPEN");
}

#[test]
fn keep_alive_does_not_extend_the_prepared_timeout() {
    let (mut driver, _) = with_prepared_txn();
    driver.advance_time(400);
    assert_eq!(driver.call_read_only(keep_alive("c", 1, &epoch(1))).field("deadlineInMs"), 600);
}

#[test]
fn register_adds_a_participant_to_an_open_transaction_once() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &epoch(1)));
    let response = driver.call(register("c", 1, "p", &epoch(1)));
    assert_eq!(response.summary(), "201 OPEN");
    assert_eq!(response.field("participants"), json!([{"name": "p", "acked": false}]));
    assert_eq!(driver.call_read_only(register("c", 1, "p", &epoch(1))).summary(), "200 OPEN replayed");
    driver.restart();
    assert_eq!(driver.call_read_only(register("c", 1, "p", &epoch(1))).summary(), "200 OPEN replayed");
    assert_eq!(driver.call(commit("c", 1, &epoch(1))).summary(), "202 COMMITTING CLIENT");
}

#[test]
fn register_can_be_retried_until_the_end_but_adds_participants_only_while_open() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &json!({"epoch": 1, "participants": ["p"]})));
    driver.call(prepare("c", 1, &epoch(1)));
    assert_eq!(driver.call_read_only(register("c", 1, "p", &epoch(1))).summary(), "200 PREPARED replayed");
    assert_eq!(driver.call_read_only(register("c", 1, "q", &epoch(1))).summary(), "409 INVALID_TXN_STATE: PREPARED");
    driver.call(commit("c", 1, &json!({})));
    // Once the transaction is decided, the response no longer depends on the epoch.
    for body in [json!({}), epoch(1), epoch(4)] {
        assert_eq!(driver.call_read_only(register("c", 1, "p", &body)).summary(), "200 COMMITTING CLIENT replayed");
        assert_eq!(
            driver.call_read_only(register("c", 1, "q", &body)).summary(),
            "409 INVALID_TXN_STATE: COMMITTING CLIENT"
        );
    }
    driver.call(ack("c", 1, "p", Committed));
    for name in ["p", "q"] {
        let response = driver.call_read_only(register("c", 1, name, &epoch(1)));
        assert_eq!(response.summary(), "409 INVALID_TXN_STATE: COMMITTED CLIENT preserved");
    }
    assert_eq!(driver.call_read_only(register("c", 2, "p", &epoch(1))).summary(), "404 TXN_NOT_FOUND");
    assert_eq!(driver.call_read_only(register("x", 1, "p", &epoch(1))).summary(), "404 CLIENT_NOT_FOUND");
}

#[test]
fn register_of_a_retired_participant_is_rejected() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &epoch(1)));
    driver.call(retire("p"));
    assert_eq!(driver.call_read_only(register("c", 1, "p", &epoch(1))).summary(), "409 PARTICIPANT_RETIRED: OPEN");
}

#[test]
fn transaction_has_at_most_100_participants() {
    let mut driver = Driver::opened();
    let names: Vec<_> = (0..99).map(|i| format!("p{i}")).collect();
    driver.call(begin("c", 1, &json!({"epoch": 1, "participants": names})));
    assert_eq!(driver.call(register("c", 1, "last", &epoch(1))).summary(), "201 OPEN");
    assert_eq!(driver.call_read_only(register("c", 1, "more", &epoch(1))).summary(), "400 INVALID_ARGUMENT: OPEN");
    assert_eq!(driver.call_read_only(register("c", 1, "p0", &epoch(1))).summary(), "200 OPEN replayed");
}
