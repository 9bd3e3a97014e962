//! Tests which error wins when a request breaks several rules at once. The coordinator checks in this order: the
//! client, an existing decision, a missing or expired id, the epoch, the transaction's state, and the limits.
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

use crate::support::{
    Driver, abort, ack, begin, commit, epoch, forget, get, keep_alive, open, open_with, prepare, register, retire,
};

type BuildRequest = fn(&str, u64, &Value) -> ratified_core::Request;

/// Builds a `register` for the participant that [`at_every_limit`] has retired.
fn register_retired(name: &str, n: u64, body: &Value) -> ratified_core::Request {
    register(name, n, "retired", body)
}

/// Builds client `c` at epoch 2, with transaction 1 expired, 2 COMMITTED, 3 PREPARED and 4 OPEN.
///
/// The limits allow no further client and no further OPEN transaction. The participant named `retired` is retired.
fn at_every_limit() -> Driver {
    let mut driver = Driver::opened_with(Limits { max_open_per_client: 1, max_clients: 1, ..Limits::default() });
    driver.call(begin("c", 1, &epoch(1)));
    driver.call(abort("c", 1, &epoch(1)));
    driver.advance_time(Limits::default().persist_time_ms);
    // Run the periodic cleanup that removes outcomes by age.
    driver.sweep(Sweep::Expiry);
    driver.call(begin("c", 2, &epoch(1)));
    driver.call(commit("c", 2, &epoch(1)));
    driver.call(begin("c", 3, &epoch(1)));
    driver.call(prepare("c", 3, &epoch(1)));
    // A second process (number 2, named `owner-2`) takes the client over. It gets epoch 2, which fences epoch 1.
    driver.call(open("c", 2));
    driver.call(begin("c", 4, &epoch(2)));
    // An operator's `retire` declares a participant gone, so that no transaction waits for it or can add it.
    driver.call(retire("retired"));
    driver
}

const ALL_REQUESTS: [BuildRequest; 6] = [begin, prepare, commit, abort, keep_alive, register_retired];

#[test]
fn unknown_client_is_checked_first() {
    let mut driver = at_every_limit();
    for build_request in ALL_REQUESTS {
        assert_eq!(driver.call_read_only(build_request("x", 1, &epoch(9))).summary(), "404 CLIENT_NOT_FOUND");
    }
    assert_eq!(driver.call_read_only(ack("x", 1, "stranger", Committed)).summary(), "404 CLIENT_NOT_FOUND");
    // The last argument of `open_with` is whether the client may be created.
    assert_eq!(
        driver.call_read_only(open_with("x", 1, false)).summary(),
        "404 CLIENT_NOT_FOUND",
        "before TOO_MANY_CLIENTS"
    );
}

#[test]
fn existing_decision_is_checked_before_the_epoch_and_parameters() {
    let mut driver = at_every_limit();
    for body in [json!({}), epoch(1), epoch(9)] {
        assert_eq!(driver.call_read_only(begin("c", 2, &body)).summary(), "200 COMMITTED CLIENT replayed preserved");
        assert_eq!(driver.call_read_only(prepare("c", 2, &body)).summary(), "200 COMMITTED CLIENT replayed preserved");
        assert_eq!(
            driver.call_read_only(keep_alive("c", 2, &body)).summary(),
            "200 COMMITTED CLIENT replayed preserved"
        );
        assert_eq!(driver.call_read_only(commit("c", 2, &body)).summary(), "200 COMMITTED CLIENT replayed preserved");
        assert_eq!(
            driver.call_read_only(abort("c", 2, &body)).summary(),
            "409 OUTCOME_COMMITTED: COMMITTED CLIENT preserved"
        );
    }
}

#[test]
fn missing_or_expired_id_is_checked_before_the_epoch() {
    let mut driver = at_every_limit();
    for body in [json!({}), epoch(1), epoch(9)] {
        for build_request in [prepare as BuildRequest, commit, abort, keep_alive, register_retired] {
            assert_eq!(driver.call_read_only(build_request("c", 1, &body)).summary(), "410 OUTCOME_EXPIRED");
            assert_eq!(driver.call_read_only(build_request("c", 5, &body)).summary(), "404 TXN_NOT_FOUND");
        }
        assert_eq!(driver.call_read_only(begin("c", 1, &body)).summary(), "410 TXN_ID_TOO_OLD");
    }
}

#[test]
fn epoch_is_checked_before_the_state() {
    let mut driver = at_every_limit();
    for (body, rejection) in
        [(json!({}), "400 INVALID_ARGUMENT"), (epoch(1), "409 FENCED"), (epoch(9), "409 EPOCH_UNKNOWN")]
    {
        let body_with = |extra: &Value| {
            let mut body = body.clone();
            body.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
            body
        };
        // Each request below also breaks a second rule, whose error the assertion message names.
        let prepared = format!("{rejection}: PREPARED");
        assert_eq!(
            driver.call_read_only(begin("c", 3, &body_with(&json!({"timeoutMs": 1})))).summary(),
            prepared,
            "before TXN_ID_REUSED"
        );
        assert_eq!(
            driver.call_read_only(prepare("c", 3, &body_with(&json!({"checkpointId": 9})))).summary(),
            prepared,
            "before TXN_ID_REUSED"
        );
        assert_eq!(
            driver.call_read_only(register_retired("c", 3, &body)).summary(),
            prepared,
            "before INVALID_TXN_STATE"
        );
        assert_eq!(
            driver.call_read_only(register_retired("c", 4, &body)).summary(),
            format!("{rejection}: OPEN"),
            "before PARTICIPANT_RETIRED"
        );
        let begin = begin("c", 5, &body_with(&json!({"participants": ["retired"]})));
        assert_eq!(driver.call_read_only(begin).summary(), rejection, "before PARTICIPANT_RETIRED and TOO_MANY_OPEN");
        // A PREPARED transaction can be committed without an epoch, so only a wrong epoch is an error here.
        if !body.as_object().unwrap().is_empty() {
            let commit = commit("c", 3, &body_with(&json!({"checkpointId": 9})));
            assert_eq!(driver.call_read_only(commit).summary(), prepared, "before TXN_ID_REUSED");
        }
    }
}

#[test]
fn epoch_is_checked_before_require_prepare() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &json!({"epoch": 1, "requirePrepare": true})));
    assert_eq!(driver.call_read_only(commit("c", 1, &json!({}))).summary(), "400 INVALID_ARGUMENT: OPEN");
    assert_eq!(driver.call_read_only(commit("c", 1, &epoch(2))).summary(), "409 EPOCH_UNKNOWN: OPEN");
}

#[test]
fn retired_participant_is_checked_before_the_limits() {
    let mut driver = at_every_limit();
    let body = json!({"epoch": 2, "participants": ["retired"]});
    assert_eq!(driver.call_read_only(begin("c", 5, &body)).summary(), "409 PARTICIPANT_RETIRED");
    assert_eq!(driver.call_read_only(begin("c", 5, &epoch(2))).summary(), "429 TOO_MANY_OPEN");
}

#[test]
fn fenced_open_is_checked_before_max_clients() {
    let mut driver = Driver::opened_with(Limits { max_clients: 1, ..Limits::default() });
    driver.call(open("c", 2));
    // An operator's `forget` deletes a client's history, and leaves only a tombstone.
    driver.call(forget("c"));
    driver.call(open("d", 1));
    // Client `d` now fills `max_clients`. Process 1 is a former owner of `c`, and process 3 is a new one.
    assert_eq!(driver.call_read_only(open("c", 1)).summary(), "409 FENCED");
    assert_eq!(driver.call_read_only(open("c", 3)).summary(), "429 TOO_MANY_CLIENTS");
}

#[test]
fn fenced_rejection_includes_the_transaction_and_the_new_owner() {
    let mut driver = at_every_limit();
    let response = driver.call_read_only(commit("c", 3, &epoch(1)));
    assert_eq!(response.summary(), "409 FENCED: PREPARED");
    assert_eq!((response.field("currentEpoch"), response.field("owner")), (json!(2), json!("owner-2")));
    assert_eq!(response.field("txn"), driver.call_read_only(get("c", 3)).body);
    assert!(response.field("detail").as_str().unwrap().contains("owner-2"), "the message names the new owner");
}
