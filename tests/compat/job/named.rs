//! The cases that run `Job::named` with dead letters, in release 6a97d1f and later.
//!
//! A case that `main.rs` also has uses the same source and sink, so either can resume it. With the prefix
//! `diskless-`, a case keeps its state in the destination. With `statedir-`, it has an embedded coordinator.

mod extended;

use std::{
    collections::{BTreeMap, BTreeSet},
    env, fs,
    sync::LazyLock,
    time::Duration,
};

use ratified::{
    TwoPhaseSink,
    job::{JobBuilder, JobSource, Pipeline},
    postgres::cdc::Change,
    prelude::*,
    topic::Message,
};
use ratified_kafka::Staging as KafkaStaging;
use serde::{Deserialize, Serialize};

use crate::{
    INPUT, TableRow, batch, bucket, composite, csv_line, files, is_first_start, local_objects, name,
    release::{Staging, brokers, kafka_sink, kafka_source, topics},
    table_sink, table_source, variable,
};

static REJECTED: LazyLock<BTreeSet<String>> = LazyLock::new(|| {
    let text = env::var_os("REJECT").map(|path| fs::read_to_string(path).unwrap());
    text.unwrap_or_default().lines().map(str::to_owned).collect()
});

pub(crate) async fn run(case: &str) {
    let case = case.trim_start_matches("diskless-").trim_start_matches("statedir-");
    match case {
        "files" | "replayed" => finish(lines().sink(files())).await,
        "objects" => finish(lines().sink(local_objects("out"))).await,
        "s3" => finish(lines().sink(bucket())).await,
        "composite" => finish(csv().sink(composite())).await,
        "embedded" => drop(configure(csv().sink(FileSink::json("out"))).run().await.unwrap()),
        "partitioned-files" => {
            finish(lines().sink(FileSink::json("out").partition_by(|row: &String| by_network(row)))).await;
        }
        "partitioned-objects" => {
            fs::create_dir_all("out").unwrap();
            let sink = ObjectStoreSink::local("out", "rows".parse().unwrap(), JsonLines::new());
            finish(lines().sink(sink.partition_by(|row: &String| by_network(row)))).await;
        }
        "small-state" => number_rows(1).await,
        "large-state" => number_rows(256).await,
        "directory" | "restored" => {
            let source = DirectorySource::new(LineSource::new("../inbox").skip_blank_lines(true));
            finish(rows_of(source, String::clone).sink(files())).await;
        }
        "prepared" => table_to_table(Staging::Prepared).await,
        "ledger" => table_to_table(Staging::Ledger).await,
        "topic" | "nats" => {
            let (input, output) = topics(case).await;
            let rows = rows_of(input.reader().until_end(), |delivered| text(&delivered.message.payload));
            // A topic cannot list its commits, so the job cannot register itself.
            finish(rows.map(Message::new).sink(output.sink()).first_start(is_first_start())).await;
        }
        "kafka" => kafka_to_kafka(KafkaStaging::Topic).await,
        "spool" => kafka_to_kafka(KafkaStaging::Directory("./spool".into())).await,
        "group" => finish(rows_of(group("input"), message_text).sink(files())).await,
        "changes" | "gap" => finish(rows_of(changes(), changed_row).sink(files())).await,
        "mirror" => mirror().await,
        "delta" => {
            let sink = DeltaSink::records("table").create_table().partition_by(["network"]);
            finish(lines().map(Quake::new).sink(sink)).await;
        }
        "iceberg" => {
            let sink = IcebergSink::records(iceberg_table()).create_table().partition_by(["truncate(1, network)"]);
            finish(lines().map(Quake::new).sink(sink)).await;
        }
        other => extended::run(other).await,
    }
}

fn is_diskless() -> bool {
    name().starts_with("named-diskless-")
}

fn screen(row: String) -> Result<String, BoxError> {
    if REJECTED.contains(&row) { Err("the row is listed in REJECT".into()) } else { Ok(row) }
}

/// Starts a job that turns each value into a row or a dead letter.
fn rows_of<J: JobSource>(source: J, row: fn(&J::Value) -> String) -> Pipeline<J, String> {
    Job::named(name()).source(source).parse(move |value| screen(row(value)))
}

fn lines() -> Pipeline<LineSource, String> {
    rows_of(LineSource::new(INPUT), String::clone)
}

fn csv() -> Pipeline<CsvSource<Vec<String>>, String> {
    rows_of(CsvSource::<Vec<String>>::new("../input.csv"), |fields| csv_line(fields))
}

fn configure<J: JobSource, S: TwoPhaseSink>(job: JobBuilder<J, S>) -> JobBuilder<J, S> {
    schedule(job.dead_letters(FileSink::json("rejects")))
}

/// Sets the size of transactions, and the step at which the job is killed.
fn schedule<J: JobSource, S: TwoPhaseSink>(job: JobBuilder<J, S>) -> JobBuilder<J, S> {
    let skip = env::var("KILL_SKIP").map_or(1, |count| count.parse().unwrap());
    let kill = extended::observer(skip);
    let state_dir = env::var("STATE_DIR").unwrap_or_else(|_| ".".to_owned());
    let job = if is_diskless() { job } else { job.state_dir(state_dir) };
    job.sink_options(|options| options.on_point(kill))
        .checkpoint_interval(Duration::from_secs(600))
        .checkpoint_records(batch() as u64)
        .batch_records(batch())
}

async fn finish<J: JobSource, S: TwoPhaseSink>(job: JobBuilder<J, S>) {
    extended::launch(configure(job)).await;
}

/// The job's name as a table, publication or slot name.
fn identifier() -> String {
    name().replace('-', "_")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

/// The prefix of the earthquake's id.
fn network(row: &str) -> String {
    row.split_once(',').unwrap().1.chars().take(2).collect()
}

fn by_network(row: &str) -> Partition {
    Partition::new("network", network(row))
}

#[derive(Default, Serialize, Deserialize)]
struct History {
    rows: u64,
    by_network: BTreeMap<String, u32>,
    /// Copies of the previous row, which set the size of the state.
    previous: Option<Vec<String>>,
}

async fn number_rows(copies: usize) {
    finish(numbered(lines(), copies).sink(files())).await;
}

/// Prefixes each row with its number and with the previous row, both taken from the state.
fn numbered<J: JobSource>(rows: Pipeline<J, String>, copies: usize) -> Pipeline<J, String> {
    rows.stateful(State::version(1), move |history: &mut History, row, emit| {
        assert_eq!(history.rows, u64::from(history.by_network.values().sum::<u32>()));
        let previous = history.previous.replace(vec![row.clone(); copies]).and_then(|mut copies| copies.pop());
        *history.by_network.entry(network(&row)).or_default() += 1;
        history.rows += 1;
        emit.push(format!("{}|{}|{row}", history.rows, previous.unwrap_or_default()));
        Ok(())
    })
}

async fn table_to_table(staging: Staging) {
    finish(rows_of(table_source(), String::clone).map(TableRow).sink(table_sink(staging))).await;
}

fn message_text(message: &KafkaMessage) -> String {
    text(message.value.as_ref().unwrap())
}

async fn kafka_to_kafka(staging: KafkaStaging) {
    let records = rows_of(kafka_source(), message_text).map(|row| KafkaRecord::new("output", row).key(name()));
    finish(records.sink(kafka_sink(staging))).await;
}

fn group(topic: &str) -> KafkaGroup {
    // The killed member delays the next one for this long.
    let brokers = brokers().set("session.timeout.ms", "3000").unwrap();
    KafkaGroup::new(brokers.set("heartbeat.interval.ms", "500").unwrap(), [topic]).unwrap()
}

fn changes() -> CdcSource {
    let database = Database::new(&variable("SERVER")).unwrap();
    CdcSource::new(&database, &identifier(), &identifier()).unwrap().until_caught_up(true)
}

fn changed_row(change: &Change) -> String {
    #[derive(Deserialize)]
    struct Columns {
        line: String,
    }
    change.after().unwrap().deserialize::<Columns>().unwrap().line
}

fn mirror_database() -> Database {
    Database::new(&variable("SERVER").replace("/postgres?", "/mirror?")).unwrap()
}

async fn mirror() {
    let source = changes();
    let sink = MirrorSink::new(&mirror_database(), &source);
    let accepted =
        Job::named(name()).source(source).parse(|change| screen(changed_row(change)).map(|_| change.clone()));
    finish(accepted.sink(sink)).await;
}

fn iceberg_table() -> IcebergTable {
    let table = IcebergTable::rest(variable("SERVER"), format!("compat.{}", identifier()));
    table.location(format!("file://{}/{}", variable("WAREHOUSE"), identifier()))
}

#[derive(Serialize, Deserialize)]
struct Quake {
    line: String,
    network: String,
}

impl Quake {
    fn new(line: String) -> Self {
        Self { network: network(&line), line }
    }
}
