//! Migration between a data directory and etcd with `ratifyd move`, killed at every step, and recovery with `ratifyd
//! accept-restore` after etcd was restored from an older snapshot.

use std::{
    fs,
    io::{BufRead, BufReader},
    os::unix::process::ExitStatusExt as _,
    path::Path,
    process::{Command, Stdio},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use ratified_cluster::partition::Partitions;
use ratified_coordinator::{
    Config, Coordinator,
    spi::{check_store, migration},
};
use ratified_servers::{Etcd, launcher::Signal};
use reqwest::header::HeaderMap;
use rustix::process::{Pid, kill_process};
use serde_json::{Value, json};

use super::{BINARY, Node, id, txn, wait_for_owner};

type ExitCodeAndStderr = (Option<i32>, String);

fn ratifyd(data: &Path, etcd: &Etcd, arguments: &[&str]) -> Command {
    let mut command = Command::new(BINARY);
    command.args(arguments).arg("--data-dir").arg(data);
    command.args(["--set", &format!("etcd_endpoints={}", etcd.endpoints()), "--set", "lease_ttl_seconds=2"]);
    command.args(["--set", "partitions=1"]);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    command
}

fn run(data: &Path, etcd: &Etcd, arguments: &[&str]) -> ExitCodeAndStderr {
    let output = ratifyd(data, etcd, arguments).output().unwrap();
    (output.status.code(), String::from_utf8(output.stderr).unwrap())
}

/// Runs `ratifyd`, and sends SIGKILL as soon as it prints `step`. Returns whether the signal killed it.
///
/// The command may finish first, for example if an earlier kill came too late and left no work.
#[must_use]
fn kill_at(step: &str, data: &Path, etcd: &Etcd, arguments: &[&str]) -> bool {
    let mut child = ratifyd(data, etcd, arguments).spawn().unwrap();
    let progress = BufReader::new(child.stderr.take().unwrap()).lines();
    if progress.map_while(Result::ok).any(|line| line.contains(step)) {
        child.kill().unwrap();
    }
    let status = child.wait().unwrap();
    assert!(status.success() || status.signal() == Some(Signal::KILL.as_raw()), "{step}: {status}");
    !status.success()
}

/// Repeats a scenario until it returns `true`, which means that its kills interrupted the commands.
fn until_killed_in_time(scenario: impl Fn() -> bool) {
    assert!((0..10).any(|_| scenario()), "the command always finished before the kill");
}

/// Returns whether a coordinator would serve the store in this directory.
fn is_dir_active(data: &Path) -> bool {
    data.join("STORE").exists() && !["MOVED", "IMPORTING"].iter().any(|marker| data.join(marker).exists())
}

/// Returns whether a coordinator would serve the store in etcd. The last byte of the `meta` value is the cluster's
/// state, and 0 means ready.
fn is_etcd_active(etcd: &Etcd) -> bool {
    let response: Value = serde_json::from_str(&etcd.ctl(&["get", "ratified/meta", "-w", "json"])).unwrap();
    let meta = response["kvs"][0]["value"].as_str().map(|value| STANDARD.decode(value).unwrap());
    meta.is_some_and(|meta| meta.last() == Some(&0))
}

/// Returns the `Ratified-Known` value, by which a job names the store that it last saw.
fn known_header(headers: &HeaderMap) -> String {
    let text = |name: &str| headers[name].to_str().unwrap();
    format!("{}.{}", text("ratified-store"), text("ratified-load"))
}

/// Checks that the node accepts a job that knew the store before the migration, and has its outcomes and epoch. Commits
/// the transaction `prepared`, and returns the job's new `Ratified-Known` value.
fn assert_state_is_preserved(node: &Node, known_before: &str, prepared: &str) -> String {
    let (status, headers) = node.get_headers(&txn(&id(1)), "ratified-known", known_before);
    assert_eq!(status, 200, "{known_before}");
    let state = |id: &str| node.send("GET", &txn(id), &Value::Null).unwrap().1["state"].clone();
    assert_eq!((state(&id(1)), state(prepared)), (json!("COMMITTED"), json!("PREPARED")));
    let commit = node.send("POST", &format!("{}/commit", txn(prepared)), &json!({"epoch": 1})).unwrap();
    assert_eq!((commit.0, &commit.1["state"]), (200, &json!("COMMITTED")));
    let open = json!({"incarnation": "6ba7b810-9dad-41d1-80b4-00c04fd430c8"});
    assert_eq!(node.send("POST", "/v1/clients/c/open", &open).unwrap().1["epoch"], 1);
    known_header(&headers)
}

fn prepare(node: &Node, id: &str) {
    node.begin(id);
    assert_eq!(node.send("POST", &format!("{}/prepare", txn(id)), &json!({"epoch": 1})).unwrap().0, 200);
}

fn stop(node: Node) {
    node.signal(Signal::TERM);
    assert_eq!(node.wait_for_exit().code(), Some(0));
}

/// Text that `ratifyd move` prints at each step.
const STEPS: [&str; 5] = ["reading the", "writing: ", "verifying: ", "retiring", "enabling"];

#[test]
fn migration_to_etcd_and_back_never_has_two_active_copies_despite_kills() {
    until_killed_in_time(migrate_under_kills);
}

/// Returns whether a kill interrupted the migration in both directions.
fn migrate_under_kills() -> bool {
    let dir = tempfile::tempdir().unwrap();
    let etcd = Etcd::start(1);
    let data = dir.path().join("data");
    let back = dir.path().join("back");
    let node = Node::launch(dir.path(), 0, &["--data-dir", data.to_str().unwrap()]);
    wait_for_owner(std::slice::from_ref(&node));
    node.commit(&id(1));
    prepare(&node, &id(2));
    let known_in_dir = known_header(&node.get_headers("/v1", "accept", "*/*").1);
    let rejected = run(&data, &etcd, &["move", "--to-etcd"]);
    assert!(rejected.0 == Some(1) && rejected.1.contains("is in use by another coordinator"), "{rejected:?}");
    stop(node);

    let mut was_killed_to_etcd = false;
    for step in STEPS {
        was_killed_to_etcd |= kill_at(step, &data, &etcd, &["move", "--to-etcd"]);
        assert!(!(is_dir_active(&data) && is_etcd_active(&etcd)), "{step}");
    }
    for _ in 0..2 {
        assert_eq!(run(&data, &etcd, &["move", "--to-etcd"]).0, Some(0), "repeating a migration must succeed");
        assert!(!is_dir_active(&data) && is_etcd_active(&etcd));
    }
    let rejected = run(&data, &etcd, &["serve"]);
    assert!(rejected.0 == Some(1) && rejected.1.contains("its state was moved to the etcd at "), "{rejected:?}");

    let node = Node::start(dir.path(), 1, &etcd, 2);
    wait_for_owner(std::slice::from_ref(&node));
    let known_in_etcd = assert_state_is_preserved(&node, &known_in_dir, &id(2));
    prepare(&node, &id(3));
    stop(node);
    let rejected = run(&data, &etcd, &["move", "--to-dir"]);
    assert!(rejected.0 == Some(1) && rejected.1.contains("already contains a store"), "{rejected:?}");
    let mut was_killed_to_dir = false;
    for step in STEPS {
        was_killed_to_dir |= kill_at(step, &back, &etcd, &["move", "--to-dir"]);
        assert!(!(is_dir_active(&back) && is_etcd_active(&etcd)), "{step}");
    }
    for _ in 0..2 {
        assert_eq!(run(&back, &etcd, &["move", "--to-dir"]).0, Some(0), "repeating a migration must succeed");
        assert!(is_dir_active(&back) && !is_etcd_active(&etcd));
    }
    let rejected = run(&dir.path().join("other"), &etcd, &["move", "--to-dir"]);
    assert!(rejected.0 == Some(1) && rejected.1.contains("was already moved to "), "{rejected:?}");
    let node = Node::launch(dir.path(), 2, &["--data-dir", back.to_str().unwrap()]);
    wait_for_owner(std::slice::from_ref(&node));
    assert_state_is_preserved(&node, &known_in_etcd, &id(3));
    assert_eq!(
        node.get_headers(&txn(&id(1)), "ratified-known", &known_in_dir).0,
        200,
        "a job from before both migrations must be accepted"
    );
    stop(node);
    // The store can migrate to the same etcd again, but its outdated first copy cannot.
    let stale = run(&data, &etcd, &["move", "--to-etcd"]);
    assert!(stale.0 == Some(1) && stale.1.contains("the store was already moved: "), "{stale:?}");
    assert_eq!(run(&back, &etcd, &["move", "--to-etcd"]).0, Some(0));
    was_killed_to_etcd && was_killed_to_dir
}

/// Returns the outcomes that the coordinator retains for a client, without their ages.
async fn preserved_outcomes(http: &reqwest::Client, url: &str, client: usize) -> Value {
    let response = http.get(format!("{url}/v1/preserver/job-{client}")).send().await.unwrap();
    let mut body: Value = response.json().await.unwrap();
    // The ages keep growing, so they cannot be compared.
    for outcome in body["outcomes"].as_array_mut().unwrap() {
        outcome["keptForMs"] = Value::Null;
    }
    body
}

#[tokio::test(flavor = "multi_thread")]
async fn store_is_split_into_partitions_and_merged_again() {
    const CLIENTS: usize = 40;
    let dir = tempfile::tempdir().unwrap();
    let etcd = Etcd::start(1);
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
        before.push(preserved_outcomes(&http, &handle.base_url(), client).await);
    }
    handle.shutdown().await.unwrap();

    config.etcd.endpoints = etcd.endpoints().split(',').map(|url| url.parse().unwrap()).collect();
    config.etcd.partitions = Partitions::new(7).unwrap();
    let mut steps = Vec::new();
    let moved = migration::to_etcd(&config, &mut |progress| steps.push(progress.step)).await.unwrap();
    steps.dedup();
    use migration::Step::{Compare, Connect, Enable, Read, Retire, Write};
    assert_eq!(steps, [Connect, Read, Write, Compare, Retire, Enable]);
    assert!(moved.records.unwrap() > CLIENTS as u64);
    let claims = etcd.ctl(&["get", "ratified/claims/", "--prefix", "--keys-only"]);
    assert_eq!(claims.split_whitespace().count(), 7);

    config.data_dir = dir.path().join("back");
    let back = migration::to_dir(&config, &mut |_| {}).await.unwrap();
    assert_eq!(back.store.cluster_id(), moved.store.cluster_id());
    assert!(back.store.max_load_count() > moved.store.max_load_count());
    assert_eq!(check_store(&config.data_dir).unwrap().findings, []);
    let handle = Coordinator::start(config).await.unwrap();
    for (client, before) in before.iter().enumerate() {
        assert_eq!(preserved_outcomes(&http, &handle.base_url(), client).await, *before);
    }
    handle.shutdown().await.unwrap();
}

#[test]
fn migration_that_waited_stops_if_another_has_finished_meanwhile() {
    let dir = tempfile::tempdir().unwrap();
    let etcd = Etcd::start(1);
    let [late_dir, early_dir] = ["late", "early"].map(|name| dir.path().join(name));
    let node = Node::start(dir.path(), 0, &etcd, 2);
    wait_for_owner(std::slice::from_ref(&node));
    node.commit(&id(1));

    let mut late = ratifyd(&late_dir, &etcd, &["move", "--to-dir"]).spawn().unwrap();
    let mut stderr = BufReader::new(late.stderr.take().unwrap()).lines().map_while(Result::ok);
    assert!(stderr.any(|line| line.contains("waiting for the coordinators to stop")));
    kill_process(Pid::from_child(&late), Signal::STOP).unwrap();
    stop(node);
    let early = run(&early_dir, &etcd, &["move", "--to-dir"]);
    kill_process(Pid::from_child(&late), Signal::CONT).unwrap();

    let message: String = stderr.collect();
    assert_eq!((early.0, late.wait().unwrap().code()), (Some(0), Some(1)), "{early:?} {message}");
    assert!(message.contains("it was moved to a data directory"), "{message}");
    assert!(is_dir_active(&early_dir) && !is_dir_active(&late_dir));
}

#[test]
fn unreachable_etcd_is_reported_before_the_timeout() {
    let dir = tempfile::tempdir().unwrap();
    for arguments in [["move", "--to-dir"], ["accept-restore", "--yes"]] {
        let mut command = Command::new(BINARY);
        command.args(arguments).arg("--data-dir").arg(dir.path().join("data"));
        command.args(["--set", "etcd_endpoints=http://127.0.0.1:1", "--set", "storage_timeout_ms=50"]);
        let output = command.env_clear().output().unwrap();
        let stderr = String::from_utf8(output.stderr).unwrap();
        let first_line = "ratifyd: connecting to etcd: 0 s of at most 4 s (http://127.0.0.1:1)";
        assert_eq!((output.status.code(), stderr.lines().next()), (Some(3), Some(first_line)), "{stderr}");
        assert!(stderr.lines().last().unwrap().starts_with("ratifyd: etcd request timed out after 50ms"), "{stderr}");
    }
}

#[test]
fn etcd_restored_from_an_older_snapshot_is_served_only_after_accept_restore() {
    until_killed_in_time(accept_restore_under_a_kill);
}

/// Returns whether the kill interrupted `accept-restore`.
fn accept_restore_under_a_kill() -> bool {
    let dir = tempfile::tempdir().unwrap();
    let mut etcd = Etcd::start(1);
    let node = Node::start(dir.path(), 0, &etcd, 2);
    wait_for_owner(std::slice::from_ref(&node));
    node.commit(&id(1));
    prepare(&node, &id(2));
    let known_before = known_header(&node.get_headers(&txn(&id(1)), "accept", "*/*").1);
    let snapshot = etcd.snapshot();
    node.commit(&id(3));
    etcd.restore(&snapshot);
    assert_eq!(node.wait_for_exit().code(), Some(3));
    let rejected = Node::start(dir.path(), 1, &etcd, 2);
    assert_eq!(rejected.wait_for_exit().code(), Some(1));
    let log = fs::read_to_string(dir.path().join("log-1")).unwrap();
    assert!(log.contains("the cluster is halted") && log.contains("ratifyd accept-restore"), "{log}");

    let (code, explanation) = run(dir.path(), &etcd, &["accept-restore"]);
    assert!(code == Some(1) && explanation.contains("loses all later changes"), "{explanation}");
    let was_killed = kill_at("restoring: ", dir.path(), &etcd, &["accept-restore", "--yes"]);
    let (code, output) = run(dir.path(), &etcd, &["accept-restore", "--yes"]);
    assert_eq!(code, Some(0), "{output}");

    let node = Node::start(dir.path(), 2, &etcd, 2);
    wait_for_owner(std::slice::from_ref(&node));
    assert_eq!(
        node.get_headers(&txn(&id(1)), "ratified-known", &known_before).0,
        409,
        "the restored store must have a new id"
    );
    let get = |n| {
        let (status, body) = node.send("GET", &txn(&id(n)), &Value::Null).unwrap();
        (status, body["state"].as_str().or(body["code"].as_str()).unwrap().to_owned())
    };
    assert_eq!(get(1), (200, "COMMITTED".to_owned()));
    assert_eq!(get(2), (200, "PREPARED".to_owned()));
    assert_eq!(get(3), (410, "OUTCOME_EXPIRED".to_owned()), "a lost outcome must not be reported as never begun");
    let open = json!({"incarnation": "6ba7b810-9dad-41d1-80b4-00c04fd430c9"});
    assert_eq!(node.send("POST", "/v1/clients/c/open", &open).unwrap().1["code"], "STORE_RESTORED");
    assert_eq!(node.send("POST", "/v1/clients/c/accept", &json!({"reason": "compared"})).unwrap().0, 200);
    assert_eq!(node.send("POST", "/v1/clients/c/open", &open).unwrap().1["epoch"], (1_u64 << 32) + 2);
    was_killed
}
