//! Group commit: the coordinator responds only after a change is synced, and serves nothing after a store failure.
//!
//! The tests block the store's syncs to control which requests share a batch. Syncs are counted from the start: the
//! load is sync 1, opening the client is sync 2, and the first begin is sync 3.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use ratified_coordinator::{Failure, StartError, spi::listen_with};
use serde_json::{Value, json};

use crate::support::{Fault, Http, Response, StoreControl, T1, T2, T3, T4, TestStore, config, start};

fn txn(id: &str) -> String {
    format!("/v1/clients/c/txns/{id}")
}

/// Sends a request in a background task.
fn spawn_request(http: &Http, method: &'static str, path: String, body: Value) -> tokio::task::JoinHandle<Response> {
    let request = http.request(method, &path).json(&body);
    tokio::spawn(async move { Response::read(request.send().await.unwrap()).await })
}

/// Waits until exactly `count` requests are in the writer's queue.
async fn wait_for_queue_length(http: &Http, count: usize) {
    let sample = format!("ratified_queue_length {count}");
    loop {
        let metrics = http.request("GET", "/metrics").send().await.unwrap().text().await.unwrap();
        if metrics.lines().any(|line| line == sample) {
            return;
        }
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn response_is_sent_only_after_its_sync() {
    let control = StoreControl::new();
    let handle = start(&control, config()).await;
    let http = Http::to(&handle);
    http.open("c").await;
    control.hold_syncs();
    let is_released = Arc::new(AtomicBool::new(false));
    let released_flag = is_released.clone();
    let begin = spawn_request(&http, "PUT", txn(T1), json!({"epoch": 1}));
    let begin = tokio::spawn(async move { (begin.await.unwrap(), released_flag.load(Ordering::SeqCst)) });
    control.wait_for_sync(3).await;
    assert!(!begin.is_finished());
    is_released.store(true, Ordering::SeqCst);
    control.release();
    let (response, was_released) = begin.await.unwrap();
    assert_eq!((response.status, was_released), (201, true));
}

#[tokio::test]
async fn durable_outcome_is_returned_while_another_sync_is_in_flight() {
    let control = StoreControl::new();
    let handle = start(&control, config()).await;
    let http = Http::to(&handle);
    http.open("c").await;
    http.begin("c", T1).await;
    http.post(&format!("{}/commit", txn(T1)), json!({"epoch": 1})).await;
    control.hold_syncs();
    let begin = spawn_request(&http, "PUT", txn(T2), json!({"epoch": 1}));
    control.wait_for_sync(5).await;
    let replay = http.post(&format!("{}/commit", txn(T1)), json!({"epoch": 1})).await;
    assert_eq!((replay.status, &replay.body["replayed"]), (200, &json!(true)));
    assert_eq!(
        http.post(&format!("{}/abort", txn(T1)), json!({"epoch": 1})).await.rejection(),
        (409, "OUTCOME_COMMITTED")
    );
    assert!(control.is_sync_held());
    assert!(!begin.is_finished());
    control.release();
    assert_eq!(begin.await.unwrap().status, 201);
}

#[tokio::test]
async fn concurrent_requests_share_one_sync() {
    let control = StoreControl::new();
    let handle = start(&control, config()).await;
    let http = Http::to(&handle);
    http.open("c").await;
    control.hold_syncs();
    let first = spawn_request(&http, "PUT", txn(T1), json!({"epoch": 1}));
    control.wait_for_sync(3).await;
    let others: Vec<_> = [T2, T3, T4].map(|id| spawn_request(&http, "PUT", txn(id), json!({"epoch": 1}))).into();
    // Wait until all four are applied in memory. Only a metric shows that, because a read would wait for the sync too.
    wait_for_applied_begins(&http, 4).await;
    control.release();
    assert_eq!(first.await.unwrap().status, 201);
    for begin in others {
        assert_eq!(begin.await.unwrap().status, 201);
    }
    assert_eq!(control.syncs_begun(), 4, "one sync each for the load, the open, the first begin and the other three");
}

/// Waits until `count` begins have been applied in memory, whether synced or not.
async fn wait_for_applied_begins(http: &Http, count: usize) {
    let sample = format!("ratified_transactions_begun_total {count}");
    loop {
        let metrics = http.request("GET", "/metrics").send().await.unwrap().text().await.unwrap();
        if metrics.lines().any(|line| line == sample) {
            return;
        }
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn batch_is_closed_at_the_change_limit_of_the_store() {
    let control = StoreControl::new();
    control.limit_changes(2);
    let handle = start(&control, config()).await;
    let http = Http::to(&handle);
    http.open("c").await;
    control.hold_syncs();
    let begin =
        |n: u32| spawn_request(&http, "PUT", txn(&format!("0190f2c4-7a61-7c3e-9d0a-{n:012x}")), json!({"epoch": 1}));
    let mut requests = vec![begin(0)];
    control.wait_for_sync(3).await;
    requests.extend((1..=5).map(begin));
    wait_for_queue_length(&http, 3).await;
    control.release();
    for begin in requests {
        assert_eq!(begin.await.unwrap().status, 201);
    }
    assert_eq!(
        control.syncs_begun(),
        6,
        "one sync each for the load, the open and the first begin, and three for the other five"
    );
}

#[tokio::test]
async fn disconnecting_does_not_cancel_an_applied_request() {
    let control = StoreControl::new();
    let handle = start(&control, config()).await;
    let http = Http::to(&handle);
    http.open("c").await;
    control.hold_syncs();
    let begin = spawn_request(&http, "PUT", txn(T1), json!({"epoch": 1}));
    control.wait_for_sync(3).await;
    begin.abort();
    assert!(begin.await.is_err());
    control.release();
    assert_eq!(http.get(&txn(T1)).await.body["state"], "OPEN");
}

#[tokio::test]
async fn full_queue_rejects_new_requests_and_serves_queued_ones() {
    let control = StoreControl::new();
    let mut config = config();
    config.max_queue = 2;
    config.max_batch_requests = 1;
    let handle = start(&control, config).await;
    let http = Http::to(&handle);
    http.open("c").await;
    control.hold_syncs();
    let mut requests = vec![spawn_request(&http, "PUT", txn(T1), json!({"epoch": 1}))];
    control.wait_for_sync(3).await;
    requests.push(spawn_request(&http, "PUT", txn(T2), json!({"epoch": 1})));
    wait_for_applied_begins(&http, 2).await;
    requests.push(spawn_request(&http, "PUT", txn(T3), json!({"epoch": 1})));
    wait_for_queue_length(&http, 1).await;
    requests.push(spawn_request(&http, "PUT", txn(T4), json!({"epoch": 1})));
    wait_for_queue_length(&http, 2).await;
    assert_eq!(http.get(&txn(T1)).await.rejection(), (429, "OVERLOADED"));
    control.release();
    for begin in requests {
        assert_eq!(begin.await.unwrap().status, 201);
    }
}

#[tokio::test]
async fn queue_is_also_limited_in_bytes() {
    let control = StoreControl::new();
    let mut config = config();
    config.max_body_bytes = 2000;
    config.max_batch_body_bytes = 2000;
    config.max_queue_bytes = 2000;
    config.max_batch_requests = 1;
    let handle = start(&control, config).await;
    let http = Http::to(&handle);
    http.open("c").await;
    control.hold_syncs();
    let first = spawn_request(&http, "PUT", txn(T1), json!({"epoch": 1}));
    control.wait_for_sync(3).await;
    let second = spawn_request(&http, "PUT", txn(T2), json!({"epoch": 1}));
    wait_for_applied_begins(&http, 2).await;
    let value = "v".repeat(250);
    // The first KiB of each body is free, so two of these bodies fit in the queue, but not three.
    let labels: serde_json::Map<_, _> = ('a'..='g').map(|key| (key.to_string(), json!(value))).collect();
    let labels = json!({"epoch": 1, "labels": labels});
    let third = spawn_request(&http, "PUT", txn(T3), labels.clone());
    wait_for_queue_length(&http, 1).await;
    let fourth = spawn_request(&http, "PUT", txn(T4), labels.clone());
    wait_for_queue_length(&http, 2).await;
    assert_eq!(http.put(&txn("0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e05"), labels).await.rejection(), (429, "OVERLOADED"));
    control.release();
    for begin in [first, second, third, fourth] {
        assert_eq!(begin.await.unwrap().status, 201);
    }
}

#[tokio::test]
async fn store_failure_fails_all_requests_and_stops_all_writes() {
    for fault in [Fault::WriteIndeterminate, Fault::SyncIndeterminate, Fault::SyncPanic] {
        let control = StoreControl::new();
        let handle = start(&control, config()).await;
        let http = Http::to(&handle);
        http.open("c").await;
        http.put(&txn(T1), json!({"epoch": 1, "participants": ["p"]})).await;
        let waiting_commit =
            spawn_request(&http, "POST", format!("{}/commit?waitMs=30000", txn(T1)), json!({"epoch": 1}));
        control.wait_for_sync(4).await;
        while http.get(&txn(T1)).await.body["state"] != "COMMITTING" {}
        let waiting_read = spawn_request(&http, "GET", format!("{}?waitMs=30000", txn(T1)), json!({}));
        control.fail(fault);
        let begin = http.begin("c", T2).await;
        assert_eq!(begin.rejection(), (503, "STORAGE_UNAVAILABLE"), "{fault:?}");
        assert_eq!(waiting_commit.await.unwrap().rejection(), (503, "TRANSACTION_PRESERVER_CLOSED"), "{fault:?}");
        assert_eq!(waiting_read.await.unwrap().rejection(), (503, "STORAGE_UNAVAILABLE"), "{fault:?}");
        let failure = handle.wait().await.unwrap_err();
        assert!(matches!(*failure, Failure::Storage(_)), "{failure}");
        let writes = control.writes();
        let syncs = control.syncs_begun();
        assert_eq!(http.get(&txn(T1)).await.rejection(), (503, "STORAGE_UNAVAILABLE"));
        assert_eq!(http.begin("c", T3).await.rejection(), (503, "STORAGE_UNAVAILABLE"));
        assert!(handle.shutdown().await.is_err());
        assert_eq!((control.writes(), control.syncs_begun()), (writes, syncs), "{fault:?}");
    }
}

#[tokio::test]
async fn sync_timeout_is_a_store_failure() {
    let control = StoreControl::new();
    let mut config = config();
    config.storage_timeout_ms = 50;
    let handle = start(&control, config).await;
    let http = Http::to(&handle);
    http.open("c").await;
    control.hold_syncs();
    assert_eq!(http.begin("c", T1).await.rejection(), (503, "STORAGE_UNAVAILABLE"));
    let failure = handle.wait().await.unwrap_err();
    assert_eq!(
        failure.to_string(),
        "the store failed: sync failed and may or may not be durable: timed out after 50 ms (storage_timeout_ms)"
    );
    control.release();
}

#[tokio::test]
async fn crash_loses_only_unacknowledged_changes() {
    let control = StoreControl::new();
    let handle = start(&control, config()).await;
    let http = Http::to(&handle);
    http.open("c").await;
    assert_eq!(http.begin("c", T1).await.status, 201);
    control.hold_syncs();
    let unsynced = spawn_request(&http, "PUT", txn(T2), json!({"epoch": 1}));
    control.wait_for_sync(4).await;
    let crashed = control.crash();
    let restarted = start(&crashed, config()).await;
    let http = Http::to(&restarted);
    assert_eq!(http.get(&txn(T1)).await.body["state"], "OPEN");
    assert_eq!(http.get(&txn(T2)).await.rejection(), (404, "TXN_NOT_FOUND"));
    assert_eq!(load_count(&restarted), load_count(&handle) + 1);
    assert_eq!(restarted.store_id().unwrap().cluster_id(), handle.store_id().unwrap().cluster_id());
    control.release();
    assert_eq!(unsynced.await.unwrap().status, 201);
}

/// Returns how many times a coordinator has started on the store.
fn load_count(handle: &ratified_coordinator::Handle) -> u64 {
    handle.store_id().unwrap().max_load_count()
}

#[tokio::test]
async fn shutdown_finishes_its_batch_and_rejects_waiting_requests() {
    let control = StoreControl::new();
    let handle = start(&control, config()).await;
    let http = Http::to(&handle);
    http.open("c").await;
    http.put(&txn(T1), json!({"epoch": 1, "participants": ["p"]})).await;
    let waiting_commit = spawn_request(&http, "POST", format!("{}/commit?waitMs=30000", txn(T1)), json!({"epoch": 1}));
    control.wait_for_sync(4).await;
    while http.get(&txn(T1)).await.body["state"] != "COMMITTING" {}
    control.hold_syncs();
    let begin = spawn_request(&http, "PUT", txn(T2), json!({"epoch": 1}));
    control.wait_for_sync(5).await;
    let shutdown = tokio::spawn(handle.shutdown());
    // Wait until the shutdown has begun: the server stops accepting connections and closes idle ones.
    while http.request("GET", "/readyz").send().await.is_ok_and(|probe| probe.status() == 200) {}
    control.release();
    assert_eq!(begin.await.unwrap().status, 201);
    assert_eq!(waiting_commit.await.unwrap().rejection(), (503, "SHUTTING_DOWN"));
    shutdown.await.unwrap().unwrap();
    let restarted = start(&control.crash(), config()).await;
    assert_eq!(Http::to(&restarted).get(&txn(T2)).await.body["state"], "OPEN");
}

#[tokio::test]
async fn load_error_names_the_undecodable_record() {
    let control = StoreControl::new();
    start(&control, config()).await.shutdown().await.unwrap();
    for (key, value, problem) in [
        (b"\x02c".to_vec(), vec![9, 9], "client c: unknown version 9"),
        (b"\x09c".to_vec(), vec![1], "key 0x0963: unknown tag 9"),
        (b"\x01format".to_vec(), vec![1, 2], "meta format: version 2, this program reads 1"),
        (b"\x01loads".to_vec(), vec![1, 0x80], "meta loads: "),
    ] {
        let damaged = control.crash();
        damaged.put(&key, &value);
        let store = Box::new(TestStore(damaged.clone()));
        let mut handle = listen_with(config(), store).await.unwrap();
        let Err(StartError::Failed(failure)) = handle.loaded().await else { panic!("{problem}: the load succeeded") };
        let expected = format!("the load was rejected: damaged or unknown data at {problem}");
        assert!(failure.to_string().starts_with(&expected), "{failure}");
        assert_eq!(damaged.writes(), 0, "a rejected store must not be modified");
        assert_eq!(Http::to(&handle).get("/readyz").await.rejection(), (503, "STORAGE_UNAVAILABLE"));
    }
}

#[tokio::test]
async fn missing_meta_record_is_reported_as_damage() {
    let control = StoreControl::new();
    start(&control, config()).await.shutdown().await.unwrap();
    for name in ["format", "clusterId", "loads", "batch", "uptime", "history"] {
        let damaged = StoreControl::new();
        let missing_key = [b"\x01".as_slice(), name.as_bytes()].concat();
        for (stored_key, value) in control.entries() {
            if stored_key != missing_key {
                damaged.put(&stored_key, &value);
            }
        }
        let store = Box::new(TestStore(damaged));
        let mut handle = listen_with(config(), store).await.unwrap();
        let error = handle.loaded().await.unwrap_err().to_string();
        assert_eq!(
            error,
            format!("the load was rejected: damaged or unknown data at meta {name}: the record is missing")
        );
    }
}

#[tokio::test]
async fn transaction_times_out_without_a_further_request() {
    let control = StoreControl::new();
    let handle = start(&control, config()).await;
    let http = Http::to(&handle);
    http.open("c").await;
    http.put(&txn(T1), json!({"epoch": 1, "timeoutMs": 1})).await;
    let ended = http.get(&format!("{}?waitMs=30000", txn(T1))).await;
    assert_eq!((&ended.body["state"], &ended.body["endReason"]), (&json!("ABORTED"), &json!("TIMEOUT")));
}
