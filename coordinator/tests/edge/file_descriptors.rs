//! The coordinator reserves file descriptors for its store, and recovers when it runs out of them.

use std::{fs::File, process::Command};

use serde_json::json;
use tokio::net::{TcpSocket, TcpStream};

use crate::{process::Process, raw_http::round_trip};

/// Connects from the loopback address `source` and sends nothing. The connection may stay in the listen backlog.
/// Returns `None` if connecting fails.
async fn connect_idle(source: &str, process: &Process) -> Option<TcpStream> {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(format!("{source}:0").parse().unwrap()).unwrap();
    socket.connect(process.address).await.ok()
}

#[tokio::test]
async fn idle_connections_cannot_use_up_the_descriptors_of_the_store() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let process = Process::start_after("ulimit -n 400", File::create(log.path()).unwrap()).await;
    let logged = std::fs::read_to_string(log.path()).unwrap();
    assert!(logged.contains("descriptors=400 max_connections=200 configured=10000"), "{logged}");
    process.open().await;
    // All requests share this connection, because a later one would wait behind the idle connections.
    let mut connection = TcpStream::connect(process.address).await.unwrap();
    let get = "GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n";
    assert!(round_trip(&mut connection, get).await.starts_with("HTTP/1.1 200"));
    let mut idle = Vec::new();
    for n in 0..260 {
        idle.push(connect_idle(&format!("127.0.0.{}", 1 + n % 4), &process).await);
    }
    // Write more than 16 MiB of payloads, so that the store has to open new files.
    let payload = "A".repeat(80_000);
    for n in 0..24 {
        let operations: Vec<_> = (0..12)
            .flat_map(|m| {
                let id = format!("0190f2c4-7a61-7c3e-9d0a-{:012x}", n * 12 + m);
                [
                    json!({"op": "begin", "txnId": id, "epoch": 1}),
                    json!({"op": "prepare", "txnId": id, "epoch": 1, "payload": payload}),
                ]
            })
            .collect();
        let body = json!({"operations": operations}).to_string();
        let head =
            format!("POST /v1/clients/c/batch HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n", body.len());
        let response = round_trip(&mut connection, &format!("{head}\r\n{body}")).await;
        assert!(response.starts_with("HTTP/1.1 200"), "{n}: {response}");
    }
    process.terminate();
    assert_eq!(process.wait(), Some(0));
}

#[tokio::test]
async fn accepting_resumes_when_descriptors_become_available() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let process = Process::start(&[], &[], File::create(log.path()).unwrap()).await;
    let set_file_limit = |files: &str| {
        let status =
            Command::new("prlimit").args([format!("--pid={}", process.id()), format!("--nofile={files}:")]).status();
        assert!(status.unwrap().success());
    };
    // A client with a pool may switch to a new connection, which the coordinator could not accept.
    let mut connection = TcpStream::connect(process.address).await.unwrap();
    let mut accept_errors = async || {
        let metrics = round_trip(&mut connection, "GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n").await;
        metrics
            .lines()
            .find_map(|line| line.strip_prefix("ratified_accept_errors_total ")?.parse::<u64>().ok())
            .unwrap()
    };
    assert_eq!(accept_errors().await, 0);
    set_file_limit("3");
    let mut waiting = connect_idle("127.0.0.1", &process).await.unwrap();
    while accept_errors().await < 2 {}
    set_file_limit("1024");
    let get = b"GET /healthz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    tokio::io::AsyncWriteExt::write_all(&mut waiting, get).await.unwrap();
    assert!(crate::raw_http::read_until_close(&mut waiting).await.starts_with("HTTP/1.1 200"));
    let logged = std::fs::read_to_string(log.path()).unwrap();
    assert_eq!(logged.matches("cannot accept connections").count(), 1, "{logged}");
}
