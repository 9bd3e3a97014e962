//! The source reads every committed record once from any position, and fails if records are lost. This file also has
//! the helpers that produce and read the input of other tests.

use std::{
    sync::LazyLock,
    time::{Duration, SystemTime},
};

use ratified::{
    job::{Read, Relocate, Source as _},
    spi::SourceRecordHooks as _,
};
use ratified_kafka::{KafkaMessage, KafkaSource, spi::KafkaPosition};
use ratified_servers::{process::wait_for, tally};
use rdkafka::{
    ClientConfig, Offset, TopicPartitionList,
    consumer::{BaseConsumer, CommitMode, Consumer as _},
    message::{Header, OwnedHeaders},
    producer::{BaseProducer, BaseRecord, Producer as _},
};

use crate::harness::Cluster;

const TIMEOUT: Duration = Duration::from_secs(60);
/// The timestamp of all records. It is recent, because retention would soon remove old records.
static TIMESTAMP_MS: LazyLock<i64> = LazyLock::new(|| {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap();
    since.as_millis().try_into().unwrap()
});

/// Whether records are produced outside a transaction, or in one that commits or aborts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Delivery {
    Plain,
    Committed,
    Aborted,
}

/// Writes these values to a partition.
pub(crate) fn produce(cluster: &Cluster, topic: &str, partition: i32, delivery: Delivery, values: &[String]) {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", &cluster.brokers).set("linger.ms", "0");
    if delivery != Delivery::Plain {
        config.set("transactional.id", format!("of {topic}"));
    }
    let producer: BaseProducer = config.create().unwrap();
    if delivery != Delivery::Plain {
        producer.init_transactions(TIMEOUT).unwrap();
        producer.begin_transaction().unwrap();
    }
    // Records for a partition that the broker does not know yet would be lost.
    wait_for("the partition to be known", || {
        let metadata = producer.client().fetch_metadata(Some(topic), TIMEOUT).ok()?;
        metadata
            .topics()
            .first()
            .filter(|topic| topic.partitions().iter().any(|found| found.id() == partition))
            .map(|_| ())
    });
    // Keep the batches small, because a consumer fetches whole batches.
    for batch in values.chunks(100) {
        for value in batch {
            let headers = OwnedHeaders::new().insert(Header { key: "of", value: Some("test") });
            let record = BaseRecord::to(topic).partition(partition).key("k").headers(headers).timestamp(*TIMESTAMP_MS);
            producer.send(record.payload(value)).map_err(|(error, _)| error).unwrap();
        }
        producer.flush(TIMEOUT).unwrap();
    }
    match delivery {
        Delivery::Plain => {}
        Delivery::Committed => producer.commit_transaction(TIMEOUT).unwrap(),
        Delivery::Aborted => producer.abort_transaction(TIMEOUT).unwrap(),
    }
}

pub(crate) fn numbered(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|n| format!("{prefix}{n}")).collect()
}

pub(crate) fn text(message: &KafkaMessage) -> String {
    String::from_utf8(message.value.as_deref().unwrap().to_vec()).unwrap()
}

pub(crate) fn source(cluster: &Cluster, topic: &str) -> KafkaSource {
    KafkaSource::new(cluster.connection(), topic, &format!("readers of {topic}")).unwrap()
}

pub(crate) async fn opened(source: KafkaSource, position: Option<&KafkaPosition>) -> KafkaSource {
    let mut source = source;
    source.seek(position).await.unwrap();
    source
}

/// Reads exactly `count` values.
pub(crate) async fn next(source: &mut KafkaSource, count: usize) -> Vec<String> {
    let reading = async {
        let mut values = Vec::new();
        while values.len() < count {
            match source.read(count - values.len()).await.unwrap() {
                Read::Records(records) => values.extend(records.iter().map(text)),
                Read::Idle => tokio::time::sleep(Duration::from_millis(5)).await,
                Read::End => panic!("it ended after {values:?}"),
            }
        }
        values
    };
    tokio::time::timeout(TIMEOUT, reading).await.unwrap()
}

/// Reads all values until the source ends.
pub(crate) async fn rest(source: &mut KafkaSource) -> Vec<String> {
    let reading = async {
        let mut values = Vec::new();
        loop {
            match source.read(100).await.unwrap() {
                Read::Records(records) => values.extend(records.iter().map(text)),
                Read::Idle => tokio::time::sleep(Duration::from_millis(5)).await,
                Read::End => return values,
            }
        }
    };
    tokio::time::timeout(TIMEOUT, reading).await.unwrap()
}

/// The offset that the topic's readers have reported for its first partition.
pub(crate) fn group_offset(cluster: &Cluster, topic: &str) -> i64 {
    offset_of_group(cluster, topic, 0, &format!("readers of {topic}"))
}

/// Commits offsets without metadata, as `kafka-consumer-groups.sh --reset-offsets` does.
pub(crate) fn reset_offsets(cluster: &Cluster, topic: &str, group: &str, offsets: &[(i32, i64)]) {
    let mut config = ClientConfig::new();
    let consumer: BaseConsumer =
        config.set("bootstrap.servers", &cluster.brokers).set("group.id", group).create().unwrap();
    let mut list = TopicPartitionList::new();
    offsets
        .iter()
        .for_each(|(partition, next)| list.add_partition_offset(topic, *partition, Offset::Offset(*next)).unwrap());
    wait_for("the group to be empty", || consumer.commit(&list, CommitMode::Sync).ok());
}

/// Waits until the group's first partitions have these offsets.
pub(crate) fn await_offsets(cluster: &Cluster, topic: &str, group: &str, offsets: &[i64]) {
    for (partition, next) in (0..).zip(offsets) {
        wait_for("the group's offset", || (offset_of_group(cluster, topic, partition, group) == *next).then_some(()));
    }
}

fn offset_of_group(cluster: &Cluster, topic: &str, partition: i32, group: &str) -> i64 {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", &cluster.brokers).set("group.id", group);
    let consumer: BaseConsumer = config.create().unwrap();
    wait_for("the group to have an offset", || {
        let mut list = TopicPartitionList::new();
        list.add_partition(topic, partition);
        match consumer.committed_offsets(list, TIMEOUT).ok()?.elements().first()?.offset() {
            Offset::Offset(next) => Some(next),
            _ => None,
        }
    })
}

/// Reads until there is an error.
pub(crate) async fn failure(source: &mut KafkaSource) -> String {
    let reading = async {
        loop {
            if let Err(error) = source.read(100).await {
                return error.to_string();
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, reading).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn committed_records_are_read_from_any_position_and_aborted_ones_are_skipped() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("read", 1, &[]);
    produce(&cluster, &topic, 0, Delivery::Committed, &numbered("a", 3));
    produce(&cluster, &topic, 0, Delivery::Aborted, &numbered("never", 3));
    produce(&cluster, &topic, 0, Delivery::Plain, &numbered("b", 2));
    produce(&cluster, &topic, 0, Delivery::Aborted, &numbered("never", 1));
    // This also waits until all transactions have ended.
    assert_eq!(cluster.visible(&topic), ["a0", "a1", "a2", "b0", "b1"]);

    let mut first = opened(source(&cluster, &topic).until_end(), None).await;
    let Ok(Read::Records(records)) = tokio::time::timeout(TIMEOUT, async {
        loop {
            match first.read(1).await {
                Ok(Read::Idle) => tokio::time::sleep(Duration::from_millis(5)).await,
                read => return read,
            }
        }
    })
    .await
    .unwrap() else {
        panic!("it has no records")
    };
    let [record] = &records[..] else { panic!("{records:?}") };
    assert_eq!(
        (&*record.topic, record.partition, record.offset, record.timestamp_ms),
        (&*topic, 0, 0, Some(*TIMESTAMP_MS))
    );
    assert_eq!((record.key.as_deref(), text(record)), (Some(&b"k"[..]), "a0".to_owned()));
    assert_eq!(record.headers, [("of".to_owned(), Some("test".into()))]);

    let position = first.position();
    assert_eq!(position.offset(0), Some(1));
    let expected = ["a1", "a2", "b0", "b1"];
    assert_eq!(rest(&mut first).await, expected);
    // Records and the ends of transactions: 3 + 1, 3 + 1, 2, 1 + 1.
    assert_eq!(first.position().offset(0), Some(12));
    let mut second = opened(source(&cluster, &topic).until_end(), Some(&position)).await;
    assert_eq!(rest(&mut second).await, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_position_that_retention_has_passed_is_an_error_with_both_offsets() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("passed", 2, &[]);
    produce(&cluster, &topic, 1, Delivery::Plain, &numbered("a", 5));
    let mut reader = opened(source(&cluster, &topic), None).await;
    assert_eq!(next(&mut reader, 2).await, ["a0", "a1"]);
    let position = reader.position();
    cluster.empty_topic(&topic, 2).await;
    produce(&cluster, &topic, 1, Delivery::Plain, &numbered("b", 1));

    let error = source(&cluster, &topic).seek(Some(&position)).await.unwrap_err().to_string();
    let expected = format!("{topic} [1] begins at offset 5, and the position is 2: unread records have expired");
    assert!(error.starts_with(&expected), "{error}");
    let accepted = source(&cluster, &topic).relocate(&Relocate::PastLoss, Some(&position)).await.unwrap().unwrap();
    let mut accepting = opened(source(&cluster, &topic), accepted.position.as_ref()).await;
    assert_eq!(next(&mut accepting, 1).await, ["b0"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_that_appear_while_it_reads_are_read_from_their_start() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("grown", 1, &[]);
    produce(&cluster, &topic, 0, Delivery::Plain, &numbered("a", 1));
    let soon = Duration::from_millis(100);
    let mut all = opened(source(&cluster, &topic).discovery(soon).unwrap(), None).await;
    let mut odd = opened(source(&cluster, &topic).discovery(soon).unwrap().split(1, 2).unwrap(), None).await;
    assert_eq!(next(&mut all, 1).await, ["a0"]);
    cluster.grow_topic(&topic, 3).await;
    produce(&cluster, &topic, 1, Delivery::Plain, &numbered("b", 1));
    produce(&cluster, &topic, 2, Delivery::Plain, &numbered("c", 1));
    let mut later = next(&mut all, 2).await;
    later.sort_unstable();
    assert_eq!(later, ["b0", "c0"]);
    assert_eq!(next(&mut odd, 1).await, ["b0"]);
    assert_eq!(odd.position().offsets().collect::<Vec<_>>(), [(1, 1)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recreated_topic_stops_a_running_source_and_a_seek() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("again", 1, &[]);
    produce(&cluster, &topic, 0, Delivery::Plain, &numbered("old", 2));
    let mut reader = opened(source(&cluster, &topic), None).await;
    assert_eq!(next(&mut reader, 2).await, ["old0", "old1"]);
    let position = reader.position();
    // Neither the log nor a check for new partitions informs this source.
    let unlogged = KafkaSource::new(cluster.connection().suppress_log_lines("changed id"), &topic, "unlogged").unwrap();
    let mut unlogged = opened(unlogged.discovery(Duration::from_secs(3600)).unwrap(), None).await;
    assert_eq!(next(&mut unlogged, 2).await, ["old0", "old1"]);
    assert_eq!(unlogged.position(), position);
    cluster.delete_topic(&topic).await;
    cluster.server().create_topic(&topic, 1, &[]);
    // More records than before, so every offset that was read exists again.
    produce(&cluster, &topic, 0, Delivery::Plain, &numbered("new", 4));

    for reader in [&mut reader, &mut unlogged] {
        let reading = async {
            loop {
                match reader.read(100).await {
                    Ok(read) => assert!(matches!(read, Read::Idle), "the source has read the new topic"),
                    Err(error) => return error.to_string(),
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let error = tokio::time::timeout(TIMEOUT, reading).await.unwrap();
        assert!(error.starts_with(&format!("Kafka topic {topic} was recreated with id ")), "{error}");
    }
    let error = source(&cluster, &topic).seek(Some(&position)).await.unwrap_err().to_string();
    assert_eq!(error, format!("the topic {topic} was recreated after the position was stored"));
    let accepted = source(&cluster, &topic).relocate(&Relocate::PastLoss, Some(&position)).await.unwrap().unwrap();
    let mut accepting = opened(source(&cluster, &topic).until_end(), accepted.position.as_ref()).await;
    assert_eq!(rest(&mut accepting).await, numbered("new", 4));
    assert!(
        source(&cluster, "no-such-topic")
            .seek(None)
            .await
            .unwrap_err()
            .to_string()
            .starts_with("Kafka topic no-such-topic does not exist")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_that_is_killed_while_records_are_read_costs_none_of_them() {
    const PER_PARTITION: usize = 3000;
    let cluster = Cluster::start();
    let topic = cluster.topic("killed", 2, &[]);
    produce(&cluster, &topic, 0, Delivery::Plain, &numbered("a", PER_PARTITION));
    produce(&cluster, &topic, 1, Delivery::Committed, &numbered("b", PER_PARTITION));
    // Prefetch so little that the source needs the broker again after the kill.
    let brokers =
        cluster.connection().set("queued.min.messages", "100").unwrap().set("fetch.message.max.bytes", "4096").unwrap();
    let mut reader = opened(KafkaSource::new(brokers, &topic, "g").unwrap(), None).await;
    let mut values = next(&mut reader, 500).await;
    cluster.server_mut().kill(0);
    tally::fault("SIGKILL kafka");
    // The source returns its prefetched records and then goes idle, without an error.
    while let Read::Records(records) = reader.read(100).await.unwrap() {
        values.extend(records.iter().map(text));
    }
    assert!(values.len() < 2 * PER_PARTITION);
    cluster.server_mut().start_again(0);
    values.extend(next(&mut reader, 2 * PER_PARTITION - values.len()).await);
    let of = |prefix| values.iter().filter(|value| value.starts_with(prefix)).cloned().collect::<Vec<_>>();
    assert_eq!((of("a"), of("b")), (numbered("a", PER_PARTITION), numbered("b", PER_PARTITION)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_offsets_are_committed_to_the_group_and_another_job_may_continue_it() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("told", 1, &[]);
    produce(&cluster, &topic, 0, Delivery::Plain, &numbered("a", 3));
    let mut reader = opened(source(&cluster, &topic), None).await;
    next(&mut reader, 2).await;
    let position = reader.position();
    next(&mut reader, 1).await;
    reader.acknowledge(&position).await.unwrap();
    assert_eq!(group_offset(&cluster, &topic), 2);
    let mut successor = opened(source(&cluster, &topic).continue_group().until_end(), None).await;
    assert_eq!(rest(&mut successor).await, ["a2"]);
    let mut other = opened(source(&cluster, &topic).until_end(), None).await;
    assert_eq!(rest(&mut other).await, ["a0", "a1", "a2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_adopted_group_needs_offsets_that_are_not_beyond_the_job() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("adopted", 1, &[]);
    produce(&cluster, &topic, 0, Delivery::Plain, &numbered("a", 4));
    let adopting = || source(&cluster, &topic).adopt_group().until_end();
    assert!(adopting().seek(None).await.unwrap_err().to_string().contains("has no offsets"));
    reset_offsets(&cluster, &topic, &format!("readers of {topic}"), &[(0, 1)]);
    let position = opened(adopting(), None).await.position();
    assert_eq!(rest(&mut opened(adopting(), Some(&position)).await).await, ["a1", "a2", "a3"]);
    reset_offsets(&cluster, &topic, &format!("readers of {topic}"), &[(0, 3)]);
    let error = adopting().seek(Some(&position)).await.unwrap_err().to_string();
    assert!(error.contains(&format!("`seek --to {topic}:0=3`")), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_copy_samples_the_newest_committed_records() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("sampled", 1, &[]);
    produce(&cluster, &topic, 0, Delivery::Plain, &numbered("a", 10));
    let mut reader = opened(source(&cluster, &topic), None).await;
    next(&mut reader, 8).await;
    for (count, first) in [(3, 5), (64, 0)] {
        // A sample that takes too long is empty.
        let sample = loop {
            let sample = source(&cluster, &topic).preview(&reader.position(), count).await.unwrap();
            if !sample.is_empty() {
                break sample;
            }
        };
        assert_eq!(sample[0].offset, first);
        assert!(sample.iter().all(|record| record.offset < 8));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_without_a_disk_continues_a_group_into_a_destination_with_rows() {
    use ratified::{
        job::{Command, CommandOptions, SeekTarget},
        prelude::{Database, Job, PostgresSink},
    };

    let cluster = Cluster::shared();
    let server = ratified_servers::Postgres::start();
    let topic = cluster.topic("inherited", 1, &[]);
    produce(&cluster, &topic, 0, Delivery::Plain, &numbered("a", 3));
    let mut predecessor = opened(source(&cluster, &topic), None).await;
    next(&mut predecessor, 2).await;
    predecessor.acknowledge(&predecessor.position()).await.unwrap();
    server.sql("CREATE TABLE copied AS SELECT generate_series(0, 1) AS id");
    let database = Database::new(&server.url()).unwrap();
    let job = |source: KafkaSource| {
        let job = Job::named("heir").source(source.until_end()).map(|record| serde_json::json!({"id": record.offset}));
        job.sink(PostgresSink::table(&database, "copied")).state_in_destination()
    };
    let error = job(source(&cluster, &topic)).run().await.unwrap_err().to_string();
    assert!(error.contains("has offsets, but the job has no position"), "{error}");
    let continuing = || job(source(&cluster, &topic).continue_group());
    continuing().execute(Command::Seek(SeekTarget::Initial), CommandOptions::default()).await.unwrap();
    continuing().run().await.unwrap();
    assert_eq!(server.sql("TABLE copied ORDER BY id"), "0\n1\n2");
}

type Configure = fn(KafkaSource) -> KafkaSource;

#[tokio::test(flavor = "multi_thread")]
async fn a_first_deploy_with_a_required_position_uses_the_configured_start() {
    use ratified::{
        job::{Command, CommandOptions, SeekTarget},
        prelude::Job,
        testkit::MemorySink,
    };
    use ratified_kafka::StartAt;

    let cluster = Cluster::shared();
    let topic = cluster.topic("initial", 1, &[]);
    produce(&cluster, &topic, 0, Delivery::Plain, &numbered("a", 3));
    reset_offsets(&cluster, &topic, &format!("readers of {topic}"), &[(0, 1)]);
    let starts: [(Configure, &[i64]); 2] =
        [(KafkaSource::adopt_group, &[1, 2]), (|source| source.start_at(StartAt::Latest), &[])];
    for (start, expected) in starts {
        let sink = MemorySink::new().store_claims(true);
        let job = || {
            let job =
                Job::named("heir").source(start(source(&cluster, &topic)).until_end()).map(|record| record.offset);
            job.sink(sink.clone()).state_in_destination().require_position(true).with_commands()
        };
        let error = job().run().await.unwrap_err().to_string();
        assert!(error.contains("`seek --to initial`"), "{error}");
        job().execute(Command::Seek(SeekTarget::Initial), CommandOptions::default()).await.unwrap();
        job().run().await.unwrap();
        assert_eq!(sink.visible(), expected);
    }
}
