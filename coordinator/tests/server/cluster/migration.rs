//! The state goes from a directory to an etcd and back, whatever is killed meanwhile; and a cluster goes on whose etcd was restored.

use std::{
    fs,
    io::{BufRead, BufReader},
    os::unix::process::ExitStatusExt as _,
    path::Path,
    process::{Command, Stdio},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use ratified_cluster::Partitions;
use ratified_coordinator::{Config, Coordinator, backup, migration};
use ratified_servers::{Etcd, launcher::Signal};
use reqwest::header::HeaderMap;
use serde_json::{Value, json};

use super::{BINARY, Node, id, owner, txn};

/// What `ratifyd` says when it ends by itself: its exit code, and its stderr.
type Ended = (Option<i32>, String);

fn ratifyd(data: &Path, etcd: &Etcd, arguments: &[&str]) -> Command {
    let mut command = Command::new(BINARY);
    command.args(arguments).arg("--data-dir").arg(data);
    command.args(["--set", &format!("etcd_endpoints={}", etcd.endpoints()), "--set", "lease_ttl_seconds=2"]);
    command.args(["--set", "partitions=1"]);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    command
}

fn run(data: &Path, etcd: &Etcd, arguments: &[&str]) -> Ended {
    let output = ratifyd(data, etcd, arguments).output().unwrap();
    (output.status.code(), String::from_utf8(output.stderr).unwrap())
}

/// SIGKILL as soon as it says that it has come so far. An earlier one may have come too late, and left nothing to do.
/// Returns whether the process died of the signal.
#[must_use]
fn kill_at(step: &str, data: &Path, etcd: &Etcd, arguments: &[&str]) -> bool {
    let mut child = ratifyd(data, etcd, arguments).spawn().unwrap();
    let said = BufReader::new(child.stderr.take().unwrap()).lines();
    if said.map_while(Result::ok).any(|line| line.contains(step)) {
        child.kill().unwrap();
    }
    let status = child.wait().unwrap();
    assert!(status.success() || status.signal() == Some(Signal::KILL.as_raw()), "{step}: {status}");
    !status.success()
}

/// Repeats a scenario until it returns that its kills came before the commands had finished.
fn until_killed_in_time(scenario: impl Fn() -> bool) {
    assert!((0..10).any(|_| scenario()), "the command always finished before the kill");
}

/// Whether a coordinator would serve what is in the directory.
fn serves_dir(data: &Path) -> bool {
    data.join("STORE").exists() && !["MOVED", "IMPORTING"].iter().any(|notice| data.join(notice).exists())
}

/// Whether one would serve what is in etcd: the last byte of what the cluster is.
fn serves_etcd(etcd: &Etcd) -> bool {
    let told: Value = serde_json::from_str(&etcd.ctl(&["get", "ratified/meta", "-w", "json"])).unwrap();
    let meta = told["kvs"][0]["value"].as_str().map(|value| STANDARD.decode(value).unwrap());
    meta.is_some_and(|meta| meta.last() == Some(&0))
}

/// What a job remembers of the store, and sends with its next call.
fn known(headers: &HeaderMap) -> String {
    let text = |name: &str| headers[name].to_str().unwrap();
    format!("{}.{}", text("ratified-store"), text("ratified-load"))
}

/// The node has all that was there, for a job that knows the store by what it was before.
fn goes_on(node: &Node, known_before: &str, prepared: &str) -> String {
    let (status, headers) = node.head(&txn(&id(1)), "ratified-known", known_before);
    assert_eq!(status, 200, "{known_before}");
    let told = |id: &str| node.send("GET", &txn(id), &Value::Null).unwrap().1["state"].clone();
    assert_eq!((told(&id(1)), told(prepared)), (json!("COMMITTED"), json!("PREPARED")));
    let commit = node.send("POST", &format!("{}/commit", txn(prepared)), &json!({"epoch": 1})).unwrap();
    assert_eq!((commit.0, &commit.1["state"]), (200, &json!("COMMITTED")));
    let open = json!({"incarnation": "6ba7b810-9dad-41d1-80b4-00c04fd430c8"});
    assert_eq!(node.send("POST", "/v1/clients/c/open", &open).unwrap().1["epoch"], 1);
    known(&headers)
}

fn prepare(node: &Node, id: &str) {
    node.begin(id);
    assert_eq!(node.send("POST", &format!("{}/prepare", txn(id)), &json!({"epoch": 1})).unwrap().0, 200);
}

fn stop(node: Node) {
    node.signal(Signal::TERM);
    assert_eq!(node.end().code(), Some(0));
}

const STEPS: [&str; 5] = ["reading the", "writing: ", "verifying: ", "retiring", "enabling"];

#[test]
fn the_state_goes_to_etcd_and_back_and_is_live_in_one_place_whatever_is_killed() {
    until_killed_in_time(move_under_kills);
}

fn move_under_kills() -> bool {
    let (dir, etcd) = (tempfile::tempdir().unwrap(), Etcd::start(1));
    let (data, back) = (dir.path().join("data"), dir.path().join("back"));
    let node = Node::launch(dir.path(), 0, &["--data-dir", data.to_str().unwrap()]);
    owner(std::slice::from_ref(&node));
    node.commit(&id(1));
    prepare(&node, &id(2));
    let first = known(&node.head("/v1", "accept", "*/*").1);
    let refused = run(&data, &etcd, &["move", "--to-etcd"]);
    assert!(refused.0 == Some(1) && refused.1.contains("is in use by another coordinator"), "{refused:?}");
    stop(node);

    let mut was_killed_to_etcd = false;
    for step in STEPS {
        was_killed_to_etcd |= kill_at(step, &data, &etcd, &["move", "--to-etcd"]);
        assert!(!(serves_dir(&data) && serves_etcd(&etcd)), "{step}");
    }
    for _ in 0..2 {
        assert_eq!(run(&data, &etcd, &["move", "--to-etcd"]).0, Some(0), "once more does no harm");
        assert!(!serves_dir(&data) && serves_etcd(&etcd));
    }
    let refused = run(&data, &etcd, &["serve"]);
    assert!(refused.0 == Some(1) && refused.1.contains("its state was moved to the etcd at "), "{refused:?}");

    let node = Node::start(dir.path(), 1, &etcd, 2);
    owner(std::slice::from_ref(&node));
    let second = goes_on(&node, &first, &id(2));
    prepare(&node, &id(3));
    stop(node);
    let refused = run(&data, &etcd, &["move", "--to-dir"]);
    assert!(refused.0 == Some(1) && refused.1.contains("already contains a store"), "{refused:?}");
    let mut was_killed_to_dir = false;
    for step in STEPS {
        was_killed_to_dir |= kill_at(step, &back, &etcd, &["move", "--to-dir"]);
        assert!(!(serves_dir(&back) && serves_etcd(&etcd)), "{step}");
    }
    for _ in 0..2 {
        assert_eq!(run(&back, &etcd, &["move", "--to-dir"]).0, Some(0), "once more does no harm");
        assert!(serves_dir(&back) && !serves_etcd(&etcd));
    }
    let refused = run(&dir.path().join("other"), &etcd, &["move", "--to-dir"]);
    assert!(refused.0 == Some(1) && refused.1.contains("was already moved to "), "{refused:?}");
    let node = Node::launch(dir.path(), 2, &["--data-dir", back.to_str().unwrap()]);
    owner(std::slice::from_ref(&node));
    goes_on(&node, &second, &id(3));
    assert_eq!(node.head(&txn(&id(1)), "ratified-known", &first).0, 200, "and what it was before that");
    stop(node);
    // To where it came from, too, and there is no way back for an older copy.
    let stale = run(&data, &etcd, &["move", "--to-etcd"]);
    assert!(stale.0 == Some(1) && stale.1.contains("the store was already moved: "), "{stale:?}");
    assert_eq!(run(&back, &etcd, &["move", "--to-etcd"]).0, Some(0));
    was_killed_to_etcd && was_killed_to_dir
}

/// What a client has, as it is told.
async fn told(http: &reqwest::Client, url: &str, client: usize) -> Value {
    let answer = http.get(format!("{url}/v1/preserver/job-{client}")).send().await.unwrap();
    let mut told: Value = answer.json().await.unwrap();
    // Ages go on.
    for outcome in told["outcomes"].as_array_mut().unwrap() {
        outcome["keptForMs"] = Value::Null;
    }
    told
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_is_cut_into_partitions_and_made_whole_again() {
    const CLIENTS: usize = 40;
    let (dir, etcd) = (tempfile::tempdir().unwrap(), Etcd::start(1));
    let mut config = Config::local(dir.path().join("data"));
    let handle = Coordinator::start(config.clone()).await.unwrap();
    let http = ratified_servers::http::client().build().unwrap();
    let mut before = Vec::new();
    for client in 0..CLIENTS {
        let base = format!("{}/v1/clients/job-{client}", handle.base_url());
        let open = json!({"incarnation": "6ba7b810-9dad-41d1-80b4-00c04fd430c8", "create": true});
        http.post(format!("{base}/open")).json(&open).send().await.unwrap().error_for_status().unwrap();
        let batch: Vec<_> = (0..client % 5)
            .flat_map(|n| ["begin", "commit"].map(|op| json!({"op": op, "txnId": id(n), "epoch": 1})))
            .collect();
        let batch = http.post(format!("{base}/batch")).json(&json!({"operations": batch}));
        batch.send().await.unwrap().error_for_status().unwrap();
        before.push(told(&http, &handle.base_url(), client).await);
    }
    handle.shutdown().await.unwrap();

    config.etcd.endpoints = etcd.endpoints().split(',').map(|url| url.parse().unwrap()).collect();
    config.etcd.partitions = Partitions::new(7).unwrap();
    let mut steps = Vec::new();
    let moved = migration::to_etcd(&config, &mut |progress| steps.push(progress.step)).await.unwrap();
    steps.dedup();
    use migration::Step::{Compare, Enable, GiveUp, Reach, Read, Write};
    assert_eq!(steps, [Reach, Read, Write, Compare, GiveUp, Enable]);
    assert!(moved.records.unwrap() > CLIENTS as u64);
    let claims = etcd.ctl(&["get", "ratified/claims/", "--prefix", "--keys-only"]);
    assert_eq!(claims.split_whitespace().count(), 7);

    config.data_dir = dir.path().join("back");
    let back = migration::to_dir(&config, &mut |_| {}).await.unwrap();
    assert_eq!(back.store.cluster_id(), moved.store.cluster_id());
    assert!(back.store.max_load_count() > moved.store.max_load_count());
    assert_eq!(backup::check(&config.data_dir).unwrap().findings, []);
    let handle = Coordinator::start(config).await.unwrap();
    for (client, before) in before.iter().enumerate() {
        assert_eq!(told(&http, &handle.base_url(), client).await, *before);
    }
    handle.shutdown().await.unwrap();
}

#[test]
fn who_cannot_reach_etcd_says_at_once_what_it_waits_for() {
    let dir = tempfile::tempdir().unwrap();
    for arguments in [["move", "--to-dir"], ["accept-restore", "--yes"]] {
        let mut command = Command::new(BINARY);
        command.args(arguments).arg("--data-dir").arg(dir.path().join("data"));
        command.args(["--set", "etcd_endpoints=http://127.0.0.1:1", "--set", "storage_timeout_ms=50"]);
        let output = command.env_clear().output().unwrap();
        let said = String::from_utf8(output.stderr).unwrap();
        let first = "ratifyd: connecting to etcd: 0 s of at most 4 s (http://127.0.0.1:1)";
        assert_eq!((output.status.code(), said.lines().next()), (Some(3), Some(first)), "{said}");
        assert!(said.lines().last().unwrap().starts_with("ratifyd: etcd request timed out after 50ms"), "{said}");
    }
}

#[test]
fn an_etcd_that_was_put_back_to_an_older_snapshot_is_served_once_that_is_accepted() {
    until_killed_in_time(accept_restore_under_a_kill);
}

fn accept_restore_under_a_kill() -> bool {
    let (dir, mut etcd) = (tempfile::tempdir().unwrap(), Etcd::start(1));
    let node = Node::start(dir.path(), 0, &etcd, 2);
    owner(std::slice::from_ref(&node));
    node.commit(&id(1));
    prepare(&node, &id(2));
    let before = known(&node.head(&txn(&id(1)), "accept", "*/*").1);
    let snapshot = etcd.snapshot();
    node.commit(&id(3));
    etcd.restore(&snapshot);
    assert_eq!(node.end().code(), Some(3));
    let refused = Node::start(dir.path(), 1, &etcd, 2);
    assert_eq!(refused.end().code(), Some(1));
    let log = fs::read_to_string(dir.path().join("log-1")).unwrap();
    assert!(log.contains("the cluster is halted") && log.contains("ratifyd accept-restore"), "{log}");

    let (code, meaning) = run(dir.path(), &etcd, &["accept-restore"]);
    assert!(code == Some(1) && meaning.contains("loses all later changes"), "{meaning}");
    let was_killed = kill_at("restoring: ", dir.path(), &etcd, &["accept-restore", "--yes"]);
    let (code, told) = run(dir.path(), &etcd, &["accept-restore", "--yes"]);
    assert_eq!(code, Some(0), "{told}");

    let node = Node::start(dir.path(), 2, &etcd, 2);
    owner(std::slice::from_ref(&node));
    assert_eq!(node.head(&txn(&id(1)), "ratified-known", &before).0, 409, "it is another store");
    let get = |n| {
        let (status, told) = node.send("GET", &txn(&id(n)), &Value::Null).unwrap();
        (status, told["state"].as_str().or(told["code"].as_str()).unwrap().to_owned())
    };
    assert_eq!(get(1), (200, "COMMITTED".to_owned()));
    assert_eq!(get(2), (200, "PREPARED".to_owned()));
    assert_eq!(get(3), (410, "OUTCOME_EXPIRED".to_owned()), "it is gone, and not taken for something that never was");
    let open = json!({"incarnation": "6ba7b810-9dad-41d1-80b4-00c04fd430c9"});
    assert_eq!(node.send("POST", "/v1/clients/c/open", &open).unwrap().1["code"], "STORE_RESTORED");
    assert_eq!(node.send("POST", "/v1/clients/c/accept", &json!({"reason": "compared"})).unwrap().0, 200);
    assert_eq!(node.send("POST", "/v1/clients/c/open", &open).unwrap().1["epoch"], (1_u64 << 32) + 2);
    was_killed
}
