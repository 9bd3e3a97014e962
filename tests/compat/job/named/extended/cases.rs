//! The jobs that store the formats which release e223ad2 added.

use std::{env, path::Path, time::Duration};

use ratified::{
    job::JobBackup,
    object_store::arrow::array::{RecordBatch, cast::AsArray as _},
    postgres::{PostgresSinkBuilder, Table},
    prelude::*,
    topic::Message,
};
use sqlite_sink::SqliteSink;

use super::{kill, launch, since_f88eb99};
use crate::{
    INPUT, TableRow, batch, files, is_first_start, name,
    named::{
        Quake, changes, configure, finish, group, iceberg_table, identifier, lines, message_text, mirror_database,
        number_rows, rows_of, schedule, screen, text,
    },
    release::{brokers, kafka_source, local_topic},
    rows, table_source, variable,
};

/// Keeps a killed job's transaction open until the fixture is saved. Kafka allows no more by default.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(900);

pub(crate) async fn run(case: &str) {
    match case {
        "direct-postgres" => table_to_table(table_sink()).await,
        "pruned" => table_to_table(table_sink().keep_markers(1, Duration::ZERO)).await,
        "direct-kafka" => kafka_to_kafka().await,
        "direct-pulsar" => pulsar_to_pulsar().await,
        "direct-sqlite" => lines_to_sqlite().await,
        "migration" => migrate().await,
        "fill-shared" => fill_partitions().await,
        "shared" => finish(rows_of(group("shared"), message_text).sink(files())).await,
        "parquet" => parquet_to_files().await,
        "redrive" => finish(lines().sink(files())).await,
        "budget" => exceed_budget().await,
        "hold" if env::var("COMMAND").as_deref() == Ok("backup") => interrupt_backup().await,
        "hold" => number_rows(256).await,
        "reset" => topic_to_topic().await,
        "external-iceberg" => {
            let data = format!("file://{}/external/{}", variable("WAREHOUSE"), identifier());
            let sink = IcebergSink::records(iceberg_table().table_property("write.data.path", data)).create_table();
            finish(lines().map(Quake::new).sink(sink)).await;
        }
        other => since_f88eb99::run(other).await,
    }
}

/// Without a chosen staging, the sink commits directly.
fn table_sink() -> PostgresSinkBuilder<TableRow> {
    let database = Database::new(&variable("SERVER")).unwrap();
    PostgresSink::builder(database, [Table::new("output", ["job", "line"]).unwrap()])
}

async fn table_to_table(sink: PostgresSinkBuilder<TableRow>) {
    finish(rows_of(table_source(), String::clone).map(TableRow).sink(sink.build().unwrap())).await;
}

/// Each job has its own marker topic, so that it does not wait for the open transactions of the others.
async fn kafka_to_kafka() {
    let sink = KafkaSink::builder(brokers(), ["direct"]).prefix(&name()).transaction_timeout(TRANSACTION_TIMEOUT);
    let records = rows_of(kafka_source(), message_text).map(|row| KafkaRecord::new("direct", row).key(name()));
    finish(records.sink(sink.build().unwrap())).await;
}

/// Gives each partition the rows of one transaction.
async fn fill_partitions() {
    let rows = rows();
    let record = move |row: String| {
        let partition = rows.iter().position(|other| *other == row).unwrap() / batch();
        KafkaRecord::new("shared", row).partition(partition.try_into().unwrap())
    };
    let sink = KafkaSink::builder(brokers(), ["shared"]).build().unwrap();
    finish(Job::named(name()).source(LineSource::new(INPUT)).map(record).sink(sink)).await;
}

pub(super) fn pulsar() -> Pulsar {
    let server = variable("SERVER");
    let (service_url, admin_url) = server.split_once(' ').unwrap();
    Pulsar::new(service_url, admin_url).unwrap()
}

async fn pulsar_to_pulsar() {
    let pulsar = pulsar();
    let source = PulsarSource::raw(&pulsar, "input").unwrap().until_end();
    let sink = PulsarSink::raw(&pulsar, &name()).unwrap().transaction_timeout(TRANSACTION_TIMEOUT);
    finish(rows_of(source, |message| text(message.value.as_ref().unwrap())).map(PulsarMessage::new).sink(sink)).await;
}

/// The output commits directly, and the dead letters go through a write-ahead spool.
async fn lines_to_sqlite() {
    let output = SqliteSink::open("out.db", "output", |row: &String| vec![row.clone().into()]).unwrap();
    let rejects = SqliteSink::open("out.db", "rejects", |letter: &DeadLetter| vec![letter.content.clone().into()]);
    let rejects = Direct::new(rejects.unwrap()).write_ahead(Spool::directory("spool"));
    launch(schedule(lines().sink(Direct::new(output)).dead_letters(rejects))).await;
}

async fn migrate() {
    let source = changes();
    let sink = MirrorSink::new(&mirror_database(), &source).follow_schema(true);
    if env::var("COMMAND").as_deref() == Ok("copy") {
        assert!(!sink.copy_again(&[identifier()]).await.unwrap(), "the job is running");
    } else {
        launch(schedule(Job::named(name()).source(source).sink(sink))).await;
    }
}

/// Each rejected row fails its batch, so the source must split batches.
async fn parquet_to_files() {
    let accepted_lines = |batch: &RecordBatch| {
        let lines = batch.column_by_name("line").unwrap().as_string::<i32>();
        lines.iter().map(|line| screen(line.unwrap().to_owned())).collect::<Result<Vec<_>, _>>()
    };
    let batches = Job::named(name()).source(ParquetSource::new("../parquet"));
    finish(batches.parse(accepted_lines).flat_map(|lines| lines).sink(files())).await;
}

/// Every checkpoint rejects more than its share, so the position keeps the counts.
async fn exceed_budget() {
    let min_records = env::var("MIN_RECORDS").map_or(u64::MAX, |count| count.parse().unwrap());
    let budget = DeadLetterBudget::default().max_percent(10).min_records(min_records);
    launch(configure(lines().sink(files())).dead_letter_budget(budget)).await;
}

/// A backup writes its hold before its first request.
async fn interrupt_backup() {
    kill::die_at_next_request();
    JobBackup::default().state_dir(".").write(&kill::coordinator(), Path::new("backup")).await.unwrap();
}

/// Unlike the case `topic`, this one starts a second time, after its reset.
async fn topic_to_topic() {
    let is_new = !Path::new("in").exists();
    let input = local_topic("in").await;
    if is_new {
        input.publish(&"producer".parse().unwrap(), rows().into_iter().map(Message::new)).await.unwrap();
    }
    let rows = rows_of(input.reader().until_end(), |delivered| text(&delivered.message.payload));
    finish(rows.map(Message::new).sink(local_topic("out").await.sink()).first_start(is_first_start())).await;
}
