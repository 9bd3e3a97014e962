//! Tests batch requests, which run many operations of one client, or of several clients, in one atomic write.
//!
//! A `Driver` (`support/mod.rs`) runs the coordinator's state machine with a manual clock and a disk in memory.
//! `Driver::opened()` starts with one client, `c`, at epoch 1. A client is a named writer, like Kafka's transactional
//! id, and `begin("c", 1, ..)` begins its transaction 1. `call` runs a request and makes its changes durable.
//! `call_read_only` asserts that the request changes no stored data.
//!
//! Some tests take the stages of `call` one by one: `submit` runs the request in memory, `seal` ends the batch of
//! writes, and `sync` makes that batch durable. `take_response` returns `None` until the response has been sent.
//!
//! The tests compare each operation's result in one line: its HTTP status, and then its error code or its transaction's
//! state. In `200 COMMITTED CLIENT replayed preserved`, the client requested the decision, the request is a repeat, and
//! the transaction has finished so that only its outcome is retained.

use ratified_core::Write;
use serde_json::{Value, json};

use crate::support::{Driver, batch, begin, epoch, get, id_text, multi_client_batch, open, wire_response::txn_summary};

/// Makes a `batch` request stop at its first failed operation.
const ORDERED: bool = true;
/// Makes a `batch` request continue after a failed operation.
const UNORDERED: bool = false;

/// Builds the operation `name` on transaction `n`, with the fields of `extra`.
fn op(name: &str, n: u64, extra: &Value) -> Value {
    let mut item = json!({"op": name, "txnId": id_text(n)});
    item.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
    item
}

/// Returns each result of a batch in one line, such as `201 OPEN` or `409 FENCED`.
fn results(body: &Value) -> Vec<String> {
    let summarize = |result: &Value| {
        let details = match result.get("txn") {
            Some(txn) => txn_summary(txn),
            None => result["problem"]["code"].as_str().unwrap().to_owned(),
        };
        format!("{} {details}", result["status"])
    };
    body["results"].as_array().unwrap().iter().map(summarize).collect()
}

#[test]
fn operations_see_earlier_ones_and_share_one_write() {
    let mut driver = Driver::opened();
    let ticket = driver.submit(batch(
        "c",
        vec![
            op("begin", 1, &json!({"epoch": 1, "participants": ["p"]})),
            op("prepare", 1, &json!({"epoch": 1, "checkpointId": 4})),
            op("commit", 1, &json!({})),
            op("ack", 1, &json!({"participant": "p", "outcome": "COMMITTED"})),
            op("get", 1, &json!({})),
            op("begin", 2, &epoch(1)),
            op("abort", 2, &epoch(1)),
        ],
        ORDERED,
    ));
    assert_eq!(driver.take_response(ticket), None, "the response waits for the sync");
    // The revision counts the requests that changed stored data. The initial `open` was the first.
    assert_eq!(driver.machine.revision().0, 2, "the whole batch takes one revision");
    let writes = driver.seal();
    assert!(
        writes.iter().all(|write| matches!(write, Write::Put(_))),
        "a record that the batch both creates and removes needs no delete: {writes:?}"
    );
    assert_eq!(writes.len(), 3, "the client and two outcomes");
    driver.sync();
    let response = driver.take_response(ticket).unwrap();
    assert_eq!(
        results(&response.body),
        [
            "201 OPEN",
            "200 PREPARED",
            "202 COMMITTING CLIENT",
            "200 COMMITTED CLIENT preserved",
            "200 COMMITTED CLIENT preserved",
            "201 OPEN",
            "200 ABORTED CLIENT preserved",
        ]
    );
    assert_eq!(response.field("stoppedAt"), Value::Null);
}

/// Returns six operations, of which only the first and the last are valid.
fn partly_invalid_operations() -> Vec<Value> {
    vec![
        op("begin", 1, &epoch(1)),
        // The faults are: an epoch that was never issued, an unknown operation, a wrong JSON type, and a zero timeout.
        op("begin", 2, &epoch(9)),
        op("fly", 3, &json!({})),
        json!("not an object"),
        op("begin", 4, &json!({"timeoutMs": 0})),
        op("begin", 5, &epoch(1)),
    ]
}

#[test]
fn ordered_batch_stops_at_the_first_failure() {
    let mut driver = Driver::opened();
    let response = driver.call(batch("c", partly_invalid_operations(), ORDERED));
    assert_eq!(results(&response.body), ["201 OPEN", "409 EPOCH_UNKNOWN"]);
    assert_eq!(response.field("stoppedAt"), 1);
    assert_eq!(driver.call_read_only(get("c", 1)).summary(), "200 OPEN", "earlier operations are not rolled back");
    assert_eq!(driver.call_read_only(get("c", 5)).summary(), "404 TXN_NOT_FOUND");
    // This batch starts with the unknown operation.
    let response = driver.call_read_only(batch("c", partly_invalid_operations().split_off(2), ORDERED));
    assert_eq!(
        (results(&response.body), response.field("stoppedAt")),
        (vec!["400 INVALID_ARGUMENT".to_owned()], json!(0))
    );
}

#[test]
fn unordered_batch_continues_after_a_failure() {
    let mut driver = Driver::opened();
    let response = driver.call(batch("c", partly_invalid_operations(), UNORDERED));
    assert_eq!(
        results(&response.body),
        [
            "201 OPEN",
            "409 EPOCH_UNKNOWN",
            "400 INVALID_ARGUMENT",
            "400 INVALID_ARGUMENT",
            "400 INVALID_ARGUMENT",
            "201 OPEN"
        ]
    );
    assert_eq!(response.field("stoppedAt"), Value::Null);
}

#[test]
fn batch_of_an_unknown_client_is_rejected_as_a_whole() {
    let mut driver = Driver::opened();
    assert_eq!(
        driver.call_read_only(batch("x", partly_invalid_operations(), UNORDERED)).summary(),
        "404 CLIENT_NOT_FOUND"
    );
    assert_eq!(driver.call_read_only(batch("c", Vec::new(), ORDERED)).body, json!({"results": [], "stoppedAt": null}));
}

#[test]
fn retried_batch_returns_the_outcome_and_writes_nothing() {
    let mut driver = Driver::opened();
    let items = || vec![op("begin", 1, &epoch(1)), op("commit", 1, &epoch(1))];
    driver.call(batch("c", items(), ORDERED));
    let response = driver.call_read_only(batch("c", items(), ORDERED));
    let replayed = "200 COMMITTED CLIENT replayed preserved";
    assert_eq!(results(&response.body), [replayed, replayed]);
}

#[test]
fn read_only_batch_waits_only_if_it_reads_unsynced_state() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &epoch(1)));
    let ticket = driver.submit(batch("c", vec![op("get", 1, &json!({}))], ORDERED));
    assert!(driver.take_response(ticket).is_some());
    // This batch reads a transaction whose `begin` is not yet synced.
    driver.submit(begin("c", 2, &epoch(1)));
    let ticket = driver.submit(batch("c", vec![op("get", 2, &json!({}))], ORDERED));
    assert_eq!(driver.take_response(ticket), None);
}

#[test]
fn batch_response_includes_at_most_one_mebibyte_of_payloads() {
    // This is 64 KiB in base64, so 16 payloads reach the limit.
    let payload = format!("{}AA==", "A".repeat(4 * (65535 / 3)));
    let mut driver = Driver::opened();
    let mut items = Vec::new();
    for n in 1..=17 {
        items.push(op("begin", n, &epoch(1)));
        items.push(op("prepare", n, &json!({"epoch": 1, "payload": payload})));
    }
    let response = driver.call(batch("c", items, ORDERED));
    // Each transaction has two results, for its `begin` and its `prepare`. Return the second.
    let prepare_result = |n: usize| response.body["results"][n * 2 - 1]["txn"].clone();
    assert_eq!(
        (prepare_result(16)["payload"].is_string(), prepare_result(17)["payloadOmitted"].clone()),
        (true, json!(true))
    );
}

/// Adds the client's name, which each operation of a multi-client batch needs.
fn for_client(client: &str, mut operation: Value) -> Value {
    operation["clientName"] = client.into();
    operation
}

#[test]
fn multi_client_batch_is_one_write_and_operations_fail_independently() {
    let mut driver = Driver::opened();
    assert_eq!(driver.call(open("d", 1)).status, 200);
    let ticket = driver.submit(multi_client_batch(vec![
        for_client("c", op("begin", 1, &epoch(1))),
        for_client("d", op("begin", 1, &epoch(1))),
        // The next six fail: an epoch that was never issued, an unknown client, no client name, a wrong JSON type, an
        // unknown operation, and a transaction that never began.
        for_client("c", op("begin", 2, &epoch(9))),
        for_client("x", op("commit", 1, &json!({}))),
        op("commit", 1, &json!({})),
        json!(7),
        for_client("d", op("fly", 3, &json!({}))),
        for_client("d", op("commit", 9, &epoch(1))),
        for_client("c", op("commit", 1, &epoch(1))),
        for_client("d", op("abort", 1, &epoch(1))),
    ]));
    assert_eq!(driver.take_response(ticket), None, "the response waits for the sync");
    assert_eq!(driver.seal().len(), 3, "the client that committed, and two outcomes");
    driver.sync();
    let response = driver.take_response(ticket).unwrap();
    assert_eq!(
        results(&response.body),
        [
            "201 OPEN",
            "201 OPEN",
            "409 EPOCH_UNKNOWN",
            "404 CLIENT_NOT_FOUND",
            "400 INVALID_ARGUMENT",
            "400 INVALID_ARGUMENT",
            "400 INVALID_ARGUMENT",
            "404 TXN_NOT_FOUND",
            "200 COMMITTED CLIENT preserved",
            "200 ABORTED CLIENT preserved",
        ]
    );
    assert_eq!(response.body.as_object().unwrap().keys().collect::<Vec<_>>(), ["results"]);
    assert_eq!(driver.call_read_only(multi_client_batch(Vec::new())).body, json!({"results": []}));
}
