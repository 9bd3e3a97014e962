//! Open transactions before the sink's rows: its own, whose end Kafka has missed, and those of other producers.

use std::{
    sync::{Mutex, mpsc},
    time::Duration,
};

use ratified::{
    JobSinkBuilder, SinkCommitter as _, SinkError, SinkWriter as _, TwoPhaseSink as _,
    job::{Job, MemorySource},
};
use ratified_kafka::{KafkaRecord, KafkaSink, Staging, spi::KafkaStep};
use ratified_servers::Kafka;
use rdkafka::{
    Message as _,
    producer::{BaseProducer, BaseRecord, Producer as _},
};

use crate::{
    direct::{prepare, writer_of},
    group::Fixture,
    harness::{Cluster, Observer, TIMEOUT, client, commit_with_retries, config, stage, txn},
};

/// Another program's producer, with one row in an open transaction.
fn stranger(cluster: &Cluster, topic: &str, partition: i32) -> BaseProducer {
    let mut config = config(&cluster.brokers);
    config.set("transactional.id", format!("stranger-{topic}-{partition}")).set("transaction.timeout.ms", "600000");
    let producer: BaseProducer = config.create().unwrap();
    producer.init_transactions(TIMEOUT).unwrap();
    producer.begin_transaction().unwrap();
    producer.send(BaseRecord::<(), _>::to(topic).partition(partition).payload("other")).unwrap();
    producer.flush(TIMEOUT).unwrap();
    producer
}

/// Kafka skips a partition without a leader when it ends a transaction (KAFKA-20734).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_commit_discards_a_missed_abort_and_publishes_a_missed_commit() {
    let cluster = Cluster::of(Kafka::cluster(3));
    let topics @ [aborted, hidden, committed, staged] = ["aborted", "hidden", "committed", "staged"];
    for topic in topics {
        cluster.topic_on(topic, &[2]).await;
    }
    let builder = |topic| cluster.sink(topic).transaction_timeout(Duration::from_secs(600));
    let sink = |topic| builder(topic).build().unwrap();
    let other = stranger(&cluster, hidden, 0);

    let staged_rows = stage(&sink(staged), &txn(1), staged, &["new"]).await;
    let (reached, has_reached) = mpsc::channel();
    let (release, released) = mpsc::channel::<()>();
    let released = Mutex::new(released);
    let freeze = move |step| {
        if step == KafkaStep::End {
            reached.send(()).unwrap();
            let _ = released.lock().unwrap().recv();
        }
    };
    let frozen = builder(staged).on_step(freeze).build().unwrap().committer().await.unwrap();
    let handle = staged_rows.clone();
    let frozen = tokio::spawn(async move { frozen.commit(&txn(1), &handle).await });
    has_reached.recv_timeout(TIMEOUT).unwrap();
    frozen.abort();
    let mut owners = Vec::new();
    for topic in [aborted, hidden, committed] {
        let mut writer = writer_of(&sink(topic)).await;
        owners.push((prepare(&mut writer, &txn(1), topic, "old").await, writer));
    }

    cluster.server_mut().stop(2);
    let (handle, writer) = &mut owners[2];
    writer.decide(&txn(1), handle).await.unwrap();
    for topic in topics {
        sink(topic).committer().await.unwrap().fence(&client(), txn(1).epoch).await.unwrap();
    }
    cluster.server_mut().start_again(2);
    let observer = Observer::new(&cluster.brokers);
    assert_eq!(topics.map(|topic| observer.await_stable(topic, 0)), [0; 4], "Kafka has ended the transactions");

    // After another producer's row, only the marker shows whose transaction is open.
    cluster.put(committed, 0, "key", "other");
    for topic in [aborted, hidden, committed] {
        let mut writer = writer_of(&sink(topic)).await;
        let handle = prepare(&mut writer, &txn(2), topic, "new").await;
        writer.decide(&txn(2), &handle).await.unwrap();
    }
    let _ = commit_with_retries(&sink(staged), &txn(1), &staged_rows).await;
    other.commit_transaction(TIMEOUT).unwrap();
    let expected: [&[&str]; 4] = [&["new"], &["other", "new"], &["old", "other", "new"], &["new"]];
    assert_eq!(topics.map(|topic| observer.read(topic)), expected);
    drop(release);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_producers_open_transaction_costs_each_job_one_rewritten_batch() {
    let fixture = Fixture::new(1).await;
    let other = stranger(&fixture.cluster, &fixture.output, 0);
    let job = |number: u64, stages: bool| {
        let sink = KafkaSink::json(fixture.cluster.connection(), &fixture.output);
        let sink = if stages { sink.options(|sink| sink.staging(Staging::Topic)) } else { sink };
        Job::named(format!("{}-{number}", fixture.job)).source(MemorySource::new(vec![number])).sink(sink)
    };
    for job in [job(0, false), job(1, true)] {
        assert_eq!(job.require_position(false).coordinator(fixture.url()).run().await.unwrap().restarts, 0);
    }
    let builder = JobSinkBuilder::new(fixture.sink(), fixture.api()).first_start(true).direct_commit(true);
    let mut own_loop = builder.open(fixture.job.parse().unwrap()).await.unwrap();
    for number in [2, 3] {
        own_loop.write(number).await.unwrap();
        own_loop.commit(&number.to_be_bytes()).await.unwrap();
    }
    own_loop.close().await.unwrap();
    other.commit_transaction(TIMEOUT).unwrap();

    assert_eq!(fixture.cluster.visible(&fixture.output), ["other", "0", "1", "2", "3"]);
    // An aborted row, its abort and each commit take one offset.
    let records = Observer::new(&fixture.cluster.brokers).records(&fixture.output, 0);
    assert_eq!(Vec::from_iter(records.iter().map(|record| record.offset())), [0, 3, 7, 11, 13]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_that_outgrows_its_copy_fails_at_most_once() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("outgrown", 2, &[]);
    let others = [0, 1].map(|partition| stranger(&cluster, &topic, partition));
    let sink = cluster.sink(&topic).transaction_timeout(Duration::from_secs(20)).build().unwrap();
    let row = |partition, bytes| KafkaRecord::new(topic.as_str(), vec![b'x'; bytes]).partition(partition);
    let attempt = async |txn| {
        let mut writer = writer_of(&sink).await;
        let mut handle = writer.begin(&txn).await.unwrap();
        writer.write(&txn, &mut handle, vec![row(0, 1 << 19); 16]).await.unwrap();
        writer.write(&txn, &mut handle, vec![row(1, 1).key("k").timestamp_ms(7)]).await.unwrap();
        writer.pre_commit(&txn, &mut handle).await?;
        writer.decide(&txn, &handle).await
    };
    assert!(matches!(attempt(txn(1)).await, Err(SinkError::Retry { .. })));
    attempt(txn(2)).await.unwrap();
    for other in others {
        other.abort_transaction(TIMEOUT).unwrap();
    }
    let observer = Observer::new(&cluster.brokers);
    assert_eq!(observer.records(&topic, 0).len(), 16);
    let last = observer.records(&topic, 1);
    assert_eq!(
        Vec::from_iter(last.iter().map(|row| (row.key(), row.timestamp().to_millis()))),
        [(Some(&b"k"[..]), Some(7))]
    );
}
