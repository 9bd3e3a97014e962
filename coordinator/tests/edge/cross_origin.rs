//! Protection against web pages of other origins (CSRF and DNS rebinding), and against request smuggling.

use serde_json::json;

use crate::{
    raw_http::{send_raw, status_and_code},
    support::{Http, StoreControl, T1, config, start},
};

#[tokio::test]
async fn cross_origin_request_changes_nothing() {
    let handle = start(&StoreControl::new(), config()).await;
    let http = Http::to(&handle);
    let address = handle.local_addr();
    let txn = format!("/v1/clients/c/txns/{T1}");
    http.open("c").await;
    http.begin("c", T1).await;
    assert_eq!(http.post(&format!("{txn}/prepare"), json!({"epoch": 1})).await.status, 200);
    let body = r#"{"epoch":1}"#;
    // Chromium 156 sends these headers for a no-cors `fetch` from http://evil.example, from a sandboxed frame, and to a
    // name that the page's own DNS resolves to this address.
    for (host, browser_headers) in [
        (
            address.to_string(),
            "Origin: http://evil.example\r\nSec-Fetch-Site: cross-site\r\nSec-Fetch-Mode: no-cors\r\n",
        ),
        (address.to_string(), "Origin: http://127.0.0.1:8000\r\nSec-Fetch-Site: same-site\r\n"),
        (address.to_string(), "Origin: null\r\n"),
        (address.to_string(), "Sec-Fetch-Site: cross-site\r\nSec-Fetch-Mode: navigate\r\n"),
        (format!("evil.example:{}", address.port()), "Origin: http://evil.example\r\nSec-Fetch-Site: same-origin\r\n"),
        (format!("evil.example:{}", address.port()), ""),
    ] {
        let request = format!(
            "POST {txn}/abort HTTP/1.1\r\nHost: {host}\r\n{browser_headers}Content-Length: {}\r\nConnection: close\r\n\
             \r\n{body}",
            body.len()
        );
        let response = send_raw(address, &request).await;
        assert_eq!(status_and_code(&response), ("403", "CROSS_ORIGIN"), "{host} {browser_headers}: {response}");
        assert!(!response.to_ascii_lowercase().contains("access-control-"), "{response}");
        assert_eq!(http.get(&txn).await.body["state"], "PREPARED", "{host} {browser_headers}");
    }
}

#[tokio::test]
async fn cross_origin_check_covers_every_route_and_runs_after_routing() {
    let handle = start(&StoreControl::new(), config()).await;
    let address = handle.local_addr();
    for (method, path, expected) in [
        ("GET", "/healthz", ("403", "CROSS_ORIGIN")),
        ("GET", "/readyz", ("403", "CROSS_ORIGIN")),
        ("GET", "/metrics", ("403", "CROSS_ORIGIN")),
        ("GET", "/openapi.json", ("403", "CROSS_ORIGIN")),
        ("GET", "/v1", ("403", "CROSS_ORIGIN")),
        ("GET", "/v1/txns?bogus=1", ("403", "CROSS_ORIGIN")),
        ("HEAD", "/v1", ("403", "")),
        ("OPTIONS", "/v1/txns", ("403", "CROSS_ORIGIN")),
        ("POST", "/v1/clients/not%20a%20name/open", ("403", "CROSS_ORIGIN")),
        ("GET", "/nowhere", ("404", "ROUTE_NOT_FOUND")),
        ("DELETE", "/v1", ("405", "METHOD_NOT_ALLOWED")),
    ] {
        let request = format!(
            "{method} {path} HTTP/1.1\r\nHost: {address}\r\nOrigin: http://a.example\r\nConnection: close\r\n\r\n"
        );
        assert_eq!(status_and_code(&send_raw(address, &request).await), expected, "{method} {path}");
    }
}

#[tokio::test]
async fn host_must_be_local_or_a_configured_server_name() {
    let mut config = config();
    config.server_names = vec!["Ratifyd.Example".parse().unwrap()];
    let handle = start(&StoreControl::new(), config).await;
    let address = handle.local_addr();
    for (host, expected) in [
        ("ratifyd.example:7117", ("200", "")),
        ("RATIFYD.example.", ("200", "")),
        ("localhost", ("200", "")),
        ("[::1]:1", ("200", "")),
        ("other.example", ("403", "CROSS_ORIGIN")),
    ] {
        let request = format!("GET /v1 HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
        assert_eq!(status_and_code(&send_raw(address, &request).await), expected, "{host}");
    }
}

/// A proxy and the coordinator could interpret each of these requests differently.
#[tokio::test]
async fn ambiguous_request_is_rejected_or_closes_the_connection() {
    let handle = start(&StoreControl::new(), config()).await;
    let address = handle.local_addr();
    for head in [
        "GET /v1 HTTP/1.1\r\n",
        "GET /v1 HTTP/1.0\r\n",
        "GET /v1 HTTP/1.1\r\nHost: localhost\r\nHost: localhost\r\n",
        "GET /v1 HTTP/1.1\r\nHost: localhost, evil.example\r\n",
        "GET /v1 HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer a\r\nAuthorization: Bearer b\r\n",
        "GET http://localhost/v1 HTTP/1.1\r\nHost: localhost\r\n",
    ] {
        let response = send_raw(address, &format!("{head}Connection: close\r\n\r\n")).await;
        assert_eq!(status_and_code(&response), ("400", "INVALID_ARGUMENT"), "{head}: {response}");
    }
    // With both `Content-Length` and `Transfer-Encoding`, the bytes after the body must not become a second request.
    let two_lengths = "POST /v1/clients/c/open HTTP/1.1\r\nHost: localhost\r\nContent-Length: 5\r\n\
                       Transfer-Encoding: chunked\r\n\r\n0\r\n\r\nGET /v1 HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let response = send_raw(address, two_lengths).await;
    assert_eq!(response.matches("HTTP/1.1 ").count(), 1, "{response}");
    assert!(response.to_ascii_lowercase().contains("connection: close"), "{response}");
}

#[tokio::test]
async fn health_probes_may_send_any_host_or_none() {
    let handle = start(&StoreControl::new(), config()).await;
    for version_and_host in
        ["HTTP/1.1\r\nHost: ratifyd.prod.svc:80", "HTTP/1.1\r\nHost: outbound|80||ratifyd", "HTTP/1.0"]
    {
        for (method_and_path, is_probe) in
            [("GET /healthz", true), ("HEAD /readyz", true), ("OPTIONS /healthz", true), ("GET /metrics", false)]
        {
            let response = send_raw(
                handle.local_addr(),
                &format!("{method_and_path} {version_and_host}\r\nConnection: close\r\n\r\n"),
            )
            .await;
            assert_eq!(
                status_and_code(&response).0.starts_with('2'),
                is_probe,
                "{method_and_path} {version_and_host}: {response}"
            );
        }
    }
}
