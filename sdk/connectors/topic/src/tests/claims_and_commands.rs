//! Tests what a topic provides to a job besides messages:
//!
//! - *Claims*: a small key-value store, by which a job detects a second copy of itself.
//! - The reader's lag.
//! - The methods that the job's operator commands call. Each test introduces its command.
//!
//! The helpers are in `mod.rs` and `recovery.rs`:
//!
//! - `open` opens the topic in a directory, as a separate process would.
//! - `stage` writes and prepares a transaction, and returns the handle with which `commit` commits it.
//! - `publish(topic, text, count)` writes `count` messages without a transaction.
//! - `reader_after(topic, count)` returns a reader that has read `count` messages, and `read` returns the remaining
//!   payloads.

use std::fs;

use ratified_runtime::{
    author::Claims,
    job::{DeadLetter, JobSource, Relocate},
    spi::SourceHooks as _,
};

use super::{recovery::*, *};

/// Returns the test client's claims in this topic. Their `store()` is the key-value store.
pub(super) async fn claims(topic: &Topic) -> Claims {
    topic.sink().committer().await.unwrap().claims(&client()).pop().unwrap()
}

pub(super) async fn log_end(topic: &Topic) -> Position {
    topic.log().bounds().await.unwrap().next
}

/// Asserts that two instances of a topic share their claims, that readers never see them, and that a trim (the removal
/// of the log's oldest part) keeps them.
pub(super) async fn assert_keeps_claims(topic: &Topic, other: &Topic) {
    let our_claims = claims(topic).await;
    let their_claims = claims(other).await;
    let ours = our_claims.store();
    let theirs = their_claims.store();
    let large = vec![7; 100 << 10];
    // Deleting a missing key succeeds. Neither that nor a read appends anything, so the log still ends at position 1,
    // as an empty log does.
    ours.delete("a").await.unwrap();
    assert_eq!((ours.list().await.unwrap(), ours.get("a").await.unwrap()), (vec![], None));
    assert_eq!(log_end(topic).await, Position::new(1), "only a put writes");
    // Concurrent puts from both instances must all succeed.
    let puts = tokio::join!(ours.put("a", b"old"), theirs.put("b", b""), ours.put("c", b"gone"));
    assert!(matches!(puts, (Ok(()), Ok(()), Ok(()))), "{puts:?}");
    // Publish one real message. Then the other instance replaces "a" with 100 KiB, and deletes "c".
    publish(topic, "x", 1).await;
    theirs.put("a", &large).await.unwrap();
    theirs.delete("c").await.unwrap();
    // A log may store claims between its messages. Readers must see only "x", in commit order and in log order
    // (`Order::Position`).
    for order in [Order::Commit, Order::Position] {
        let mut reader = topic.reader().order(order).until_end();
        reader.seek(None).await.unwrap();
        assert_eq!(read(&mut reader).await, ["x"]);
    }
    // The first round checks the claims, and then trims the whole log. The second round must find the same claims.
    for _ in 0..2 {
        let mut keys = ours.list().await.unwrap();
        keys.sort();
        assert_eq!(keys, ["a", "b"]);
        assert!(ours.get("a").await.unwrap().as_ref() == Some(&large));
        assert_eq!(ours.get("b").await.unwrap(), Some(vec![]));
        other.trim(Some(log_end(other).await)).await.unwrap();
    }
}

/// Runs the operator command `accept`, which lets a job continue after its input was lost. `committed` is the job's
/// stored position. Returns the messages that the job then reads.
pub(super) async fn accept_and_read(topic: &Topic, order: Order, committed: &TopicPosition) -> Vec<String> {
    let mut reader = topic.reader().order(order).until_end();
    // Resuming from the stored position must fail with a loss, before the reader reaches the end of the log.
    let mut result = reader.seek(Some(committed)).await;
    while result.is_ok() {
        result = reader.read(100).await.map(|read| assert_ne!(read, Read::End));
    }
    assert!(result.as_ref().unwrap_err().is_lost(), "{result:?}");
    // `accept` calls `relocate` with `PastLoss` to get a position after the lost data. From there, a second `accept`
    // must find nothing more to skip.
    let accepted = reader.relocate(&Relocate::PastLoss, Some(committed)).await.unwrap().unwrap().position.unwrap();
    assert_eq!(reader.relocate(&Relocate::PastLoss, Some(&accepted)).await.unwrap(), None);
    reader.seek(Some(&accepted)).await.unwrap();
    read(&mut reader).await
}

#[tokio::test]
async fn a_local_log_keeps_claims() {
    let dir = TempDir::new().unwrap();
    assert_keeps_claims(&open(&dir).await, &open(&dir).await).await;
}

#[tokio::test]
async fn the_epoch_of_another_coordinator_fences_until_the_fence_is_reset() {
    let dir = TempDir::new().unwrap();
    let fence = async |epoch| open(&dir).await.sink().committer().await?.fence(&client(), Epoch::new(epoch)).await;
    // `fence(n)` makes the topic reject writers with an epoch below `n`, and fails if the topic already has a higher
    // epoch. The old coordinator had reached epoch 7. The new one starts at 1, which the topic rejects.
    fence(7).await.unwrap();
    assert!(fence(1).await.unwrap_err().to_string().contains("epoch 7"));
    let topic = open(&dir).await;
    // `forget_epoch` resets the fence, as a job does after a move to another coordinator. Epoch 1 is then accepted.
    claims(&topic).await.store().forget_epoch().await.unwrap();
    fence(1).await.unwrap();
    // After the reset, a write at epoch 1 succeeds. Fencing works as usual: epoch 2 rejects epoch 1, even after a trim.
    stage(&topic, &txn(1), &["x"]).await;
    fence(2).await.unwrap();
    topic.trim(Some(log_end(&topic).await)).await.unwrap();
    assert!(fence(1).await.unwrap_err().to_string().contains("epoch 2"));
}

#[tokio::test]
async fn a_recreated_topic_is_a_loss_and_another_topic_is_a_move() {
    let dir = TempDir::new().unwrap();
    let other_dir = TempDir::new().unwrap();
    let old = open(&dir).await;
    let handle = stage(&old, &txn(1), &["old"]).await;
    assert_eq!(commit(&old, &txn(1), &handle).await, Committed::Now);
    let position = reader_after(&old, 1).await.position();
    // At its start, a job verifies that its last commit is still in the topic.
    let verify = async |topic: &Topic| topic.sink().committer().await?.verify_committed(&txn(1), Some(&handle)).await;
    // A topic in another directory means that the job was moved, so the commit is not expected there.
    verify(&open(&other_dir).await).await.unwrap();
    // A new topic in the same directory means that the commit was lost. Both the instance that was already open and the
    // new one must report that.
    fs::remove_dir_all(dir.path().join("topic")).unwrap();
    let new = open(&dir).await;
    assert!(verify(&old).await.unwrap_err().is_lost() && verify(&new).await.unwrap_err().is_lost());
    // After an `accept`, a reader of the old topic reads the new one from its start.
    publish(&new, "new", 1).await;
    assert_eq!(accept_and_read(&new, Order::Commit, &position).await, ["new"]);
}

#[tokio::test]
async fn a_reader_of_a_restored_log_continues_after_an_accept() {
    let dir = TempDir::new().unwrap();
    let old = open(&dir).await;
    publish(&old, "kept", 1).await;
    // Back up the log's two files: its bounds and its only segment.
    let files = ["topic/END", "topic/00000000000000000000.log"].map(|name| dir.path().join(name));
    let backup = files.map(|file| (fs::read(&file).unwrap(), file));
    // Publish and read a second message, and then restore the backup, which lacks it.
    publish(&old, "lost", 1).await;
    let position = reader_after(&old, 2).await.position();
    for (bytes, file) in &backup {
        fs::write(file, bytes).unwrap();
    }
    let new = open(&dir).await;
    // "same" is as long as "lost", so it takes the same position in the log. The reader has passed that position, so
    // after the `accept` it skips "same" and reads only "later".
    publish(&new, "same", 1).await;
    publish(&new, "later", 1).await;
    assert_eq!(accept_and_read(&new, Order::Commit, &position).await, ["later"]);
}

#[tokio::test]
async fn seek_moves_a_reader_and_reports_whether_messages_repeat() {
    let dir = TempDir::new().unwrap();
    let topic = open(&dir).await;
    for text in ["a", "b", "c"] {
        publish(&topic, text, 1).await;
    }
    // The operator command `seek` calls `relocate` to compute a new position. `first` is after "a", and `second` is
    // after "b".
    let first = reader_after(&topic, 1).await.position();
    let second = reader_after(&topic, 2).await.position();
    let mut reader = topic.reader().until_end();
    let after_first = Relocate::At(first.at().to_string());
    // Each case starts after "b". It lists the seek, whether messages repeat, and the messages that are then read.
    for (request, repeats, rest) in
        [(Relocate::Start, true, "abc"), (after_first, true, "bc"), (Relocate::End, false, "")]
    {
        let moved = reader.relocate(&request, Some(&second)).await.unwrap().unwrap();
        reader.seek(moved.position.as_ref()).await.unwrap();
        assert_eq!((moved.repeats, read(&mut reader).await.concat().as_str()), (repeats, rest));
    }
    // A position beyond the end is rejected. So is a time, because messages have no timestamps.
    for invalid in [Relocate::At("999999".into()), Relocate::Time(std::time::SystemTime::now())] {
        assert!(reader.relocate(&invalid, Some(&second)).await.is_err());
    }
    // A source sets `commits_start` to make its job commit the starting position before it reads. The last seek gave
    // this reader a position, so it does not need that. After `seek(None)` it does, because it has chosen the oldest
    // message, and after a trim a restart would choose a later one.
    assert!(!reader.capabilities().commits_start);
    reader.seek(None).await.unwrap();
    assert!(reader.capabilities().commits_start, "a chosen start is committed before a trim can move it");
}

#[tokio::test]
async fn lag_counts_the_committed_messages_after_a_position() {
    let dir = TempDir::new().unwrap();
    let topic = open(&dir).await;
    // Write a transaction of three messages, two plain messages, the transaction's commit, and an undecided
    // transaction.
    let early = stage(&topic, &txn(1), &["1", "2", "3"]).await;
    publish(&topic, "plain", 2).await;
    assert_eq!(commit(&topic, &txn(1), &early).await, Committed::Now);
    stage(&topic, &txn(2), &["undecided"]).await;
    for order in [Order::Commit, Order::Position] {
        let mut reader = topic.reader().order(order);
        let probe = reader.lag_probe().unwrap();
        reader.seek(None).await.unwrap();
        // Five messages count: the three committed and the two plain ones. Each read lowers the lag by one.
        for remaining in (0..5).rev() {
            while reader.read(1).await.unwrap() == Read::Idle {}
            assert_eq!(probe.lag(Some(&reader.position())).await.unwrap().lag_records, Some(remaining), "{order:?}");
        }
    }
    topic.publish(&client(), vec![Message::new(vec![0; 10_000]); 1000]).await.unwrap();
    // These 1000 messages take 10 MB. The probe reads only about 4 MiB and extrapolates, so its count is an estimate.
    let estimate = topic.reader().lag_probe().unwrap().lag(None).await.unwrap().lag_records.unwrap();
    assert!((950..1050).contains(&estimate), "{estimate}");
}

#[tokio::test]
async fn a_dead_letter_keeps_the_whole_message() {
    let dir = TempDir::new().unwrap();
    let mut reader = open(&dir).await.reader();
    // A dead letter is a rejected record that a job has stored as text. The command `redrive` turns it back into a
    // message with `parse_letter`. The key and headers are appended to the letter's reason, after `; message `.
    //
    // This message is hard to store that way: its payload is invalid UTF-8, and its header imitates that separator.
    let message = Message::new(vec![0xff]).with_key(vec![0]).with_header("note", r#"; message {"client""#);
    let record = Delivered { message, client: client(), txn_id: Some(txn(1).txn_id) };
    let letter = TopicReader::dead_letter(&record, "too long".to_owned());
    assert_eq!(reader.parse_letter(&letter).await.unwrap(), record);
    // This letter has the payload "x" and the reason "too long", without the appended sender, key and headers, so
    // parsing fails. On an error of the kind "invalid record", `redrive` would only reject the letter again. The error
    // must be of another kind, so that `redrive` stops and the operator sees it.
    assert!(!reader.parse_letter(&DeadLetter::new("", "x", "too long")).await.unwrap_err().is_invalid_record());
}

#[tokio::test]
async fn a_released_reader_no_longer_holds_back_trims() {
    let dir = TempDir::new().unwrap();
    let topic = open(&dir).await;
    // A named reader records its progress in the log, and trims keep its unread messages. The operator command `reset`
    // calls `release` to unregister it. If it was never registered, that appends nothing.
    let mut reader = topic.reader().named("billing".parse().unwrap());
    reader.release(None).await.unwrap();
    assert_eq!(log_end(&topic).await, Position::new(1));
    reader.seek(None).await.unwrap();
    // The seek has registered the reader at position 1, so a trim up to the end must remove nothing. `trim` returns the
    // first position that it keeps.
    let end = log_end(&topic).await;
    assert_eq!(topic.trim(Some(end)).await.unwrap(), Position::new(1));
    // After the release, the same trim reaches the requested position.
    reader.release(None).await.unwrap();
    assert_eq!(topic.trim(Some(end)).await.unwrap(), end);
}
