//! A value is stored as it was meant, or its record is a dead letter. Python reads every output.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "a failure here is a failed test")]

mod binary;
mod costs;
mod limits;
mod new_fields;
mod parquet_input;
mod readers;
mod rejected_batches;
mod sinks;
mod spark;
mod table;

use std::{fs, process::Command};

use chrono::{DateTime, Utc};
use ratified::prelude::*;
use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use uuid::Uuid;

use self::{
    sinks::{Output, Servers},
    table::{COLUMNS, Case, Fits, cases},
};

#[derive(Debug, Clone, Deserialize, Serialize)]
struct Typed {
    id: i64,
    amount: Option<Decimal>,
    ratio: Option<f64>,
    at: Option<DateTime<Utc>>,
    key: Option<Uuid>,
    note: Option<String>,
}

/// One type for all sinks, so that each is compiled once.
#[derive(Debug, Clone, Serialize)]
#[serde(untagged)]
enum Record {
    Typed(Typed),
    Untyped(Value),
}

/// Change capture never splits a transaction, so a row that its sink rejects stops the job.
fn is_in_source(source: &str, case: &Case) -> bool {
    source != "cdc" || case.fits != Fits::Record
}

fn write_inputs(servers: &Servers, cases: &[Case]) {
    let mut csv = format!("id,{}\n", COLUMNS.join(","));
    let mut json = String::new();
    let mut sql =
        "CREATE TABLE input (id bigint PRIMARY KEY, amount numeric, ratio numeric, at text, key text, note text);"
            .to_owned();
    for (id, case) in cases.iter().enumerate() {
        let cell = |column| {
            if column == case.column { format!("\"{}\"", case.text.replace('"', "\"\"")) } else { String::new() }
        };
        csv += &format!("{id},{}\n", COLUMNS.map(cell).join(","));
        json += &format!("{{\"id\":{id},\"{}\":{}}}\n", case.column, case.json());
        if is_in_source("cdc", case) {
            sql += &format!("INSERT INTO input (id, {}) VALUES ({id}, $${}$$);", case.column, case.text);
        }
    }
    fs::write(servers.path("input.csv"), csv).unwrap();
    fs::write(servers.path("input.jsonl"), json).unwrap();
    servers.postgres.sql(&(sql + "CREATE PUBLICATION input FOR TABLE input"));
}

/// Returns the number of dead letters.
async fn load(servers: &Servers, source: &str, output: &Output) -> u64 {
    macro_rules! run {
        ($job:expr) => {{
            let job = $job
                .sink(output.sink(servers, source != "untyped"))
                .dead_letters(FileSink::json(servers.path("rejects")));
            job.state_dir(servers.path(&format!("{}.state", output.name))).run().await.unwrap().dead_letters
        }};
    }
    let job = Job::named(&output.name);
    let json = servers.path("input.jsonl");
    match source {
        "csv" => run!(
            job.source(ratified::job::FileSource::from(CsvSource::new(servers.path("input.csv")))).map(Record::Typed)
        ),
        "json" => run!(job.source(ratified::job::FileSource::from(JsonLinesSource::new(json))).map(Record::Typed)),
        "untyped" => run!(job.source(JsonLinesSource::new(json)).map(Record::Untyped)),
        "kafka" => {
            let source =
                KafkaSource::new(servers.brokers(), &servers.topic("input"), &servers.topic(&output.name)).unwrap();
            run!(job.source(source.start_at(StartAt::Earliest).until_end().json()).map(Record::Typed))
        }
        _ => {
            let source = CdcSource::new(&servers.database(), "input", &output.name).unwrap().until_caught_up(true);
            run!(job.source(source).parse(|change| Ok(Record::Typed(change.after().unwrap().deserialize()?))))
        }
    }
}

/// Runs the example program with declared types, and returns the number of dead letters.
fn ingest(servers: &Servers, input: &str, output: &Output) -> u64 {
    let program = std::env::current_exe().unwrap().ancestors().nth(2).unwrap().join("ingest");
    let types =
        ["amount=decimal(38,18)", "ratio=double", "at=timestamptz"].map(|column| format!("--column-type={column}"));
    let out = servers.path(&output.name);
    let mut command = Command::new(program);
    command.arg(servers.path(input)).arg(&out).args(["--parquet", "--infer-types"]).args(types);
    let done = command.output().unwrap_or_else(|error| panic!("build ingest with its feature parquet: {error}"));
    assert!(done.status.success(), "{}", ratified_servers::program::text(&done));
    let files = fs::read_dir(out.join("_rejected")).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.is_file()).map(|path| fs::read_to_string(path).unwrap().lines().count() as u64).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_value_arrives_exactly_or_is_a_dead_letter() {
    let servers = Servers::start();
    let cases = cases();
    write_inputs(&servers, &cases);
    let topic = servers.topic("input");
    servers.kafka.create_topic(&topic, 1, &[]);
    let lines = Job::named(&topic)
        .source(JsonLinesSource::<Box<serde_json::value::RawValue>>::new(servers.path("input.jsonl")));
    lines.sink(KafkaSink::json(servers.brokers(), &topic)).state_dir(servers.path("input.state")).run().await.unwrap();

    let mut runs = Vec::new();
    for source in ["csv", "json", "untyped", "kafka", "cdc"] {
        for kind in sinks::KINDS {
            let output = Output { kind, name: format!("{source}_{kind}") };
            let letters = Box::pin(load(&servers, source, &output)).await;
            runs.push((source, output, letters));
        }
    }
    for (source, input) in [("csv", "input.csv"), ("json", "input.jsonl")] {
        let output = Output { kind: "ingest", name: format!("{source}_ingest") };
        let letters = ingest(&servers, input, &output);
        runs.push((source, output, letters));
    }
    let texts = Vec::from_iter(cases.iter().map(|case| (case.column, &case.text)));
    let request = json!([texts, Vec::from_iter(runs.iter().map(|(_, output, _)| output.for_reader(&servers)))]);
    fs::write(servers.path("request"), request.to_string()).unwrap();
    let read = Command::new(ratified_servers::python())
        .args(["-c", include_str!("read.py")])
        .arg(servers.path("request"))
        .output()
        .unwrap();
    let results: Vec<(Vec<usize>, Vec<usize>)> =
        serde_json::from_slice(&read.stdout).unwrap_or_else(|_| panic!("{}", String::from_utf8_lossy(&read.stderr)));
    assert_eq!(results.len(), runs.len());
    for ((source, Output { kind, name }, letters), (exact, changed)) in runs.iter().zip(results) {
        let needed = match (*source, *kind) {
            ("untyped", _) => Fits::Everywhere,
            (_, "files" | "kafka") => Fits::Record,
            _ => Fits::Column,
        };
        let inputs = Vec::from_iter((0..cases.len()).filter(|id| is_in_source(source, &cases[*id])));
        let missing = inputs.iter().copied().filter(|id| cases[*id].fits >= needed && !exact.contains(id));
        let texts = |ids: Vec<usize>| Vec::from_iter(ids.into_iter().map(|id| cases[id].text.as_str()));
        assert_eq!((texts(changed), texts(missing.collect())), (vec![], vec![]), "{name}: changed and missing values");
        assert_eq!(exact.len() + *letters as usize, inputs.len(), "{name}");
    }
}
