//! How long after its decision a consumer has a row: one that reads what is committed, and has read all before.

use std::{
    thread,
    time::{Duration, Instant},
};

use ratified::{Barrier, CheckpointId, CoordinatorApi, EngineSinkBuilder};
use ratified_kafka::Staging;
use ratified_servers::Kafka;
use ratified_tests::process::Ratifyd;
use rdkafka::{
    ClientConfig, Offset, TopicPartitionList,
    consumer::{BaseConsumer, Consumer as _},
};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::{
    Plain, median, row, sink,
    table::{Aim, Figure},
};

const SAMPLES: u64 = 200;
const TOPIC: &str = "seen";

/// A commit of ours and one of Kafka's, in turn.
pub(crate) async fn measure(kafka: &Kafka, ratifyd: &Ratifyd) -> Figure {
    kafka.create_topic(TOPIC, 1, &[]);
    let api = CoordinatorApi::new(&ratifyd.url()).expect("a client");
    let builder = EngineSinkBuilder::new(sink(&kafka.brokers(), TOPIC, Staging::Topic), api).first_start(true);
    let name = "bench-kafka-latency".parse().expect("a name");
    let mut ours = builder.open(name, Some(CheckpointId::new(0)), []).await.expect("it opens");
    let theirs = Plain::new(&kafka.brokers(), "bench-latency");
    let row = row(TOPIC);
    let mut seen = consume(&kafka.brokers(), 2 * SAMPLES);
    let (mut our_waits, mut their_waits) = (Vec::new(), Vec::new());
    for nth in 1..=SAMPLES {
        let checkpoint = CheckpointId::new(nth);
        ours.write(row(nth)).await.expect("write");
        let _ = ours.pre_commit(Barrier::checkpoint(checkpoint)).await.expect("pre_commit");
        let decided = Instant::now();
        ours.checkpoint_completed(checkpoint).expect("commit");
        our_waits.push(wait(&mut seen, decided).await);
        ours.flush_commits().await.expect("committed");

        theirs.begin();
        theirs.send(TOPIC, 0, "a row");
        theirs.flush();
        let decided = Instant::now();
        theirs.commit();
        their_waits.push(wait(&mut seen, decided).await);
    }
    ours.close().await.expect("close");
    let (our_wait, their_wait) = (median(our_waits), median(their_waits));
    println!("from a commit until a read_committed consumer has the row, {SAMPLES} samples of each, medians:");
    println!("  exactly once           {our_wait:>9.1} ms");
    println!("  Kafka's transactions   {their_wait:>9.1} ms");
    Figure::new("ms from a commit until a consumer of Kafka has the row", our_wait, Aim::None)
}

async fn wait(seen: &mut UnboundedReceiver<Instant>, since: Instant) -> f64 {
    let at = seen.recv().await.expect("the consumer reads");
    at.saturating_duration_since(since).as_secs_f64() * 1000.0
}

/// Tells when it gets each of so many rows.
fn consume(brokers: &str, rows: u64) -> UnboundedReceiver<Instant> {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", brokers).set("group.id", "bench").set("enable.auto.commit", "false");
    let consumer: BaseConsumer = config.set("isolation.level", "read_committed").create().expect("a consumer");
    let mut from = TopicPartitionList::new();
    from.add_partition_offset(TOPIC, 0, Offset::Beginning).expect("an offset");
    consumer.assign(&from).expect("the partition");
    let (sender, seen) = unbounded_channel();
    thread::spawn(move || {
        let mut left = rows;
        while left > 0 && !sender.is_closed() {
            if let Some(read) = consumer.poll(Duration::from_millis(100)) {
                read.expect("a row");
                left -= 1;
                let _ = sender.send(Instant::now());
            }
        }
    });
    seen
}
