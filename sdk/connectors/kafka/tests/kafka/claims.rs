//! The sink's claims, and its evidence that the output topics have lost commits.

use std::fs::File;

use ratified::{Committed, SinkCommitter as _, SinkError, TwoPhaseSink as _};
use ratified_kafka::{
    KafkaSink,
    spi::{KafkaCommitter, KafkaHandle},
};

use crate::harness::{Cluster, Observer, TIMEOUT, client, stage, txn};

fn sink(cluster: &Cluster, topic: &str) -> KafkaSink {
    KafkaSink::builder(cluster.connection(), [topic]).prefix(topic).build().unwrap()
}

/// A committer as a job uses it.
async fn guarded(sink: &KafkaSink) -> KafkaCommitter {
    let committer = sink.committer().await.unwrap();
    assert_eq!(committer.claims(&client()).len(), 1);
    committer
}

async fn publish(sink: &KafkaSink, committer: &KafkaCommitter, topic: &str, n: u32) -> KafkaHandle {
    let handle = stage(sink, &txn(n), topic, &[&n.to_string()]).await;
    while let Err(error) = committer.commit(&txn(n), &handle).await {
        assert!(matches!(error, SinkError::Retry { .. }), "{error}");
    }
    handle
}

async fn verify(committer: &KafkaCommitter, n: u32, handle: &KafkaHandle) -> Result<(), String> {
    loop {
        match committer.verify_committed(&txn(n), Some(handle)).await {
            Ok(()) => return Ok(()),
            Err(error) if error.is_lost() => return Err(error.to_string()),
            Err(error) => assert!(matches!(error, SinkError::Retry { .. }), "{error}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_put_creates_anything_and_other_processes_see_each_change() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("claimed", 1, &[]);
    let first = sink(&cluster, &topic);
    let markers = format!("{topic}.markers");
    let ours = guarded(&first).await;
    let theirs = guarded(&sink(&cluster, &topic)).await;
    let [written, read] = [&ours, &theirs].map(|committer| committer.claims(&client()).remove(0));
    let written = written.store();
    let read = read.store();
    assert!(read.list().await.unwrap().is_empty() && read.get("a").await.unwrap().is_none());
    assert!(theirs.list_staged(&client()).await.unwrap().is_empty());
    assert_eq!(theirs.list_visible(&client()).await.unwrap(), Some(vec![]));
    read.delete("a").await.unwrap();
    read.forget_commits().await.unwrap();
    let metadata = cluster.admin().inner().fetch_metadata(None, TIMEOUT).unwrap();
    assert!(metadata.topics().iter().all(|found| !found.name().starts_with(&format!("{topic}."))));

    // The broker may not know the new topic yet.
    while let Err(error) = written.put("a", b"").await {
        assert!(matches!(error, SinkError::Retry { .. }), "{error}");
    }
    written.put("b", b"1").await.unwrap();
    let handle = publish(&first, &ours, &topic, 1).await;
    written.put("b", &[2; 100 * 1024]).await.unwrap();
    assert_eq!(read.list().await.unwrap(), ["a", "b"]);
    assert_eq!(read.get("a").await.unwrap(), Some(vec![]));
    assert_eq!(read.get("b").await.unwrap(), Some(vec![2; 100 * 1024]));
    read.delete("a").await.unwrap();
    assert_eq!(written.list().await.unwrap(), ["b"]);

    let records = || Observer::new(&cluster.brokers).records(&markers, first.partition_of(&client())).len();
    let before = records();
    assert_eq!(theirs.list_visible(&client()).await.unwrap(), Some(vec![txn(1).txn_id]));
    verify(&theirs, 1, &handle).await.unwrap();
    assert_eq!(records(), before, "listing writes nothing");

    read.forget_commits().await.unwrap();
    assert_eq!(ours.list_visible(&client()).await.unwrap(), Some(vec![]));
    assert_eq!(cluster.visible(&topic), ["1"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recreated_output_topic_is_a_loss_and_retention_or_another_topic_is_not() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("remade", 1, &[]);
    let other = cluster.topic("other", 1, &[]);
    let first = sink(&cluster, &topic);
    let running = guarded(&first).await;
    let handle = publish(&first, &running, &topic, 1).await;
    cluster.empty_topic(&topic, 1).await;
    verify(&running, 1, &handle).await.unwrap();

    cluster.delete_topic(&topic).await;
    cluster.server().create_topic(&topic, 1, &[]);
    (0..3).for_each(|_| cluster.put(&topic, 0, "k", "foreign"));
    let restarted = guarded(&sink(&cluster, &topic)).await;
    for committer in [&running, &restarted] {
        assert!(verify(committer, 1, &handle).await.unwrap_err().contains(&format!("{topic} was recreated")));
    }
    let moved = KafkaSink::builder(cluster.connection(), [&other]).prefix(&topic).build().unwrap();
    verify(&guarded(&moved).await, 1, &handle).await.unwrap();

    // After `accept`, the runtime publishes without verifying the lost commit.
    let accepted = guarded(&first).await;
    let handle = publish(&first, &accepted, &topic, 2).await;
    verify(&accepted, 2, &handle).await.unwrap();
    assert_eq!(accepted.commit(&txn(2), &handle).await.unwrap(), Committed::Already);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_output_topic_that_lost_its_tail_is_a_loss() {
    let cluster = Cluster::start();
    let topic = cluster.topic("cut", 1, &[]);
    let sink = sink(&cluster, &topic);
    let running = guarded(&sink).await;
    let handle = publish(&sink, &running, &topic, 1).await;
    assert_eq!(cluster.visible(&topic), ["1"]);
    let segment = cluster.server().data(0).join(format!("{topic}-0/{:020}.log", 0));
    let segment = File::options().write(true).open(segment).unwrap();
    let length = segment.metadata().unwrap().len();
    verify(&running, 1, &handle).await.unwrap();
    // Several rows, because a restarted broker may write the end of the transaction again.
    let handle = stage(&sink, &txn(2), &topic, &["2"; 5]).await;
    let _ = running.commit(&txn(2), &handle).await.unwrap();

    cluster.server_mut().kill(0);
    segment.set_len(length).unwrap();
    cluster.server_mut().start_again(0);
    let error = verify(&running, 2, &handle).await.unwrap_err();
    assert!(error.contains(&format!("{topic} [0] was truncated")), "{error}");
}
