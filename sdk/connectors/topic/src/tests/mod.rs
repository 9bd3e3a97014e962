//! Tests a topic over a local log, and has the helpers of the other topic tests.
//!
//! Each `open` returns an instance that shares only the directory with the others, as a separate process would.
//! `Topic::publish` writes messages without a transaction.
//!
//! A reader starts with `seek`, where `None` means the oldest message. A reader made with `until_end` is *bounded*: it
//! stops where the log ended at its last `seek`.

mod claims_and_commands;
mod contract;
#[cfg(feature = "nats")]
mod nats;
pub(super) mod recovery;

use ratified_protocol::{Epoch, TxnId};
use ratified_runtime::{
    Committed, SinkCommitter, SinkWriter, TwoPhaseSink, TxnContext,
    job::{Read, Source},
    spi::WriterRecordHooks as _,
};
use ratified_topic_core::Position;
use tempfile::TempDir;

use super::*;
use crate::sink::TopicHandle;

async fn open(dir: &TempDir) -> Topic {
    Topic::new(LocalLog::open(dir.path().join("topic")).await.unwrap()).unwrap()
}

fn client() -> ClientName {
    "shop.sink.0".parse().unwrap()
}

fn txn(number: u8) -> TxnContext {
    let id: TxnId = format!("0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e{number:02x}").parse().unwrap();
    TxnContext::new(client(), id, Epoch::FIRST)
}

/// Writes and prepares a transaction, and leaves it ongoing. Returns the handle from which any instance can commit it.
async fn stage(topic: &Topic, txn: &TxnContext, texts: &[&'static str]) -> TopicHandle {
    let mut writer = topic.sink().writer().await.unwrap();
    let mut handle = writer.begin(txn).await.unwrap();
    let messages = texts.iter().map(|text| Message::new(*text)).collect();
    writer.write(txn, &mut handle, messages).await.unwrap();
    writer.pre_commit(txn, &mut handle).await.unwrap();
    handle
}

/// Returns `Committed::Now` for a new commit, and `Committed::Already` for a repeated one.
async fn commit(topic: &Topic, txn: &TxnContext, handle: &TopicHandle) -> Committed {
    topic.sink().committer().await.unwrap().commit(txn, handle).await.unwrap()
}

/// Reads the payloads from a bounded reader's position to its end.
pub(super) async fn read(reader: &mut TopicReader) -> Vec<String> {
    let mut texts = Vec::new();
    loop {
        match reader.read(3).await.unwrap() {
            Read::End => return texts,
            Read::Idle => {}
            Read::Records(records) => {
                for record in records {
                    texts.push(String::from_utf8(record.message.payload.to_vec()).unwrap());
                }
            }
        }
    }
}

#[tokio::test]
async fn in_commit_order_an_ongoing_transaction_blocks_no_later_commit() {
    let dir = TempDir::new().unwrap();
    let topic = open(&dir).await;
    let other = open(&dir).await;
    // Transaction 1 is written first, but stays undecided. By default a reader delivers in commit order, so it passes
    // transaction 1. It delivers "plain" before "early", because transaction 2 commits after "plain" is published.
    let ongoing = stage(&topic, &txn(1), &["late 1", "late 2"]).await;
    let early = stage(&topic, &txn(2), &["early"]).await;
    topic.publish(&client(), [Message::new("plain")]).await.unwrap();
    assert_eq!(commit(&other, &txn(2), &early).await, Committed::Now);
    let mut reader = other.reader().until_end();
    reader.seek(None).await.unwrap();
    assert_eq!(read(&mut reader).await, ["plain", "early"]);

    // Both instances commit transaction 1. The second commit is recognised as a repeat.
    assert_eq!(commit(&other, &txn(1), &ongoing).await, Committed::Now);
    assert_eq!(commit(&topic, &txn(1), &ongoing).await, Committed::Already);
    let position = reader.position();
    // A bounded reader ends where the log ended at its last seek, so seeking in place lets it see the new commit.
    reader.seek(Some(&position)).await.unwrap();
    assert_eq!(read(&mut reader).await, ["late 1", "late 2"]);
}

#[tokio::test]
async fn in_log_order_a_reader_stops_at_the_max_read_position() {
    let dir = TempDir::new().unwrap();
    let topic = open(&dir).await;
    let other = open(&dir).await;
    topic.publish(&client(), [Message::new("plain 1")]).await.unwrap();
    let ongoing = stage(&topic, &txn(1), &["first 1", "first 2"]).await;
    let early = stage(&topic, &txn(2), &["second"]).await;
    topic.publish(&client(), [Message::new("plain 2")]).await.unwrap();
    assert_eq!(commit(&other, &txn(2), &early).await, Committed::Now);
    // A reader in log order (`Order::Position`) stops before the first message of the undecided transaction 1. Pulsar
    // calls that the max read position, and Kafka the last stable offset.
    let mut reader = other.reader().order(Order::Position).until_end();
    reader.seek(None).await.unwrap();
    assert_eq!(read(&mut reader).await, ["plain 1"]);

    // After the commit, the remaining messages arrive in the order in which they were written.
    assert_eq!(commit(&topic, &txn(1), &ongoing).await, Committed::Now);
    let position = reader.position();
    reader.seek(Some(&position)).await.unwrap();
    assert_eq!(read(&mut reader).await, ["first 1", "first 2", "second", "plain 2"]);

    // A reader in the default order must reject a position that was stored in log order.
    let error = topic.reader().seek(Some(&position)).await.unwrap_err().to_string();
    assert_eq!(error, "cannot resume with Order::Commit; use Order::Position, which stored the position");
}

#[tokio::test]
async fn a_position_or_a_handle_of_another_topic_is_rejected() {
    let dir = TempDir::new().unwrap();
    let other_dir = TempDir::new().unwrap();
    let topic = open(&dir).await;
    let other = open(&other_dir).await;
    // A transaction that was staged in `topic` cannot be committed in `other`.
    let handle = stage(&topic, &txn(1), &["x"]).await;
    let error = other.sink().committer().await.unwrap().commit(&txn(1), &handle).await.unwrap_err();
    assert!(error.to_string().contains("the transaction belongs to topic "), "{error}");
    // Nor can a reader of `other` resume from a position in `topic`.
    let position = topic.reader().position();
    let error = other.reader().seek(Some(&position)).await.unwrap_err();
    assert!(error.to_string().starts_with("the position belongs to topic "), "{error}");
}

#[tokio::test]
async fn an_oversized_message_fails_only_its_own_transaction() {
    let dir = TempDir::new().unwrap();
    let topic = open(&dir).await;
    let mut writer = topic.sink().writer().await.unwrap();
    let mut handle = writer.begin(&txn(1)).await.unwrap();
    let error = writer.write(&txn(1), &mut handle, vec![Message::new(vec![0; 300_000])]).await.unwrap_err();
    let error_text = error.to_string();
    // The encoding adds 11 bytes to the payload. The limit is 256 KiB, less 64 bytes of overhead.
    assert!(error_text.contains("300011 bytes") && error_text.contains("limit of 262080"), "{error_text}");
    // The error names one record as its cause, the one at index 0, so that a job can set that record aside.
    // `check_record` detects the same problem without writing.
    assert_eq!((error.scope(), error.record_index()), (ratified_runtime::ErrorScope::Record, Some(0)));
    assert!(writer.check_record(&Message::new(vec![0; 300_000])).is_err());
    // The transaction can no longer be prepared, but the next one works.
    assert_eq!(writer.pre_commit(&txn(1), &mut handle).await.unwrap_err().to_string(), error_text);
    let handle = stage(&topic, &txn(2), &["x"]).await;
    assert_eq!(commit(&topic, &txn(2), &handle).await, Committed::Now);
}

#[tokio::test]
async fn a_trim_keeps_unread_messages_and_ongoing_transactions() {
    let dir = TempDir::new().unwrap();
    let topic = open(&dir).await;
    let other = open(&dir).await;
    // A trim removes the oldest part of the log, and returns the first position that it keeps. It is limited by its
    // argument, and by named consumers: readers that record their progress in the log. With neither, it fails.
    let error = topic.trim(None).await.unwrap_err().to_string();
    assert!(error.contains("pass keep_from"), "{error}");
    // Register a named consumer by its first seek. Then add two messages that it does not read yet: "plain", and "old"
    // from transaction 1.
    let old = stage(&topic, &txn(1), &["old"]).await;
    let billing: ClientName = "billing".parse().unwrap();
    let mut reader = topic.reader().named(billing.clone()).until_end();
    reader.seek(None).await.unwrap();
    topic.publish(&client(), [Message::new("plain")]).await.unwrap();
    assert_eq!(commit(&other, &txn(1), &old).await, Committed::Now);

    let kept = other.trim(None).await.unwrap();
    assert_eq!(kept, Position::new(1), "the consumer has read nothing yet");
    // Seek again, so that the bounded reader's end includes both messages. They must have survived the trim.
    reader.seek(None).await.unwrap();
    assert_eq!(read(&mut reader).await, ["plain", "old"]);
    // A named reader that has read everything records its progress when it seeks to its own position. The next trim
    // must therefore advance to that position.
    let position = reader.position();
    reader.seek(Some(&position)).await.unwrap();
    let kept = other.trim(None).await.unwrap();
    assert_eq!(kept, position.at());

    // An unregistered consumer no longer limits the trim, but an ongoing transaction does.
    let ongoing = stage(&topic, &txn(2), &["open"]).await;
    topic.forget(&billing).await.unwrap();
    // With no consumer left, a trim without a limit fails again. A trim up to the log's end passes the consumer's old
    // position, but stops before the end, because it must keep transaction 2.
    assert!(other.trim(None).await.is_err());
    let end = topic.log().bounds().await.unwrap().next;
    let kept = other.trim(Some(end)).await.unwrap();
    assert!(kept > position.at() && kept < end, "{kept}");
    // After the trim, the ongoing transaction can still commit, and a repeat of the old commit is still recognised.
    assert_eq!(commit(&other, &txn(2), &ongoing).await, Committed::Now);
    assert_eq!(commit(&topic, &txn(1), &old).await, Committed::Already);
}

#[tokio::test]
async fn a_damaged_topic_rejects_every_commit_with_the_reason() {
    let dir = TempDir::new().unwrap();
    let topic = open(&dir).await;
    let handle = stage(&topic, &txn(1), &["x"]).await;
    // Empty the log's only segment file. The first commit finds the damage, and the second must report it too.
    std::fs::write(dir.path().join("topic/00000000000000000000.log"), "").unwrap();
    let committer = topic.sink().committer().await.unwrap();
    for _ in 0..2 {
        let error = committer.commit(&txn(1), &handle).await.unwrap_err().to_string();
        assert!(error.contains("00000000000000000000.log is damaged: it has 0 bytes, not "), "{error}");
    }
}
