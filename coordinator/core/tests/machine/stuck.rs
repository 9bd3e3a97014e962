//! Tests two listings for operators. `GET /v1/stuck` lists unfinished transactions, longest waiting first, with their
//! owner and the operator's choices. `GET /v1/participants` lists the parties that must acknowledge decisions.
//!
//! A `Driver` (`support/mod.rs`) runs the coordinator's state machine with a manual clock and a disk in memory.
//! `Driver::opened()` starts with one client, `c`, at epoch 1. A client is a named writer, like Kafka's transactional
//! id, and `begin("c", 1, ..)` begins its transaction 1. `call` runs a request and makes its changes durable.
//! `call_read_only` asserts that the request changes no stored data.
//!
//! `page(1, token)` requests one item, starting after the page that returned `token`.

use ratified_core::{Page, Request, StuckFilter};
use ratified_protocol::{
    NameSet,
    Outcome::{Aborted, Committed},
};
use serde_json::{Value, json};

use crate::support::{
    Driver, WireResponse, abort, ack, begin, commit, epoch, keep_alive, open, page, poll_decisions, prepare, reinstate,
    resolve, retire,
};

/// Builds a request for the transactions that have waited at least `older_than_ms`, of the clients whose names start
/// with `prefix`.
fn list_stuck(older_than_ms: u64, prefix: &str, page: Page) -> Request {
    let client_prefix = prefix.to_owned();
    Request::Stuck { filter: StuckFilter { older_than_ms, client_prefix }, visible: NameSet::all(), page }
}

fn list_participants(prefix: &str, page: Page) -> Request {
    Request::Participants { prefix: prefix.to_owned(), visible: NameSet::all(), page }
}

/// Restricts a listing to a caller that may read only the names that match `patterns`.
fn with_permissions(patterns: &[&str], mut request: Request) -> Request {
    let names = patterns.iter().map(|pattern| pattern.parse().unwrap()).collect();
    match &mut request {
        Request::Stuck { visible, .. } | Request::Participants { visible, .. } => *visible = names,
        other => panic!("{other:?} is not a listing"),
    }
    request
}

fn items(response: &WireResponse) -> Vec<Value> {
    response.body["items"].as_array().unwrap().clone()
}

/// Returns each stuck transaction as `<client> <transaction number> <ms waited> <what it waits for>`.
///
/// An OPEN transaction waits for its `JOB`, a PREPARED one for `JOB_COMMIT`, and a decided one for `ACKS`.
fn item_summaries(response: &WireResponse) -> Vec<String> {
    let line = |item: &Value| {
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let txn = &item["txn"];
        let waits_for = text(&item["waitsFor"]["kind"]);
        let txn_id = text(&txn["txnId"]);
        // Strip the prefix that all test ids share, `00000000-0000-7000-8000-`, and the number's leading zeros.
        let number = txn_id.trim_start_matches(['0', '-', '7', '8']);
        format!("{} {number} {} {waits_for}", text(&txn["clientName"]), item["sinceMs"])
    };
    items(response).iter().map(line).collect()
}

/// Builds this state, and advances the clock to 1000:
///
/// - Client `a` has transaction 1, OPEN since 500.
/// - Client `b` has transaction 2, PREPARED since 300.
/// - Client `b` has transaction 3, COMMITTING since 400. Of its participants `p`, `q` and `r`, only `q` has
///   acknowledged.
fn with_unfinished_txns() -> Driver {
    let mut driver = Driver::new(ratified_core::Limits::default());
    driver.call(open("a", 1));
    driver.call(open("b", 1));
    driver.call(begin("b", 2, &epoch(1)));
    driver.call(begin("b", 3, &json!({"epoch": 1, "participants": ["p", "q", "r"]})));
    driver.advance_time(300);
    driver.call(prepare("b", 2, &json!({"epoch": 1, "checkpointId": 42, "payload": "AAAA"})));
    driver.advance_time(100);
    driver.call(commit("b", 3, &epoch(1)));
    driver.call(ack("b", 3, "q", Committed));
    driver.advance_time(100);
    driver.call(begin("a", 1, &epoch(1)));
    driver.advance_time(500);
    driver
}

#[test]
fn longest_waiting_transactions_come_first() {
    let mut driver = with_unfinished_txns();
    let all = ["b 2 700 JOB_COMMIT", "b 3 600 ACKS", "a 1 500 JOB"];
    assert_eq!(item_summaries(&driver.call_read_only(list_stuck(0, "", Page::default()))), all);
    assert_eq!(item_summaries(&driver.call_read_only(list_stuck(600, "", Page::default()))), all[..2]);
    assert_eq!(item_summaries(&driver.call_read_only(list_stuck(601, "", Page::default()))), all[..1]);
    assert_eq!(item_summaries(&driver.call_read_only(list_stuck(0, "a", Page::default()))), all[2..]);
    let mut token = None;
    for (index, expected) in all.iter().enumerate() {
        let response = driver.call_read_only(list_stuck(0, "", page(1, token.as_deref())));
        assert_eq!(item_summaries(&response), [*expected]);
        token = response.field("nextPageToken").as_str().map(str::to_owned);
        assert_eq!(token.is_some(), index < 2);
    }
    assert_eq!(driver.call_read_only(list_stuck(0, "", page(1, Some("x")))).summary(), "400 INVALID_ARGUMENT");
}

#[test]
fn item_shows_the_owner_the_awaited_event_and_the_operators_choices() {
    let mut driver = with_unfinished_txns();
    let all = items(&driver.call_read_only(list_stuck(0, "", Page::default())));
    // The request builder `open` supplies the owner name and address. The owner last sent a request at time 400, which
    // is 600 ms ago.
    let prepared = &all[0];
    assert_eq!(
        (&prepared["owner"], &prepared["openedBy"], &prepared["clientSeenMs"]),
        (&json!("owner-1"), &json!("10.0.0.7"), &json!(600))
    );
    assert_eq!((&prepared["txn"]["payloadOmitted"], prepared["txn"].get("payload")), (&json!(true), None));
    assert_eq!(
        prepared["choices"],
        json!([
            {"choice": "START_JOB",
             "means": "on restart the job finishes the transaction; nothing is lost or duplicated"},
            {"choice": "COMMIT",
             "means": "its data becomes visible once the commit is applied by the job, which must be running"},
            {"choice": "ABORT", "means": "its staged data is discarded when its sink next runs; a job restored from \
                checkpoint 42 fails because it needs that data"},
        ])
    );
    assert_eq!(all[1]["waitsFor"], json!({"kind": "ACKS", "participants": ["p", "r"]}));
    let choices = |item: &Value| {
        let choices = item["choices"].as_array().unwrap().iter();
        choices.map(|choice| choice["choice"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(choices(&all[1]), ["START_JOB", "RETIRE"]);
    assert_eq!(choices(&all[2]), ["START_JOB", "ABORT"]);
}

#[test]
fn last_seen_time_follows_the_current_owner_and_is_cleared_by_a_restart() {
    let mut driver = with_unfinished_txns();
    let ms_since_seen = |driver: &mut Driver| {
        items(&driver.call_read_only(list_stuck(0, "a", Page::default())))[0]["clientSeenMs"].clone()
    };
    assert_eq!(ms_since_seen(&mut driver), 500);
    driver.call_read_only(keep_alive("a", 1, &epoch(1)));
    assert_eq!(ms_since_seen(&mut driver), 0);
    driver.advance_time(5);
    driver.call_read_only(keep_alive("a", 1, &epoch(9)));
    assert_eq!(ms_since_seen(&mut driver), 5, "a request with the wrong epoch does not count");
    driver.restart();
    assert_eq!(ms_since_seen(&mut driver), Value::Null);
    assert_eq!(items(&driver.call_read_only(list_stuck(0, "a", Page::default())))[0]["openedBy"], "10.0.0.7");
}

#[test]
fn timed_out_transaction_is_not_stuck() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &json!({"epoch": 1, "timeoutMs": 100})));
    driver.advance_time(100);
    assert_eq!(item_summaries(&driver.call(list_stuck(0, "", Page::default()))), [""; 0]);
}

#[test]
fn participants_are_listed_with_their_pending_acks() {
    let mut driver = with_unfinished_txns();
    driver.call_read_only(poll_decisions("r", None));
    driver.call_read_only(poll_decisions("idle", None));
    // An operator retires two participants, so that no transaction waits for them, and then allows one of them again.
    driver.call(retire("gone"));
    driver.call(retire("back"));
    driver.call(reinstate("back"));
    driver.advance_time(50);
    let response = driver.call_read_only(list_participants("", Page::default()));
    assert_eq!(response.field_of_each("items", "name"), ["back", "gone", "idle", "p", "q", "r"]);
    let all = items(&response);
    assert_eq!(
        all[5],
        json!({
            "name": "r", "retired": false, "reason": null, "transactions": 1, "pendingAcks": 1,
            "oldestPendingMs": 650, "lastPollMs": 50,
        })
    );
    assert_eq!((&all[4]["pendingAcks"], &all[4]["transactions"]), (&json!(0), &json!(1)), "q has acknowledged");
    assert_eq!(
        (&all[1]["retired"], &all[1]["reason"], &all[1]["lastPollMs"]),
        (&json!(true), &json!("gone"), &json!(null))
    );
    let first = driver.call_read_only(list_participants("", page(4, None)));
    assert_eq!(first.field("nextPageToken"), "p");
    assert_eq!(
        driver.call_read_only(list_participants("", page(4, Some("p")))).field_of_each("items", "name"),
        ["q", "r"]
    );
    assert_eq!(driver.call_read_only(list_participants("g", Page::default())).field_of_each("items", "name"), ["gone"]);
}

#[test]
fn listings_are_filtered_by_permission_and_report_the_filter() {
    let mut driver = with_unfinished_txns();
    let response = driver.call_read_only(with_permissions(&["a", "c.*"], list_stuck(0, "", Page::default())));
    assert_eq!(
        (item_summaries(&response), response.field("visible")),
        (vec!["a 1 500 JOB".to_owned()], json!(["a", "c.*"]))
    );
    let response = driver.call_read_only(with_permissions(&["a"], list_stuck(0, "b", Page::default())));
    assert_eq!((item_summaries(&response), response.field("visible")), (vec![], json!(["a"])));
    assert_eq!(
        driver.call_read_only(with_permissions(&["b.*", "*"], list_stuck(0, "b", Page::default()))).field("visible"),
        Value::Null
    );

    let mut listed = Vec::new();
    let mut token = None;
    loop {
        let response =
            driver.call_read_only(with_permissions(&["p", "r", "z"], list_participants("", page(1, token.as_deref()))));
        assert_eq!(response.field("visible"), json!(["p", "r", "z"]));
        listed.extend(response.field_of_each("items", "name"));
        token = response.field("nextPageToken").as_str().map(str::to_owned);
        if token.is_none() {
            break;
        }
    }
    assert_eq!(listed, ["p", "r"], "q is hidden");
}

#[test]
fn page_tokens_never_reveal_a_hidden_client() {
    let mut driver = Driver::new(ratified_core::Limits::default());
    // The caller may not read `b.*`. Those transactions sort between the visible ones, both by name and by time.
    for name in ["a.1", "b.1", "b.2", "c.1"] {
        driver.call(open(name, 1));
        driver.call(begin(name, 1, &epoch(1)));
    }
    driver.advance_time(1);
    driver.call(open("b.3", 1));
    driver.call(begin("b.3", 1, &epoch(1)));
    driver.advance_time(1);
    driver.call(begin("a.1", 2, &epoch(1)));
    let mut listed = Vec::new();
    let mut token = None;
    loop {
        let response =
            driver.call_read_only(with_permissions(&["a.*", "c.*"], list_stuck(0, "", page(1, token.as_deref()))));
        assert!(!response.body.to_string().contains("b."), "{}", response.body);
        listed.extend(item_summaries(&response));
        token = response.field("nextPageToken").as_str().map(str::to_owned);
        if token.is_none() {
            break;
        }
    }
    assert_eq!(listed, ["a.1 1 2 JOB", "c.1 1 2 JOB", "a.1 2 0 JOB"]);
    // A scan that reaches its limit among hidden clients returns a token like these: `<since>,<first name to
    // consider>`.
    // The second token starts at time 1 with the name `0`, which sorts before every name here.
    for (token, next) in [("0,c.", "c.1 1 2 JOB"), ("1,0", "a.1 2 0 JOB")] {
        assert_eq!(
            item_summaries(
                &driver.call_read_only(with_permissions(&["a.*", "c.*"], list_stuck(0, "", page(1, Some(token)))))
            ),
            [next]
        );
    }
}

#[test]
fn poll_times_are_kept_for_the_last_10000_participants() {
    let mut driver = Driver::opened();
    for n in 0..10_001 {
        driver.submit(poll_decisions(&format!("p{n:05}"), None));
        driver.advance_time(1);
    }
    let response = driver.call_read_only(list_participants("p0000", page(1, None)));
    assert_eq!(response.field_of_each("items", "name"), ["p00001"]);
}

/// An abort, or an operator's decision (`resolve`), does not reset the time that the transaction has waited.
#[test]
fn decided_transaction_stays_stuck_until_it_is_acknowledged() {
    for (decision, outcome) in [
        (resolve("c", 1, "ABORT"), Aborted),
        (abort("c", 1, &epoch(1)), Aborted),
        (resolve("c", 1, "COMMIT"), Committed),
    ] {
        let mut driver = Driver::opened();
        driver.call(begin("c", 1, &json!({"epoch": 1, "participants": ["p"]})));
        driver.call(prepare("c", 1, &epoch(1)));
        driver.advance_time(90_000);
        driver.call(decision);
        let listed =
            |driver: &mut Driver| item_summaries(&driver.call_read_only(list_stuck(60_000, "", Page::default())));
        assert_eq!(listed(&mut driver), ["c 1 90000 ACKS"]);
        driver.restart();
        assert_eq!(listed(&mut driver), ["c 1 90000 ACKS"]);
        driver.call(ack("c", 1, "p", outcome));
        assert_eq!(listed(&mut driver), [""; 0]);
    }
}
