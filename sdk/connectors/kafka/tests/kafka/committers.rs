//! Concurrent committers: two of the same client, and those of different clients that share a marker partition.

use std::{
    sync::{Mutex, mpsc},
    time::Duration,
};

use ratified::{Committed, SinkCommitter as _, SinkError, TwoPhaseSink as _};
use ratified_kafka::{KafkaSink, spi::KafkaStep};
use rdkafka::{
    ClientConfig,
    producer::{BaseProducer, BaseRecord, Producer as _},
};

use crate::harness::{Cluster, TIMEOUT, client, commit_with_retries, stage, txn};

/// Pauses one committer at this step while another one commits the same transaction.
async fn supersede_at(cluster: &Cluster, topic: &str, at: KafkaStep, n: u32) {
    let (reached, has_reached) = mpsc::channel();
    let (resume, resumed) = mpsc::channel();
    let resumed = Mutex::new(Some(resumed));
    let sink = cluster.sink(topic).on_step(move |step| {
        if step == at
            && let Some(resumed) = resumed.lock().unwrap().take()
        {
            reached.send(()).unwrap();
            resumed.recv().unwrap();
        }
    });
    let sink = sink.build().unwrap();
    let other = cluster.sink(topic).build().unwrap();
    let value = n.to_string();
    let handle = stage(&other, &txn(n), topic, &[&value]).await;
    let first = sink.clone();
    let first_handle = handle.clone();
    let first =
        tokio::spawn(async move { first.committer().await.unwrap().commit(&txn(n), &first_handle).await.unwrap() });
    tokio::task::spawn_blocking(move || has_reached.recv().unwrap()).await.unwrap();
    assert_eq!(other.committer().await.unwrap().commit(&txn(n), &handle).await.unwrap(), Committed::Now);
    resume.send(()).unwrap();
    assert_eq!(first.await.unwrap(), Committed::Already, "{at:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_committers_of_one_client_publish_a_transaction_once() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("overtaken", 1, &[]);
    for (at, n) in [(KafkaStep::Show, 1), (KafkaStep::End, 2)] {
        supersede_at(&cluster, &topic, at, n).await;
    }
    assert_eq!(cluster.visible(&topic), ["1", "2"]);
}

/// Opens a Kafka transaction of an unrelated producer in the partition that holds the test client's markers.
fn block_marker_partition(cluster: &Cluster, sink: &KafkaSink, prefix: &str) -> BaseProducer {
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", &cluster.brokers)
        .set("transactional.id", prefix)
        .set("transaction.timeout.ms", "900000");
    let stranger: BaseProducer = config.create().unwrap();
    stranger.init_transactions(TIMEOUT).unwrap();
    stranger.begin_transaction().unwrap();
    let markers = format!("{prefix}.markers");
    let record = BaseRecord::to(&markers).partition(sink.partition_of(&client())).key("stranger").payload("1");
    stranger.send::<str, str>(record).map_err(|(error, _)| error).unwrap();
    stranger.flush(TIMEOUT).unwrap();
    stranger
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_neighbours_open_transaction_blocks_neither_commits_nor_restarts() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("behind", 1, &[]);
    let builder = || cluster.sink(&topic).prefix(&topic);
    let sink = builder().build().unwrap();
    let committer = sink.committer().await.unwrap();
    committer.fence(&client(), txn(1).epoch).await.unwrap();
    let stranger = block_marker_partition(&cluster, &sink, &topic);
    let mut handles = Vec::new();
    for n in 0..3 {
        handles.push(stage(&sink, &txn(n), &topic, &[&n.to_string()]).await);
    }
    assert_eq!(committer.commit(&txn(0), &handles[0]).await.unwrap(), Committed::Now);
    let restarted = builder().build().unwrap().committer().await.unwrap();
    assert_eq!(restarted.commit(&txn(0), &handles[0]).await.unwrap(), Committed::Already);
    assert_eq!(restarted.commit(&txn(1), &handles[1]).await.unwrap(), Committed::Now);
    assert_eq!(cluster.visible(&topic), ["0", "1"]);

    // The log also has the marker of a Kafka transaction that never committed. It must not count as proof of a commit.
    let dying = builder().on_step(|step| assert_ne!(step, KafkaStep::End)).build().unwrap();
    let died = dying.committer().await.unwrap().commit(&txn(2), &handles[2]).await;
    assert!(matches!(died, Err(SinkError::Retry { .. })), "{died:?}");
    let last = txn(2);
    let (committed, ()) = tokio::join!(commit_with_retries(&sink, &last, &handles[2]), async {
        tokio::time::sleep(Duration::from_secs(3)).await;
        stranger.abort_transaction(TIMEOUT).unwrap();
    });
    assert_eq!(committed, Committed::Now);
    assert_eq!(cluster.visible(&topic), ["0", "1", "2"]);
}
