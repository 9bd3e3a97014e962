//! Tests `open`, which takes over a client with a new epoch. Also tests `forget`, with which an operator deletes a
//! client's history and leaves only a tombstone.
//!
//! The 2 in `open("c", 2)` is the *incarnation*: an idempotency key that identifies one instance of a job. A new
//! incarnation gets the next epoch, and repeating the current one is a retry. In these tests, its owner name is
//! `owner-2`.
//!
//! A `Driver` (`support/mod.rs`) runs the coordinator's state machine with a manual clock and a disk in memory.
//! `Driver::opened()` starts with one client, `c`, at epoch 1. A client is a named writer, like Kafka's transactional
//! id, and `begin("c", 1, ..)` begins its transaction 1. `call` runs a request and makes its changes durable.
//! `call_read_only` asserts that the request changes no stored data.
//!
//! A response's `summary()` has the HTTP status, any error code, the transaction's state, and what decided it. For
//! example, `200 COMMITTED CLIENT` is a commit that the client requested.

use ratified_core::{Limits, Page, Sweep};
use ratified_protocol::Outcome::{Aborted, Committed};
use serde_json::{Value, json};

use crate::support::{
    Driver, abort, ack, batch, begin, commit, epoch, forget, get, id_text, list_clients, list_outcomes, open,
    open_with, open_with_generation, prepare,
};

/// Makes a `batch` request stop at its first failed operation.
const ORDERED: bool = true;

#[test]
fn first_open_returns_epoch_1_and_no_history() {
    let mut driver = Driver::new(Limits::default());
    let response = driver.call(open("c", 1));
    assert_eq!(response.status, 200);
    assert_eq!(
        response.body,
        json!({"epoch": 1, "previousEpoch": null, "previousOwner": null, "unfinished": [], "lastCommitted": null,
               "newestTxnId": null, "evictedThrough": null, "acceptedFrom": []})
    );
}

#[test]
fn open_without_create_never_creates_a_client() {
    let mut driver = Driver::new(Limits::default());
    // The last argument of `open_with` is whether the client may be created.
    assert_eq!(driver.call_read_only(open_with("c", 1, false)).summary(), "404 CLIENT_NOT_FOUND");
    driver.call(open("c", 1));
    assert_eq!(driver.call(open_with("c", 2, false)).field("epoch"), 2);
    driver.call(forget("c"));
    assert_eq!(driver.call_read_only(open_with("c", 3, false)).summary(), "404 CLIENT_NOT_FOUND");
}

#[test]
fn open_returns_the_previous_epoch_and_owner() {
    let mut driver = Driver::opened();
    let response = driver.call(open("c", 2));
    assert_eq!(response.field("epoch"), 2);
    assert_eq!((response.field("previousEpoch"), response.field("previousOwner")), (json!(1), json!("owner-1")));
    driver.restart();
    let response = driver.call_read_only(open("c", 2));
    assert_eq!((response.field("previousEpoch"), response.field("previousOwner")), (json!(1), json!("owner-1")));
}

#[test]
fn retried_open_keeps_its_epoch_and_returns_the_current_transactions() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &epoch(1)));
    let response = driver.call_read_only(open("c", 1));
    assert_eq!((response.field("epoch"), response.field("newestTxnId")), (json!(1), json!(id_text(1))));
    assert_eq!(response.ids("unfinished"), [1]);
    assert_eq!(
        driver.call_read_only(get("c", 1)).summary(),
        "200 OPEN",
        "a retry does not abort the owner's own transactions"
    );
    driver.restart();
    assert_eq!(driver.call_read_only(open("c", 1)).field("epoch"), 1);
}

#[test]
fn open_of_a_superseded_incarnation_is_fenced_and_changes_nothing() {
    let mut driver = Driver::opened();
    driver.call(open("c", 2));
    driver.call(begin("c", 1, &epoch(2)));
    let response = driver.call_read_only(open("c", 1));
    assert_eq!(response.summary(), "409 FENCED");
    assert_eq!((response.field("currentEpoch"), response.field("owner")), (json!(2), json!("owner-2")));
    driver.restart();
    assert_eq!(driver.call_read_only(open("c", 1)).summary(), "409 FENCED");
    assert_eq!(driver.call_read_only(get("c", 1)).summary(), "200 OPEN");
}

/// A generation, the last argument here, is the caller's own fencing token, such as an attempt number.
#[test]
fn open_with_an_older_generation_is_fenced_and_changes_nothing() {
    let mut driver = Driver::new(Limits::default());
    driver.call(open_with_generation("c", 1, 5));
    driver.call(begin("c", 1, &epoch(1)));
    let fenced = driver.call_read_only(open_with_generation("c", 2, 4));
    assert_eq!(fenced.summary(), "409 FENCED");
    assert_eq!((fenced.field("currentEpoch"), fenced.field("owner")), (json!(1), json!("owner-1")));
    assert_eq!(driver.call_read_only(get("c", 1)).summary(), "200 OPEN");
    driver.restart();
    assert_eq!(driver.call_read_only(open_with_generation("c", 2, 4)).summary(), "409 FENCED");
    assert_eq!(
        driver.call(open_with_generation("c", 2, 5)).field("epoch"),
        2,
        "an equal generation is a restart within one attempt, and may take over"
    );
    assert_eq!(driver.call(open("c", 3)).field("epoch"), 3, "an open without a generation may take over");
    driver.restart();
    assert_eq!(
        driver.call_read_only(open_with_generation("c", 4, 4)).summary(),
        "409 FENCED",
        "that open did not reset the greatest generation"
    );
}

#[test]
fn retried_open_can_raise_the_generation_and_forget_keeps_it() {
    let mut driver = Driver::new(Limits::default());
    driver.call(open_with_generation("c", 1, 5));
    assert_eq!(driver.call(open_with_generation("c", 1, 6)).field("epoch"), 1);
    assert_eq!(
        driver.call_read_only(open_with_generation("c", 1, 5)).summary(),
        "409 FENCED",
        "an older generation is fenced even in the current incarnation"
    );
    driver.call(forget("c"));
    driver.restart();
    assert_eq!(driver.call_read_only(open_with_generation("c", 2, 5)).summary(), "409 FENCED");
    assert_eq!(driver.call(open_with_generation("c", 2, 6)).field("epoch"), 2);
}

#[test]
fn commit_of_a_fenced_transaction_names_the_new_owner() {
    let mut driver = Driver::opened();
    for n in [1, 2] {
        driver.call(begin("c", n, &json!({"epoch": 1, "participants": ["p"]})));
    }
    driver.call(begin("c", 3, &epoch(1)));
    driver.call(abort("c", 3, &epoch(1)));
    driver.call(open("c", 2));
    driver.call(ack("c", 2, "p", Aborted));
    for (n, state) in [(1, "ABORTING"), (2, "ABORTED")] {
        let response = driver.call_read_only(commit("c", n, &epoch(1)));
        assert_eq!((response.status, response.field("code")), (409, json!("OUTCOME_ABORTED")));
        assert_eq!(
            (&response.body["txn"]["state"], &response.body["txn"]["endReason"]),
            (&json!(state), &json!("FENCED"))
        );
        assert_eq!((response.field("currentEpoch"), response.field("owner")), (json!(2), json!("owner-2")));
    }
    let self_aborted = driver.call_read_only(commit("c", 3, &epoch(1)));
    assert_eq!(
        (self_aborted.field("currentEpoch"), self_aborted.field("owner")),
        (Value::Null, Value::Null),
        "the client aborted this transaction itself"
    );
}

#[test]
fn last_16_incarnations_are_remembered() {
    let mut driver = Driver::opened();
    for incarnation in 2..=17 {
        driver.call(open("c", incarnation));
    }
    for incarnation in 2..=16 {
        assert_eq!(driver.call_read_only(open("c", incarnation)).summary(), "409 FENCED", "{incarnation}");
    }
    assert_eq!(driver.call_read_only(open("c", 17)).field("epoch"), 17);
    // The coordinator no longer remembers incarnation 1, so it treats that as a new owner.
    assert_eq!(driver.call(open("c", 1)).field("epoch"), 18);
}

#[test]
fn open_aborts_older_open_transactions_but_not_prepared_or_decided_ones() {
    let mut driver = Driver::opened();
    for n in [1, 2, 3, 4] {
        driver.call(begin("c", n, &json!({"epoch": 1, "participants": ["p"]})));
    }
    driver.call(prepare("c", 2, &json!({"epoch": 1, "payload": "eA=="})));
    driver.call(commit("c", 3, &json!({"epoch": 1})));
    let response = driver.call(open("c", 2));
    assert_eq!(response.ids("unfinished"), [1, 2, 3, 4]);
    assert_eq!(response.field_of_each("unfinished", "state"), ["ABORTING", "PREPARED", "COMMITTING", "ABORTING"]);
    assert_eq!(response.body["unfinished"][0]["endReason"], "FENCED");
    assert_eq!(response.body["unfinished"][1]["payload"], "eA==");
    assert_eq!(response.field("newestTxnId"), id_text(4));
    assert_eq!(response.field("lastCommitted")["txnId"], id_text(3));
}

#[test]
fn open_aborts_in_id_order_and_reports_timeouts_as_timeouts() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &epoch(1)));
    driver.call(begin("c", 2, &json!({"epoch": 1, "timeoutMs": 10})));
    driver.call(begin("c", 3, &epoch(1)));
    driver.call(prepare("c", 3, &json!({"epoch": 1, "preparedTimeoutMs": 10})));
    driver.call(begin("c", 4, &epoch(1)));
    driver.advance_time(10);
    assert_eq!(driver.call(open("c", 2)).field("unfinished"), json!([]));
    let response = driver.call_read_only(list_outcomes("c"));
    assert_eq!(response.ids("outcomes"), [4, 3, 2, 1], "the transaction that finished last comes first");
    assert_eq!(response.field_of_each("outcomes", "endReason"), ["FENCED", "PREPARED_TIMEOUT", "TIMEOUT", "FENCED"]);
}

#[test]
fn open_returns_the_first_1000_unfinished_transactions_in_id_order() {
    let mut driver = Driver::opened_with(Limits { max_open_per_client: 2000, ..Limits::default() });
    let begins = (1..=1001).rev().map(|n| json!({"op": "begin", "txnId": id_text(n), "epoch": 1}));
    driver.call(batch("c", begins.collect(), ORDERED));
    let response = driver.call(open("c", 1));
    assert_eq!(response.ids("unfinished"), (1..=1000).collect::<Vec<_>>());
}

#[test]
fn open_returns_at_most_one_mebibyte_of_payloads_starting_with_the_last_commit() {
    // This is 64 KiB in base64, so 16 payloads reach the limit.
    let payload = format!("{}AA==", "A".repeat(4 * (65535 / 3)));
    let mut driver = Driver::opened();
    for n in 1..=18 {
        driver.submit(begin("c", n, &epoch(1)));
        driver.submit(prepare("c", n, &json!({"epoch": 1, "payload": payload})));
    }
    driver.submit(commit("c", 18, &json!({})));
    let response = driver.call(open("c", 1));
    assert_eq!(response.body["lastCommitted"]["payload"], payload);
    let has_payload: Vec<bool> =
        response.body["unfinished"].as_array().unwrap().iter().map(|txn| txn.get("payload").is_some()).collect();
    let mut expected = vec![true; 15];
    expected.extend([false, false]);
    assert_eq!(has_payload, expected, "16 payloads of 64 KiB fit, including the last commit's");
    assert_eq!(response.body["unfinished"][14].get("payloadOmitted"), None);
    assert_eq!(response.body["unfinished"][15]["payloadOmitted"], true);
    assert_eq!(driver.call_read_only(get("c", 16)).field("payload"), payload);
}

#[test]
fn max_clients_does_not_count_tombstones() {
    let mut driver = Driver::new(Limits { max_clients: 2, ..Limits::default() });
    driver.call(open("a", 1));
    driver.call(open("b", 1));
    let response = driver.call_read_only(open("c", 1));
    assert_eq!((response.summary().as_str(), response.field("retryable")), ("429 TOO_MANY_CLIENTS", json!(true)));
    assert_eq!(driver.call(open("a", 2)).field("epoch"), 2);
    driver.call(forget("a"));
    assert_eq!(driver.call(open("c", 1)).field("epoch"), 1);
    assert_eq!(driver.call_read_only(open("a", 3)).summary(), "429 TOO_MANY_CLIENTS");
}

/// The watermark (`evictedThrough`) is the greatest id whose outcome has been removed. No id up to it can begin again.
#[test]
fn forget_leaves_a_tombstone_with_the_epoch_and_watermark() {
    let mut driver = Driver::opened();
    driver.call(open("c", 2));
    driver.call(begin("c", 1, &epoch(2)));
    driver.call(commit("c", 1, &json!({"epoch": 2, "payload": "eA=="})));
    driver.call(begin("c", 2, &epoch(2)));
    driver.call(abort("c", 2, &epoch(2)));
    let response = driver.call(forget("c"));
    assert_eq!(
        response.body,
        json!({"clientName": "c", "epoch": 2, "owner": null, "forgotten": true, "lastCommitted": null,
               "counts": {"OPEN": 0, "PREPARED": 0, "COMMITTING": 0, "COMMITTED": 0, "ABORTING": 0, "ABORTED": 0}})
    );
    assert_eq!(driver.synced.len(), 2, "only the tombstone and the audit record remain");
    assert_eq!(driver.call_read_only(forget("c")).body, response.body, "a retry gets the same response");
    let response = driver.call_read_only(list_outcomes("c"));
    assert_eq!((response.field("outcomes"), response.field("lastCommitted")), (json!([]), Value::Null));
    assert_eq!(response.field("evictedThrough"), id_text(2));
    driver.restart();
    assert_eq!(driver.call_read_only(begin("c", 3, &epoch(2))).summary(), "404 CLIENT_NOT_FOUND");
    assert_eq!(driver.call_read_only(begin("c", 1, &epoch(2))).summary(), "404 CLIENT_NOT_FOUND");
}

#[test]
fn reopened_client_continues_from_its_tombstones_epoch_and_watermark() {
    let mut driver = Driver::opened();
    driver.call(open("c", 2));
    driver.call(begin("c", 5, &epoch(2)));
    driver.call(commit("c", 5, &epoch(2)));
    driver.call(forget("c"));
    assert_eq!(driver.call_read_only(open("c", 1)).summary(), "409 FENCED", "the tombstone remembers the incarnations");
    let response = driver.call(open("c", 3));
    assert_eq!(response.field("epoch"), 3);
    assert_eq!((response.field("previousEpoch"), response.field("lastCommitted")), (json!(2), Value::Null));
    assert_eq!(
        (response.field("evictedThrough"), response.field("newestTxnId")),
        (json!(id_text(5)), json!(id_text(5)))
    );
    assert_eq!(driver.call_read_only(begin("c", 5, &epoch(3))).summary(), "410 TXN_ID_TOO_OLD");
    assert_eq!(driver.call(begin("c", 6, &epoch(3))).summary(), "201 OPEN");
}

#[test]
fn last_owner_of_a_forgotten_client_keeps_its_epoch_when_it_retries_open() {
    let mut driver = Driver::opened();
    driver.call(forget("c"));
    assert_eq!(driver.call(open("c", 1)).field("epoch"), 1);
    assert_eq!(driver.call_read_only(open("c", 1)).field("epoch"), 1);
    let response = driver.call_read_only(list_clients(None, Page::default()));
    assert_eq!(
        (&response.body["items"][0]["forgotten"], &response.body["items"][0]["owner"]),
        (&json!(false), &json!("owner-1"))
    );
    assert_eq!(driver.call(begin("c", 1, &epoch(1))).summary(), "201 OPEN");
}

#[test]
fn forget_is_rejected_while_a_transaction_is_unfinished() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &json!({"epoch": 1, "participants": ["p"]})));
    assert_eq!(driver.call_read_only(forget("c")).summary(), "409 CLIENT_BUSY");
    driver.call(prepare("c", 1, &epoch(1)));
    assert_eq!(driver.call_read_only(forget("c")).summary(), "409 CLIENT_BUSY");
    driver.call(commit("c", 1, &json!({})));
    assert_eq!(driver.call_read_only(forget("c")).summary(), "409 CLIENT_BUSY");
    driver.call(ack("c", 1, "p", Committed));
    assert_eq!(driver.call(forget("c")).field("forgotten"), true);
    assert_eq!(driver.call_read_only(forget("x")).summary(), "404 CLIENT_NOT_FOUND");
}

#[test]
fn timed_out_transaction_does_not_block_forget() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &json!({"epoch": 1, "timeoutMs": 10})));
    driver.advance_time(10);
    assert_eq!(driver.call(forget("c")).field("forgotten"), true);
    assert_eq!(driver.call_read_only(get("c", 1)).summary(), "410 OUTCOME_EXPIRED");
}

#[test]
fn newest_id_never_decreases() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 9, &epoch(1)));
    driver.call(abort("c", 9, &epoch(1)));
    driver.call(begin("c", 3, &json!({"epoch": 1, "participants": ["p"]})));
    driver.call(abort("c", 3, &epoch(1)));
    driver.call(ack("c", 3, "p", Aborted));
    let newest = |driver: &mut Driver| driver.call_read_only(open("c", 1)).field("newestTxnId");
    assert_eq!(newest(&mut driver), id_text(9));
    driver.restart();
    assert_eq!(newest(&mut driver), id_text(9));
    driver.advance_time(Limits::default().persist_time_ms);
    // Run the periodic cleanup that removes outcomes by age.
    driver.sweep(Sweep::Expiry);
    assert_eq!(newest(&mut driver), id_text(9));
    driver.restart();
    assert_eq!(newest(&mut driver), id_text(9));
}
