//! Tests long polls, and callers that disconnect.
//!
//! With `waitMs`, the coordinator parks a commit, abort or get until the transaction has ended. It parks a
//! participant's poll until there is a decision.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "a failure here is a failed test")]

use ratified_tests::{
    compare::summary,
    config::Config,
    poll,
    process::Ratifyd,
    raw::{Raw, Reply},
    session::{Session, id},
};
use serde_json::json;
use tokio::{io::AsyncWriteExt, net::TcpStream, task::JoinHandle};

/// Sends a request in a background task.
fn spawn_request(raw: &Raw, method: &'static str, path: String) -> JoinHandle<Reply> {
    let raw = raw.clone();
    let body = (method != "GET").then(|| json!({"epoch": 1}));
    tokio::spawn(async move { raw.try_call(method, &path, body.as_ref()).await.unwrap() })
}

/// Waits until the coordinator's metrics show exactly `count` parked requests.
async fn until_parked(raw: &Raw, count: u64) {
    let line = format!("ratified_waiting_requests {count}");
    poll::until(&format!("{count} parked requests"), || async {
        raw.get("/metrics").await.text.lines().any(|actual| actual == line).then_some(())
    })
    .await;
}

/// Starts a coordinator, and begins these transactions. Each needs an acknowledgement from the participant `p` to end.
async fn start_with_open_transactions(numbers: std::ops::RangeInclusive<u64>) -> (Ratifyd, Session) {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    for n in numbers {
        c.begin(n, json!({"participants": ["p"], "timeoutMs": 600_000})).await.ok(201);
    }
    (ratifyd, c)
}

#[tokio::test]
async fn commit_and_abort_wait_for_the_acknowledgements() {
    let (_ratifyd, c) = start_with_open_transactions(1..=2).await;
    let commit = spawn_request(&c.raw, "POST", format!("{}/commit?waitMs=30000", c.path(1)));
    let abort = spawn_request(&c.raw, "POST", format!("{}/abort?waitMs=30000", c.path(2)));
    until_parked(&c.raw, 2).await;
    assert_eq!(c.get(1).await.ok(200)["state"], "COMMITTING");
    assert!(!commit.is_finished() && !abort.is_finished());
    c.ack(1, "p", "COMMITTED").await.ok(200);
    assert_eq!(summary(&commit.await.unwrap()), "200 COMMITTED");
    c.ack(2, "p", "ABORTED").await.ok(200);
    assert_eq!(summary(&abort.await.unwrap()), "200 ABORTED");
    until_parked(&c.raw, 0).await;
}

#[tokio::test]
async fn retried_commit_waits_together_with_the_first() {
    let (_ratifyd, c) = start_with_open_transactions(1..=1).await;
    let first = spawn_request(&c.raw, "POST", format!("{}/commit?waitMs=30000", c.path(1)));
    until_parked(&c.raw, 1).await;
    let retry = spawn_request(&c.raw, "POST", format!("{}/commit?waitMs=30000", c.path(1)));
    until_parked(&c.raw, 2).await;
    c.ack(1, "p", "COMMITTED").await.ok(200);
    assert_eq!(summary(&first.await.unwrap()), "200 COMMITTED");
    assert_eq!(summary(&retry.await.unwrap()), "200 COMMITTED replayed");
}

#[tokio::test]
async fn expired_wait_returns_the_current_state() {
    let (_ratifyd, c) = start_with_open_transactions(1..=3).await;
    let commit = spawn_request(&c.raw, "POST", format!("{}/commit?waitMs=1", c.path(1)));
    assert_eq!(summary(&commit.await.unwrap()), "202 COMMITTING");
    let abort = spawn_request(&c.raw, "POST", format!("{}/abort?waitMs=1", c.path(2)));
    assert_eq!(summary(&abort.await.unwrap()), "202 ABORTING");
    assert_eq!(summary(&c.raw.get(&format!("{}?waitMs=1", c.path(3))).await), "200 OPEN");
    let empty = c.raw.get("/v1/participants/q/decisions?waitMs=1").await.ok(200);
    assert_eq!(empty["decisions"], json!([]));
}

#[tokio::test]
async fn get_waits_until_the_state_is_terminal() {
    let (_ratifyd, c) = start_with_open_transactions(1..=1).await;
    let get = spawn_request(&c.raw, "GET", format!("{}?waitMs=30000", c.path(1)));
    until_parked(&c.raw, 1).await;
    c.prepare(1, json!({})).await.ok(200);
    c.commit(1, json!({})).await.ok(202);
    until_parked(&c.raw, 1).await;
    c.ack(1, "p", "COMMITTED").await.ok(200);
    assert_eq!(summary(&get.await.unwrap()), "200 COMMITTED");
}

#[tokio::test]
async fn wait_ends_when_the_transaction_times_out() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    c.begin(1, json!({"timeoutMs": 500})).await.ok(201);
    let response = c.raw.get(&format!("{}?waitMs=30000", c.path(1))).await.ok(200);
    assert_eq!((&response["state"], &response["endReason"]), (&json!("ABORTED"), &json!("TIMEOUT")));
}

#[tokio::test]
async fn wait_above_the_maximum_is_accepted() {
    let (_ratifyd, c) = start_with_open_transactions(1..=1).await;
    let commit = spawn_request(&c.raw, "POST", format!("{}/commit?waitMs=9999999", c.path(1)));
    until_parked(&c.raw, 1).await;
    c.ack(1, "p", "COMMITTED").await.ok(200);
    assert_eq!(summary(&commit.await.unwrap()), "200 COMMITTED");
}

#[tokio::test]
async fn poll_waits_for_a_decision_after_the_cursor() {
    let (_ratifyd, c) = start_with_open_transactions(1..=2).await;
    let first = spawn_request(&c.raw, "GET", "/v1/participants/p/decisions?waitMs=30000".to_owned());
    until_parked(&c.raw, 1).await;
    c.commit(1, json!({})).await.ok(202);
    let first = first.await.unwrap().ok(200);
    assert_eq!(first["decisions"][0]["txnId"], id(1));
    let cursor = first["cursor"].as_str().unwrap();
    let second = spawn_request(&c.raw, "GET", format!("/v1/participants/p/decisions?waitMs=30000&after={cursor}"));
    until_parked(&c.raw, 1).await;
    c.abort(2).await.ok(202);
    let second = second.await.unwrap().ok(200);
    assert_eq!(second["decisions"].as_array().unwrap().len(), 1);
    assert_eq!(second["decisions"][0]["txnId"], id(2));
}

#[tokio::test]
async fn request_beyond_max_waiting_returns_the_current_state_immediately() {
    let ratifyd = Ratifyd::start(Config::new().with("max_waiting", 1)).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    c.begin(1, json!({"timeoutMs": 600_000})).await.ok(201);
    let path = format!("{}?waitMs=30000", c.path(1));
    let parked = spawn_request(&c.raw, "GET", path.clone());
    until_parked(&c.raw, 1).await;
    // If this request were parked too, the first one would time out before it.
    assert_eq!(summary(&c.raw.get(&path).await), "200 OPEN");
    assert!(!parked.is_finished());
    c.abort(1).await.ok(200);
    assert_eq!(summary(&parked.await.unwrap()), "200 ABORTED");
}

#[tokio::test]
async fn disconnect_does_not_cancel_a_commit() {
    let (_ratifyd, c) = start_with_open_transactions(1..=1).await;
    let commit = spawn_request(&c.raw, "POST", format!("{}/commit?waitMs=30000", c.path(1)));
    until_parked(&c.raw, 1).await;
    commit.abort();
    let _ = commit.await;
    assert_eq!(summary(&c.get(1).await), "200 COMMITTING");
    assert_eq!(summary(&c.ack(1, "p", "COMMITTED").await), "200 COMMITTED");
}

#[tokio::test]
async fn request_of_a_disconnected_caller_is_applied_fully_or_not_at_all() {
    let (ratifyd, c) = start_with_open_transactions(1..=1).await;
    let mut applied = 0;
    let mut n = 1;
    // The coordinator may drop a request if the caller disconnects early, so repeat until one is applied.
    while applied == 0 {
        n += 1;
        assert!(n < 500, "no request of a disconnected caller was applied");
        let body = r#"{"epoch":1}"#;
        let request =
            format!("PUT {} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n\r\n{body}", c.path(n), body.len());
        let mut stream = TcpStream::connect(ratifyd.address().current().unwrap()).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        drop(stream);
        match summary(&c.begin(n, json!({})).await).as_str() {
            "200 OPEN replayed" => applied += 1,
            response => assert_eq!(response, "201 OPEN"),
        }
        c.abort(n).await.ok(200);
    }
}

#[tokio::test]
async fn parked_requests_get_a_response_at_shutdown() {
    let (mut ratifyd, c) = start_with_open_transactions(1..=1).await;
    let get = spawn_request(&c.raw, "GET", format!("{}?waitMs=30000", c.path(1)));
    let decisions = spawn_request(&c.raw, "GET", "/v1/participants/p/decisions?waitMs=30000".to_owned());
    until_parked(&c.raw, 2).await;
    assert_eq!(ratifyd.terminate().await.code(), Some(0));
    for parked in [get, decisions] {
        let reply = parked.await.unwrap();
        if reply.status != 200 {
            reply.rejected("SHUTTING_DOWN");
        }
    }
}
