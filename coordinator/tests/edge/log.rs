//! Callers cannot forge log lines, and a blocked or closed stderr does not block the coordinator.

use std::{
    fs::File,
    io::{Read, pipe},
};

use serde_json::{Value, json};

use crate::{
    process::Process,
    support::{T1, T2},
};

/// A log injection attempt: a fake field, a fake line, terminal colour and title escapes, and right-to-left text.
const FORGED: &str = "gone\" to=\"COMMITTED\" x=\"\n2026-01-01T00:00:00.000000Z  INFO transaction \
    client=bank\u{1b}[31m\r\u{1b}]0;title\u{7}\u{9b}2J\u{202e}\u{2066}\u{200b}\u{2028}\u{85}";

/// Sends [`FORGED`] as an owner, a label, a reason and an actor, and sends control characters in a path.
async fn send_forged_text(process: &Process) {
    let open = json!({"incarnation": "6ba7b810-9dad-41d1-80b4-00c04fd430c8", "owner": FORGED, "create": true});
    assert_eq!(process.post("/v1/clients/c/open", open).await, 200);
    let txn = |id: &str| format!("/v1/clients/c/txns/{id}");
    let begin = json!({"epoch": 1, "labels": {FORGED: FORGED}});
    assert_eq!(process.send("PUT", &txn(T1), Some(begin.clone())).await.0, 201);
    let resolve = json!({"outcome": "ABORT", "reason": FORGED, "actor": FORGED});
    assert_eq!(process.post(&format!("{}/resolve", txn(T1)), resolve).await, 200);
    assert_eq!(process.post("/v1/participants/p/retire", json!({"reason": FORGED})).await, 200);
    assert_eq!(process.post("/v1/participants/p/reinstate", json!({"reason": FORGED})).await, 200);
    assert_eq!(process.post("/v1/clients/c/forget", json!({"reason": FORGED})).await, 200);
    // A new incarnation opens the client. The begin at the old epoch is then fenced.
    let reopen = json!({"incarnation": "6ba7b810-9dad-41d1-80b4-00c04fd430c9", "owner": FORGED, "create": true});
    assert_eq!(process.post("/v1/clients/c/open", reopen).await, 200);
    assert_eq!(process.send("PUT", &txn(T2), Some(begin)).await.0, 409);
    assert_eq!(process.send("GET", "/v1/%0aINFO%1b[31m", None).await.0, 404);
}

/// Returns the log of a server that received the forged text, after checking that it has no raw control characters.
async fn log_of_forged_requests(format: &str) -> String {
    let file = tempfile::NamedTempFile::new().unwrap();
    let process = Process::start(&[], &["--log-format", format], File::create(file.path()).unwrap()).await;
    send_forged_text(&process).await;
    process.terminate();
    assert_eq!(process.wait(), Some(0));
    let log = std::fs::read_to_string(file.path()).unwrap();
    assert!(
        !log.chars().any(|c| c != '\n' && (c.is_control() || "\u{202e}\u{2066}\u{200b}\u{2028}".contains(c))),
        "{log:?}"
    );
    log
}

#[tokio::test]
async fn text_log_escapes_caller_input() {
    let log = log_of_forged_requests("text").await;
    for line in log.lines() {
        assert!(line.starts_with("20") && !line.starts_with("2026-01-01T00:00:00"), "{line}");
    }
    let escaped = r#"reason="gone\" to=\"COMMITTED\" x=\"\n2026-01-01T00:00:00.000000Z  INFO transaction"#;
    assert_eq!(log.matches(escaped).count(), 4, "{log}");
}

#[tokio::test]
async fn json_log_escapes_caller_input() {
    let log = log_of_forged_requests("json").await;
    let lines: Vec<Value> = log.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let reasons = lines.iter().filter(|line| line["fields"]["reason"] == FORGED).count();
    assert_eq!(reasons, 4, "{log}");
}

/// Begins and aborts transactions until the server drops log lines.
async fn overflow_log_queue(process: &Process) {
    process.open().await;
    let mut next = 0_u64;
    while process.metric("ratified_log_lines_dropped_total").await == 0 {
        let operations: Vec<_> = (next..next + 200)
            .flat_map(|n| {
                let id = format!("0190f2c4-7a61-7c3e-9d0a-{n:012x}");
                [json!({"op": "begin", "txnId": id, "epoch": 1}), json!({"op": "abort", "txnId": id, "epoch": 1})]
            })
            .collect();
        next += 200;
        assert_eq!(process.post("/v1/clients/c/batch", json!({"operations": operations})).await, 200);
        assert!(next < 1_000_000, "no line was ever dropped");
    }
}

#[tokio::test]
async fn blocked_stderr_blocks_neither_requests_nor_shutdown() {
    let (unread, stderr) = pipe().unwrap();
    let process = Process::start(&["max_log_queue_bytes=4096"], &[], stderr).await;
    overflow_log_queue(&process).await;
    assert_eq!(process.send("GET", "/readyz", None).await.0, 200);
    process.terminate();
    assert_eq!(process.wait(), Some(0));
    drop(unread);
}

#[tokio::test]
async fn dropped_line_count_is_logged_when_stderr_is_read_again() {
    let (mut unread, stderr) = pipe().unwrap();
    let process = Process::start(&["max_log_queue_bytes=4096"], &[], stderr).await;
    overflow_log_queue(&process).await;
    let reader = std::thread::spawn(move || {
        let mut log = String::new();
        let mut buffer = [0; 4096];
        while !log.contains("log lines were dropped because stderr was blocked dropped=") {
            let read = unread.read(&mut buffer).unwrap();
            assert_ne!(read, 0, "{log}");
            log.push_str(std::str::from_utf8(&buffer[..read]).unwrap());
        }
        unread
    });
    drop(reader.join().unwrap());
}

#[tokio::test]
async fn closed_stderr_does_not_stop_the_coordinator() {
    let (reader, stderr) = pipe().unwrap();
    let process = Process::start(&[], &[], stderr).await;
    drop(reader);
    process.open().await;
    assert_eq!(process.send("GET", "/readyz", None).await.0, 200);
    process.terminate();
    assert_eq!(process.wait(), Some(0));
}
