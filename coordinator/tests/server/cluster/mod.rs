//! Several real coordinators over a real etcd: each partition has one owner, and another goes on with all of it when that one is
//! gone.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "a failure is the test's answer")]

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

/// One of the coordinators.
struct Node {
    launcher: Launcher,
    base: String,
}

/// An answer: its status, and its body.
type Answer = (u16, Value);

impl Node {
    /// One of those that share a single partition.
    fn start(dir: &Path, name: usize, etcd: &Etcd, lease_ttl_seconds: u32) -> Self {
        Self::start_with(dir, name, etcd, &["partitions=1", &format!("lease_ttl_seconds={lease_ttl_seconds}")])
    }

    fn start_with(dir: &Path, name: usize, etcd: &Etcd, keys: &[&str]) -> Self {
        let endpoints = format!("etcd_endpoints={}", etcd.endpoints());
        let security: Vec<_> = etcd.settings().iter().map(String::as_str).collect();
        let keys = [&["store=etcd", &endpoints, "etcd_request_timeout_ms=1000"], &security[..], keys].concat();
        Self::launch(dir, name, &keys.iter().flat_map(|key| ["--set", key]).collect::<Vec<_>>())
    }

    fn launch(dir: &Path, name: usize, arguments: &[&str]) -> Self {
        let mut command = Command::new(BINARY);
        command.args(["serve", "--listen", "127.0.0.1:0"]).args(arguments).current_dir(dir).stdin(Stdio::null());
        let mut launcher = Launcher::new(dir.join(format!("log-{name}")));
        let base = format!("http://{}", launcher.start(&mut command).unwrap());
        Self { launcher, base }
    }

    fn send(&self, method: &str, path: &str, body: &Value) -> Option<Answer> {
        let client = ratified_servers::http::client().timeout(Duration::from_secs(30)).build().unwrap();
        let method = reqwest::Method::from_bytes(method.as_bytes()).unwrap();
        Runtime::new().unwrap().block_on(async {
            let response = client.request(method, format!("{}{path}", self.base)).json(body).send().await.ok()?;
            Some((response.status().as_u16(), response.json().await.ok()?))
        })
    }

    /// The status and the head of an answer to a GET with this header.
    fn head(&self, path: &str, name: &str, value: &str) -> (u16, HeaderMap) {
        let client = ratified_servers::http::client().timeout(Duration::from_secs(30)).build().unwrap();
        Runtime::new().unwrap().block_on(async {
            let response = client.get(format!("{}{path}", self.base)).header(name, value).send().await.unwrap();
            (response.status().as_u16(), response.headers().clone())
        })
    }

    /// How many partitions it serves.
    fn served(&self) -> usize {
        let told = self.send("GET", "/v1/cluster", &Value::Null).map(|(_, told)| told["owners"].clone());
        let is_served = |owner: &&Value| owner["state"] == "SERVING";
        told.and_then(|owners| Some(owners.as_array()?.iter().filter(is_served).count())).unwrap_or_default()
    }

    fn signal(&self, signal: Signal) {
        self.launcher.signal(signal);
    }

    /// Carries a transaction from its beginning to its commit; the answers have been heard.
    fn commit(&self, id: &str) {
        self.begin(id);
        let commit = self.send("POST", &format!("{}/commit", txn(id)), &json!({"epoch": 1}));
        assert_eq!(commit.map(|(status, body)| (status, body["state"].clone())), Some((200, json!("COMMITTED"))));
    }

    fn begin(&self, id: &str) {
        let open = json!({"incarnation": "6ba7b810-9dad-41d1-80b4-00c04fd430c8", "create": true});
        assert_eq!(self.send("POST", "/v1/clients/c/open", &open).unwrap().0, 200);
        assert_eq!(self.send("PUT", &txn(id), &json!({"epoch": 1})).unwrap().0, 201);
    }

    fn end(mut self) -> ExitStatus {
        self.launcher.wait().unwrap()
    }
}

fn id(number: usize) -> String {
    format!("0190f2c4-7a61-7c3e-9d0a-0d0f6b1c{number:04x}")
}

fn txn(id: &str) -> String {
    format!("/v1/clients/c/txns/{id}")
}

/// Who serves, as soon as somebody does.
fn owner(nodes: &[Node]) -> usize {
    wait_for("a coordinator to serve", || nodes.iter().position(|node| node.served() > 0))
}

#[test]
fn each_acknowledged_outcome_is_found_at_the_next_when_the_owner_is_killed() {
    let (dir, mut etcd) = (tempfile::tempdir().unwrap(), Etcd::start(3));
    let mut nodes: Vec<_> = (0..3).map(|name| Node::start(dir.path(), name, &etcd, 2)).collect();
    let mut committed = Vec::new();
    for round in 0..4 {
        let at = owner(&nodes);
        for number in 0..5 {
            let id = id(round * 100 + number);
            nodes[at].commit(&id);
            committed.push(id);
        }
        for id in &committed {
            let (status, found) = nodes[at].send("GET", &txn(id), &Value::Null).unwrap();
            assert_eq!((status, &found["state"]), (200, &json!("COMMITTED")), "{id}");
        }
        // The owner, and every other time the leader of etcd with it.
        let leader = etcd.leader().filter(|_| round % 2 == 1);
        drop(nodes.remove(at));
        if let Some(leader) = leader {
            etcd.kill(leader);
            etcd.launch(leader);
        }
        nodes.push(Node::start(dir.path(), round + 3, &etcd, 2));
    }
}

/// KAFKA-21349: what was true when the process was stopped is the past when it goes on.
#[test]
fn an_owner_that_was_stopped_past_its_lease_tells_nothing_that_has_changed() {
    let (dir, etcd) = (tempfile::tempdir().unwrap(), Etcd::start(1));
    let mut nodes: Vec<_> = (0..2).map(|name| Node::start(dir.path(), name, &etcd, 2)).collect();
    let stopped = nodes.remove(owner(&nodes));
    stopped.commit(&id(1));
    stopped.begin(&id(2));
    stopped.signal(Signal::STOP);
    owner(&nodes);
    let commit = nodes[0].send("POST", &format!("{}/commit", txn(&id(2))), &json!({"epoch": 1})).unwrap();
    assert_eq!((commit.0, &commit.1["state"]), (200, &json!("COMMITTED")));
    stopped.signal(Signal::CONT);
    // It says that it does not know, or what the new owner says.
    let (status, told) = stopped.send("GET", &txn(&id(2)), &Value::Null).unwrap();
    assert!(status == 503 || (status, &told["state"]) == (200, &json!("COMMITTED")), "{status} {told}");
    let (status, told) = stopped.send("POST", &format!("{}/abort", txn(&id(2))), &json!({"epoch": 1})).unwrap();
    assert!(status == 503 || (status, &told["code"]) == (409, &json!("OUTCOME_COMMITTED")), "{status} {told}");
    let (_, found) = nodes[0].send("GET", &txn(&id(2)), &Value::Null).unwrap();
    assert_eq!(found["state"], "COMMITTED");
}

/// It goes on to ask etcd, which hears it, and would take it for alive. Meanwhile it says that it cannot answer, to everybody who
/// does not ask for what is true for ever.
#[test]
fn an_owner_that_does_not_hear_etcd_any_more_says_so_and_has_an_heir() {
    let (dir, etcd) = (tempfile::tempdir().unwrap(), Etcd::start(1));
    let network = Cutter::start(etcd.address(0));
    let endpoints = format!("etcd_endpoints=http://{}", network.address());
    // Nobody here would wait until it gives up.
    let patience = "storage_timeout_ms=600000";
    let keys =
        ["store=etcd", &endpoints, "etcd_request_timeout_ms=500", "partitions=1", "lease_ttl_seconds=2", patience];
    let deaf = Node::launch(dir.path(), 0, &keys.iter().flat_map(|key| ["--set", key]).collect::<Vec<_>>());
    wait_for("the first to serve", || (deaf.served() == 1).then_some(()));
    deaf.commit(&id(1));
    let heir = Node::start(dir.path(), 1, &etcd, 2);
    network.hold(&[Side::Server], "");
    let (status, told) = deaf.send("PUT", &txn(&id(2)), &json!({"epoch": 1})).unwrap();
    assert_eq!((status, &told["code"]), (503, &json!("STORAGE_UNAVAILABLE")), "{told}");
    assert_eq!(deaf.send("GET", &txn(&id(1)), &Value::Null).unwrap().1["state"], "COMMITTED");
    wait_for("the heir to serve", || (heir.served() == 1).then_some(()));
    assert_eq!(heir.send("GET", &txn(&id(1)), &Value::Null).unwrap().1["state"], "COMMITTED");
}

/// It would wait for an owner in vain, and its caller with it.
#[test]
fn who_does_not_hear_etcd_holds_no_call_for_an_owner_that_is_gone() {
    let (dir, etcd) = (tempfile::tempdir().unwrap(), Etcd::start(1));
    let owner = Node::start(dir.path(), 0, &etcd, 2);
    wait_for("the owner to serve", || (owner.served() == 1).then_some(()));
    let network = Cutter::start(etcd.address(0));
    let endpoints = format!("etcd_endpoints=http://{}", network.address());
    let keys = ["store=etcd", &endpoints, "etcd_request_timeout_ms=500", "partitions=1", "lease_ttl_seconds=2"];
    let deaf = Node::launch(dir.path(), 1, &keys.iter().flat_map(|key| ["--set", key]).collect::<Vec<_>>());
    deaf.commit(&id(1));
    network.hold(&[Side::Server], "");
    drop(owner);
    let (status, told) = deaf.send("GET", &txn(&id(1)), &Value::Null).unwrap();
    assert_eq!((status, &told["code"]), (503, &json!("STORAGE_UNAVAILABLE")), "{told}");
    assert!(told["detail"].as_str().unwrap().starts_with("etcd is unavailable"), "{told}");
}

#[test]
fn who_finds_that_everything_was_deleted_ends_and_says_why() {
    let (dir, etcd) = (tempfile::tempdir().unwrap(), Etcd::start(1));
    let node = Node::start(dir.path(), 0, &etcd, 2);
    wait_for("it to serve", || (node.served() == 1).then_some(()));
    etcd.ctl(&["del", "ratified/", "--prefix"]);
    assert_eq!(node.end().code(), Some(3));
    let log = fs::read_to_string(dir.path().join("log-0")).unwrap();
    assert!(log.contains("ratifyd: the cluster is halted: etcd has lost acknowledged writes"), "{log}");
    assert!(!log.contains("panicked"), "{log}");
}

#[test]
fn whoever_is_asked_the_owner_answers_and_its_url_is_told() {
    let (dir, etcd) = (tempfile::tempdir().unwrap(), Etcd::start(1));
    let mut nodes: Vec<_> = (0..3).map(|name| Node::start(dir.path(), name, &etcd, 60)).collect();
    let owner = nodes.remove(owner(&nodes));
    for (number, other) in nodes.iter().enumerate() {
        other.commit(&id(number));
        let (status, head) = other.head(&txn(&id(number)), "accept", "*/*");
        assert_eq!((status, head["ratified-owner"].to_str().unwrap()), (200, owner.base.as_str()));
        let (status, direct) = owner.head(&txn(&id(number)), "accept", "*/*");
        assert_eq!((status, direct.get("ratified-owner")), (200, None), "it is there already");
        assert_eq!(head["ratified-store"], direct["ratified-store"]);
        let told = wait_for("three members", || {
            let told = other.send("GET", "/v1/cluster", &Value::Null).unwrap().1;
            (told["members"].as_array().unwrap().len() == 3).then_some(told)
        });
        assert_eq!(told["owners"][0]["state"], "HELD");
        assert_eq!(told["owners"][0]["url"], owner.base);
        // What was sent on is not sent on again, whoever says so.
        let named = format!("{}.0:1", told["clusterId"].as_str().unwrap());
        for (partition, status) in [(named.as_str(), 503), ("here", 400)] {
            let client = ratified_servers::http::client().build().unwrap();
            let request = client.get(format!("{}{}", other.base, txn(&id(number))));
            let request = request.header("ratified-hops", "1").header("ratified-partition", partition);
            let refused = Runtime::new().unwrap().block_on(request.send()).unwrap();
            assert_eq!(refused.status().as_u16(), status);
            assert_eq!(refused.headers().contains_key("ratified-not-owner"), status == 503);
        }
    }
}

/// Its lease would keep the call waiting for a minute, and so would a link that carries nothing between the two.
#[test]
fn a_call_is_not_left_with_an_owner_that_does_not_even_say_that_it_lives() {
    let (dir, etcd) = (tempfile::tempdir().unwrap(), Etcd::start(1));
    let mut nodes: Vec<_> = (0..2).map(|name| Node::start(dir.path(), name, &etcd, 60)).collect();
    let owner = nodes.remove(owner(&nodes));
    nodes[0].begin(&id(1));
    // An answer may take long where somebody lives.
    let (status, told) = nodes[0].send("GET", &format!("{}?waitMs=2000", txn(&id(1))), &Value::Null).unwrap();
    assert_eq!((status, &told["state"]), (200, &json!("OPEN")));
    owner.signal(Signal::STOP);
    // The owner's threads may run for a moment after the signal.
    let ask = || nodes[0].send("GET", &txn(&id(1)), &Value::Null).unwrap();
    let (status, told) = wait_for("the owner to stop", || Some(ask()).filter(|(status, _)| *status != 200));
    assert_eq!((status, &told["code"]), (503, &json!("STORAGE_UNAVAILABLE")), "{told}");
}

/// A call that finds nobody waits for the next owner.
#[test]
fn a_call_is_held_until_somebody_owns_its_partition() {
    let (dir, etcd) = (tempfile::tempdir().unwrap(), Etcd::start(1));
    let mut nodes: Vec<_> = (0..2).map(|name| Node::start(dir.path(), name, &etcd, 2)).collect();
    let killed = nodes.remove(owner(&nodes));
    killed.commit(&id(1));
    drop(killed);
    let ask = || nodes[0].send("GET", &txn(&id(1)), &Value::Null).unwrap();
    // The one that was killed may still be taken for the owner: then nothing is known, and the same is asked again.
    let told = wait_for("an answer", || Some(ask()).filter(|(status, _)| *status != 503));
    assert_eq!((told.0, &told.1["state"]), (200, &json!("COMMITTED")));
}

#[test]
fn who_is_told_to_stop_hands_over_at_once() {
    let (dir, etcd) = (tempfile::tempdir().unwrap(), Etcd::start(1));
    // Nobody would wait for this lease.
    let mut nodes: Vec<_> = (0..2).map(|name| Node::start(dir.path(), name, &etcd, 60)).collect();
    let first = nodes.remove(owner(&nodes));
    first.commit(&id(1));
    first.signal(Signal::TERM);
    assert_eq!(first.end().code(), Some(0));
    let members = etcd.ctl(&["get", "ratified/members/", "--prefix", "--keys-only"]);
    assert_eq!(members.split_whitespace().count(), 1, "{members}");
    owner(&nodes);
    assert_eq!(nodes[0].send("GET", &txn(&id(1)), &Value::Null).unwrap().1["state"], "COMMITTED");
}

#[test]
fn a_forwarded_open_keeps_its_epoch_condition() {
    let (dir, etcd) = (tempfile::tempdir().unwrap(), Etcd::start(1));
    let nodes: Vec<_> = (0..2).map(|name| Node::start(dir.path(), name, &etcd, 10)).collect();
    let other = &nodes[1 - owner(&nodes)];
    let open = |number: u8, epoch: u8| {
        let body = json!({"incarnation": format!("6ba7b810-9dad-41d1-80b4-00c04fd430c{number}"), "create": true});
        let send = || other.send("POST", &format!("/v1/clients/c/open?ifEpoch={epoch}"), &body);
        wait_for("a response from the owner", || send().filter(|(status, _)| *status != 503)).1
    };
    assert_eq!(open(1, 0)["epoch"], 1);
    assert_eq!(open(2, 1)["epoch"], 2);
    assert_eq!(open(3, 1)["code"], "FENCED");
}
