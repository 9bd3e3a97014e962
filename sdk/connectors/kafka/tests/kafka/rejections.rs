//! The sink rejects unsuitable topics when it opens, and invalid records when they are written: never after the
//! decision.

use ratified::{ErrorScope, SinkError, SinkWriter as _, TwoPhaseSink as _};
use ratified_kafka::{KafkaRecord, KafkaSink};

use crate::harness::{Cluster, permanent, stage, txn};

async fn open_error(sink: &KafkaSink) -> String {
    permanent(sink.committer().await)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topics_that_would_lose_rows_are_rejected_at_open() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("open", 1, &[]);
    let with =
        |prefix: &str| KafkaSink::builder(cluster.connection(), [topic.as_str()]).prefix(prefix).build().unwrap();
    cluster.server().create_topic("short.staging", 16, &[("retention.ms", "60000")]);
    let error = permanent(with("short").writer().await);
    assert!(
        error.starts_with(
            "Kafka topic short.staging cannot be used: its retention.ms is 60000, less than the 604800000"
        )
    );
    cluster.server().create_topic("wrong.markers", 16, &[("cleanup.policy", "delete")]);
    let error = open_error(&with("wrong")).await;
    assert!(
        error.starts_with("Kafka topic wrong.markers cannot be used: its cleanup.policy is delete, not compact"),
        "{error}"
    );
    let nowhere = KafkaSink::builder(cluster.connection(), ["nowhere"]).build().unwrap();
    assert_eq!(open_error(&nowhere).await, "Kafka topic nowhere does not exist; create it or correct the name");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_that_its_topic_would_reject_is_rejected_at_write() {
    let cluster = Cluster::shared();
    let small = cluster.topic("small", 1, &[("max.message.bytes", "2000")]);
    let compacted = cluster.topic("compacted", 1, &[("cleanup.policy", "compact")]);
    let topics = [small.as_str(), compacted.as_str()];
    let sink =
        KafkaSink::builder(cluster.connection(), topics).name(&small).max_transaction_bytes(10_000).build().unwrap();
    let mut writer = sink.writer().await.unwrap();
    let large = |bytes| KafkaRecord::new(compacted.as_str(), "x".repeat(bytes)).key("k");
    let cases = [
        (
            KafkaRecord::new(small.as_str(), "x".repeat(1873)),
            ErrorScope::Record,
            "2001 bytes, but max.message.bytes is 2000",
        ),
        (KafkaRecord::new(compacted.as_str(), "x"), ErrorScope::Record, "no key"),
        (large(1).timestamp_ms(i64::MAX), ErrorScope::Record, "message.timestamp.after.max.ms"),
        (large(1).partition(1), ErrorScope::Sink, "partition 1 does not exist"),
        (KafkaRecord::new("elsewhere", "x"), ErrorScope::Sink, "not one of this sink's topics"),
        (large(6000), ErrorScope::Capacity, "the transaction exceeds max_transaction_bytes (10000)"),
        (large(10_000), ErrorScope::Record, "bytes exceeds max_transaction_bytes (10000)"),
    ];
    for (n, (record, scope, expected)) in (1..).zip(cases) {
        let mut handle = writer.begin(&txn(n)).await.unwrap();
        let error = writer.write(&txn(n), &mut handle, vec![large(6000), record]).await.unwrap_err();
        assert_eq!(error.scope(), scope, "{error}");
        assert!(scope == ErrorScope::Sink || error.record_index() == Some(1), "{error}");
        assert!(matches!(error, SinkError::Rejected(_)) && error.to_string().contains(expected), "{error}");
        assert!(writer.pre_commit(&txn(n), &mut handle).await.unwrap_err().to_string().contains(expected));
    }
    // The broker also accepts the largest record that the sink accepts.
    let mut handle = writer.begin(&txn(9)).await.unwrap();
    let longest = vec![KafkaRecord::new(small.as_str(), "x".repeat(1872)); 3];
    writer.write(&txn(9), &mut handle, longest).await.unwrap();
    writer.pre_commit(&txn(9), &mut handle).await.unwrap();
    let _ = crate::harness::commit_with_retries(&sink, &txn(9), &handle).await;
    assert_eq!(cluster.visible(&small).len(), 3);

    // A raised limit applies without a restart, once the cached settings are a second old.
    cluster.configure(&small, &[("max.message.bytes", "5000")]).await;
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    assert_eq!(stage(&sink, &txn(10), &small, &[&"x".repeat(4000)]).await.rows(), 1);
}
