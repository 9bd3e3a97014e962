//! Tests the parameters of `commit`, the acknowledgements (acks) that participants send once they have applied a
//! decision, and `resolve`, with which an operator decides a transaction.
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
use ratified_protocol::Outcome::{Aborted, Committed};
use serde_json::json;

use crate::support::{
    Driver, abort, ack, begin, commit, epoch, get, open, prepare, register, reinstate, resolve, retire,
};

#[test]
fn commit_of_an_open_transaction_stores_its_checkpoint_and_payload() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &epoch(1)));
    let response = driver.call(commit("c", 1, &json!({"epoch": 1, "checkpointId": 3, "payload": "eA=="})));
    assert_eq!(response.summary(), "200 COMMITTED CLIENT preserved");
    assert_eq!((response.field("checkpointId"), response.field("payload")), (json!(3), json!("eA==")));
    driver.restart();
    let response = driver.call_read_only(get("c", 1));
    assert_eq!((response.field("checkpointId"), response.field("payload")), (json!(3), json!("eA==")));
}

#[test]
fn commit_parameters_must_be_absent_or_match_those_of_prepare() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &json!({"epoch": 1, "participants": ["p"]})));
    driver.call(prepare("c", 1, &json!({"epoch": 1, "checkpointId": 3, "payload": "eA=="})));
    for body in [json!({"checkpointId": 4}), json!({"payload": "eQ=="}), json!({"checkpointId": 3, "payload": ""})] {
        assert_eq!(driver.call_read_only(commit("c", 1, &body)).summary(), "422 TXN_ID_REUSED: PREPARED", "{body}");
    }
    for body in [json!({}), json!({"checkpointId": 3}), json!({"payload": "eA=="}), epoch(1)] {
        assert_eq!(driver.clone().call(commit("c", 1, &body)).summary(), "202 COMMITTING CLIENT", "{body}");
    }
    // Once the transaction is decided, the coordinator ignores the parameters.
    driver.call(commit("c", 1, &json!({})));
    let response = driver.call_read_only(commit("c", 1, &json!({"checkpointId": 4, "payload": "eQ=="})));
    assert_eq!(response.summary(), "202 COMMITTING CLIENT replayed");
    assert_eq!((response.field("checkpointId"), response.field("payload")), (json!(3), json!("eA==")));
}

#[test]
fn commit_cannot_add_a_payload_or_checkpoint_after_prepare() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &epoch(1)));
    driver.call(prepare("c", 1, &epoch(1)));
    assert_eq!(
        driver.call_read_only(commit("c", 1, &json!({"payload": "eA=="}))).summary(),
        "422 TXN_ID_REUSED: PREPARED"
    );
    assert_eq!(
        driver.call_read_only(commit("c", 1, &json!({"checkpointId": 1}))).summary(),
        "422 TXN_ID_REUSED: PREPARED"
    );
}

#[test]
fn require_prepare_rejects_commit_until_prepare() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &json!({"epoch": 1, "requirePrepare": true})));
    assert_eq!(driver.call_read_only(commit("c", 1, &epoch(1))).summary(), "409 TXN_NOT_PREPARED: OPEN");
    driver.call(prepare("c", 1, &epoch(1)));
    assert_eq!(driver.call(commit("c", 1, &json!({}))).summary(), "200 COMMITTED CLIENT preserved");
}

#[test]
fn transaction_finishes_with_the_last_ack() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &json!({"epoch": 1, "participants": ["p", "q"]})));
    driver.call(commit("c", 1, &epoch(1)));
    let response = driver.call(ack("c", 1, "q", Committed));
    assert_eq!(response.summary(), "200 COMMITTING CLIENT");
    assert_eq!(response.field("participants"), json!([{"name": "p", "acked": false}, {"name": "q", "acked": true}]));
    assert_eq!(driver.call_read_only(ack("c", 1, "q", Committed)).summary(), "200 COMMITTING CLIENT replayed");
    driver.restart();
    assert_eq!(driver.call_read_only(ack("c", 1, "q", Committed)).summary(), "200 COMMITTING CLIENT replayed");
    assert_eq!(driver.call(ack("c", 1, "p", Committed)).summary(), "200 COMMITTED CLIENT preserved");
    for name in ["p", "q", "stranger"] {
        assert_eq!(
            driver.call_read_only(ack("c", 1, name, Committed)).summary(),
            "200 COMMITTED CLIENT replayed preserved"
        );
    }
}

#[test]
fn ack_before_the_decision_or_of_the_wrong_outcome_is_rejected() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &json!({"epoch": 1, "participants": ["p"]})));
    assert_eq!(driver.call_read_only(ack("c", 1, "p", Committed)).summary(), "409 INVALID_TXN_STATE: OPEN");
    driver.call(prepare("c", 1, &epoch(1)));
    assert_eq!(driver.call_read_only(ack("c", 1, "p", Aborted)).summary(), "409 INVALID_TXN_STATE: PREPARED");
    driver.call(abort("c", 1, &epoch(1)));
    assert_eq!(driver.call_read_only(ack("c", 1, "p", Committed)).summary(), "409 INVALID_TXN_STATE: ABORTING CLIENT");
    driver.call(ack("c", 1, "p", Aborted));
    assert_eq!(
        driver.call_read_only(ack("c", 1, "p", Committed)).summary(),
        "409 INVALID_TXN_STATE: ABORTED CLIENT preserved"
    );
}

#[test]
fn ack_from_a_non_participant_is_rejected_unless_it_is_retired() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &json!({"epoch": 1, "participants": ["p", "q"]})));
    driver.call(commit("c", 1, &epoch(1)));
    assert_eq!(
        driver.call_read_only(ack("c", 1, "r", Committed)).summary(),
        "409 INVALID_TXN_STATE: COMMITTING CLIENT"
    );
    // An operator's `retire` declares a participant gone, so that no transaction waits for it or can add it.
    driver.call(retire("p"));
    driver.call(retire("r"));
    assert_eq!(driver.call_read_only(ack("c", 1, "p", Committed)).summary(), "200 COMMITTING CLIENT replayed");
    assert_eq!(driver.call_read_only(ack("c", 1, "r", Committed)).summary(), "200 COMMITTING CLIENT replayed");
    assert_eq!(driver.call_read_only(ack("c", 1, "p", Aborted)).summary(), "409 INVALID_TXN_STATE: COMMITTING CLIENT");
    // `reinstate` allows a retired participant again.
    driver.call(reinstate("p"));
    assert_eq!(driver.call_read_only(ack("c", 1, "p", Committed)).summary(), "200 COMMITTING CLIENT replayed");
    assert_eq!(driver.call(ack("c", 1, "q", Committed)).summary(), "200 COMMITTED CLIENT preserved");
}

#[test]
fn ack_of_a_missing_id_gets_404_and_of_an_expired_id_410() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &epoch(1)));
    driver.call(abort("c", 1, &epoch(1)));
    assert_eq!(driver.call_read_only(ack("c", 2, "p", Aborted)).summary(), "404 TXN_NOT_FOUND");
    assert_eq!(driver.call_read_only(ack("x", 1, "p", Aborted)).summary(), "404 CLIENT_NOT_FOUND");
    assert_eq!(driver.call_read_only(ack("c", 1, "p", Aborted)).summary(), "200 ABORTED CLIENT replayed preserved");
    driver.advance_time(Limits::default().persist_time_ms);
    // Run the periodic cleanup that removes outcomes by age.
    driver.sweep(Sweep::Expiry);
    assert_eq!(driver.call_read_only(ack("c", 1, "p", Aborted)).summary(), "410 OUTCOME_EXPIRED");
}

#[test]
fn ack_needs_no_epoch() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &json!({"epoch": 1, "participants": ["p"]})));
    driver.call(commit("c", 1, &epoch(1)));
    // A second process (number 2, named `owner-2`) takes the client over. It gets epoch 2, which fences epoch 1.
    driver.call(open("c", 2));
    assert_eq!(driver.call(ack("c", 1, "p", Committed)).summary(), "200 COMMITTED CLIENT preserved");
}

#[test]
fn resolve_commits_or_aborts_a_prepared_transaction() {
    let mut driver = Driver::opened();
    for n in [1, 2] {
        driver.call(begin("c", n, &epoch(1)));
        driver.call(prepare("c", n, &epoch(1)));
    }
    assert_eq!(driver.call(resolve("c", 1, "COMMIT")).summary(), "200 COMMITTED OPERATOR preserved");
    assert_eq!(driver.call(resolve("c", 2, "ABORT")).summary(), "200 ABORTED OPERATOR preserved");
    assert_eq!(driver.call_read_only(resolve("c", 1, "COMMIT")).summary(), "200 COMMITTED OPERATOR replayed preserved");
    assert_eq!(
        driver.call_read_only(resolve("c", 1, "ABORT")).summary(),
        "409 OUTCOME_COMMITTED: COMMITTED OPERATOR preserved"
    );
    assert_eq!(
        driver.call_read_only(resolve("c", 2, "COMMIT")).summary(),
        "409 OUTCOME_ABORTED: ABORTED OPERATOR preserved"
    );
    assert_eq!(
        driver.call_read_only(commit("c", 1, &json!({}))).summary(),
        "200 COMMITTED OPERATOR replayed preserved"
    );
}

#[test]
fn resolve_can_abort_but_not_commit_an_open_transaction() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &json!({"epoch": 1, "participants": ["p"]})));
    assert_eq!(driver.call_read_only(resolve("c", 1, "COMMIT")).summary(), "409 TXN_NOT_PREPARED: OPEN");
    assert_eq!(driver.call(resolve("c", 1, "ABORT")).summary(), "202 ABORTING OPERATOR");
    assert_eq!(driver.call_read_only(resolve("c", 1, "ABORT")).summary(), "202 ABORTING OPERATOR replayed");
}

#[test]
fn resolve_of_a_missing_id_gets_404_and_of_an_expired_id_410() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &epoch(1)));
    driver.call(abort("c", 1, &epoch(1)));
    driver.advance_time(Limits::default().persist_time_ms);
    driver.sweep(Sweep::Expiry);
    assert_eq!(driver.call_read_only(resolve("c", 1, "ABORT")).summary(), "410 OUTCOME_EXPIRED");
    assert_eq!(driver.call_read_only(resolve("c", 2, "ABORT")).summary(), "404 TXN_NOT_FOUND");
    assert_eq!(driver.call_read_only(resolve("x", 2, "ABORT")).summary(), "404 CLIENT_NOT_FOUND");
}

#[test]
fn last_commit_is_the_greatest_committed_id_in_any_commit_order() {
    let mut driver = Driver::opened();
    for n in [1, 2, 3] {
        driver.call(begin("c", n, &json!({"epoch": 1, "participants": ["p"]})));
        driver.call(prepare("c", n, &json!({"epoch": 1, "checkpointId": n, "payload": "eA=="})));
    }
    // Repeating the current owner's `open` changes nothing, and returns the client's last commit.
    let last_checkpoint =
        |driver: &mut Driver| driver.call(open("c", 1)).field("lastCommitted")["checkpointId"].clone();
    driver.call(commit("c", 2, &json!({})));
    assert_eq!(last_checkpoint(&mut driver), 2, "a COMMITTING transaction counts as committed");
    driver.call(commit("c", 1, &json!({})));
    assert_eq!(last_checkpoint(&mut driver), 2);
    driver.call(ack("c", 2, "p", Committed));
    driver.call(ack("c", 1, "p", Committed));
    assert_eq!(last_checkpoint(&mut driver), 2);
    assert_eq!(
        driver.call_read_only(get("c", 1)).field("payload"),
        json!(null),
        "only the last commit's payload is kept"
    );
    assert_eq!(driver.call_read_only(get("c", 2)).field("payload"), "eA==");
    driver.call(commit("c", 3, &json!({})));
    assert_eq!(last_checkpoint(&mut driver), 3);
    assert_eq!(driver.call_read_only(get("c", 2)).field("payload"), json!(null));
    // Transaction 4 never began, so this abort is rejected.
    driver.call(abort("c", 4, &epoch(1)));
    driver.restart();
    assert_eq!(last_checkpoint(&mut driver), 3);
}

#[test]
fn last_commit_reports_its_end_time_and_reason() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &json!({"epoch": 1, "participants": ["p"]})));
    driver.advance_time(7);
    driver.call(prepare("c", 1, &epoch(1)));
    driver.call(resolve("c", 1, "COMMIT"));
    let expected = |end_time: &str| {
        json!({"txnId": "00000000-0000-7000-8000-000000000001", "checkpointId": null, "endTime": end_time,
               "endReason": "OPERATOR"})
    };
    assert_eq!(driver.call(open("c", 1)).field("lastCommitted"), expected("1970-01-01T00:00:00.007Z"));
    driver.advance_time(7);
    // The end time is that of the decision until the last ack replaces it.
    driver.call(ack("c", 1, "p", Committed));
    assert_eq!(driver.call(open("c", 1)).field("lastCommitted"), expected("1970-01-01T00:00:00.014Z"));
}

#[test]
fn registered_participant_must_ack_like_one_listed_in_begin() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &epoch(1)));
    driver.call(register("c", 1, "p", &epoch(1)));
    driver.call(abort("c", 1, &epoch(1)));
    assert_eq!(driver.call(ack("c", 1, "p", Aborted)).summary(), "200 ABORTED CLIENT preserved");
}
