//! `operator_listen` is a second listener that stays usable when the connection limit or the request queue is
//! exhausted.

use std::net::SocketAddr;

use ratified_coordinator::Config;
use serde_json::json;

use crate::{
    raw_http,
    support::{Http, StoreControl, T1, T2, T3, config, start},
};

fn config_with_operator_listener() -> Config {
    let mut config = config();
    config.operator_listen = Some(SocketAddr::from(([127, 0, 0, 1], 0)));
    config
}

#[tokio::test]
async fn operators_can_connect_at_the_connection_limit() {
    let mut config = config_with_operator_listener();
    config.max_connections = 1;
    let handle = start(&StoreControl::new(), config).await;
    let get = "GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let mut first = raw_http::connect_and_send(handle.local_addr(), "").await;
    assert_eq!(raw_http::status_and_code(&raw_http::round_trip(&mut first, get).await).0, "200");
    let mut second = raw_http::connect_and_send(handle.local_addr(), "").await;
    let waiting = tokio::spawn(async move { raw_http::round_trip(&mut second, get).await });
    let operators = Http::at(handle.operator_addr().unwrap());
    for _ in 0..10 {
        assert_eq!(operators.get("/v1/stuck").await.status, 200);
    }
    assert!(!waiting.is_finished());
    drop(first);
    assert_eq!(raw_http::status_and_code(&waiting.await.unwrap()).0, "200");
    handle.shutdown().await.unwrap();
    assert!(operators.request("GET", "/healthz").send().await.is_err());
}

#[tokio::test]
async fn operators_can_read_when_the_queue_is_full() {
    let mut config = config_with_operator_listener();
    config.max_queue = 1;
    config.max_batch_requests = 1;
    let control = StoreControl::new();
    let handle = start(&control, config).await;
    let http = Http::to(&handle);
    let operators = Http::at(handle.operator_addr().unwrap());
    let wait_for_metric = async |sample: &str| {
        let metrics = async || http.request("GET", "/metrics").send().await.unwrap().text().await.unwrap();
        while !metrics().await.lines().any(|line| line == sample) {}
    };
    http.open("c").await;
    control.hold_syncs();
    let begin = |txn: &'static str| {
        let http = http.clone();
        tokio::spawn(async move { http.begin("c", txn).await.status })
    };
    let first = begin(T1);
    control.wait_for_sync(3).await;
    // The second begin fills the next batch, so the third stays in the queue and fills that.
    let second = begin(T2);
    wait_for_metric("ratified_transactions{state=\"OPEN\"} 2").await;
    let third = begin(T3);
    wait_for_metric("ratified_queue_length 1").await;
    assert_eq!(http.get("/v1/txns").await.rejection(), (429, "OVERLOADED"));
    let listing = tokio::spawn(async move { operators.get("/v1/txns").await });
    wait_for_metric("ratified_queue_length 2").await;
    control.release();
    let listed = listing.await.unwrap();
    assert_eq!((listed.status, &listed.body["items"][0]["clientName"]), (200, &json!("c")));
    for request in [first, second, third] {
        assert_eq!(request.await.unwrap(), 201);
    }
}
