//! Clusters of `ratifyd` processes on a real etcd. This file has the shared helpers and the failover tests.
//!
//! Clients are divided into partitions. One node owns each partition under an etcd lease, and the other nodes forward
//! requests to it. When the lease ends, another node takes over with all acknowledged state.

mod etcd;
mod linearizability;
mod migration;
mod partitions;
mod peers;

use std::{
    fs,
    path::Path,
    process::{Command, ExitStatus, Stdio},
    time::Duration,
};

use ratified_servers::{
    Cutter, Etcd,
    cutter::Side,
    launcher::{Launcher, Signal},
    process::wait_for,
};
use reqwest::header::HeaderMap;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

const BINARY: &str = env!("CARGO_BIN_EXE_ratifyd");

/// A running coordinator process. Dropping it kills it.
struct Node {
    launcher: Launcher,
    base: String,
}

type StatusAndBody = (u16, Value);

impl Node {
    /// Starts a node of a cluster with a single partition.
    fn start(dir: &Path, index: usize, etcd: &Etcd, lease_ttl_seconds: u32) -> Self {
        Self::start_with(dir, index, etcd, &["partitions=1", &format!("lease_ttl_seconds={lease_ttl_seconds}")])
    }

    /// Starts a node on `etcd`. Each of `settings` is a `key=value` that overrides the defaults.
    fn start_with(dir: &Path, index: usize, etcd: &Etcd, settings: &[&str]) -> Self {
        let endpoints = format!("etcd_endpoints={}", etcd.endpoints());
        let security: Vec<_> = etcd.settings().iter().map(String::as_str).collect();
        let settings = [&["store=etcd", &endpoints, "etcd_request_timeout_ms=1000"], &security[..], settings].concat();
        Self::launch(dir, index, &settings.iter().flat_map(|setting| ["--set", setting]).collect::<Vec<_>>())
    }

    /// Starts `ratifyd serve` with these arguments, and waits until it listens. It logs to `log-{index}` in `dir`.
    fn launch(dir: &Path, index: usize, arguments: &[&str]) -> Self {
        let mut command = Command::new(BINARY);
        command.args(["serve", "--listen", "127.0.0.1:0"]).args(arguments).current_dir(dir).stdin(Stdio::null());
        let mut launcher = Launcher::new(dir.join(format!("log-{index}")));
        let base = format!("http://{}", launcher.start(&mut command).unwrap());
        Self { launcher, base }
    }

    /// Returns the response's status and JSON body, or `None` if no such response arrives.
    fn send(&self, method: &str, path: &str, body: &Value) -> Option<StatusAndBody> {
        let client = ratified_servers::http::client().timeout(Duration::from_secs(30)).build().unwrap();
        let method = reqwest::Method::from_bytes(method.as_bytes()).unwrap();
        Runtime::new().unwrap().block_on(async {
            let response = client.request(method, format!("{}{path}", self.base)).json(body).send().await.ok()?;
            Some((response.status().as_u16(), response.json().await.ok()?))
        })
    }

    /// Sends a GET with one header, and returns the response's status and headers.
    fn get_headers(&self, path: &str, header: &str, value: &str) -> (u16, HeaderMap) {
        let client = ratified_servers::http::client().timeout(Duration::from_secs(30)).build().unwrap();
        Runtime::new().unwrap().block_on(async {
            let response = client.get(format!("{}{path}", self.base)).header(header, value).send().await.unwrap();
            (response.status().as_u16(), response.headers().clone())
        })
    }

    /// Returns how many partitions this node serves, or 0 if it does not respond.
    fn served(&self) -> usize {
        let Some((_, cluster)) = self.send("GET", "/v1/cluster", &Value::Null) else { return 0 };
        let Some(owners) = cluster["owners"].as_array() else { return 0 };
        owners.iter().filter(|owner| owner["state"] == "SERVING").count()
    }

    fn signal(&self, signal: Signal) {
        self.launcher.signal(signal);
    }

    /// Begins and commits a transaction of client `c`, and checks the responses.
    fn commit(&self, id: &str) {
        self.begin(id);
        let commit = self.send("POST", &format!("{}/commit", txn(id)), &json!({"epoch": 1}));
        assert_eq!(commit.map(|(status, body)| (status, body["state"].clone())), Some((200, json!("COMMITTED"))));
    }

    /// Opens client `c` and begins a transaction.
    fn begin(&self, id: &str) {
        let open = json!({"incarnation": "6ba7b810-9dad-41d1-80b4-00c04fd430c8", "create": true});
        assert_eq!(self.send("POST", "/v1/clients/c/open", &open).unwrap().0, 200);
        assert_eq!(self.send("PUT", &txn(id), &json!({"epoch": 1})).unwrap().0, 201);
    }

    fn wait_for_exit(mut self) -> ExitStatus {
        self.launcher.wait().unwrap()
    }
}

/// Returns the transaction id with this number.
fn id(number: usize) -> String {
    format!("0190f2c4-7a61-7c3e-9d0a-0d0f6b1c{number:04x}")
}

/// Returns the path of a transaction of client `c`.
fn txn(id: &str) -> String {
    format!("/v1/clients/c/txns/{id}")
}

/// Waits until one of the nodes serves a partition, and returns its index.
fn wait_for_owner(nodes: &[Node]) -> usize {
    wait_for("a coordinator to serve", || nodes.iter().position(|node| node.served() > 0))
}

#[test]
fn acknowledged_outcomes_survive_owner_crashes() {
    let dir = tempfile::tempdir().unwrap();
    let mut etcd = Etcd::start(3);
    let mut nodes: Vec<_> = (0..3).map(|index| Node::start(dir.path(), index, &etcd, 2)).collect();
    let mut committed = Vec::new();
    for round in 0..4 {
        let owner_index = wait_for_owner(&nodes);
        for number in 0..5 {
            let id = id(round * 100 + number);
            nodes[owner_index].commit(&id);
            committed.push(id);
        }
        for id in &committed {
            let (status, found) = nodes[owner_index].send("GET", &txn(id), &Value::Null).unwrap();
            assert_eq!((status, &found["state"]), (200, &json!("COMMITTED")), "{id}");
        }
        // Kill the owner, and in every second round etcd's leader too.
        let leader = etcd.leader().filter(|_| round % 2 == 1);
        drop(nodes.remove(owner_index));
        if let Some(leader) = leader {
            etcd.kill(leader);
            etcd.launch(leader);
        }
        nodes.push(Node::start(dir.path(), round + 3, &etcd, 2));
    }
}

/// KAFKA-21349: a process that resumes after a pause may hold stale state without knowing it.
#[test]
fn owner_paused_past_its_lease_returns_no_stale_state() {
    let dir = tempfile::tempdir().unwrap();
    let etcd = Etcd::start(1);
    let mut nodes: Vec<_> = (0..2).map(|index| Node::start(dir.path(), index, &etcd, 2)).collect();
    let paused = nodes.remove(wait_for_owner(&nodes));
    paused.commit(&id(1));
    paused.begin(&id(2));
    paused.signal(Signal::STOP);
    wait_for_owner(&nodes);
    let commit = nodes[0].send("POST", &format!("{}/commit", txn(&id(2))), &json!({"epoch": 1})).unwrap();
    assert_eq!((commit.0, &commit.1["state"]), (200, &json!("COMMITTED")));
    paused.signal(Signal::CONT);
    // The old owner must return either a 503 or the new owner's response.
    let (status, body) = paused.send("GET", &txn(&id(2)), &Value::Null).unwrap();
    assert!(status == 503 || (status, &body["state"]) == (200, &json!("COMMITTED")), "{status} {body}");
    let (status, body) = paused.send("POST", &format!("{}/abort", txn(&id(2))), &json!({"epoch": 1})).unwrap();
    assert!(status == 503 || (status, &body["code"]) == (409, &json!("OUTCOME_COMMITTED")), "{status} {body}");
    let (_, found) = nodes[0].send("GET", &txn(&id(2)), &Value::Null).unwrap();
    assert_eq!(found["state"], "COMMITTED");
}

/// The owner's requests still reach etcd, so renewing its lease would keep it the owner and block a takeover. Meanwhile
/// it returns 503 for everything except terminal outcomes, which cannot change.
#[test]
fn owner_without_responses_from_etcd_returns_503_and_is_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let etcd = Etcd::start(1);
    let network = Cutter::start(etcd.address(0));
    let endpoints = format!("etcd_endpoints=http://{}", network.address());
    // This timeout outlasts the test, so it cannot be the cause of the takeover.
    let storage_timeout = "storage_timeout_ms=600000";
    let settings = [
        "store=etcd",
        &endpoints,
        "etcd_request_timeout_ms=500",
        "partitions=1",
        "lease_ttl_seconds=2",
        storage_timeout,
    ];
    let isolated =
        Node::launch(dir.path(), 0, &settings.iter().flat_map(|setting| ["--set", setting]).collect::<Vec<_>>());
    wait_for("the first node to serve", || (isolated.served() == 1).then_some(()));
    isolated.commit(&id(1));
    let successor = Node::start(dir.path(), 1, &etcd, 2);
    network.hold(&[Side::Server], "");
    let (status, body) = isolated.send("PUT", &txn(&id(2)), &json!({"epoch": 1})).unwrap();
    assert_eq!((status, &body["code"]), (503, &json!("STORAGE_UNAVAILABLE")), "{body}");
    assert_eq!(isolated.send("GET", &txn(&id(1)), &Value::Null).unwrap().1["state"], "COMMITTED");
    wait_for("the successor to serve", || (successor.served() == 1).then_some(()));
    assert_eq!(successor.send("GET", &txn(&id(1)), &Value::Null).unwrap().1["state"], "COMMITTED");
}

/// The node could never learn of a new owner, so holding the request would only block the caller.
#[test]
fn node_without_responses_from_etcd_does_not_wait_for_a_new_owner() {
    let dir = tempfile::tempdir().unwrap();
    let etcd = Etcd::start(1);
    let owner = Node::start(dir.path(), 0, &etcd, 2);
    wait_for("the owner to serve", || (owner.served() == 1).then_some(()));
    let network = Cutter::start(etcd.address(0));
    let endpoints = format!("etcd_endpoints=http://{}", network.address());
    let settings = ["store=etcd", &endpoints, "etcd_request_timeout_ms=500", "partitions=1", "lease_ttl_seconds=2"];
    let isolated =
        Node::launch(dir.path(), 1, &settings.iter().flat_map(|setting| ["--set", setting]).collect::<Vec<_>>());
    isolated.commit(&id(1));
    network.hold(&[Side::Server], "");
    drop(owner);
    let (status, body) = isolated.send("GET", &txn(&id(1)), &Value::Null).unwrap();
    assert_eq!((status, &body["code"]), (503, &json!("STORAGE_UNAVAILABLE")), "{body}");
    assert!(body["detail"].as_str().unwrap().starts_with("etcd is unavailable"), "{body}");
}

#[test]
fn node_exits_with_the_cause_when_its_keys_are_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let etcd = Etcd::start(1);
    let node = Node::start(dir.path(), 0, &etcd, 2);
    wait_for("the node to serve", || (node.served() == 1).then_some(()));
    etcd.ctl(&["del", "ratified/", "--prefix"]);
    assert_eq!(node.wait_for_exit().code(), Some(3));
    let log = fs::read_to_string(dir.path().join("log-0")).unwrap();
    assert!(log.contains("ratifyd: the cluster is halted: etcd has lost acknowledged writes"), "{log}");
    assert!(!log.contains("panicked"), "{log}");
}

#[test]
fn any_node_forwards_to_the_owner_and_returns_its_url() {
    let dir = tempfile::tempdir().unwrap();
    let etcd = Etcd::start(1);
    let mut nodes: Vec<_> = (0..3).map(|index| Node::start(dir.path(), index, &etcd, 60)).collect();
    let owner = nodes.remove(wait_for_owner(&nodes));
    for (number, other) in nodes.iter().enumerate() {
        other.commit(&id(number));
        let (status, forwarded) = other.get_headers(&txn(&id(number)), "accept", "*/*");
        assert_eq!((status, forwarded["ratified-owner"].to_str().unwrap()), (200, owner.base.as_str()));
        let (status, direct) = owner.get_headers(&txn(&id(number)), "accept", "*/*");
        assert_eq!((status, direct.get("ratified-owner")), (200, None), "a direct response must not name the owner");
        assert_eq!(forwarded["ratified-store"], direct["ratified-store"]);
        let cluster = wait_for("three members", || {
            let body = other.send("GET", "/v1/cluster", &Value::Null).unwrap().1;
            (body["members"].as_array().unwrap().len() == 3).then_some(body)
        });
        assert_eq!(cluster["owners"][0]["state"], "HELD");
        assert_eq!(cluster["owners"][0]["url"], owner.base);
        // A request that is marked as forwarded is never forwarded again, regardless of its sender.
        let first_partition = format!("{}.0:1", cluster["clusterId"].as_str().unwrap());
        for (partition, status) in [(first_partition.as_str(), 503), ("here", 400)] {
            let client = ratified_servers::http::client().build().unwrap();
            let request = client.get(format!("{}{}", other.base, txn(&id(number))));
            let request = request.header("ratified-hops", "1").header("ratified-partition", partition);
            let rejected = Runtime::new().unwrap().block_on(request.send()).unwrap();
            assert_eq!(rejected.status().as_u16(), status);
            assert_eq!(rejected.headers().contains_key("ratified-not-owner"), status == 503);
        }
    }
}

/// Otherwise the request would wait a minute for the lease to expire. A dead link between two nodes looks the same.
#[test]
fn forwarded_request_fails_when_the_owner_stops_responding() {
    let dir = tempfile::tempdir().unwrap();
    let etcd = Etcd::start(1);
    let mut nodes: Vec<_> = (0..2).map(|index| Node::start(dir.path(), index, &etcd, 60)).collect();
    let owner = nodes.remove(wait_for_owner(&nodes));
    nodes[0].begin(&id(1));
    // A slow response from a healthy owner, such as this long poll, must not fail.
    let (status, body) = nodes[0].send("GET", &format!("{}?waitMs=2000", txn(&id(1))), &Value::Null).unwrap();
    assert_eq!((status, &body["state"]), (200, &json!("OPEN")));
    owner.signal(Signal::STOP);
    // The owner's threads may run for a moment after the signal.
    let get = || nodes[0].send("GET", &txn(&id(1)), &Value::Null).unwrap();
    let (status, body) = wait_for("the owner to stop", || Some(get()).filter(|(status, _)| *status != 200));
    assert_eq!((status, &body["code"]), (503, &json!("STORAGE_UNAVAILABLE")), "{body}");
}

#[test]
fn request_waits_until_its_partition_has_an_owner() {
    let dir = tempfile::tempdir().unwrap();
    let etcd = Etcd::start(1);
    let mut nodes: Vec<_> = (0..2).map(|index| Node::start(dir.path(), index, &etcd, 2)).collect();
    let killed = nodes.remove(wait_for_owner(&nodes));
    killed.commit(&id(1));
    drop(killed);
    let get = || nodes[0].send("GET", &txn(&id(1)), &Value::Null).unwrap();
    // The node may still forward to the killed owner. The result is then unknown, so retry the 503.
    let response = wait_for("a response other than 503", || Some(get()).filter(|(status, _)| *status != 503));
    assert_eq!((response.0, &response.1["state"]), (200, &json!("COMMITTED")));
}

#[test]
fn sigterm_hands_over_without_waiting_for_the_lease() {
    let dir = tempfile::tempdir().unwrap();
    let etcd = Etcd::start(1);
    // With a lease this long, the test would time out if the takeover had to wait for it.
    let mut nodes: Vec<_> = (0..2).map(|index| Node::start(dir.path(), index, &etcd, 60)).collect();
    let first = nodes.remove(wait_for_owner(&nodes));
    first.commit(&id(1));
    first.signal(Signal::TERM);
    assert_eq!(first.wait_for_exit().code(), Some(0));
    let members = etcd.ctl(&["get", "ratified/members/", "--prefix", "--keys-only"]);
    assert_eq!(members.split_whitespace().count(), 1, "{members}");
    wait_for_owner(&nodes);
    assert_eq!(nodes[0].send("GET", &txn(&id(1)), &Value::Null).unwrap().1["state"], "COMMITTED");
}

#[test]
fn a_forwarded_open_keeps_its_epoch_condition() {
    let dir = tempfile::tempdir().unwrap();
    let etcd = Etcd::start(1);
    let nodes: Vec<_> = (0..2).map(|index| Node::start(dir.path(), index, &etcd, 10)).collect();
    let other = &nodes[1 - wait_for_owner(&nodes)];
    let open = |number: u8, epoch: u8| {
        let body = json!({"incarnation": format!("6ba7b810-9dad-41d1-80b4-00c04fd430c{number}"), "create": true});
        let send = || other.send("POST", &format!("/v1/clients/c/open?ifEpoch={epoch}"), &body);
        wait_for("a response from the owner", || send().filter(|(status, _)| *status != 503)).1
    };
    assert_eq!(open(1, 0)["epoch"], 1);
    assert_eq!(open(2, 1)["epoch"], 2);
    assert_eq!(open(3, 1)["code"], "FENCED");
}

#[test]
fn only_a_member_can_skip_the_rate_limit_by_forwarding() {
    const PER_SECOND: usize = 4;
    let dir = tempfile::tempdir().unwrap();
    let etcd = Etcd::start(1);
    let issue = |name: &str| {
        let entry = ratified_coordinator::issue_token(&name.parse().unwrap(), &dir.path().join(name)).unwrap();
        (entry, fs::read_to_string(dir.path().join(name)).unwrap().trim().to_owned())
    };
    let (free_entry, free) = issue("free");
    let (limited_entry, limited) = issue("c");
    let entries = format!("{free_entry}{limited_entry}requests_per_second = {PER_SECOND}\n");
    fs::write(dir.path().join("tokens.toml"), entries).unwrap();
    let start = |index| Node::start_with(dir.path(), index, &etcd, &["partitions=1", "token_file=tokens.toml"]);
    let runtime = Runtime::new().unwrap();
    let client = ratified_servers::http::client().build().unwrap();
    let get = |node: &Node, path: &str, token: &str, headers: &[(&str, &str)]| -> StatusAndBody {
        let request = client.get(format!("{}{path}", node.base)).bearer_auth(token);
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        runtime.block_on(async {
            let response = request.send().await.unwrap();
            (response.status().as_u16(), response.json().await.unwrap())
        })
    };
    let wait_until_it_knows = |node: &Node, state: &str, members: usize| {
        wait_for("the cluster", || {
            let cluster = get(node, "/v1/cluster", &free, &[]).1;
            let has_members = cluster["members"].as_array().is_some_and(|found| found.len() == members);
            (has_members && cluster["owners"][0]["state"] == state).then_some(cluster)
        })
    };
    let owner = start(0);
    wait_until_it_knows(&owner, "SERVING", 1);
    let other = start(1);
    wait_until_it_knows(&other, "HELD", 2);
    let cluster = wait_until_it_knows(&owner, "SERVING", 2);

    let path = txn(&id(1));
    let partition = format!("{}.0:1", cluster["clusterId"].as_str().unwrap());
    let imitation = [("ratified-hops", "1"), ("ratified-partition", partition.as_str()), ("ratified-node-key", "x")];
    assert!((0..200).any(|_| get(&owner, &path, &limited, &imitation).0 == 429));
    // The owner has no requests left for this token, but the other node has, and it counts its requests itself.
    for _ in 0..PER_SECOND {
        assert_eq!(get(&other, &path, &limited, &[]).1["code"], "CLIENT_NOT_FOUND");
    }
}
