//! A cluster with several partitions (sets of clients), each with its own owner. Any node serves lists, batches, feeds
//! and operator actions for the whole cluster by merging the partitions' responses.

use std::{collections::BTreeSet, fs};

use ratified_servers::{Etcd, process::wait_for};
use serde_json::{Value, json};

use super::{Node, id};

/// One client in each of four partitions.
const CLIENTS: [&str; 4] = ["a", "b", "c", "d"];
const SETTINGS: [&str; 3] = ["partitions=4", "rebalance_delay_seconds=0", "lease_ttl_seconds=2"];

fn get(node: &Node, path: &str) -> Value {
    let (status, body) = node.send("GET", path, &Value::Null).unwrap();
    assert_eq!(status, 200, "{path}: {body}");
    body
}

fn post(node: &Node, path: &str, body: &Value) -> Value {
    let (status, response) = node.send("POST", path, body).unwrap();
    assert!((200..300).contains(&status), "{path}: {status} {response}");
    response
}

/// Begins a transaction with participant `p`, and returns its path.
fn begin(node: &Node, client: &str, number: usize) -> String {
    let path = format!("/v1/clients/{client}/txns/{}", id(number));
    assert_eq!(node.send("PUT", &path, &json!({"epoch": 1, "participants": ["p"]})).unwrap().0, 201);
    path
}

/// Begins and commits a transaction. It stays COMMITTING, because `p` does not acknowledge it.
fn commit(node: &Node, client: &str, number: usize) {
    let path = begin(node, client, number);
    assert_eq!(post(node, &format!("{path}/commit"), &json!({"epoch": 1}))["state"], "COMMITTING");
}

/// Returns the field at the JSON pointer `pointer` from each item of the array `body[list]`.
fn field_of_each(body: &Value, list: &str, pointer: &str) -> Vec<Value> {
    body[list].as_array().unwrap().iter().map(|item| item.pointer(pointer).unwrap().clone()).collect()
}

/// Returns the items of all pages of a list, and checks that every page but the last is full.
fn read_all_pages(node: &Node, path: &str, size: usize) -> Vec<Value> {
    let mut items = Vec::new();
    let mut token = String::new();
    let separator = if path.contains('?') { '&' } else { '?' };
    loop {
        let page = get(node, &format!("{path}{separator}pageSize={size}{token}"));
        items.extend(page["items"].as_array().unwrap().clone());
        let Some(next) = page["nextPageToken"].as_str() else { return items };
        assert_eq!(page["items"].as_array().unwrap().len(), size, "{page}");
        token = format!("&pageToken={next}");
    }
}

/// Starts two nodes that own two partitions each. Every client gets one committing and one open transaction.
fn start_cluster(dir: &std::path::Path, etcd: &Etcd) -> [Node; 2] {
    let first = Node::start_with(dir, 0, etcd, &SETTINGS);
    wait_for("one coordinator to serve all", || (first.served() == 4).then_some(()));
    let second = Node::start_with(dir, 1, etcd, &SETTINGS);
    wait_for("the second node to get its share", || ([first.served(), second.served()] == [2, 2]).then_some(()));
    let nodes = [first, second];
    for (index, client) in CLIENTS.into_iter().enumerate() {
        let node = &nodes[index % 2];
        let open = json!({"incarnation": "6ba7b810-9dad-41d1-80b4-00c04fd430c8", "create": true});
        post(node, &format!("/v1/clients/{client}/open"), &open);
        commit(node, client, 1);
        begin(node, client, 2);
    }
    nodes
}

#[test]
fn any_node_serves_all_partitions_and_a_survivor_takes_them_over() {
    let dir = tempfile::tempdir().unwrap();
    let etcd = Etcd::start(1);
    let nodes = start_cluster(dir.path(), &etcd);
    for node in &nodes {
        assert_lists_cover_all_partitions(node);
        assert_batch_is_split_and_results_keep_their_order(node);
    }
    assert_feed_cursors_work_on_any_node(&nodes);
    assert_retirement_applies_to_all_partitions(&nodes);
    let [first, second] = nodes;
    drop(second);
    wait_for("the survivor to own all partitions", || (first.served() == 4).then_some(()));
    let names = read_all_pages(&first, "/v1/clients", 3).into_iter().map(|item| item["clientName"].clone());
    assert_eq!(names.collect::<Vec<_>>(), CLIENTS);
    for client in CLIENTS {
        let found = get(&first, &format!("/v1/clients/{client}/txns/{}", id(1)));
        assert_eq!(found["state"], "COMMITTED", "{client}");
    }
    // A node with a different partition count must not join.
    let misconfigured = Node::start_with(dir.path(), 2, &etcd, &["partitions=3"]);
    assert_eq!(misconfigured.wait_for_exit().code(), Some(1));
    let log = fs::read_to_string(dir.path().join("log-2")).unwrap();
    assert!(log.contains("set partitions = 4 instead of 3"), "{log}");
}

fn assert_lists_cover_all_partitions(node: &Node) {
    let names = |items: Vec<Value>| items.into_iter().map(|item| item["clientName"].clone()).collect::<Vec<_>>();
    assert_eq!(names(read_all_pages(node, "/v1/clients", 3)), CLIENTS);
    assert_eq!(names(read_all_pages(node, "/v1/txns", 3)), ["a", "a", "b", "b", "c", "c", "d", "d"]);
    for size in [3, 50] {
        let stuck = read_all_pages(node, "/v1/stuck", size);
        let found: BTreeSet<_> = stuck
            .iter()
            .map(|item| item["txn"]["clientName"].to_string() + &item["txn"]["txnId"].to_string())
            .collect();
        assert_eq!((stuck.len(), found.len()), (8, 8), "each transaction must be listed once");
    }
    let participants = get(node, "/v1/participants");
    assert_eq!(field_of_each(&participants, "items", "/name"), ["p"]);
    assert_eq!(
        (&participants["items"][0]["transactions"], &participants["items"][0]["pendingAcks"]),
        (&json!(8), &json!(4))
    );
    let overview = get(node, "/v1/overview");
    assert_eq!((&overview["ready"], &overview["totals"]["clients"]), (&json!(true), &json!(4)), "{overview}");
    let (_, headers) = node.get_headers("/v1/clients", "accept", "*/*");
    let store = headers["ratified-store"].to_str().unwrap();
    assert_eq!(store.split(',').count(), 4, "{store}");
    let (_, headers) = node.get_headers("/v1/clients?sink=a", "accept", "*/*");
    assert!(headers["ratified-store"].to_str().unwrap().contains(".0:"), "this query must read only one partition");
}

fn assert_batch_is_split_and_results_keep_their_order(node: &Node) {
    let get_for = |client: &str| json!({"clientName": client, "op": "get", "txnId": id(1)});
    let operations =
        json!([get_for("d"), {"clientName": "a", "op": "nothing"}, get_for("a"), get_for("nobody"), get_for("b")]);
    let response = post(node, "/v1/batch", &json!({ "operations": operations }));
    assert_eq!(field_of_each(&response, "results", "/status"), [200, 400, 200, 404, 200]);
    assert_eq!(
        (&response["results"][0]["txn"]["clientName"], &response["results"][4]["txn"]["clientName"]),
        (&json!("d"), &json!("b"))
    );
}

fn assert_feed_cursors_work_on_any_node([one, other]: &[Node; 2]) {
    let decisions = get(one, "/v1/participants/p/decisions");
    let clients: BTreeSet<_> =
        field_of_each(&decisions, "decisions", "/clientName").iter().map(ToString::to_string).collect();
    assert_eq!(clients.len(), 4, "{decisions}");
    let cursor = decisions["cursor"].as_str().unwrap();
    assert_eq!(get(other, &format!("/v1/participants/p/decisions?after={cursor}"))["decisions"], json!([]));
    let events = get(one, "/v1/events?pageSize=3");
    assert_eq!(events["items"].as_array().unwrap().len(), 3);
    commit(one, "c", 3);
    // A long poll returns as soon as the new decision exists.
    let decisions = get(other, &format!("/v1/participants/p/decisions?waitMs=30000&after={cursor}"));
    assert_eq!(field_of_each(&decisions, "decisions", "/clientName"), ["c"]);
    let after = events["cursor"].as_str().unwrap();
    let new_events = get(other, &format!("/v1/events?waitMs=30000&after={after}"));
    assert_eq!((&new_events["items"][0]["clientName"], &new_events["gap"]), (&json!("c"), &json!(false)));
}

fn assert_retirement_applies_to_all_partitions([one, other]: &[Node; 2]) {
    let body = json!({"reason": "its host is gone"});
    let dry_run = post(one, "/v1/participants/p/retire?dryRun=true", &body);
    // Each of the four clients has two transactions, and the feed check added one.
    assert_eq!(dry_run["dryRun"]["affected"], 9);
    assert!(dry_run["dryRun"]["means"].as_str().unwrap().starts_with("9 unfinished transactions"), "{dry_run}");
    assert_eq!(post(one, "/v1/participants/p/retire", &body)["retired"], true);
    assert_eq!(get(other, "/v1/participants/p/decisions")["decisions"], json!([]));
    post(other, "/v1/participants/p/reinstate", &body);
    let first_page = get(other, "/v1/audit?pageSize=1");
    assert_eq!(field_of_each(&first_page, "items", "/affected"), [9]);
    let second_page = get(one, &format!("/v1/audit?after={}", first_page["cursor"].as_str().unwrap()));
    assert_eq!(field_of_each(&second_page, "items", "/act"), ["REINSTATE"]);
    assert_eq!(read_all_pages(other, "/v1/audit?newest=true", 1).len(), 2);
}
