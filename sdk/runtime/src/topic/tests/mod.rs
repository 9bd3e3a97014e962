//! A topic in a directory, by several instances that share nothing in memory, as processes do.

mod claims_and_commands;
#[cfg(feature = "testkit")]
mod contract;
#[cfg(feature = "nats")]
mod nats;
pub(super) mod recovery;

use ratified_protocol::{Epoch, TxnId};
use tempfile::TempDir;

use super::*;
use crate::{
    connector::{Committed, SinkCommitter, SinkWriter, TwoPhaseSink, TxnContext},
    job::{Read, Source},
};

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

async fn stage(topic: &Topic, txn: &TxnContext, texts: &[&'static str]) -> TopicHandle {
    let mut writer = topic.sink().writer().await.unwrap();
    let mut handle = writer.begin(txn).await.unwrap();
    let messages = texts.iter().map(|text| Message::new(*text)).collect();
    writer.write(txn, &mut handle, messages).await.unwrap();
    writer.pre_commit(txn, &mut handle).await.unwrap();
    handle
}

async fn commit(topic: &Topic, txn: &TxnContext, handle: &TopicHandle) -> Committed {
    topic.sink().committer().await.unwrap().commit(txn, handle).await.unwrap()
}

/// Everything from where the reader is to the end.
pub(super) async fn read(reader: &mut TopicReader) -> Vec<String> {
    let mut texts = Vec::new();
    loop {
        match reader.read(3).await.unwrap() {
            Read::End => return texts,
            Read::Idle => {}
            Read::Records(read) => {
                texts.extend(read.into_iter().map(|read| String::from_utf8(read.message.payload.to_vec()).unwrap()));
            }
        }
    }
}

#[tokio::test]
async fn commits_are_read_in_their_order_and_one_that_waits_delays_nobody() {
    let dir = TempDir::new().unwrap();
    let (topic, other) = (open(&dir).await, open(&dir).await);
    let waits = stage(&topic, &txn(1), &["late 1", "late 2"]).await;
    let early = stage(&topic, &txn(2), &["early"]).await;
    topic.publish(&client(), [Message::new("plain")]).await.unwrap();
    assert_eq!(commit(&other, &txn(2), &early).await, Committed::Now);
    let mut reader = other.reader().until_end();
    reader.seek(None).await.unwrap();
    assert_eq!(read(&mut reader).await, ["plain", "early"]);

    assert_eq!(commit(&other, &txn(1), &waits).await, Committed::Now);
    assert_eq!(commit(&topic, &txn(1), &waits).await, Committed::Already);
    let position = reader.position();
    reader.seek(Some(&position)).await.unwrap();
    assert_eq!(read(&mut reader).await, ["late 1", "late 2"]);
}

#[tokio::test]
async fn by_position_nothing_is_read_behind_a_message_without_outcome() {
    let dir = TempDir::new().unwrap();
    let (topic, other) = (open(&dir).await, open(&dir).await);
    topic.publish(&client(), [Message::new("plain 1")]).await.unwrap();
    let waits = stage(&topic, &txn(1), &["first 1", "first 2"]).await;
    let early = stage(&topic, &txn(2), &["second"]).await;
    topic.publish(&client(), [Message::new("plain 2")]).await.unwrap();
    assert_eq!(commit(&other, &txn(2), &early).await, Committed::Now);
    let mut reader = other.reader().order(Order::Position).until_end();
    reader.seek(None).await.unwrap();
    assert_eq!(read(&mut reader).await, ["plain 1"]);

    assert_eq!(commit(&topic, &txn(1), &waits).await, Committed::Now);
    let position = reader.position();
    reader.seek(Some(&position)).await.unwrap();
    assert_eq!(read(&mut reader).await, ["first 1", "first 2", "second", "plain 2"]);

    let refused = topic.reader().seek(Some(&position)).await.unwrap_err().to_string();
    assert_eq!(refused, "cannot resume with Order::Commit; use Order::Position, which stored the position");
}

#[tokio::test]
async fn a_position_or_a_handle_of_another_topic_is_refused() {
    let (dir, elsewhere) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let (topic, other) = (open(&dir).await, open(&elsewhere).await);
    let handle = stage(&topic, &txn(1), &["x"]).await;
    let refused = other.sink().committer().await.unwrap().commit(&txn(1), &handle).await.unwrap_err();
    assert!(refused.to_string().contains("the transaction belongs to topic "), "{refused}");
    let position = topic.reader().position();
    let refused = other.reader().seek(Some(&position)).await.unwrap_err();
    assert!(refused.to_string().starts_with("the position belongs to topic "), "{refused}");
}

#[tokio::test]
async fn a_message_that_is_too_large_ends_the_writer_and_leaves_the_topic_alone() {
    let dir = TempDir::new().unwrap();
    let topic = open(&dir).await;
    let mut writer = topic.sink().writer().await.unwrap();
    let mut handle = writer.begin(&txn(1)).await.unwrap();
    let refused = writer.write(&txn(1), &mut handle, vec![Message::new(vec![0; 300_000])]).await.unwrap_err();
    let told = refused.to_string();
    assert!(told.contains("300011 bytes") && told.contains("limit of 262080"), "{told}");
    assert_eq!((refused.scope(), refused.record_index()), (crate::ErrorScope::Record, Some(0)));
    assert!(writer.check_record(&Message::new(vec![0; 300_000])).is_err());
    assert_eq!(writer.pre_commit(&txn(1), &mut handle).await.unwrap_err().to_string(), told);
    let handle = stage(&topic, &txn(2), &["x"]).await;
    assert_eq!(commit(&topic, &txn(2), &handle).await, Committed::Now);
}

#[tokio::test]
async fn a_trim_leaves_what_a_named_consumer_has_not_read() {
    let dir = TempDir::new().unwrap();
    let (topic, other) = (open(&dir).await, open(&dir).await);
    let refused = topic.trim(None).await.unwrap_err().to_string();
    assert!(refused.contains("pass keep_from"), "{refused}");
    let old = stage(&topic, &txn(1), &["old"]).await;
    let billing: ClientName = "billing".parse().unwrap();
    let mut reader = topic.reader().named(billing.clone()).until_end();
    reader.seek(None).await.unwrap();
    topic.publish(&client(), [Message::new("plain")]).await.unwrap();
    assert_eq!(commit(&other, &txn(1), &old).await, Committed::Now);

    let kept = other.trim(None).await.unwrap();
    assert_eq!(kept, Position::new(1), "it has read nothing");
    reader.seek(None).await.unwrap();
    assert_eq!(read(&mut reader).await, ["plain", "old"]);
    let position = reader.position();
    reader.seek(Some(&position)).await.unwrap();
    let kept = other.trim(None).await.unwrap();
    assert_eq!(kept, position.at());

    // Given up, it keeps nothing any more; a transaction without outcome does.
    let open = stage(&topic, &txn(2), &["open"]).await;
    topic.forget(&billing).await.unwrap();
    assert!(other.trim(None).await.is_err());
    let end = topic.log().bounds().await.unwrap().next;
    let kept = other.trim(Some(end)).await.unwrap();
    assert!(kept > position.at() && kept < end, "{kept}");
    assert_eq!(commit(&other, &txn(2), &open).await, Committed::Now);
    assert_eq!(commit(&topic, &txn(1), &old).await, Committed::Already);
}

#[tokio::test]
async fn a_topic_that_is_damaged_takes_nothing_and_says_why() {
    let dir = TempDir::new().unwrap();
    let topic = open(&dir).await;
    let handle = stage(&topic, &txn(1), &["x"]).await;
    std::fs::write(dir.path().join("topic/00000000000000000000.log"), "").unwrap();
    let committer = topic.sink().committer().await.unwrap();
    for _ in 0..2 {
        let refused = committer.commit(&txn(1), &handle).await.unwrap_err().to_string();
        assert!(refused.contains("00000000000000000000.log is damaged: it has 0 bytes, not "), "{refused}");
    }
}
