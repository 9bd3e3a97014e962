//! Tests a topic with recreated, restored and full logs, repeated commits, and the progress of named consumers. The
//! tests of the local log and of NATS share the helpers.
//!
//! `Topic::trim` removes the oldest part of the log, and returns the first position that it keeps. A *named consumer*
//! is a reader that records its progress in the log, so that trims keep its unread messages.

use std::fs;

use futures_util::future::join_all;

use super::*;

pub(super) async fn publish(topic: &Topic, text: &'static str, count: usize) {
    for _ in 0..count {
        topic.publish(&client(), [Message::new(text)]).await.unwrap();
    }
}

pub(super) async fn read_all(topic: &Topic) -> Vec<String> {
    let mut reader = topic.reader().until_end();
    reader.seek(None).await.unwrap();
    read(&mut reader).await
}

/// Returns a reader that has read `count` messages, and does not stop at the end of the log.
pub(super) async fn reader_after(topic: &Topic, count: usize) -> TopicReader {
    let mut reader = topic.reader();
    reader.seek(None).await.unwrap();
    for _ in 0..count {
        while reader.read(1).await.unwrap() == Read::Idle {}
    }
    reader
}

/// Asserts that the reader delivers no further message, and fails with an error that contains `expected`.
pub(super) async fn assert_stops(reader: &mut TopicReader, expected: &str) {
    loop {
        match reader.read(100).await {
            Ok(read) => assert_eq!(read, Read::Idle),
            Err(error) => return assert!(error.to_string().contains(expected), "{error}"),
        }
    }
}

/// Publishes until not even an empty message fits. Returns the number of messages.
pub(super) async fn fill(topic: &Topic) -> usize {
    let mut count = 0;
    for bytes in [50_000, 5_000, 500, 0] {
        while topic.publish(&client(), [Message::new("x".repeat(bytes))]).await.is_ok() {
            count += 1;
        }
    }
    count
}

/// Fills the storage, and asserts that a named consumer can still acknowledge, and that a trim then frees space.
pub(crate) async fn fill_consume_and_trim(topic: &Topic) {
    let count = fill(topic).await;
    let mut reader = topic.reader().named("billing.consumer.number.0".parse().unwrap()).until_end();
    // A named consumer's seek records its progress. A full NATS stream rejects that append, so the topic stores the
    // progress in the metadata of a new JetStream consumer instead. A NATS cluster may drop a request to a consumer
    // that it has just created, so retry, as a job does.
    let mut retries = 0;
    while let Err(error) = reader.seek(None).await {
        assert!(error.is_temporary() && retries < 5, "{error}");
        retries += 1;
    }
    // The consumer reads and acknowledges everything, so the trim may remove it all.
    assert_eq!(read(&mut reader).await.len(), count);
    let position = reader.position();
    reader.acknowledge(&position).await.unwrap();
    assert_eq!(topic.trim(None).await.unwrap(), position.at());
    // The trim has freed space: a large message now fits, and can be read.
    let large = "y".repeat(200_000);
    topic.publish(&client(), [Message::new(large.clone())]).await.unwrap();
    reader.seek(Some(&position)).await.unwrap();
    assert!(read(&mut reader).await == [large]);
}

#[tokio::test]
async fn a_recreated_directory_stops_readers_and_writers() {
    let dir = TempDir::new().unwrap();
    let old = open(&dir).await;
    publish(&old, "old", 2).await;
    let mut reader = reader_after(&old, 2).await;
    fs::remove_dir_all(dir.path().join("topic")).unwrap();
    let new = open(&dir).await;
    publish(&new, "new", 5).await;
    // The new log is longer than the old one. The old reader and writer must fail, and leave it untouched.
    assert_stops(&mut reader, "deleted or recreated").await;
    assert!(matches!(old.publish(&client(), [Message::new("old")]).await, Err(SinkError::Rejected(_))));
    assert_eq!(read_all(&new).await, ["new"; 5]);
}

#[tokio::test]
async fn a_restored_log_is_detected_even_after_it_has_grown_again() {
    let dir = TempDir::new().unwrap();
    let old = open(&dir).await;
    // Back up the empty log's two files: its bounds and its only segment.
    let files = ["topic/END", "topic/00000000000000000000.log"].map(|name| dir.path().join(name));
    let backup = files.map(|file| (fs::read(&file).unwrap(), file));
    // Prepare (`stage`) and commit a transaction, which the backup therefore lacks. `verify` opens the topic again, and
    // checks that this commit is still in the log.
    let lost = stage(&old, &txn(1), &["old"]).await;
    assert_eq!(commit(&old, &txn(1), &lost).await, Committed::Now);
    let verify = async || open(&dir).await.sink().committer().await?.verify_committed(&txn(1), Some(&lost)).await;
    verify().await.unwrap();
    let mut reader = reader_after(&old, 1).await;
    // Restore the empty log. Each round below then grows it by one transaction of the same size as the lost one. So at
    // the start of rounds 2, 3 and 4, it is shorter than, as long as, and longer than the lost log.
    for (bytes, file) in &backup {
        fs::write(file, bytes).unwrap();
    }
    let new = open(&dir).await;
    for number in 2..5 {
        // The verification must name the lost commit, and the reader's old position must be rejected.
        assert!(verify().await.unwrap_err().to_string().contains(&txn(1).txn_id.to_string()));
        assert!(new.reader().seek(Some(&reader.position())).await.is_err());
        // The reader that stayed open must fail too, except in round 3. The log then ends exactly at the reader's
        // position, so the reader has nothing to read and does not notice the restore. It skips no message, because it
        // fails in round 4.
        if number != 3 {
            assert_stops(&mut reader, "restored or recreated").await;
        }
        let handle = stage(&new, &txn(number), &["new"]).await;
        assert_eq!(commit(&new, &txn(number), &handle).await, Committed::Now);
    }
}

#[tokio::test]
async fn a_thousand_repeated_commits_are_recognized_after_a_restart_and_a_trim() {
    let dir = TempDir::new().unwrap();
    let topic = open(&dir).await;
    let id = |number| format!("0190f2c4-7a61-7c3e-9d0a-{number:012x}").parse().unwrap();
    let txns: Vec<_> = (0..1000).map(|number| TxnContext::new(client(), id(number), Epoch::FIRST)).collect();
    let handles = join_all(txns.iter().map(|txn| stage(&topic, txn, &["x"]))).await;
    // Each call commits every transaction from a new instance, which knows only what the log holds.
    let commit_all = async || {
        let restarted = open(&dir).await;
        join_all(txns.iter().zip(&handles).map(|(txn, handle)| commit(&restarted, txn, handle))).await
    };
    assert_eq!(commit_all().await, [Committed::Now; 1000]);
    assert_eq!(commit_all().await, [Committed::Already; 1000]);
    assert_eq!(read_all(&topic).await.len(), 1000);
    // Trim as far as possible. Repeated commits must still be recognised.
    open(&dir).await.trim(Some(Position::new(u64::MAX))).await.unwrap();
    assert_eq!(commit_all().await, [Committed::Already; 1000]);
}

#[tokio::test]
async fn only_acknowledged_messages_move_a_named_consumer() {
    let dir = TempDir::new().unwrap();
    let topic = open(&dir).await;
    publish(&topic, "x", 3).await;
    let end = reader_after(&topic, 3).await.position();
    let mut reader = topic.reader().named("billing".parse().unwrap()).until_end();
    // Seek to the start (`None`), the end and the start again. A seek acknowledges nothing, so each trim must keep the
    // log from position 1 on.
    for position in [None, Some(&end), None] {
        reader.seek(position).await.unwrap();
        assert_eq!(topic.trim(None).await.unwrap(), Position::new(1));
    }
    // Once the reader has acknowledged every message, the trim may pass them.
    while reader.read(1).await.unwrap() != Read::End {
        reader.acknowledge(&reader.position()).await.unwrap();
    }
    assert!(open(&dir).await.trim(None).await.unwrap() >= end.at());
    // Acknowledging again without new messages must append no progress record.
    let bounds = topic.log().bounds().await.unwrap();
    reader.acknowledge(&reader.position()).await.unwrap();
    assert_eq!(topic.log().bounds().await.unwrap(), bounds, "an idle consumer writes nothing");
}

#[test]
fn positions_tolerate_unknown_fields_and_reject_a_newer_version() {
    // Parses a stored reader position, with `extra` inserted as its first JSON fields.
    let parse =
        |extra| serde_json::from_str::<TopicPosition>(&format!(r#"{{{extra}"logId":"a","at":7,"item":0,"skip":0}}"#));
    // Version 1 is the default, and the unknown field `added` is ignored.
    assert_eq!(parse("").unwrap(), parse(r#""version":1,"added":true,"#).unwrap());
    assert!(parse(r#""version":2,"#).unwrap_err().to_string().contains("version 2"));
}
