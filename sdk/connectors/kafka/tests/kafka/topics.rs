//! Topics that are emptied, deleted, recreated or reconfigured while a staged transaction waits for its commit, and the
//! removal of finished rows from the staging topic.

use std::time::Duration;

use ratified::{Committed, SinkCommitter as _, SinkError, TwoPhaseSink as _};
use ratified_kafka::{KafkaRecord, KafkaSink, KafkaSinkBuilder, spi::KafkaTuning as _};

use ratified_servers::process::wait_for;

use crate::harness::{Cluster, Observer, block_on, client, commit_with_retries, permanent, stage, stage_records, txn};

/// Configures a sink with its own marker and staging topics.
fn isolated_sink(cluster: &Cluster, topic: &str) -> KafkaSinkBuilder {
    KafkaSink::builder(cluster.connection(), [topic]).prefix(topic)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn staged_rows_that_retention_has_removed_are_reported_as_lost() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("eaten", 1, &[]);
    let sink = isolated_sink(&cluster, &topic).build().unwrap();
    let handle = stage(&sink, &txn(1), &topic, &["1", "2"]).await;
    cluster.empty_topic(&format!("{topic}.staging"), 16).await;
    let committer = sink.committer().await.unwrap();
    for _ in 0..2 {
        let Err(SinkError::Rejected(why)) = committer.commit(&txn(1), &handle).await else { panic!("it is committed") };
        let why = why.to_string();
        assert!(why.starts_with(&format!("staged rows are lost: {topic}.staging [")), "{why}");
    }
    // The transaction stays listed, so that it cannot be mistaken for a finished one.
    assert_eq!(committer.list_staged(&client()).await.unwrap(), [txn(1).txn_id]);
    assert_eq!(cluster.visible(&topic), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn staged_rows_are_removed_once_they_are_done_and_none_before() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("swept", 1, &[]);
    let sink = isolated_sink(&cluster, &topic).sweep_every(Duration::ZERO).build().unwrap();
    let committer = sink.committer().await.unwrap();
    let observer = Observer::new(&cluster.brokers);
    let staging = format!("{topic}.staging");
    let partition = sink.partition_of(&client());
    let begins_at =
        |first| wait_for("rows to be removed", || (observer.first(&staging, partition) == first).then_some(()));

    let done = stage(&sink, &txn(1), &topic, &["1"]).await;
    assert_eq!(committer.commit(&txn(1), &done).await.unwrap(), Committed::Now);
    begins_at(1);
    let waiting = stage(&sink, &txn(2), &topic, &["2"]).await;
    let next = stage(&sink, &txn(3), &topic, &["3"]).await;
    assert_eq!(committer.commit(&txn(3), &next).await.unwrap(), Committed::Now);
    // Another process sweeps too, and must also keep the rows of the waiting transaction.
    let other = isolated_sink(&cluster, &topic).sweep_every(Duration::ZERO).build().unwrap();
    let last = stage(&other, &txn(4), &topic, &["4"]).await;
    assert_eq!(other.committer().await.unwrap().commit(&txn(4), &last).await.unwrap(), Committed::Now);
    assert_eq!(committer.commit(&txn(2), &waiting).await.unwrap(), Committed::Now);
    begins_at(4);
    assert_eq!(cluster.visible(&topic), ["1", "3", "4", "2"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_that_was_deleted_is_waited_for() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("deleted", 1, &[]);
    let sink = cluster.sink(&topic).build().unwrap();
    let committer = sink.committer().await.unwrap();
    let handle = stage(&sink, &txn(1), &topic, &["1"]).await;
    cluster.delete_topic(&topic).await;
    for _ in 0..2 {
        let error = committer.commit(&txn(1), &handle).await.unwrap_err();
        assert!(matches!(error, SinkError::Retry { .. }), "{error}");
        let expected = format!("Kafka topic {topic} no longer exists; recreate it to publish 1 committed rows");
        assert!(error.to_string().contains(&expected), "{error}");
    }
    cluster.server().create_topic(&topic, 1, &[]);
    assert_eq!(commit_with_retries(&sink, &txn(1), &handle).await, Committed::Now);
    assert_eq!(cluster.visible(&topic), ["1"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recreated_marker_topic_duplicates_nothing() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("anew", 1, &[]);
    let sink = || isolated_sink(&cluster, &topic).build().unwrap();
    let first = sink();
    let handle = stage(&first, &txn(1), &topic, &["1"]).await;
    assert_eq!(commit_with_retries(&first, &txn(1), &handle).await, Committed::Now);
    cluster.delete_topic(&format!("{topic}.markers")).await;
    let Err(SinkError::Rejected(why)) = sink().committer().await.unwrap().commit(&txn(1), &handle).await else {
        panic!("it is committed again")
    };
    assert!(why.to_string().contains("is lost"), "{why}");
    let error = permanent(sink().committer().await.unwrap().verify_committed(&txn(1), Some(&handle)).await);
    assert!(error.contains(&format!("no marker for commit {}", txn(1).txn_id)), "{error}");
    assert_eq!(cluster.visible(&topic), ["1"]);
}

#[test]
fn the_last_rows_are_swept_when_the_job_is_idle_or_ends() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("idle", 1, &[]);
    let observer = Observer::new(&cluster.brokers);
    let staging = format!("{topic}.staging");
    let every = |seconds| isolated_sink(&cluster, &topic).sweep_every(Duration::from_secs(seconds)).build().unwrap();
    let partition = every(1).partition_of(&client());
    let swept = || observer.first(&staging, partition);
    // A sink's first sweep is immediate, so the second commit is the one that has to wait.
    for (sink, commits) in [(every(1), [(1, true), (2, true)]), (every(3600), [(3, true), (4, false)])] {
        block_on(async {
            let committer = sink.committer().await.unwrap();
            for (n, waits) in commits {
                let handle = stage(&sink, &txn(n), &topic, &["row"]).await;
                assert_eq!(committer.commit(&txn(n), &handle).await.unwrap(), Committed::Now);
                while waits && swept() < i64::from(n) {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            }
        });
    }
    assert_eq!(swept(), 4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_that_changed_after_staging_is_named_and_the_rows_arrive_once_it_is_repaired() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("changed", 2, &[]);
    let sink = cluster.sink(&topic).build().unwrap();
    let record = KafkaRecord::new(topic.as_str(), "x".repeat(3000)).partition(1).timestamp_ms(1);
    let handle = stage_records(&sink, &txn(1), vec![record]).await;
    let committer = sink.committer().await.unwrap();
    let fails_with = async |cause| {
        let error = permanent(committer.commit(&txn(1), &handle).await);
        assert!(error.contains(&topic) && error.contains(cause), "{error}");
    };
    for setting in
        [("max.message.bytes", "1000"), ("cleanup.policy", "compact"), ("message.timestamp.before.max.ms", "9")]
    {
        cluster.configure(&topic, &[setting]).await;
        fails_with(setting.0).await;
    }
    cluster.delete_topic(&topic).await;
    cluster.server().create_topic(&topic, 1, &[("retention.ms", "-1")]);
    fails_with("belongs in partition 1").await;
    cluster.grow_topic(&topic, 2).await;
    assert_eq!(commit_with_retries(&sink, &txn(1), &handle).await, Committed::Now);
    assert_eq!(Observer::new(&cluster.brokers).records(&topic, 1).len(), 1);
}
