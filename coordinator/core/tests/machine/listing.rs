//! Tests the listings of clients and transactions: their filters, their paging, and the caller's permissions.
//!
//! A `Driver` (`support/mod.rs`) runs the coordinator's state machine with a manual clock and a disk in memory.
//! `Driver::opened()` starts with one client, `c`, at epoch 1. A client is a named writer, like Kafka's transactional
//! id, and `begin("c", 1, ..)` begins its transaction 1. `call` runs a request and makes its changes durable.
//! `call_read_only` asserts that the request changes no stored data.
//!
//! `page(4, token)` requests 4 items, starting after the page that returned `token`.

use ratified_core::{ClientNames, Input, Limits, Page, Request, Sweep, TxnFilter};
use ratified_protocol::{NamePattern, NameSet, TxnState};
use serde_json::{Value, json};

use crate::support::{
    Driver, WireResponse, abort, batch, begin, client, commit, epoch, forget, get, id_text, list_clients,
    list_sink_clients, list_txns, open, page, prepare,
};

/// Makes a `batch` request stop at its first failed operation.
const ORDERED: bool = true;

fn in_state(state: TxnState) -> TxnFilter {
    TxnFilter { state: Some(state), ..TxnFilter::default() }
}

fn next_page_token(response: &WireResponse) -> Option<String> {
    response.body.get("nextPageToken").map(|token| token.as_str().unwrap().to_owned())
}

/// Returns the client name and the transaction number of each listed item.
fn keys(response: &WireResponse) -> Vec<(String, u64)> {
    response.field_of_each("items", "clientName").into_iter().zip(response.ids("items")).collect()
}

fn key(name: &str, n: u64) -> (String, u64) {
    (name.to_owned(), n)
}

/// Builds clients `a1`, `a2` and `b`, each with transaction 1 OPEN, 2 PREPARED, 3 COMMITTED, 4 ABORTED and 5
/// COMMITTING.
fn three_clients() -> Driver {
    let mut driver = Driver::new(Limits::default());
    for name in ["b", "a2", "a1"] {
        driver.call(open(name, 1));
        for n in 1..=4 {
            driver.call(begin(name, n, &epoch(1)));
        }
        driver.call(begin(name, 5, &json!({"epoch": 1, "participants": ["p"]})));
        driver.call(prepare(name, 2, &epoch(1)));
        driver.call(commit(name, 3, &json!({"epoch": 1, "payload": "eA=="})));
        driver.call(abort(name, 4, &epoch(1)));
        driver.call(commit(name, 5, &epoch(1)));
    }
    driver
}

#[test]
fn unfinished_transactions_are_listed_by_client_and_id() {
    let mut driver = three_clients();
    let response = driver.call_read_only(list_txns(TxnFilter::default(), Page::default()));
    let expected: Vec<_> = ["a1", "a2", "b"].iter().flat_map(|name| [1, 2, 5].map(|n| key(name, n))).collect();
    assert_eq!(keys(&response), expected);
    assert_eq!(next_page_token(&response), None);
}

#[test]
fn state_filter_selects_unfinished_transactions_or_retained_outcomes() {
    let mut driver = three_clients();
    for (wanted, n) in [
        (TxnState::Open, 1),
        (TxnState::Prepared, 2),
        (TxnState::Committed, 3),
        (TxnState::Aborted, 4),
        (TxnState::Committing, 5),
    ] {
        let response = driver.call_read_only(list_txns(in_state(wanted), Page::default()));
        assert_eq!(keys(&response), [key("a1", n), key("a2", n), key("b", n)], "{wanted}");
        assert!(response.field_of_each("items", "state").iter().all(|state| state == wanted.as_str()));
    }
    assert_eq!(keys(&driver.call_read_only(list_txns(in_state(TxnState::Aborting), Page::default()))), []);
}

#[test]
fn client_and_prefix_filters_must_both_match() {
    let mut driver = three_clients();
    let filter_by = |name: Option<&str>, prefix: Option<&str>, state| TxnFilter {
        client: name.map(client),
        client_prefix: prefix.map(str::to_owned),
        state,
        ..TxnFilter::default()
    };
    let mut count = |filter: TxnFilter| keys(&driver.call_read_only(list_txns(filter, Page::default()))).len();
    // The arguments are the exact client name, a name prefix and a state. Each client has 3 unfinished transactions.
    assert_eq!(count(filter_by(Some("a1"), None, None)), 3);
    assert_eq!(count(filter_by(None, Some("a"), None)), 6);
    assert_eq!(count(filter_by(None, Some("a"), Some(TxnState::Committed))), 2);
    assert_eq!(count(filter_by(None, Some("c"), None)), 0);
    assert_eq!(count(filter_by(Some("a1"), Some("a"), None)), 3);
    assert_eq!(count(filter_by(Some("a1"), Some("b"), None)), 0);
    assert_eq!(count(filter_by(Some("nobody"), None, None)), 0);
}

#[test]
fn age_filter_counts_from_begin_if_unfinished_and_from_the_end_if_finished() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &epoch(1)));
    driver.advance_time(10);
    driver.call(begin("c", 2, &epoch(1)));
    driver.call(begin("c", 3, &epoch(1)));
    driver.call(abort("c", 3, &epoch(1)));
    driver.advance_time(10);
    let older_than = |ms, state| TxnFilter { older_than_ms: Some(ms), state, ..TxnFilter::default() };
    let mut listed = |filter| driver.call_read_only(list_txns(filter, Page::default())).ids("items");
    assert_eq!(listed(older_than(10, None)), [1, 2]);
    assert_eq!(listed(older_than(11, None)), [1]);
    assert_eq!(listed(older_than(20, None)), [1]);
    assert_eq!(listed(older_than(21, None)), [] as [u64; 0]);
    assert_eq!(listed(older_than(10, Some(TxnState::Aborted))), [3]);
    assert_eq!(listed(older_than(11, Some(TxnState::Aborted))), [] as [u64; 0]);
}

#[test]
fn page_tokens_stay_valid_while_transactions_begin_and_finish() {
    let mut driver = three_clients();
    let first = driver.call_read_only(list_txns(TxnFilter::default(), page(4, None)));
    assert_eq!(keys(&first), [key("a1", 1), key("a1", 2), key("a1", 5), key("a2", 1)]);
    // Despite these changes, no transaction may be listed twice, and none that exists throughout may be skipped.
    driver.call(begin("a1", 6, &epoch(1)));
    driver.call(begin("a2", 6, &epoch(1)));
    driver.call(abort("a2", 1, &epoch(1)));
    let second = driver.call_read_only(list_txns(TxnFilter::default(), page(4, next_page_token(&first).as_deref())));
    assert_eq!(keys(&second), [key("a2", 2), key("a2", 5), key("a2", 6), key("b", 1)]);
    let third = driver.call_read_only(list_txns(TxnFilter::default(), page(4, next_page_token(&second).as_deref())));
    assert_eq!((keys(&third), next_page_token(&third)), (vec![key("b", 2), key("b", 5)], None));
}

#[test]
fn page_that_ends_with_the_last_item_has_no_token() {
    let mut driver = three_clients();
    let response = driver.call_read_only(list_txns(TxnFilter::default(), page(9, None)));
    assert_eq!((keys(&response).len(), next_page_token(&response)), (9, None));
    let response = driver.call_read_only(list_txns(TxnFilter::default(), page(8, None)));
    assert!(next_page_token(&response).is_some());
    let response = driver.call_read_only(list_clients(None, page(3, None)));
    assert_eq!((response.field_of_each("items", "clientName").len(), next_page_token(&response)), (3, None));
}

#[test]
fn page_size_defaults_to_50_and_is_clamped() {
    let mut driver = Driver::opened_with(Limits { max_open_per_client: 2000, ..Limits::default() });
    let begins = (1..=1001).map(|n| json!({"op": "begin", "txnId": id_text(n), "epoch": 1}));
    driver.call(batch("c", begins.collect(), ORDERED));
    let mut count_and_has_more = |size: Option<u64>| {
        let response = driver.call_read_only(list_txns(TxnFilter::default(), Page { size, token: None }));
        (response.ids("items").len(), next_page_token(&response).is_some())
    };
    assert_eq!(count_and_has_more(None), (50, true));
    assert_eq!(count_and_has_more(Some(0)), (1, true));
    assert_eq!(count_and_has_more(Some(1000)), (1000, true));
    assert_eq!(count_and_has_more(Some(u64::MAX)), (1000, true));
}

#[test]
fn invalid_page_token_is_rejected() {
    let mut driver = three_clients();
    // A valid token is `<client name>,<transaction id>`.
    for token in ["", "x", "a1", "a1,", &format!("a/1,{}", id_text(1)), "a1,1"] {
        let response = driver.call_read_only(list_txns(TxnFilter::default(), page(4, Some(token))));
        assert_eq!(response.summary(), "400 INVALID_ARGUMENT", "{token:?}");
    }
    let filter = TxnFilter { client: Some(client("b")), ..TxnFilter::default() };
    let response = driver.call_read_only(list_txns(filter, page(4, Some(&format!("a1,{}", id_text(1))))));
    assert_eq!(response.summary(), "400 INVALID_ARGUMENT", "the token belongs to a different filter");
    assert_eq!(driver.call_read_only(list_clients(None, page(4, Some("/")))).summary(), "400 INVALID_ARGUMENT");
}

#[test]
fn transaction_scan_stops_after_5000_entries_and_returns_a_token() {
    let mut driver = Driver::opened_with(Limits { max_open_per_client: 6000, ..Limits::default() });
    let begins = (1..=5001).map(|n| json!({"op": "begin", "txnId": id_text(n), "epoch": 1}));
    driver.call(batch("c", begins.collect(), ORDERED));
    driver.call(prepare("c", 5001, &epoch(1)));
    let first = driver.call_read_only(list_txns(in_state(TxnState::Prepared), page(10, None)));
    assert_eq!(first.ids("items"), [] as [u64; 0]);
    let second =
        driver.call_read_only(list_txns(in_state(TxnState::Prepared), page(10, next_page_token(&first).as_deref())));
    assert_eq!((second.ids("items"), next_page_token(&second)), (vec![5001], None));
}

#[test]
fn listing_aborts_timed_out_transactions_before_it_reports_them() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &json!({"epoch": 1, "timeoutMs": 10, "participants": ["p"]})));
    driver.call(begin("c", 2, &json!({"epoch": 1, "timeoutMs": 10})));
    driver.advance_time(10);
    // `submit` runs the request in memory only. `seal` and `sync` then make its writes durable.
    let ticket = driver.submit(list_txns(TxnFilter::default(), Page::default()));
    assert_eq!(driver.take_response(ticket), None, "the response waits until the aborts are synced");
    driver.seal();
    driver.sync();
    let response = driver.take_response(ticket).unwrap();
    assert_eq!(
        (response.ids("items"), response.field_of_each("items", "state")),
        (vec![1], vec!["ABORTING".to_owned()])
    );
    // The summary is the status, the state and what decided it. `preserved` means that only the outcome is retained.
    assert_eq!(driver.call_read_only(get("c", 2)).summary(), "200 ABORTED TIMEOUT preserved");
}

#[test]
fn only_the_last_commit_is_listed_with_its_payload() {
    let mut driver = Driver::opened();
    for n in [1, 2] {
        driver.call(begin("c", n, &epoch(1)));
        driver.call(commit("c", n, &json!({"epoch": 1, "payload": "eA=="})));
    }
    let response = driver.call_read_only(list_txns(in_state(TxnState::Committed), Page::default()));
    assert_eq!(response.body["items"][0].get("payload"), None, "the next commit removed this payload");
    assert_eq!(response.body["items"][1]["payload"], "eA==");
}

#[test]
fn clients_are_listed_by_name_with_their_counts() {
    let mut driver = three_clients();
    let response = driver.call_read_only(list_clients(Some("a2"), Page::default()));
    assert_eq!(
        response.body,
        json!({"items": [{
            "clientName": "a2", "epoch": 1, "owner": "owner-1", "forgotten": false,
            "lastCommitted": {"txnId": id_text(5), "checkpointId": null, "endTime": "1970-01-01T00:00:00.000Z",
                              "endReason": "CLIENT"},
            "counts": {"OPEN": 1, "PREPARED": 1, "COMMITTING": 1, "COMMITTED": 1, "ABORTING": 0, "ABORTED": 1}
        }]})
    );
    assert_eq!(
        driver.call_read_only(list_clients(None, Page::default())).field_of_each("items", "clientName"),
        ["a1", "a2", "b"]
    );
    assert_eq!(
        driver.call_read_only(list_clients(Some("a"), Page::default())).field_of_each("items", "clientName"),
        ["a1", "a2"]
    );
    let first = driver.call_read_only(list_clients(None, page(2, None)));
    assert_eq!(first.field_of_each("items", "clientName"), ["a1", "a2"]);
    driver.call(open("a3", 1));
    let second = driver.call_read_only(list_clients(None, page(2, next_page_token(&first).as_deref())));
    assert_eq!(
        (second.field_of_each("items", "clientName"), next_page_token(&second)),
        (vec!["a3".to_owned(), "b".to_owned()], None)
    );
}

#[test]
fn token_before_the_prefix_resumes_at_the_first_matching_name() {
    let mut driver = three_clients();
    let response = driver.call_read_only(list_clients(Some("b"), page(4, Some("a1"))));
    assert_eq!(
        (response.field_of_each("items", "clientName"), next_page_token(&response)),
        (vec!["b".to_owned()], None)
    );
}

#[test]
fn sink_filter_selects_clients_named_sink_dot_number() {
    let mut driver = Driver::opened_with(Limits { max_clients: 10_000, ..Limits::default() });
    // A sink that runs in parallel has one client per subtask, named `<sink>.<digits>`.
    for name in ["s", "s.0", "s.12", "s.x", "s.1x", "s.0.3", "sx.1", "s-0", "t.0"] {
        driver.call(open(name, 1));
    }
    assert_eq!(
        driver.call_read_only(list_sink_clients("s", Page::default())).field_of_each("items", "clientName"),
        ["s.0", "s.12"]
    );
    assert_eq!(
        driver.call_read_only(list_sink_clients("s.0", Page::default())).field_of_each("items", "clientName"),
        ["s.0.3"]
    );
    let first = driver.call_read_only(list_sink_clients("s", page(1, None)));
    assert_eq!(first.field_of_each("items", "clientName"), ["s.0"]);
    let rest = driver.call_read_only(list_sink_clients("s", page(9, next_page_token(&first).as_deref())));
    assert_eq!((rest.field_of_each("items", "clientName"), next_page_token(&rest)), (vec!["s.12".to_owned()], None));
}

#[test]
fn client_scan_stops_after_5000_names_and_returns_a_token() {
    let mut driver = Driver::opened_with(Limits { max_clients: 10_000, ..Limits::default() });
    // These names sort before `s.1`, so the scan must visit them. The `x` keeps them from matching `s.<digits>`.
    for n in 0..5_000 {
        // Bypass the driver, which would check all invariants after each of these steps.
        let input = Input::Request { ticket: driver.next_ticket(), request: open(&format!("s.0x{n}"), 1) };
        driver.machine.step(driver.now(), input, &mut Vec::new());
    }
    driver.call(open("s.1", 1));
    let first = driver.call_read_only(list_sink_clients("s", Page::default()));
    assert_eq!(first.field_of_each("items", "clientName"), [] as [&str; 0]);
    let rest = driver.call_read_only(list_sink_clients("s", page(50, next_page_token(&first).as_deref())));
    assert_eq!((rest.field_of_each("items", "clientName"), next_page_token(&rest)), (vec!["s.1".to_owned()], None));
}

#[test]
fn tombstones_are_listed_as_forgotten() {
    let mut driver = Driver::opened();
    // An operator's `forget` deletes a client's history, and leaves only a tombstone.
    driver.call(forget("c"));
    let response = driver.call_read_only(list_clients(None, Page::default()));
    assert_eq!(
        (response.body["items"][0]["forgotten"].clone(), response.body["items"][0]["owner"].clone()),
        (json!(true), Value::Null)
    );
}

#[test]
fn last_commit_whose_outcome_has_expired_is_not_listed_as_an_outcome() {
    let mut driver = Driver::opened_with(Limits { min_committed_per_client: 0, ..Limits::default() });
    driver.call(begin("c", 1, &epoch(1)));
    driver.call(commit("c", 1, &epoch(1)));
    driver.advance_time(Limits::default().persist_time_ms);
    // Run the periodic cleanup that removes outcomes by age.
    driver.sweep(Sweep::Expiry);
    assert_eq!(
        driver.call_read_only(list_txns(in_state(TxnState::Committed), Page::default())).ids("items"),
        [] as [u64; 0]
    );
    let response = driver.call_read_only(list_clients(None, Page::default()));
    assert_eq!(response.body["items"][0]["lastCommitted"]["txnId"], id_text(1));
    assert_eq!(response.body["items"][0]["counts"]["COMMITTED"], 0);
}

fn name_set(patterns: &[&str]) -> NameSet {
    patterns.iter().map(|pattern| pattern.parse::<NamePattern>().unwrap()).collect()
}

/// Reads a whole listing in pages of two. Returns the client name of each item, and the `visible` field, in which the
/// response reports the permissions that filtered it.
fn list_all_pages(driver: &mut Driver, request: impl Fn(Page) -> Request) -> (Vec<String>, Value) {
    let mut found = Vec::new();
    let mut token = None;
    loop {
        let response = driver.call_read_only(request(page(2, token.as_deref())));
        found.extend(response.field_of_each("items", "clientName"));
        token = next_page_token(&response);
        if token.is_none() {
            return (found, response.body.get("visible").cloned().unwrap_or_default());
        }
    }
}

#[test]
fn listing_is_filtered_by_permission_and_reports_when_items_may_be_hidden() {
    let mut driver = Driver::new(Limits::default());
    for name in ["bills.1", "orders", "orders.1", "orders.2", "orders.x", "orders2", "z"] {
        driver.call(open(name, 1));
        driver.call(begin(name, 1, &epoch(1)));
        driver.call(begin(name, 2, &epoch(1)));
        driver.call(abort(name, 2, &epoch(1)));
    }
    // `ClientNames::WithPrefix(prefix)` selects the names that start with the prefix. `ClientNames::OfSink(sink)`
    // selects the clients of a sink, which are named `<sink>.<digits>`. Each row below has the patterns that the caller
    // may read, the selection, the expected names, and the expected `visible` field.
    let orders: &[&str] = &["orders.*"];
    let all = ClientNames::All;
    let sink = ClientNames::OfSink(client("orders"));
    // `visible` is null if the caller's permissions cover everything that the filter can select.
    for (patterns, selection, expected_names, expected_visible) in [
        (orders, &all, &["orders.1", "orders.2", "orders.x"][..], json!(["orders.*"])),
        (orders, &ClientNames::WithPrefix("orders.".to_owned()), &["orders.1", "orders.2", "orders.x"], json!(null)),
        (
            orders,
            &ClientNames::WithPrefix("orders".to_owned()),
            &["orders.1", "orders.2", "orders.x"],
            json!(["orders.*"]),
        ),
        (orders, &sink, &["orders.1", "orders.2"], json!(null)),
        (&["orders.1"], &sink, &["orders.1"], json!(["orders.1"])),
        (&["z", "a.*", "bills.1"], &all, &["bills.1", "z"], json!(["a.*", "bills.1", "z"])),
        (&["a.*"], &all, &[], json!(["a.*"])),
        (&[], &all, &[], json!([])),
    ] {
        let clients_request = |page| Request::Clients { names: selection.clone(), visible: name_set(patterns), page };
        assert_eq!(
            list_all_pages(&mut driver, clients_request),
            (expected_names.iter().map(ToString::to_string).collect(), expected_visible),
            "{patterns:?} {selection:?}"
        );
    }
    // The same holds for transactions. Each client has one unfinished transaction and one outcome, so it is listed once
    // in either listing.
    for state in [None, Some(TxnState::Aborted)] {
        for (client_prefix, expected_visible) in
            [(None, json!(["bills.*", "orders"])), (Some("bills.".to_owned()), json!(null))]
        {
            let filter = TxnFilter { state, client_prefix, ..TxnFilter::default() };
            let visible = name_set(&["orders", "bills.*"]);
            let txns_request = |page| Request::Txns { filter: filter.clone(), visible: visible.clone(), page };
            let expected_names: &[&str] =
                if expected_visible.is_null() { &["bills.1"] } else { &["bills.1", "orders"] };
            assert_eq!(
                list_all_pages(&mut driver, txns_request),
                (expected_names.iter().map(ToString::to_string).collect(), expected_visible),
                "{filter:?}"
            );
        }
    }
}

#[test]
fn neither_items_nor_tokens_reveal_a_hidden_client() {
    let mut driver = Driver::new(Limits::default());
    for name in ["a.1", "b.1", "b.2", "c.1"] {
        driver.call(open(name, 1));
        driver.call(begin(name, 1, &epoch(1)));
    }
    let visible = name_set(&["a.*", "c.*"]);
    let first = driver.call_read_only(Request::Clients {
        names: ClientNames::All,
        visible: visible.clone(),
        page: page(1, None),
    });
    assert_eq!(next_page_token(&first).as_deref(), Some("a.1"));
    // The caller may not read `b.1`. Neither a filter nor a token that names that client may reveal it.
    let hidden_token = format!("b.1,{}", id_text(1));
    for client in [None, Some(client("b.1"))] {
        let filter = TxnFilter { client, ..TxnFilter::default() };
        let response = driver.call_read_only(Request::Txns {
            filter: filter.clone(),
            visible: visible.clone(),
            page: Page::default(),
        });
        assert!(!response.body.to_string().contains("b."), "{}", response.body);
        let response = driver.call_read_only(Request::Txns {
            filter,
            visible: visible.clone(),
            page: page(9, Some(&hidden_token)),
        });
        assert!(!response.body.to_string().contains("b."), "{}", response.body);
    }
}

#[test]
fn id_filter_finds_the_id_in_every_client_across_pages() {
    let mut driver = three_clients();
    // Requests a page of two items, restricted to the id of transaction `n`.
    let list = |state, n, token: Option<&str>| {
        let filter = TxnFilter { state, txn_id: Some(id_text(n).parse().unwrap()), ..TxnFilter::default() };
        list_txns(filter, page(2, token))
    };
    let first = driver.call_read_only(list(Some(TxnState::Committed), 3, None));
    let second = driver.call_read_only(list(Some(TxnState::Committed), 3, next_page_token(&first).as_deref()));
    assert_eq!((keys(&first), keys(&second)), (vec![key("a1", 3), key("a2", 3)], vec![key("b", 3)]));
    assert_eq!(keys(&driver.call_read_only(list(None, 2, None))), [key("a1", 2), key("a2", 2)]);
    assert_eq!(keys(&driver.call_read_only(list(None, 9, None))), []);
}
