//! Requests that the coordinator rejects before it has read them completely.
//!
//! The coordinator drains the unread body, so that the connection can be reused. If the body exceeds the limits on
//! draining, it closes the connection instead.

use ratified_coordinator::{Config, Handle, spi::listen_with};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::{
    raw_http::{connect_and_send, read_until_close, send_raw, status_and_code},
    support::{Http, StoreControl, T1, TestStore, config, start},
};

const BODY: &str = "{\"epoch\":1}";
const HEALTH_REQUEST: &str = "GET /healthz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";

/// Makes a few round trips, which give the coordinator time to process the bytes sent on other connections.
async fn let_server_catch_up(http: &Http) {
    for _ in 0..3 {
        assert_eq!(http.get("/healthz").await.status, 200);
    }
}

fn request_head(method: &str, path: &str, headers: &str, length: usize) -> String {
    format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\n{headers}Content-Length: {length}\r\n\r\n")
}

/// Sends `sent_head`, and after a pause its body and a valid request. Checks that the first response has the `expected`
/// status and code, and that the second request succeeds on the same connection.
async fn assert_connection_is_reusable(handle: &Handle, sent_head: &str, expected: (&str, &str)) {
    let mut stream = connect_and_send(handle.local_addr(), sent_head).await;
    let_server_catch_up(&Http::to(handle)).await;
    stream.write_all(format!("{BODY}{HEALTH_REQUEST}").as_bytes()).await.unwrap();
    let responses = read_until_close(&mut stream).await;
    assert_eq!(status_and_code(&responses), expected, "{sent_head}: {responses}");
    let second_start = responses.rfind("HTTP/1.1 ").unwrap();
    assert!(second_start > 0 && responses[second_start..].starts_with("HTTP/1.1 200"), "{sent_head}: {responses}");
    assert!(!responses[..second_start].contains("connection: close"), "{sent_head}: {responses}");
}

#[tokio::test]
async fn early_rejection_drains_the_body_and_keeps_the_connection() {
    let control = StoreControl::new();
    control.hold_load();
    let mut handle = listen_with(config(), Box::new(TestStore(control.clone()))).await.unwrap();
    let txn_path = format!("/v1/clients/c/txns/{T1}");
    let loading = request_head("PUT", &txn_path, "", BODY.len());
    assert_connection_is_reusable(&handle, &loading, ("503", "COORDINATOR_LOADING")).await;
    control.release();
    handle.loaded().await.unwrap();
    for (method, path, headers, expected) in [
        ("POST", "/v1/clients/a%2Fb/open", "", ("400", "INVALID_ARGUMENT")),
        ("POST", "/nowhere", "", ("404", "ROUTE_NOT_FOUND")),
        ("DELETE", txn_path.as_str(), "", ("405", "METHOD_NOT_ALLOWED")),
        ("PUT", &txn_path, "Origin: http://evil.example\r\n", ("403", "CROSS_ORIGIN")),
        ("PUT", &txn_path, "Content-Type: text/plain\r\n", ("415", "UNSUPPORTED_MEDIA_TYPE")),
        ("GET", &txn_path, "", ("404", "CLIENT_NOT_FOUND")),
        ("OPTIONS", &txn_path, "", ("204", "")),
        ("GET", "/v1", "", ("200", "")),
    ] {
        assert_connection_is_reusable(&handle, &request_head(method, path, headers, BODY.len()), expected).await;
    }
}

#[tokio::test]
async fn oversized_body_is_drained_and_keeps_the_connection() {
    let mut small = config();
    small.max_body_bytes = 10;
    small.max_batch_body_bytes = 1024;
    small.max_reading_bytes = 1024;
    let handle = start(&StoreControl::new(), small).await;
    let txn_path = format!("/v1/clients/c/txns/{T1}");
    assert_connection_is_reusable(&handle, &request_head("PUT", &txn_path, "", BODY.len()), ("413", "TOO_LARGE")).await;

    let mut full = config();
    full.max_body_bytes = 4096;
    full.max_batch_body_bytes = 4096;
    full.max_reading_bytes = 4096;
    full.max_reading_bytes_per_address = 4096;
    full.max_queue = 1;
    let handle = start(&StoreControl::new(), full).await;
    // The size of a chunked body becomes known only while it is read.
    let chunked = format!(
        "PUT {txn_path} HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n2000\r\n{}\r\n0\r\n\r\n\
         {HEALTH_REQUEST}",
        " ".repeat(0x2000)
    );
    let responses = send_raw(handle.local_addr(), &chunked).await;
    assert_eq!(status_and_code(&responses), ("413", "TOO_LARGE"), "{responses}");
    assert_eq!(responses.matches("HTTP/1.1 200").count(), 1, "{responses}");
}

/// Sends a request to a new coordinator, checks that the response has `Connection: close`, and returns it.
async fn send_expecting_close(config: Config, sent: &str) -> String {
    let handle = start(&StoreControl::new(), config).await;
    let response = send_raw(handle.local_addr(), sent).await;
    assert!(response.contains("\r\nconnection: close\r\n"), "{response}");
    response
}

#[tokio::test]
async fn body_that_exceeds_the_drain_limits_closes_the_connection() {
    let txn_path = format!("/v1/clients/c/txns/{T1}");
    // The body never arrives: first while the server drains it, then while the server reads it.
    let mut strict = config();
    strict.discard_timeout_ms = 20;
    let response = send_expecting_close(strict.clone(), &request_head("POST", "/nowhere", "", 10)).await;
    assert_eq!(status_and_code(&response), ("404", "ROUTE_NOT_FOUND"));
    strict.read_timeout_ms = 20;
    let response = send_expecting_close(strict.clone(), &request_head("PUT", &txn_path, "", 10)).await;
    assert_eq!(status_and_code(&response), ("429", "OVERLOADED"));
    // The body is one byte too long to drain: first with a declared length, then chunked.
    strict.max_discard_bytes = 9;
    let response = send_expecting_close(strict.clone(), &request_head("POST", "/nowhere", "", 10)).await;
    assert_eq!(status_and_code(&response), ("404", "ROUTE_NOT_FOUND"));
    let chunked =
        "POST /nowhere HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\na\r\n0123456789\r\n0\r\n\r\n";
    send_expecting_close(strict, chunked).await;
    // The sender waits for `100 Continue`, which the server does not send.
    let response =
        send_expecting_close(config(), &request_head("POST", "/nowhere", "Expect: 100-continue\r\n", 10)).await;
    assert!(response.starts_with("HTTP/1.1 404"), "{response}");
}

#[tokio::test]
async fn sender_that_keeps_uploading_still_receives_the_rejection() {
    let mut config = config();
    config.max_discard_bytes = 1024 * 1024;
    let handle = start(&StoreControl::new(), config).await;
    let mut stream =
        connect_and_send(handle.local_addr(), &request_head("POST", "/nowhere", "", 2 * 1024 * 1024)).await;
    let_server_catch_up(&Http::to(&handle)).await;
    for _ in 0..8 {
        stream.write_all(&[b' '; 64 * 1024]).await.unwrap();
        let_server_catch_up(&Http::to(&handle)).await;
    }
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    assert_eq!(status_and_code(&response), ("404", "ROUTE_NOT_FOUND"));
}

#[tokio::test]
async fn malformed_request_head_gets_a_problem_response() {
    let mut config = config();
    config.max_head_bytes = 128 * 1024;
    let handle = start(&StoreControl::new(), config).await;
    let headers = (0..101).map(|n| format!("X-{n}: y\r\n")).collect::<String>();
    for (sent, status, code) in [
        ("BAD\r\n\r\n".to_owned(), "400", "INVALID_ARGUMENT"),
        ("GET /v1 HTTP/3.0\r\nHost: localhost\r\n\r\n".to_owned(), "400", "INVALID_ARGUMENT"),
        ("GET /v1 HTTP/1.1\r\nHost localhost\r\n\r\n".to_owned(), "400", "INVALID_ARGUMENT"),
        ("GET /v1 HTTP/1.1\r\nHost: localhost\r\nContent-Length: x\r\n\r\n".to_owned(), "400", "INVALID_ARGUMENT"),
        (format!("GET /{} HTTP/1.1\r\nHost: localhost\r\n\r\n", "x".repeat(66_000)), "414", "TOO_LARGE"),
        (format!("GET /v1 HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n"), "431", "TOO_LARGE"),
        (format!("GET /v1 HTTP/1.1\r\nX: {}\r\n\r\n", "x".repeat(200 * 1024)), "431", "TOO_LARGE"),
    ] {
        let mut stream = connect_and_send(handle.local_addr(), &sent).await;
        let response = read_until_close(&mut stream).await;
        assert_eq!(status_and_code(&response), (status, code), "{response}");
        let (response_head, body) = response.split_once("\r\n\r\n").unwrap();
        for line in ["content-type: application/problem+json", "cache-control: no-store", "connection: close"] {
            assert!(response_head.lines().any(|actual| actual == line), "{line}: {response_head}");
        }
        assert!(response_head.contains(&format!("ratified-store: {}", handle.store_id().unwrap())), "{response_head}");
        let problem: serde_json::Value = serde_json::from_str(body).unwrap();
        assert_eq!(problem["status"].to_string(), status);
        assert!(response_head.contains(&format!("content-length: {}", body.len())), "{response_head}");
    }
}

#[tokio::test]
async fn max_head_bytes_is_exact() {
    let mut config = config();
    config.max_head_bytes = 20_000;
    let handle = start(&StoreControl::new(), config).await;
    let head_of = |bytes: usize| {
        let first_lines = HEALTH_REQUEST.trim_end();
        format!("{first_lines}\r\nX: {}\r\n\r\n", "x".repeat(bytes - first_lines.len() - 9))
    };
    assert!(send_raw(handle.local_addr(), &head_of(20_000)).await.starts_with("HTTP/1.1 200"));
    let response = send_raw(handle.local_addr(), &head_of(20_001)).await;
    assert_eq!(status_and_code(&response), ("431", "TOO_LARGE"), "{response}");
    assert!(response.contains("max_head_bytes"), "{response}");
}

#[tokio::test]
async fn a_problem_shortens_the_text_of_the_request() {
    let handle = start(&StoreControl::new(), config()).await;
    let long = "x".repeat(50_000);
    let txn_path = format!("/v1/clients/c/txns/{T1}");
    for (method, path, headers, body) in [
        ("PUT", txn_path.clone(), String::new(), format!(r#"{{"{}":1}}"#, "x".repeat(900_000))),
        ("POST", "/v1/clients/c/batch".to_owned(), String::new(), format!(r#"{{"operations":[],"{long}":1}}"#)),
        ("GET", format!("/{long}"), String::new(), String::new()),
        ("GET", format!("/v1/clients?{long}=1"), String::new(), String::new()),
        ("GET", format!("/v1/txns?state={long}"), String::new(), String::new()),
        (long.as_str(), "/v1".to_owned(), String::new(), String::new()),
        ("PUT", txn_path.clone(), format!("Origin: http://{long}\r\n"), "{}".to_owned()),
        ("PUT", txn_path.clone(), format!("Content-Type: {long}\r\n"), "{}".to_owned()),
    ] {
        let head = request_head(method, &path, &format!("{headers}Connection: close\r\n"), body.len());
        let response = send_raw(handle.local_addr(), &format!("{head}{body}")).await;
        assert!(response.starts_with("HTTP/1.1 4") && response.len() < 4096, "{head:.80}: {response:.500}");
    }
}
