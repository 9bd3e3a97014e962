//! Published records keep their keys, headers, timestamps, partitions and order.

use std::time::{Duration, UNIX_EPOCH};

use ratified::{Committed, SinkCommitter as _, SinkWriter as _, TwoPhaseSink as _};
use ratified_kafka::{KafkaRecord, KafkaSink};
use ratified_servers::kafka::Record;

use crate::harness::{Cluster, Observer, commit_with_retries, permanent, stage, stage_records, txn};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_headers_timestamps_and_partitions_arrive_as_they_were_given() {
    let cluster = Cluster::shared();
    // The records have old timestamps, so retention would remove them.
    let no_retention = [("retention.ms", "-1")];
    let topic = cluster.topic("whole", 3, &no_retention);
    let other = cluster.topic("other", 1, &[]);
    let sink =
        KafkaSink::builder(cluster.connection(), [&topic, &other].map(String::as_str)).name(&topic).build().unwrap();
    let mut writer = sink.writer().await.unwrap();
    let mut handle = writer.begin(&txn(1)).await.unwrap();
    let at = 1_700_000_000_000;
    let records = vec![
        KafkaRecord::new(topic.as_str(), "a").partition(2).header("h", "x").header("h", "y").timestamp_ms(at),
        KafkaRecord::new(topic.as_str(), "b").key("abc").timestamp_ms(at + 1),
        KafkaRecord::tombstone(topic.as_str(), "abc").timestamp_ms(at + 2),
        KafkaRecord::new(topic.as_str(), "c").partition(2).key("").timestamp_ms(at + 3),
        // Larger than one record of the staging topic.
        KafkaRecord::new(topic.as_str(), "z".repeat(900_000)).partition(1).timestamp_ms(at + 4),
        KafkaRecord::new(other.as_str(), "d"),
    ];
    writer.write(&txn(1), &mut handle, records).await.unwrap();
    writer.pre_commit(&txn(1), &mut handle).await.unwrap();
    assert_eq!(handle.rows(), 6);
    assert_eq!(sink.committer().await.unwrap().commit(&txn(1), &handle).await.unwrap(), Committed::Now);

    let text = |text: &str| Some(text.to_owned());
    let record = |partition, offset, after, headers: &str, key, value| Record {
        partition,
        offset,
        timestamp_ms: at + after,
        headers: headers.to_owned(),
        key,
        value,
    };
    let expected = [
        // Kafka's Java producer puts this key in partition 479470107 % 3.
        record(0, 0, 1, "", text("abc"), text("b")),
        record(0, 1, 2, "", text("abc"), None),
        record(1, 0, 4, "", None, Some("z".repeat(900_000))),
        record(2, 0, 0, "h:x,h:y", None, text("a")),
        record(2, 1, 3, "", text(""), text("c")),
    ];
    assert!(cluster.server().consume_committed(&topic) == expected);
    assert_eq!(cluster.visible(&other), ["d"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_for_all_partitions_keeps_its_place_in_each() {
    let cluster = Cluster::shared();
    for is_direct in [false, true] {
        let topic = cluster.topic(&format!("all-{is_direct}"), 2, &[]);
        let sink = cluster.sink(&topic).build().unwrap();
        let record = |value: &'static str| KafkaRecord::new(topic.as_str(), value);
        let records = vec![record("old").partition(1), record("all").all_partitions(), record("new").partition(0)];
        if is_direct {
            let mut writer = sink.direct_writer().await.unwrap().unwrap().writer;
            let mut handle = writer.begin(&txn(1)).await.unwrap();
            writer.write(&txn(1), &mut handle, records).await.unwrap();
            writer.pre_commit(&txn(1), &mut handle).await.unwrap();
            writer.decide(&txn(1), &handle).await.unwrap();
        } else {
            let _ = commit_with_retries(&sink, &txn(1), &stage_records(&sink, &txn(1), records).await).await;
        }
        assert_eq!(cluster.visible(&topic), ["all", "new"]);
        let found = cluster.server().consume_committed(&topic);
        let found = Vec::from_iter(found.iter().map(|record| (record.partition, record.value.as_deref().unwrap())));
        assert_eq!(found, [(0, "all"), (0, "new"), (1, "old"), (1, "all")]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn staged_rows_keep_their_partition_when_the_topic_grows() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("grown", 1, &[]);
    let sink = cluster.sink(&topic).build().unwrap();
    let handle = stage(&sink, &txn(1), &topic, &["1", "2"]).await;
    cluster.grow_topic(&topic, 3).await;
    assert_eq!(commit_with_retries(&sink, &txn(1), &handle).await, Committed::Now);
    assert_eq!(cluster.visible(&topic), ["1", "2"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn added_partitions_get_their_keys_and_their_share_of_keyless_records() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("spread", 1, &[]);
    let sink = cluster.sink(&topic).build().unwrap();
    let committer = sink.committer().await.unwrap();
    let observer = Observer::new(&cluster.brokers);
    let publish = async |n, record| {
        let handle = stage_records(&sink, &txn(n), vec![record]).await;
        assert_eq!(committer.commit(&txn(n), &handle).await.unwrap(), Committed::Now);
    };
    let keyless = KafkaRecord::new(topic.as_str(), "v");
    let counts = || [0, 1, 2, 3].map(|partition| observer.records(&topic, partition).len());
    publish(0, keyless.clone().key("abc")).await;
    cluster.grow_topic(&topic, 4).await;
    assert_eq!(counts(), [1, 0, 0, 0]);
    // The Java producer puts this key in 479470107 % 4. The sink follows once it has refreshed its metadata.
    for n in 1..=10 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        publish(n, keyless.clone().key("abc")).await;
        if counts()[3] == 1 {
            break;
        }
    }
    let before = counts();
    assert_eq!(before[1..], [0, 0, 1]);
    for n in 20..28 {
        publish(n, keyless.clone()).await;
    }
    assert_eq!(counts(), before.map(|count| count + 2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_timestamp_that_expires_while_staged_moves_to_a_header_unless_the_sink_is_strict() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("aged", 1, &[("message.timestamp.before.max.ms", "3600000")]);
    let sink = cluster.sink(&topic).build().unwrap();
    let mut writer = sink.writer().await.unwrap();
    let mut handle = writer.begin(&txn(1)).await.unwrap();
    let now = i64::try_from(UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap();
    let old = now - 3_596_000;
    let records = [now, old, old].map(|at| KafkaRecord::new(topic.as_str(), "v").timestamp_ms(at));
    writer.write(&txn(1), &mut handle, records.into()).await.unwrap();
    writer.pre_commit(&txn(1), &mut handle).await.unwrap();
    tokio::time::sleep(Duration::from_secs(4)).await;

    let strict = cluster.sink(&topic).strict_timestamps(true).build().unwrap();
    let error = permanent(strict.committer().await.unwrap().commit(&txn(1), &handle).await);
    assert!(error.contains(&topic) && error.contains("message.timestamp.before.max.ms"), "{error}");
    assert_eq!(commit_with_retries(&sink, &txn(1), &handle).await, Committed::Now);
    let [kept, replaced, _] = cluster.server().consume_committed(&topic).try_into().unwrap();
    assert_eq!((kept.timestamp_ms, kept.headers.as_str()), (now, ""));
    assert_eq!((replaced.timestamp_ms > now, replaced.headers), (true, format!("ratified.timestamp:{old}")));
}

#[tokio::test]
async fn rows_keep_their_order_when_the_producer_queue_fills() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("queue", 2, &[]);
    let brokers = cluster.connection().set("queue.buffering.max.messages", "70").unwrap();
    let sink = ratified_kafka::KafkaSink::builder(brokers, [&topic]).name(&topic).build().unwrap();
    let record = |n: i32| {
        let record = KafkaRecord::new(&*topic, n.to_string()).partition(n % 2);
        // A row with a header is sent outside the batches.
        if n % 301 == 0 { record.header("h", "x") } else { record }
    };
    let handle = stage_records(&sink, &txn(1), (0..2000).map(record).collect()).await;
    let _ = commit_with_retries(&sink, &txn(1), &handle).await;
    let expected = (0..2000).step_by(2).chain((1..2000).step_by(2)).map(|n| n.to_string());
    assert_eq!(cluster.read_with_java(&topic), Vec::from_iter(expected));
}
