//! `operator_listen`: operators get through when nobody else does.

use std::net::SocketAddr;

use ratified_coordinator::Config;
use serde_json::json;

use crate::{
    raw_http,
    support::{Control, Http, T1, T2, T3, config, start},
};

fn with_operators() -> Config {
    let mut config = config();
    config.operator_listen = Some(SocketAddr::from(([127, 0, 0, 1], 0)));
    config
}

#[tokio::test]
async fn operators_connect_when_all_other_connections_are_taken() {
    let mut config = with_operators();
    config.max_connections = 1;
    let handle = start(&Control::new(), config).await;
    let get = "GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let mut taken = raw_http::said(handle.local_addr(), "").await;
    assert_eq!(raw_http::short(&raw_http::call(&mut taken, get).await).0, "200");
    let mut other = raw_http::said(handle.local_addr(), "").await;
    let waits = tokio::spawn(async move { raw_http::call(&mut other, get).await });
    let operators = Http::at(handle.operator_addr().unwrap());
    for _ in 0..10 {
        assert_eq!(operators.get("/v1/stuck").await.status, 200);
    }
    assert!(!waits.is_finished());
    drop(taken);
    assert_eq!(raw_http::short(&waits.await.unwrap()).0, "200");
    handle.shutdown().await.unwrap();
    assert!(operators.request("GET", "/healthz").send().await.is_err());
}

#[tokio::test]
async fn operators_see_what_there_is_when_the_queue_is_full() {
    let mut config = with_operators();
    (config.max_queue, config.max_batch_requests) = (1, 1);
    let control = Control::new();
    let handle = start(&control, config).await;
    let http = Http::to(&handle);
    let operators = Http::at(handle.operator_addr().unwrap());
    let until = async |line: &str| {
        let metrics = async || http.request("GET", "/metrics").send().await.unwrap().text().await.unwrap();
        while !metrics().await.lines().any(|l| l == line) {}
    };
    http.open("c").await;
    control.hold_syncs();
    let begin = |txn: &'static str| {
        let http = http.clone();
        tokio::spawn(async move { http.begin("c", txn).await.status })
    };
    let first = begin(T1);
    control.sync_begun(3).await;
    // It is in the next batch, which takes no other.
    let second = begin(T2);
    until("ratified_transactions{state=\"OPEN\"} 2").await;
    let third = begin(T3);
    until("ratified_queue_length 1").await;
    assert_eq!(http.get("/v1/txns").await.refusal(), (429, "OVERLOADED"));
    let looks = tokio::spawn(async move { operators.get("/v1/txns").await });
    until("ratified_queue_length 2").await;
    control.release();
    let looked = looks.await.unwrap();
    assert_eq!((looked.status, &looked.body["items"][0]["clientName"]), (200, &json!("c")));
    for begun in [first, second, third] {
        assert_eq!(begun.await.unwrap(), 201);
    }
}
