//! Records that are small on the brokers, and large in memory.

use ratified::job::{Read, Source as _};
use ratified_kafka::KafkaSource;
use ratified_servers::memory;
use rdkafka::{
    message::{Header, OwnedHeaders},
    producer::{BaseProducer, BaseRecord, Producer as _},
};

use crate::{
    harness::{Cluster, TIMEOUT, config},
    source::{failure, opened, source},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_headers_end_a_read_and_too_many_are_not_dropped_silently() {
    if !memory::is_alone() {
        return;
    }
    let cluster = Cluster::shared();
    let topic = cluster.topic("headers", 1, &[]);
    let producer: BaseProducer = config(&cluster.brokers).create().unwrap();
    for count in [100_000, 100_000, 100_001] {
        let header = || Header { key: "h", value: None::<&str> };
        let headers = (0..count).fold(OwnedHeaders::new_with_capacity(count), |all, _| all.insert(header()));
        producer.send(BaseRecord::to(&topic).key("k").payload("v").headers(headers)).unwrap();
    }
    producer.flush(TIMEOUT).unwrap();
    drop(producer);

    let mut reader = opened(source(&cluster, &topic).until_end(), None).await;
    let _cap = memory::cap();
    let mut reads = Vec::new();
    while reads.len() < 3 {
        match reader.read(1000).await.unwrap() {
            Read::Records(records) => {
                reads.push(Vec::from_iter(records.iter().map(|record| (record.headers.len(), record.lacks_headers))));
            }
            Read::Idle => tokio::task::yield_now().await,
            Read::End => break,
        }
    }
    assert_eq!(reads, [[(100_000, false)], [(100_000, false)], [(0, true)]]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_zstd_batch_that_expands_beyond_the_limit_names_that_limit() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("expanding", 1, &[]);
    let mut producing = config(&cluster.brokers);
    producing.set("compression.type", "zstd").set("message.max.bytes", "9000000");
    let producer: BaseProducer = producing.create().unwrap();
    producer.send(BaseRecord::to(&topic).key("k").payload(&"x".repeat(8_000_000))).unwrap();
    producer.flush(TIMEOUT).unwrap();

    let brokers = cluster.connection().set("receive.message.max.bytes", "5000000").unwrap();
    let error = failure(&mut opened(KafkaSource::new(brokers, &topic, "expanding").unwrap(), None).await).await;
    assert!(error.contains("at offset 0") && error.contains("raise receive.message.max.bytes"), "{error}");
}
