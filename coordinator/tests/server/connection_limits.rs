//! The connection limit, and the timeouts for idle connections, request bodies, long polls and shutdown.

use ratified_coordinator::Handle;
use serde_json::json;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use crate::support::{Http, StoreControl, T1, config, start};

const GET: &[u8] = b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n";

async fn connect(handle: &Handle) -> TcpStream {
    TcpStream::connect(handle.local_addr()).await.unwrap()
}

/// Requests `/healthz` and reads the response up to the closing brace of its JSON body.
async fn get_health(stream: &mut TcpStream) -> String {
    stream.write_all(GET).await.unwrap();
    let mut response = Vec::new();
    while !response.ends_with(b"}") {
        assert_ne!(stream.read_buf(&mut response).await.unwrap(), 0);
    }
    String::from_utf8(response).unwrap()
}

/// Returns a begin request that declares a body of `bytes`, but includes only the first byte.
fn incomplete_begin(bytes: usize) -> String {
    format!("PUT /v1/clients/c/txns/{T1} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {bytes}\r\n\r\n{{")
}

#[tokio::test]
async fn connection_over_the_limit_waits_for_a_free_slot() {
    let mut config = config();
    config.max_connections = 1;
    let handle = start(&StoreControl::new(), config).await;
    let mut first = connect(&handle).await;
    assert!(get_health(&mut first).await.starts_with("HTTP/1.1 200"));
    let mut second = connect(&handle).await;
    let waiting = tokio::spawn(async move { get_health(&mut second).await });
    for _ in 0..10 {
        assert!(get_health(&mut first).await.starts_with("HTTP/1.1 200"));
    }
    assert!(!waiting.is_finished());
    drop(first);
    assert!(waiting.await.unwrap().starts_with("HTTP/1.1 200"));
}

#[tokio::test]
async fn idle_connection_is_closed() {
    let mut config = config();
    config.idle_timeout_ms = 20;
    let handle = start(&StoreControl::new(), config).await;
    for sent in [&b""[..], b"GET /healthz HT", GET] {
        let mut stream = connect(&handle).await;
        stream.write_all(sent).await.unwrap();
        let mut response = Vec::new();
        stream.read_to_end(&mut response).await.unwrap();
        assert!(response.is_empty() || response.starts_with(b"HTTP/1.1 "), "{response:?}");
    }
}

#[tokio::test]
async fn body_timeout_returns_a_retryable_error() {
    let mut config = config();
    config.read_timeout_ms = 20;
    let handle = start(&StoreControl::new(), config).await;
    let mut stream = connect(&handle).await;
    stream.write_all(incomplete_begin(10).as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 429"), "{response}");
    assert!(response.contains("\"code\":\"OVERLOADED\",\"retryable\":true"), "{response}");
    assert!(response.contains("\r\nconnection: close\r\n"), "{response}");
}

#[tokio::test]
async fn shutdown_timeout_ends_a_stalled_connection() {
    let mut config = config();
    config.shutdown_timeout_ms = 20;
    let handle = start(&StoreControl::new(), config).await;
    // A peer that does not read its responses keeps a request in progress.
    let mut stalled = connect(&handle).await;
    let get = b"GET /openapi.json HTTP/1.1\r\nHost: localhost\r\n\r\n";
    while tokio::time::timeout(std::time::Duration::from_millis(20), stalled.write_all(get)).await.is_ok() {}
    assert!(Http::to(&handle).get("/healthz").await.status == 200);
    handle.shutdown().await.unwrap();
}

#[tokio::test]
async fn excessive_wait_is_clamped_instead_of_rejected() {
    let mut config = config();
    // No request may wait, so each long poll returns at once.
    config.limits.max_waiting = 0;
    let handle = start(&StoreControl::new(), config).await;
    let http = Http::to(&handle);
    http.open("c").await;
    http.put(&format!("/v1/clients/c/txns/{T1}"), json!({"epoch": 1, "participants": ["p"]})).await;
    for wait in ["30001", "99999999999999999999999"] {
        let path = format!("/v1/clients/c/txns/{T1}?waitMs={wait}");
        let response = http.get(&path).await;
        assert_eq!((response.status, &response.body["state"]), (200, &json!("OPEN")), "{wait}");
    }
}
