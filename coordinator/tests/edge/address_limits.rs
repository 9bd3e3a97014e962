//! Fairness under load: limits on the connections and the upload memory of one remote address, and fair queuing between
//! clients. The tests use several loopback addresses as separate hosts.

use std::net::SocketAddr;

use ratified_coordinator::Config;
use serde_json::json;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpSocket, TcpStream},
    task::JoinSet,
};

use crate::{
    raw_http::{connect_and_send, read_until_close, status_and_code},
    support::{Http, StoreControl, T1, config, start},
};

const GET: &str = "GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n";

/// Connects from the loopback address `source`.
async fn connect_from(source: &str, to: SocketAddr) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(format!("{source}:0").parse().unwrap()).unwrap();
    socket.connect(to).await.unwrap()
}

/// Declares a body of `declared` bytes, waits until the server is reading it, and sends only `sent` bytes.
async fn start_upload(mut stream: TcpStream, declared: usize, sent: usize) -> TcpStream {
    let head = format!(
        "PUT /v1/clients/c/txns/{T1} HTTP/1.1\r\nHost: localhost\r\nExpect: 100-continue\r\nContent-Length: \
         {declared}\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut continue_response = [0; 25];
    stream.read_exact(&mut continue_response).await.unwrap();
    assert_eq!(&continue_response, b"HTTP/1.1 100 Continue\r\n\r\n");
    stream.write_all(" ".repeat(sent).as_bytes()).await.unwrap();
    stream
}

/// Sends a begin request that is padded to `bytes`, and returns the status and the error's detail.
async fn begin_with_body_size(from: &str, to: SocketAddr, bytes: usize) -> (String, String) {
    let mut stream = connect_from(from, to).await;
    let head = format!(
        "PUT /v1/clients/c/txns/{T1} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {bytes}\r\n\
         \r\n"
    );
    stream.write_all(format!("{head}{}{{\"epoch\":1}}", " ".repeat(bytes - 11)).as_bytes()).await.unwrap();
    let response = read_until_close(&mut stream).await;
    let detail = response.split("\"detail\":\"").nth(1).and_then(|tail| tail.split('"').next()).unwrap_or_default();
    (status_and_code(&response).0.to_owned(), detail.to_owned())
}

fn small_upload_limits() -> Config {
    let mut config = config();
    config.max_body_bytes = 4096;
    config.max_batch_body_bytes = 4096;
    config.max_reading_bytes = 4096;
    config
}

#[tokio::test]
async fn declared_but_unsent_bodies_use_no_upload_memory() {
    let handle = start(&StoreControl::new(), small_upload_limits()).await;
    let http = Http::to(&handle);
    http.open("c").await;
    let mut stalled = Vec::new();
    for _ in 0..32 {
        stalled.push(start_upload(TcpStream::connect(handle.local_addr()).await.unwrap(), 4096, 0).await);
    }
    assert_eq!(http.begin("c", T1).await.status, 201);
    assert_eq!(begin_with_body_size("127.0.0.1", handle.local_addr(), 4096).await.0, "200");
}

#[tokio::test]
async fn upload_memory_counts_received_bytes_and_exempts_small_bodies() {
    let handle = start(&StoreControl::new(), small_upload_limits()).await;
    let http = Http::to(&handle);
    let address = handle.local_addr();
    http.open("c").await;
    http.begin("c", T1).await;
    let slow = start_upload(TcpStream::connect(address).await.unwrap(), 4096, 4095).await;
    // The slow upload takes 3 of the 4 KiB, because the first KiB of each body is free. Retry until the server has read
    // it.
    let rejected = loop {
        match begin_with_body_size("127.0.0.1", address, 3072).await {
            (status, _) if status == "200" => {}
            rejected => break rejected,
        }
    };
    assert_eq!(
        rejected,
        (
            "429".to_owned(),
            "too many concurrent uploads from one address (max_reading_bytes_per_address); nothing was changed, retry \
             the request"
                .to_owned()
        )
    );
    assert_eq!(begin_with_body_size("127.0.0.1", address, 2048).await.0, "200");
    let txn = format!("/v1/clients/c/txns/{T1}");
    assert_eq!(http.post(&format!("{txn}/keep-alive"), json!({"epoch": 1})).await.status, 200);
    assert_eq!(http.post(&format!("{txn}/commit"), json!({"epoch": 1})).await.status, 200);
    drop(slow);
    while begin_with_body_size("127.0.0.1", address, 4096).await.0 != "200" {}
}

#[tokio::test]
async fn upload_memory_is_limited_per_address_and_in_total() {
    let mut config = small_upload_limits();
    config.max_reading_bytes = 8192;
    let handle = start(&StoreControl::new(), config).await;
    let address = handle.local_addr();
    Http::to(&handle).open("c").await;
    let first = start_upload(TcpStream::connect(address).await.unwrap(), 4096, 4095).await;
    while begin_with_body_size("127.0.0.1", address, 3072).await.0 != "429" {}
    assert_ne!(begin_with_body_size("127.0.0.2", address, 4096).await.0, "429");
    let second = start_upload(connect_from("127.0.0.2", address).await, 4096, 4095).await;
    let third = start_upload(connect_from("127.0.0.3", address).await, 4096, 4095).await;
    let rejected = loop {
        match begin_with_body_size("127.0.0.4", address, 4096).await {
            (status, _) if status != "429" => {}
            rejected => break rejected,
        }
    };
    assert_eq!(rejected.1, "too many concurrent uploads (max_reading_bytes); nothing was changed, retry the request");
    drop((first, second, third));
}

fn txn_id(number: u64) -> String {
    format!("0190f2c4-7a61-7c3e-9d0a-{number:012x}")
}

/// Begins the transactions with these numbers concurrently, and returns the tasks, which yield the statuses.
fn begin_all(http: &Http, client: &'static str, numbers: std::ops::Range<u64>) -> JoinSet<u16> {
    let begin = |number| {
        let http = http.clone();
        async move { http.begin(client, &txn_id(number)).await.status }
    };
    numbers.map(begin).collect()
}

/// Waits until `open` transactions are OPEN in memory and `queued` requests are waiting for the writer.
async fn wait_for_totals(http: &Http, open: u64, queued: u64) {
    loop {
        let totals = http.get("/v1/overview").await.body["totals"].clone();
        if (&totals["transactions"]["OPEN"], &totals["queued"]) == (&json!(open), &json!(queued)) {
            return;
        }
    }
}

#[tokio::test]
async fn flooding_client_delays_the_commit_of_another_by_one_batch() {
    const FLOOD: u64 = 40;
    let mut config = config();
    config.max_batch_requests = 4;
    let control = StoreControl::new();
    let handle = start(&control, config).await;
    let http = Http::to(&handle);
    for client in ["flood", "other"] {
        http.open(client).await;
    }
    http.begin("other", T1).await;
    control.hold_syncs();
    // One batch is being synced, the next batch is full, and the remaining requests wait in the queue.
    let syncs = control.syncs_begun();
    let first = begin_all(&http, "flood", 0..1);
    control.wait_for_sync(syncs + 1).await;
    let second = begin_all(&http, "flood", 1..5);
    wait_for_totals(&http, 6, 0).await;
    let remaining = begin_all(&http, "flood", 5..FLOOD);
    wait_for_totals(&http, 6, FLOOD - 5).await;
    let in_flight_write = control.writes();
    let other = http.clone();
    let path = format!("/v1/clients/other/txns/{T1}/commit");
    let commit = tokio::spawn(async move { other.post(&path, json!({"epoch": 1})).await.status });
    wait_for_totals(&http, 6, FLOOD - 4).await;
    control.release();
    assert_eq!(commit.await.unwrap(), 200);
    for requests in [first, second, remaining] {
        assert!(requests.join_all().await.iter().all(|status| *status == 201));
    }
    assert_eq!(
        control.first_write_after(in_flight_write, "other"),
        Some(in_flight_write + 2),
        "the commit must follow the batch that was already full"
    );
    assert!(control.writes() >= in_flight_write + 1 + (FLOOD - 4) / 4, "the flood must need many batches");
}

#[tokio::test]
async fn one_address_may_use_half_of_the_connections() {
    let mut config = config();
    config.max_connections = 4;
    let handle = start(&StoreControl::new(), config).await;
    let address = handle.local_addr();
    let mut held = Vec::new();
    for source in ["127.0.0.1", "127.0.0.1"] {
        let mut stream = connect_from(source, address).await;
        stream.write_all(GET.as_bytes()).await.unwrap();
        assert_ne!(stream.read(&mut [0; 1024]).await.unwrap(), 0);
        held.push(stream);
    }
    let rejected = read_until_close(&mut connect_from("127.0.0.1", address).await).await;
    assert_eq!(status_and_code(&rejected), ("429", "OVERLOADED"), "{rejected}");
    assert!(
        rejected.contains("\r\nconnection: close\r\n") && rejected.contains("\r\nretry-after: 1\r\n"),
        "{rejected}"
    );
    let mut another = connect_from("127.0.0.2", address).await;
    another.write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").await.unwrap();
    let metrics = read_until_close(&mut another).await;
    assert!(metrics.contains("\nratified_connections_refused_total 1\n"), "{metrics}");
    // Closing a connection frees a slot for that address, once the server notices.
    held.pop();
    let get = "GET /healthz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    loop {
        let mut stream = connect_and_send(address, "").await;
        let _ = stream.write_all(get.as_bytes()).await;
        if read_until_close(&mut stream).await.starts_with("HTTP/1.1 200") {
            break;
        }
    }
}
