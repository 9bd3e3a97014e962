//! The jobs that store the formats which release f88eb99 added.

mod identified;
mod since_fc7afd28;

use std::time::Duration;

use ratified::{
    TwoPhaseSink,
    job::{JobBuilder, JobSource, Tick},
    postgres::cdc::Change,
    prelude::*,
};
use ratified_kafka::SchemaRegistry;
use serde::Serialize;
use serde_json::Value;
use sqlite_sink::SqliteSink;

use self::identified::Identified;
use super::cases::pulsar;
use crate::{
    INPUT, TableRow, files, is_first_start, name,
    named::{changes, finish, lines, numbered, rows_of},
    release::{Staging, brokers},
    rows, table_sink, table_source, variable,
};

/// With this many copies of a row, the state goes to a state store.
const LARGE: usize = 256;

pub(super) async fn run(case: &str) {
    match case {
        "timer" => count_at_end().await,
        "table-state" => {
            let rows = numbered(rows_of(table_source(), String::clone), LARGE);
            finish(rows.map(TableRow).sink(table_sink(Staging::Ledger))).await;
        }
        "direct-deletes" => delete_and_upsert().await,
        "direct-target" => {
            let sink = SqliteSink::open("out.db", "output", |row: &String| vec![row.clone().into()]).unwrap();
            finish(lines().sink(Direct::new(Identified(sink)))).await;
        }
        "fill-avro" => fill_avro(&[0]).await,
        "avro" | "avro-state" => {
            let registry = SchemaRegistry::new(&variable("REGISTRY")).unwrap();
            let source = KafkaSource::new(brokers(), "avro", &name()).unwrap().until_end();
            let rows = rows_of(source.avro::<Value>(&registry), line);
            finish(if case == "avro" { rows } else { numbered(rows, LARGE) }.sink(files())).await;
        }
        "pulsar-avro-state" => {
            let source = PulsarSource::<Value>::typed(&pulsar(), "avro").unwrap().until_end();
            finish(numbered(rows_of(source, line), 1).sink(files())).await;
        }
        "documents-state" => {
            let row = |change: &Change| line(&change.after().unwrap().deserialize().unwrap());
            finish(numbered(rows_of(changes(), row), 1).sink(files())).await;
        }
        other => since_fc7afd28::run(other).await,
    }
}

/// The jobs of a scenario share tables and topics, so a first start must be declared.
pub(super) fn without_disk<J: JobSource, S: TwoPhaseSink>(job: JobBuilder<J, S>) -> JobBuilder<J, S> {
    job.state_in_destination().durable_dir(".").durable_dir(variable("WAREHOUSE")).first_start(is_first_start())
}

/// In 0.4.0, reading a missing JSON document into a `Value` gives the job's snapshots format 4.
fn line(record: &Value) -> String {
    assert_eq!(record.get("document"), Some(&Value::Null), "{record}");
    record["line"].as_str().unwrap_or_else(|| panic!("{record} has no line")).to_owned()
}

/// Passes each row on. The timer's final call adds their number.
async fn count_at_end() {
    let pass = |count: &mut u64, row: String, emit: &mut Vec<String>| {
        *count += 1;
        emit.push(row);
        Ok(())
    };
    let report = |count: &mut u64, _: Tick, emit: &mut Vec<String>| {
        emit.push(format!("{count} rows"));
        Ok(())
    };
    finish(lines().stateful_with_timer(State::version(1), pass, Duration::MAX, report).sink(files())).await;
}

#[derive(Serialize)]
struct Versioned {
    line: String,
    version: i32,
}

/// Deletes a key at the first row. Every row repeats an older upsert of that key, which must have no effect.
async fn delete_and_upsert() {
    const DELETE: i32 = 2;
    let first = rows().remove(0);
    let changes = move |line: String| {
        let deleted = Versioned { line: "deleted".to_owned(), version: if line == first { DELETE } else { 1 } };
        [deleted, Versioned { line, version: 1 }]
    };
    let database = Database::new(&variable("SERVER")).unwrap();
    let sink = PostgresSink::table(&database, "versioned").upsert(["line"]).version_column("version");
    // The fixture must outlast the default of 30 days.
    let sink = sink.delete_when(|row: &Versioned| row.version == DELETE).keep_deleted_for(Duration::MAX);
    finish(lines().flat_map(changes).sink(sink.build().unwrap())).await;
}

/// Writes each row with schema 1 of `src/avro.rs`, and with this encoded document.
async fn fill_avro(document: &'static [u8]) {
    let record = move |row: String| {
        let mut bytes = vec![0, 0, 0, 0, 1];
        let mut length = 2 * row.len();
        while length >= 0x80 {
            bytes.push(length as u8 | 0x80);
            length >>= 7;
        }
        KafkaRecord::new("avro", [&bytes[..], &[length as u8], row.as_bytes(), document].concat())
    };
    let sink = KafkaSink::builder(brokers(), ["avro"]).build().unwrap();
    finish(Job::named(name()).source(LineSource::new(INPUT)).map(record).sink(sink)).await;
}
