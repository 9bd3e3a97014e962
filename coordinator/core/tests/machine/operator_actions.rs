//! Operators' calls can be tried without effect, and decide only what the operator has seen.

use ratified_core::Request;
use ratified_protocol::TxnState;
use serde_json::{Value, json};

use crate::support::{
    Driver, begin, commit, dry_run, epoch, forget, get, open, prepare, reinstate, resolve, resolve_if, retire,
};

/// Client `c` with 1 PREPARED for checkpoint 42, 2 OPEN, 3 COMMITTING for `p`.
fn three() -> Driver {
    let mut d = Driver::opened();
    d.call(begin("c", 1, &epoch(1)));
    d.call(prepare("c", 1, &json!({"epoch": 1, "checkpointId": 42})));
    d.call(begin("c", 2, &epoch(1)));
    d.call(begin("c", 3, &json!({"epoch": 1, "participants": ["p"]})));
    d.call(commit("c", 3, &epoch(1)));
    d
}

/// What a dry run says, and how things stand: `act before after affected`.
fn tried(d: &mut Driver, request: Request) -> (String, Value) {
    let told = d.call_read_only(dry_run(request));
    assert_eq!(told.status, 200, "{told:?}");
    let run = told.field("dryRun");
    let word = |name: &str| run[name].as_str().unwrap().to_owned();
    (format!("{} {} {} {}", word("act"), word("before"), word("after"), run["affected"]), told.body)
}

#[test]
fn a_dry_run_says_what_would_be_done_and_does_nothing() {
    let mut d = three();
    d.call(open("idle", 1));
    for (request, expected) in [
        (resolve("c", 1, "COMMIT"), "RESOLVE PREPARED COMMITTED 1"),
        (resolve("c", 1, "ABORT"), "RESOLVE PREPARED ABORTED 1"),
        (resolve("c", 2, "ABORT"), "RESOLVE OPEN ABORTED 1"),
        (resolve("c", 3, "COMMIT"), "RESOLVE COMMITTING COMMITTING 0"),
        (retire("p"), "RETIRE ACTIVE RETIRED 1"),
        (reinstate("p"), "REINSTATE ACTIVE ACTIVE 0"),
        (forget("idle"), "FORGET KNOWN FORGOTTEN 0"),
    ] {
        assert_eq!(tried(&mut d, request).0, expected);
    }
    let (_, txn) = tried(&mut d, resolve("c", 1, "ABORT"));
    assert_eq!(txn["state"], "PREPARED", "how things stand");
    let means = txn["dryRun"]["means"].as_str().unwrap();
    assert!(means.contains("a job restored from checkpoint 42 fails"), "{means}");
}

#[test]
fn a_dry_run_is_refused_as_the_act_would_be() {
    let mut d = three();
    for (request, expected) in [
        (resolve("c", 2, "COMMIT"), "409 TXN_NOT_PREPARED: OPEN"),
        (resolve("c", 3, "ABORT"), "409 OUTCOME_COMMITTED: COMMITTING CLIENT"),
        (resolve("c", 9, "ABORT"), "404 TXN_NOT_FOUND"),
        (resolve("nobody", 1, "ABORT"), "404 CLIENT_NOT_FOUND"),
        (forget("c"), "409 CLIENT_BUSY"),
    ] {
        assert_eq!(d.call_read_only(dry_run(request.clone())).summary(), expected);
        assert_eq!(d.call_read_only(request).summary(), expected);
    }
}

#[test]
fn a_decision_is_made_only_in_the_state_that_the_operator_has_seen() {
    let mut d = three();
    let seen = |state| resolve_if("c", 2, "ABORT", Some(state));
    assert_eq!(d.call_read_only(seen(TxnState::Prepared)).summary(), "409 INVALID_TXN_STATE: OPEN");
    assert_eq!(d.call_read_only(get("c", 2)).summary(), "200 OPEN");
    assert_eq!(d.call(seen(TxnState::Open)).summary(), "200 ABORTED OPERATOR preserved");
    let again = d.call_read_only(seen(TxnState::Open)).summary();
    assert_eq!(again, "200 ABORTED OPERATOR replayed preserved", "a repeat is told what was decided");
}
