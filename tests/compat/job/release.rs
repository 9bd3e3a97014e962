//! Import paths and additional cases of release 35a2bae and later.

use std::{fs, time::Duration};

pub(crate) use ratified::{CoordinatorApi, EngineSinkBuilder, JobSinkBuilder};
use ratified::{
    half::HalfMessages,
    job::{LineSource, Read, Source},
    sinks::file::FileSink,
    topic::{
        LocalLog, Message, Topic,
        nats::{Durability, NatsLog},
    },
};
use ratified_kafka::{Brokers, KafkaMessage, KafkaRecord, KafkaSink, KafkaSource, Staging as KafkaStaging};
pub(crate) use ratified_object_store::{JsonLines, ObjectStoreSink, store};
pub(crate) use ratified_postgres::{CopyRow, Database, PgRecord, PostgresSink, PostgresSource, Staging, Table};
use ratified_postgres::{DecisionRow, tokio_postgres};

use crate::{
    INPUT, coordinator, copy, is_first_start, kill_hook, name,
    paths::{FileStep, Point, Position},
    rows, variable, wait_until_finished,
};

pub(crate) async fn run(case: &str) {
    match case {
        "topic" | "nats" => {
            let (input, output) = topics(case).await;
            copy(input.reader().until_end(), |delivered| delivered.message, output.sink()).await;
        }
        "print-topic" => print(local_topic("out").await).await,
        "print-nats" => print(nats_topic("out").await).await,
        "fill-kafka" => {
            let sink = KafkaSink::builder(brokers(), ["input"]).build().unwrap();
            copy(LineSource::new(INPUT), |line| KafkaRecord::new("input", line.unwrap().text), sink).await;
        }
        "kafka" => kafka_to_kafka(KafkaStaging::Topic).await,
        "spool" => kafka_to_kafka(KafkaStaging::Directory("./spool".into())).await,
        "half" => half_message().await,
        other => panic!("unknown case {other}"),
    }
}

pub(crate) async fn local_topic(dir: &str) -> Topic {
    Topic::new(LocalLog::open(format!("./{dir}")).await.unwrap()).unwrap()
}

/// Fills the first segment with zeros and trims it. Only later segments have a heads file.
async fn start_second_segment(topic: &Topic) {
    let padding = (0..514).map(|_| Message::new(vec![0; 128 << 10]));
    topic.publish(&"padding".parse().unwrap(), padding).await.unwrap();
    topic.trim(Some(Position::new(u64::MAX))).await.unwrap();
}

async fn nats_topic(suffix: &str) -> Topic {
    let topic = format!("{}-{suffix}", name()).parse().unwrap();
    Topic::new(NatsLog::builder(variable("SERVER"), topic, Durability::SyncAlways).connect().await.unwrap()).unwrap()
}

/// The input and output of the case `topic` or `nats`. The first start fills the input.
pub(crate) async fn topics(case: &str) -> (Topic, Topic) {
    let (input, output) = match case {
        "topic" => (local_topic("in").await, local_topic("out").await),
        _ => (nats_topic("in").await, nats_topic("out").await),
    };
    if is_first_start() {
        if name() == "topic-decided" {
            start_second_segment(&output).await;
        }
        input.publish(&"producer".parse().unwrap(), rows().into_iter().map(Message::new)).await.unwrap();
    }
    (input, output)
}

async fn print(topic: Topic) {
    let mut reader = topic.reader().until_end();
    reader.seek(None).await.unwrap();
    loop {
        match reader.read(1000).await.unwrap() {
            Read::Records(records) => {
                for record in records.iter().filter(|record| !record.message.payload.starts_with(&[0])) {
                    println!("{}", String::from_utf8_lossy(&record.message.payload));
                }
            }
            Read::End => return,
            _ => {}
        }
    }
}

pub(crate) fn brokers() -> Brokers {
    Brokers::new(&variable("SERVER")).unwrap()
}

pub(crate) fn kafka_source() -> KafkaSource {
    KafkaSource::new(brokers(), "input", &name()).unwrap().until_end()
}

pub(crate) fn kafka_sink(staging: KafkaStaging) -> KafkaSink {
    KafkaSink::builder(brokers(), ["output"]).staging(staging).build().unwrap()
}

async fn kafka_to_kafka(staging: KafkaStaging) {
    let convert = |message: KafkaMessage| KafkaRecord::new("output", message.value.unwrap()).key(name());
    copy(kafka_source(), convert, kafka_sink(staging)).await;
}

/// Sends all rows as one half message whose outcome is in a PostgreSQL decision row.
async fn half_message() {
    let decisions = DecisionRow::new(Database::new(&variable("SERVER")).unwrap(), "half").unwrap();
    decisions.make().await.unwrap();
    let checked = decisions.clone();
    // The decision feed can start publishing before `commit` returns, so the first rename also counts as the decision.
    let before_rename = kill_hook(0, [Point::LocallyCommitted, Point::Decided, Point::Applied]);
    let sink = FileSink::json_lines("out", "rows".parse().unwrap()).on_step(move |step| {
        if matches!(step, FileStep::Rename { .. }) {
            before_rename(Point::Decided);
        }
        Ok(())
    });
    let messages = HalfMessages::builder(name().parse().unwrap(), "0", sink.build().unwrap(), coordinator())
        .checks(Duration::from_secs(1), Duration::from_secs(1))
        .serve_checks(move |check| {
            let checked = checked.clone();
            // A check during the first run would race with the local transaction.
            async move { if is_first_start() { std::future::pending().await } else { checked.answer(&check).await } }
        })
        .on_point(kill_hook(0, [Point::LocallyCommitted, Point::Decided, Point::Applied]))
        .open()
        .await
        .unwrap();
    if is_first_start() {
        let message = messages.send(rows()).await.unwrap();
        fs::write("txn-id", message.txn_id().to_string()).unwrap();
        let (client, connection) = tokio_postgres::connect(&variable("SERVER"), tokio_postgres::NoTls).await.unwrap();
        tokio::spawn(connection);
        decisions.commit_in(&client, message.id()).await.unwrap();
        message.commit().await.unwrap();
    }
    let client = format!("{}~0", name()).parse().unwrap();
    tokio::select! {
        () = wait_until_finished(&client, fs::read_to_string("txn-id").unwrap().parse().unwrap()) => {}
        error = messages.failed() => panic!("{error}"),
    }
}
