//! A graceful shutdown waits for requests in progress, but not for idle, slow or stalled connections.

use std::time::Duration;

use tokio::{io::AsyncReadExt, net::TcpStream};

use crate::{
    raw_http::{connect_and_send, read_until_close, status_and_code},
    support::{Http, StoreControl, T1, config, start},
};

/// A timeout that never fires in a test. A shutdown that waited for it would fail the test.
const ONE_HOUR_MS: u64 = 3_600_000;

async fn within_a_minute<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(60), future).await.unwrap()
}

#[tokio::test]
async fn shutdown_does_not_wait_for_an_incomplete_request_head() {
    let get = "GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n";
    for sent in ["", "GET /healthz HTTP/1.1\r\nHo", get, "GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\nGET /heal"] {
        let mut config = config();
        config.shutdown_timeout_ms = ONE_HOUR_MS;
        let handle = start(&StoreControl::new(), config).await;
        let mut stream = connect_and_send(handle.local_addr(), sent).await;
        // These round trips give the server time to read the bytes above.
        for _ in 0..3 {
            assert_eq!(Http::to(&handle).get("/healthz").await.status, 200);
        }
        within_a_minute(handle.shutdown()).await.unwrap();
        let received = read_until_close(&mut stream).await;
        assert_eq!(received.matches("HTTP/1.1 200").count(), usize::from(sent.starts_with(get)), "{sent}: {received}");
    }
}

#[tokio::test]
async fn shutdown_rejects_a_request_whose_body_has_not_arrived() {
    let mut config = config();
    config.shutdown_timeout_ms = ONE_HOUR_MS;
    config.read_timeout_ms = ONE_HOUR_MS;
    let handle = start(&StoreControl::new(), config).await;
    let path = format!("/v1/clients/c/txns/{T1}");
    let head = format!("PUT {path} HTTP/1.1\r\nHost: localhost\r\nExpect: 100-continue\r\nContent-Length: 40\r\n\r\n");
    let mut stream = connect_and_send(handle.local_addr(), &head).await;
    // `100 Continue` shows that the server is waiting for the body.
    let mut continue_response = [0; 25];
    stream.read_exact(&mut continue_response).await.unwrap();
    within_a_minute(handle.shutdown()).await.unwrap();
    let response = read_until_close(&mut stream).await;
    assert_eq!(status_and_code(&response), ("503", "SHUTTING_DOWN"), "{response}");
    assert!(response.contains("\r\nconnection: close\r\n"), "{response}");
}

/// Requests far more data than the socket buffers hold, and reads none of it. Returns the connection once the server's
/// response count has stopped growing, which means that its writes are blocked.
async fn stalled_reader(handle: &ratified_coordinator::Handle) -> TcpStream {
    let get = "GET /openapi.json HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let stream = connect_and_send(handle.local_addr(), &get.repeat(1000)).await;
    let http = Http::to(handle);
    let mut previous_count = None;
    loop {
        let metrics = http.request("GET", "/metrics").send().await.unwrap().text().await.unwrap();
        let response_count = metrics.lines().find(|line| line.contains("/openapi.json")).map(str::to_owned);
        if response_count.is_some() && response_count == previous_count {
            return stream;
        }
        previous_count = response_count;
    }
}

#[tokio::test]
async fn shutdown_does_not_wait_for_a_peer_that_stopped_reading() {
    let mut config = config();
    config.shutdown_timeout_ms = ONE_HOUR_MS;
    config.write_timeout_ms = ONE_HOUR_MS;
    config.discard_timeout_ms = 20;
    let handle = start(&StoreControl::new(), config).await;
    let _stalled = stalled_reader(&handle).await;
    within_a_minute(handle.shutdown()).await.unwrap();
}

#[tokio::test]
async fn write_timeout_disconnects_a_peer_that_stopped_reading() {
    let mut config = config();
    config.write_timeout_ms = 20;
    let handle = start(&StoreControl::new(), config).await;
    let _stalled = stalled_reader(&handle).await;
    let http = Http::to(&handle);
    let open_connections = async || {
        let metrics = http.request("GET", "/metrics").send().await.unwrap().text().await.unwrap();
        metrics.lines().find_map(|line| line.strip_prefix("ratified_connections_open ")).unwrap().to_owned()
    };
    // The one remaining connection is the one that reads the metrics.
    while open_connections().await != "1" {}
}

#[tokio::test]
async fn shutdown_completes_a_request_in_progress() {
    let mut config = config();
    config.shutdown_timeout_ms = ONE_HOUR_MS;
    let control = StoreControl::new();
    let handle = start(&control, config).await;
    let http = Http::to(&handle);
    let idle = TcpStream::connect(handle.local_addr()).await.unwrap();
    http.open("c").await;
    control.hold_syncs();
    let syncs_before = control.syncs_begun();
    let begin = tokio::spawn(async move { http.begin("c", T1).await });
    control.wait_for_sync(syncs_before + 1).await;
    let stopping = tokio::spawn(handle.shutdown());
    control.release();
    assert_eq!(within_a_minute(begin).await.unwrap().status, 201);
    within_a_minute(stopping).await.unwrap().unwrap();
    drop(idle);
}
