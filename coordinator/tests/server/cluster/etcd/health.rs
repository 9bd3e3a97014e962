//! How a coordinator handles etcd's outages, denied permissions and size limits, and reports them in readiness,
//! metrics, warnings and the log.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
    mpsc,
};

use axum::http::StatusCode;
use ratified_servers::{Etcd, launcher::Signal};
use serde_json::{Value, json};
use tempfile::tempdir;

use super::{
    id,
    proxy::{Proxy, error},
    start, txn, until,
};

#[test]
fn an_outage_makes_a_coordinator_unready_until_etcd_returns() {
    let dir = tempdir().unwrap();
    let mut etcd = Etcd::start(1);
    let running = start(&dir, 0, &etcd, &[]);
    running.commit_retrying(1);
    etcd.kill(0);
    let nodes = [running, start(&dir, 1, &etcd, &[])];
    for node in &nodes {
        node.await_warning("etcd is unavailable");
        node.await_metric("ratified_etcd_up 0");
        until("the cause", || node.get("/readyz").1.to_string().contains(&etcd.endpoints()));
        assert_eq!((node.get("/readyz").0, node.get("/healthz").0), (503, 200));
        assert_eq!(node.get("/v1/overview").1["ready"], false);
    }
    etcd.start_again(0);
    for node in &nodes {
        until("readiness", || node.get("/readyz").0 == 200);
        until("no warnings", || node.get("/v1/overview").1["warnings"] == json!([]));
    }
}

#[test]
fn denied_compaction_and_status_are_reported_while_serving_continues() {
    let dir = tempdir().unwrap();
    let etcd = Etcd::start(1);
    let is_denied = Arc::new(AtomicBool::new(true));
    let proxy_denies = is_denied.clone();
    let proxy = Proxy::start(&etcd, move |path, _, response| match path {
        "/v3/kv/compaction" | "/v3/maintenance/status" if proxy_denies.load(Ordering::SeqCst) => {
            error(StatusCode::FORBIDDEN, 7, "etcdserver: permission denied")
        }
        _ => response,
    });
    let node = start(&dir, 0, &etcd, &[&proxy.setting(), "etcd_compact_interval_seconds=1"]);
    let problems = [("compaction", "enable etcd's auto-compaction"), ("size_unknown", "cannot read the database size")];
    for (kind, text) in problems {
        node.await_metric(&format!("ratified_etcd_problem{{kind=\"{kind}\"}} 1"));
        node.await_warning(text);
        node.await_log(text);
    }
    node.commit_retrying(1);
    until("readiness", || node.get("/readyz").0 == 200);
    is_denied.store(false, Ordering::SeqCst);
    for (kind, _) in problems {
        node.await_metric(&format!("ratified_etcd_problem{{kind=\"{kind}\"}} 0"));
    }
}

#[test]
fn a_large_file_on_any_member_stops_new_transactions_but_not_commits() {
    let dir = tempdir().unwrap();
    let etcd = Etcd::start(1);
    let is_large = Arc::new(AtomicBool::new(false));
    let proxy_inflates = is_large.clone();
    // The proxy poses as a second member, whose database file can be made to look nearly full.
    let second = Proxy::start(&etcd, move |path, _, (status, body)| {
        if !(path.ends_with("/status") && proxy_inflates.load(Ordering::SeqCst)) {
            return (status, body);
        }
        let mut body: Value = serde_json::from_str(&body).unwrap();
        body["dbSize"] = json!("2000000000");
        (status, body.to_string())
    });
    let node = start(&dir, 0, &etcd, &[&format!("etcd_endpoints={},{}", etcd.endpoints(), second.url)]);
    node.begin_retrying(1);
    is_large.store(true, Ordering::SeqCst);
    node.await_warning(&format!("{} has reached 90%", second.url));
    node.await_metric("ratified_etcd_db_bytes{kind=\"total\"} 2000000000");
    node.await_metric("ratified_etcd_quota_bytes 2147483648");
    node.await_metric("ratified_store_short_of_room 1");
    let mut numbers = 2..;
    let mut begin = || node.send("PUT", &txn(&id(numbers.next().unwrap())), &json!({"epoch": 1})).unwrap();
    until("a rejected begin", || begin().1["code"] == "OVERLOADED");
    node.retry("POST", &format!("{}/commit", txn(&id(1))), &json!({"epoch": 1}));
    is_large.store(false, Ordering::SeqCst);
    until("an accepted begin", || begin().0 == 201);
}

#[test]
fn a_full_etcd_makes_a_coordinator_with_waiting_writes_unready() {
    let dir = tempdir().unwrap();
    let etcd = Etcd::start_with(1, &["--quota-backend-bytes=4194304"]);
    let node = start(&dir, 0, &etcd, &[]);
    node.commit_retrying(1);
    etcd.fill();
    std::thread::scope(|scope| {
        scope.spawn(|| node.commit_retrying(2));
        node.await_warning("alarm NOSPACE");
        until("the cause", || node.get("/readyz").1.to_string().contains("database space exceeded"));
        etcd.free_space();
    });
    until("readiness", || node.get("/readyz").0 == 200);
}

#[test]
fn a_large_partition_loads_through_a_gateway_with_a_4_mib_limit() {
    let dir = tempdir().unwrap();
    let etcd = Etcd::start(1);
    let has_rejected = Arc::new(AtomicBool::new(false));
    // Megabytes of JSON are slow in a debug build.
    let [timeout, lease] = ["etcd_request_timeout_ms=20000", "lease_ttl_seconds=20"];
    let node = start(&dir, 0, &etcd, &[timeout, lease]);
    node.begin_retrying(0);
    for number in 0..80 {
        node.retry("PUT", &txn(&id(number)), &json!({"epoch": 1}));
        let prepare = json!({"epoch": 1, "checkpointId": number, "payload": "abcd".repeat(20_000)});
        node.retry("POST", &format!("{}/prepare", txn(&id(number))), &prepare);
    }
    node.signal(Signal::TERM);
    node.wait_for_exit();
    let proxy_rejected = has_rejected.clone();
    let proxy = Proxy::start(&etcd, move |_, _, response| {
        // The limit applies to the gRPC message, which is about 3/4 of the size of the base64 JSON.
        if response.1.len() * 3 / 4 <= 4 << 20 {
            return response;
        }
        proxy_rejected.store(true, Ordering::SeqCst);
        error(StatusCode::TOO_MANY_REQUESTS, 8, "grpc: received message larger than max (4800000 vs. 4194304)")
    });
    let node = start(&dir, 1, &etcd, &[&proxy.setting(), timeout, lease]);
    for number in 0..80 {
        assert_eq!(node.state(number), "PREPARED");
    }
    assert!(has_rejected.load(Ordering::SeqCst));
}

#[test]
fn a_learners_rejection_is_retried_without_releasing_the_partition() {
    let dir = tempdir().unwrap();
    let etcd = Etcd::start(1);
    let rejects_next_write = Arc::new(AtomicBool::new(false));
    let proxy_rejects = rejects_next_write.clone();
    let proxy = Proxy::start(&etcd, move |_, request, response| {
        if request.contains("request_put") && proxy_rejects.swap(false, Ordering::SeqCst) {
            return error(StatusCode::BAD_REQUEST, 9, "etcdserver: rpc not supported for learner");
        }
        response
    });
    let node = start(&dir, 0, &etcd, &[&proxy.setting()]);
    node.commit_retrying(1);
    rejects_next_write.store(true, Ordering::SeqCst);
    node.commit_retrying(2);
    assert!(!rejects_next_write.load(Ordering::SeqCst));
    assert!(!node.log().contains("released the partition"), "{}", node.log());
}

#[test]
fn a_partition_that_was_taken_over_during_its_load_is_not_declined() {
    // The start of a write to a key below `ratified/claims`, in base64.
    const CLAIM: &str = r#""request_put":{"key":"cmF0aWZpZWQvY2xhaW1z"#;
    let dir = tempdir().unwrap();
    let etcd = Etcd::start(1);
    let (release, released) = mpsc::channel::<()>();
    let has_claimed = Arc::new(AtomicBool::new(false));
    let proxy_saw_claim = has_claimed.clone();
    // The proxy holds the response to the claim, and all later ones, until `release` is dropped.
    let proxy = Proxy::start(&etcd, move |_, request, response| {
        if request.contains(CLAIM) {
            proxy_saw_claim.store(true, Ordering::SeqCst);
            let _dropped = released.recv();
        }
        response
    });
    // Declared after the proxy, so that a failing test drops it first.
    let release = Some(release);
    let slow = start(&dir, 0, &etcd, &[&proxy.setting(), "etcd_request_timeout_ms=30000"]);
    until("the claim", || has_claimed.load(Ordering::SeqCst));
    let other = start(&dir, 1, &etcd, &[]);
    until("the takeover", || other.served() == 1);
    drop(release);
    other.signal(Signal::TERM);
    until("the partition to return", || slow.served() == 1);
    assert!(!slow.log().contains("released the partition after a failure"), "{}", slow.log());
}
