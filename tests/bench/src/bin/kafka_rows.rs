//! The programs that `compare-kafka` runs.
//!
//! `kafka_rows ratified|checkpoints|librdkafka|verify BROKERS TOPIC ROWS [COORDINATOR [topic|STAGING_DIRECTORY]]`

use std::{
    env,
    ops::Range,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use async_trait::async_trait;
use ratified::{
    BoxError, Cause,
    job::{CustomSource, Job, Read, Source},
};
use ratified_kafka::{Brokers, KafkaRecord, KafkaSink, Staging};
use rdkafka::{
    ClientConfig, Message as _, Offset, TopicPartitionList,
    admin::{AdminClient, AdminOptions},
    consumer::{BaseConsumer, Consumer as _},
    error::{KafkaError, RDKafkaErrorCode},
    producer::{BaseProducer, BaseRecord, Producer as _},
};

const TIMEOUT: Duration = Duration::from_secs(60);
const TEXT: &str = "a row of a usual size, some hundred bytes with its number, its text and what goes around";

fn main() -> Result<(), BoxError> {
    let args: Vec<_> = env::args().skip(1).collect();
    let [mode, brokers, topic, rows, rest @ ..] = &args[..] else {
        return Err("run this through compare-kafka".into());
    };
    match (mode.as_str(), rest) {
        ("ratified", [coordinator, staging @ ..]) => {
            let staging =
                staging.first().map(|to| if to == "topic" { Staging::Topic } else { Staging::Directory(to.into()) });
            ratified(brokers, topic, rows.parse()?, coordinator, staging)
        }
        ("checkpoints", [coordinator]) => checkpoints(brokers, topic, rows.parse()?, coordinator),
        ("librdkafka", []) => librdkafka(brokers, topic, rows.parse()?),
        ("verify", []) => verify(brokers, topic, rows.parse()?),
        _ => Err(format!("unknown mode {mode}, or wrong arguments for it").into()),
    }
}

fn row(id: u64) -> String {
    format!("{id} {TEXT}")
}

#[tokio::main]
async fn ratified(
    brokers: &str,
    topic: &str,
    rows: u64,
    coordinator: &str,
    staging: Option<Staging>,
) -> Result<(), BoxError> {
    let name: Arc<str> = topic.into();
    let sink = KafkaSink::builder(Brokers::new(brokers)?, [topic]);
    let summary = Job::named(topic)
        .source(CustomSource::new(Ids(0..rows)))
        .map(move |id| KafkaRecord::new(name.clone(), row(id)))
        .sink(staging.into_iter().fold(sink, |sink, staging| sink.staging(staging)))
        .coordinator(coordinator)
        .run()
        .await?;
    if summary.restarts > 0 {
        return Err(format!("the job restarted, so its time is not comparable: {summary}").into());
    }
    Ok(())
}

/// Commits each row in a checkpoint of its own.
#[tokio::main]
async fn checkpoints(brokers: &str, topic: &str, rows: u64, coordinator: &str) -> Result<(), BoxError> {
    let name: Arc<str> = topic.into();
    let summary = Job::named(topic)
        .source(CustomSource::new(Ids(0..rows)))
        .map(move |id| KafkaRecord::new(name.clone(), row(id)))
        .sink(KafkaSink::builder(Brokers::new(brokers)?, [topic]))
        .coordinator(coordinator)
        .checkpoint_records(1)
        .run()
        .await?;
    if summary.commits < rows { Err(format!("expected {rows} commits: {summary}").into()) } else { Ok(()) }
}

struct Ids(Range<u64>);

#[async_trait]
impl Source for Ids {
    type Record = u64;
    type Position = u64;

    async fn seek(&mut self, position: Option<&u64>) -> Result<(), Cause> {
        self.0.start = position.copied().unwrap_or(0);
        Ok(())
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<u64>, Cause> {
        Ok(if self.0.is_empty() { Read::End } else { Read::Records(self.0.by_ref().take(max_records).collect()) })
    }

    fn position(&self) -> u64 {
        self.0.start
    }

    fn can_rewind(&self) -> bool {
        true
    }
}

/// Commits as often as the sink does: each second, or after 500,000 rows. It sleeps between polls, because the Rust binding's
/// `poll` spins during its last millisecond and its `flush` waits in steps of 100 ms.
fn librdkafka(brokers: &str, topic: &str, rows: u64) -> Result<(), BoxError> {
    let producer: BaseProducer =
        ClientConfig::new().set("bootstrap.servers", brokers).set("transactional.id", topic).create()?;
    let wait_below = |count| {
        while let before @ 1.. = producer.in_flight_count()
            && before >= count
        {
            producer.poll(Duration::ZERO);
            if producer.in_flight_count() == before {
                thread::sleep(Duration::from_micros(500));
            }
        }
    };
    // As in the sink, connecting first avoids librdkafka's retry timers.
    for _ in 0..2 {
        producer.client().fetch_metadata(Some(topic), TIMEOUT)?;
    }
    producer.init_transactions(TIMEOUT)?;
    let mut ids = 0..rows;
    while !ids.is_empty() {
        producer.begin_transaction()?;
        let (began, last) = (Instant::now(), rows.min(ids.start + 500_000));
        while ids.start < last && began.elapsed() < Duration::from_secs(1) {
            for value in ids.by_ref().take(1000).map(row) {
                while let Err((error, _)) = producer.send(BaseRecord::<(), str>::to(topic).partition(0).payload(&value))
                {
                    if error != KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull) {
                        return Err(error.into());
                    }
                    wait_below(producer.in_flight_count());
                }
            }
            producer.poll(Duration::ZERO);
        }
        wait_below(1);
        producer.commit_transaction(TIMEOUT)?;
    }
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn delete(brokers: &str, topic: &str) -> Result<(), BoxError> {
    let admin: AdminClient<_> = ClientConfig::new().set("bootstrap.servers", brokers).create()?;
    admin.delete_topics(&[topic], &AdminOptions::new()).await?;
    Ok(())
}

/// Checks with a plain `read_committed` consumer that the topic holds each row once, in order. Then frees its disk space.
fn verify(brokers: &str, topic: &str, rows: u64) -> Result<(), BoxError> {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", brokers).set("group.id", "verify").set("enable.auto.commit", "false");
    let consumer: BaseConsumer =
        config.set("enable.partition.eof", "true").set("fetch.queue.backoff.ms", "5").create()?;
    let mut list = TopicPartitionList::new();
    list.add_partition_offset(topic, 0, Offset::Offset(0))?;
    consumer.assign(&list)?;
    let mut found = 0;
    loop {
        match consumer.poll(TIMEOUT).ok_or_else(|| format!("{topic} has {found} rows, not {rows}"))? {
            Ok(message) if found < rows && message.payload() == Some(row(found).as_bytes()) => found += 1,
            Ok(message) => return Err(format!("{topic} has a wrong row at offset {}", message.offset()).into()),
            Err(KafkaError::PartitionEOF(_)) if found == rows => return delete(brokers, topic),
            Err(KafkaError::PartitionEOF(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
}
