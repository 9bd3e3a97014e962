//! Tests two safeguards of operator actions. A dry run previews an action without changing anything. `ifState` makes a
//! `resolve` (a manual commit or abort) apply only in the state that the operator last saw.
//!
//! A `Driver` (`support/mod.rs`) runs the coordinator's state machine with a manual clock and a disk in memory.
//! `Driver::opened()` starts with one client, `c`, at epoch 1. A client is a named writer, like Kafka's transactional
//! id, and `begin("c", 1, ..)` begins its transaction 1. `call` runs a request and makes its changes durable.
//! `call_read_only` asserts that the request changes no stored data.
//!
//! A response's `summary()` has the HTTP status, any error code, the transaction's state, and what decided it. For
//! example, `200 COMMITTED CLIENT` is a commit that the client requested. The flag `replayed` marks a repeated request.
//! The flag `preserved` means that the transaction has finished, and only its outcome is retained.

use ratified_core::Request;
use ratified_protocol::TxnState;
use serde_json::{Value, json};

use crate::support::{
    Driver, begin, commit, dry_run, epoch, forget, get, open, prepare, reinstate, resolve, resolve_if, retire,
};

/// Builds client `c` with transaction 1 PREPARED for checkpoint 42, 2 OPEN, and 3 COMMITTING until `p` acknowledges.
fn with_three_txns() -> Driver {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &epoch(1)));
    driver.call(prepare("c", 1, &json!({"epoch": 1, "checkpointId": 42})));
    driver.call(begin("c", 2, &epoch(1)));
    driver.call(begin("c", 3, &json!({"epoch": 1, "participants": ["p"]})));
    driver.call(commit("c", 3, &epoch(1)));
    driver
}

/// Sends the request as a dry run. Returns the preview as `<action> <state before> <state after> <number affected>`,
/// and the whole response body.
fn preview(driver: &mut Driver, request: Request) -> (String, Value) {
    let response = driver.call_read_only(dry_run(request));
    assert_eq!(response.status, 200, "{response:?}");
    let preview = response.field("dryRun");
    let field = |name: &str| preview[name].as_str().unwrap().to_owned();
    let summary = format!("{} {} {} {}", field("act"), field("before"), field("after"), preview["affected"]);
    (summary, response.body)
}

#[test]
fn dry_run_previews_the_action_and_changes_nothing() {
    let mut driver = with_three_txns();
    driver.call(open("idle", 1));
    for (request, expected) in [
        (resolve("c", 1, "COMMIT"), "RESOLVE PREPARED COMMITTED 1"),
        (resolve("c", 1, "ABORT"), "RESOLVE PREPARED ABORTED 1"),
        (resolve("c", 2, "ABORT"), "RESOLVE OPEN ABORTED 1"),
        // This transaction is already decided, so nothing would change.
        (resolve("c", 3, "COMMIT"), "RESOLVE COMMITTING COMMITTING 0"),
        // `retire` stops transactions from waiting for a participant, and `reinstate` allows that participant again.
        (retire("p"), "RETIRE ACTIVE RETIRED 1"),
        (reinstate("p"), "REINSTATE ACTIVE ACTIVE 0"),
        // `forget` deletes a client's history, and leaves only a tombstone.
        (forget("idle"), "FORGET KNOWN FORGOTTEN 0"),
    ] {
        assert_eq!(preview(&mut driver, request).0, expected);
    }
    let (_, txn) = preview(&mut driver, resolve("c", 1, "ABORT"));
    assert_eq!(txn["state"], "PREPARED", "the response shows the current state");
    let consequence = txn["dryRun"]["means"].as_str().unwrap();
    assert!(consequence.contains("a job restored from checkpoint 42 fails"), "{consequence}");
}

#[test]
fn dry_run_is_rejected_like_the_real_action() {
    let mut driver = with_three_txns();
    for (request, expected) in [
        (resolve("c", 2, "COMMIT"), "409 TXN_NOT_PREPARED: OPEN"),
        (resolve("c", 3, "ABORT"), "409 OUTCOME_COMMITTED: COMMITTING CLIENT"),
        (resolve("c", 9, "ABORT"), "404 TXN_NOT_FOUND"),
        (resolve("nobody", 1, "ABORT"), "404 CLIENT_NOT_FOUND"),
        (forget("c"), "409 CLIENT_BUSY"),
    ] {
        assert_eq!(driver.call_read_only(dry_run(request.clone())).summary(), expected);
        assert_eq!(driver.call_read_only(request).summary(), expected);
    }
}

#[test]
fn conditional_resolve_applies_only_in_the_expected_state() {
    let mut driver = with_three_txns();
    let abort_if = |state| resolve_if("c", 2, "ABORT", Some(state));
    assert_eq!(driver.call_read_only(abort_if(TxnState::Prepared)).summary(), "409 INVALID_TXN_STATE: OPEN");
    assert_eq!(driver.call_read_only(get("c", 2)).summary(), "200 OPEN");
    assert_eq!(driver.call(abort_if(TxnState::Open)).summary(), "200 ABORTED OPERATOR preserved");
    let retry = driver.call_read_only(abort_if(TxnState::Open)).summary();
    assert_eq!(
        retry, "200 ABORTED OPERATOR replayed preserved",
        "a retry gets the outcome, although the state has changed"
    );
}
