//! Clusters of several brokers: a follower that lags, and a broker that freezes.

use ratified::job::{Job, Read, Source as _};
use ratified_kafka::{Brokers, KafkaSink, KafkaSource, MAX_TIMEOUT};
use ratified_servers::Kafka;
use rdkafka::{
    ClientConfig,
    mocking::MockCluster,
    producer::{BaseProducer, BaseRecord, Producer as _},
};

use crate::{
    commands::Running,
    harness::{Cluster, Observer},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_load_from_a_follower_ends_only_at_the_leaders_end() {
    // The follower learns the high watermark with its next fetch response.
    let settings = [
        "replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector",
        "replica.fetch.wait.max.ms=3000",
    ];
    let cluster = Cluster::of(Kafka::start_with(2, &settings));
    cluster.topic_on("live", &[0, 1]).await;
    let brokers = cluster.connection().set("client.rack", "zone1").unwrap();
    let mut position = None;
    for offset in 0..2 {
        cluster.put("live", 0, "key", "value");
        let mut source = KafkaSource::new(brokers.clone(), "live", "load").unwrap().until_end();
        source.seek(position.as_ref()).await.unwrap();
        let mut offsets = Vec::new();
        loop {
            match source.read(10).await.unwrap() {
                Read::Records(records) => offsets.extend(records.iter().map(|record| record.offset)),
                Read::Idle => tokio::time::sleep(std::time::Duration::from_millis(10)).await,
                Read::End => break,
            }
        }
        assert_eq!(offsets, [offset]);
        position = Some(source.position());
    }
}

/// A real replica lacks the offset only for a moment of a reassignment, so this uses librdkafka's mock.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_offset_out_of_range_proves_a_truncation_only_without_a_rack() {
    for (rack, is_temporary) in [("zone1", true), ("", false)] {
        let cluster = MockCluster::new(2).unwrap();
        cluster.create_topic("live", 1, 2).unwrap();
        cluster.partition_leader("live", 0, Some(1)).unwrap();
        let producer: BaseProducer =
            ClientConfig::new().set("bootstrap.servers", cluster.bootstrap_servers()).create().unwrap();
        producer.send(BaseRecord::to("live").key("key").payload("value")).unwrap();
        producer.flush(std::time::Duration::from_secs(60)).unwrap();
        cluster.partition_follower("live", 0, 2).unwrap();
        cluster.follower_watermarks("live", 0, Some(1), None).unwrap();
        let brokers = Brokers::new(&cluster.bootstrap_servers()).unwrap().set("client.rack", rack).unwrap();
        let mut source = KafkaSource::new(brokers, "live", "job").unwrap();
        source.seek(None).await.unwrap();
        let reads = async {
            loop {
                match source.read(10).await {
                    Ok(_) => tokio::time::sleep(std::time::Duration::from_millis(10)).await,
                    Err(error) => return error,
                }
            }
        };
        let error = tokio::time::timeout(std::time::Duration::from_secs(60), reads).await.unwrap();
        assert_eq!(error.is_temporary(), is_temporary, "{error}");
        assert_eq!(error.to_string().contains("truncated"), !is_temporary, "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_continue_and_start_while_a_broker_stays_frozen() {
    let cluster = Cluster::of(Kafka::cluster(3));
    for topic in ["in", "running", "starting"] {
        cluster.topic_on(topic, &[0, 1, 2]).await;
    }
    let start = |name: &str| {
        // No request times out during the test.
        let brokers = Brokers::new(&cluster.brokers).unwrap().timeout(MAX_TIMEOUT).unwrap();
        let brokers = brokers.set("socket.timeout.ms", "300000").unwrap();
        let source = KafkaSource::new(brokers.clone(), "in", name).unwrap().json::<u64>();
        let job = Job::named(name).source(source).sink(KafkaSink::json(brokers, name));
        Running::start(job.state_in_destination().stop_on_signals(false))
    };
    cluster.put("in", 0, "key", "1");
    let running = start("running");
    running.until("the first record", || !cluster.visible("running").is_empty()).await;

    cluster.server().pause(0);
    let starting = start("starting");
    cluster.put("in", 0, "key", "2");
    let observer = Observer::new(&cluster.server().address(1).to_string());
    for (job, topic) in [(running, "running"), (starting, "starting")] {
        job.until("the second record", || observer.read(topic).len() >= 2).await;
        job.stop().await;
        assert_eq!(observer.read(topic), ["1", "2"]);
    }
}
