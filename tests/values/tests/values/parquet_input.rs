//! Parquet files of pyarrow, Polars and DuckDB reach every sink with their values. `parquet_input.py` has the cases.

use std::{fs, process::Command};

use ratified::{
    TwoPhaseSink,
    job::{IntoSink, JobSource as _, Read, Source as _},
    object_store::arrow::{array::RecordBatch, schema::SchemaRef},
    prelude::*,
};
use ratified_servers::{IcebergCatalog, Postgres, program::text, python};
use serde::Deserialize;
use tempfile::TempDir;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/values/parquet_input.py");

#[derive(Deserialize)]
struct Load {
    name: String,
    sink: String,
    input: String,
    /// The columns of a PostgreSQL table, or a file with the schema of any other sink.
    schema: String,
}

fn script(dir: &TempDir, arguments: &[&str]) -> Vec<u8> {
    let output = Command::new(python()).current_dir(dir).arg(SCRIPT).args(arguments).output().unwrap();
    assert!(output.status.success(), "{arguments:?}: {}", text(&output));
    output.stdout
}

async fn run(dir: &TempDir, load: &Load, sink: impl IntoSink<Sink: TwoPhaseSink<Record = RecordBatch>>) {
    let job = Job::named(&load.name).source(ParquetSource::new(dir.path().join(&load.input))).sink(sink);
    let ran = job.state_dir(dir.path().join(format!("{}.state", load.name))).run().await;
    ran.unwrap_or_else(|error| panic!("{}: {error}", load.name));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_logical_type_and_every_lossless_drift_arrives_exactly() {
    let dir = TempDir::new().unwrap();
    let postgres = Postgres::start_with(&[("timezone", "Europe/Berlin"), ("fsync", "off")]);
    let catalog = IcebergCatalog::apache();
    let loads: Vec<Load> = serde_json::from_slice(&script(&dir, &["generate"])).unwrap();
    for load in &loads {
        let name = &load.name;
        let schema = || -> SchemaRef { ParquetSource::new(dir.path().join(&load.schema)).schema().unwrap() };
        match &*load.sink {
            "postgres" => {
                postgres.sql(&format!("CREATE TABLE {name} ({})", load.schema));
                run(&dir, load, PostgresSink::batches(&Database::new(&postgres.url()).unwrap(), name)).await;
                let rows = postgres.sql(&format!("SELECT row_to_json(t) FROM {name} t"));
                fs::write(dir.path().join(name), rows).unwrap();
            }
            "delta" => run(&dir, load, DeltaSink::batches(dir.path().join(name)).create_table_with(schema())).await,
            "iceberg" => {
                let table = IcebergTable::rest(catalog.url(), format!("shop.{name}"));
                run(&dir, load, IcebergSink::batches(table).create_table_with(schema())).await;
            }
            _ => {
                fs::create_dir(dir.path().join(name)).unwrap();
                let files =
                    ObjectStoreSink::local(dir.path().join(name), "rows".parse().unwrap(), Parquet::batches(schema()));
                run(&dir, load, files.build().unwrap()).await;
            }
        }
    }
    script(&dir, &["check", &catalog.url()]);
}

#[tokio::test]
async fn the_dead_letter_of_every_row_reads_back_without_its_file() {
    let dir = TempDir::new().unwrap();
    script(&dir, &["generate"]);
    let mut source = ParquetSource::new(dir.path().join("all"));
    source.split_records(true);
    source.seek(None).await.unwrap();
    let mut records = Vec::new();
    loop {
        match source.read(100).await.unwrap() {
            Read::Records(read) => records.extend(read),
            Read::Idle => {}
            Read::End => break,
        }
    }
    assert!(records.len() >= 8);
    fs::remove_dir_all(dir.path().join("all")).unwrap();
    for record in &records {
        let letter = ParquetSource::dead_letter(record, "rejected".to_owned());
        let parsed = source.parse_letter(&letter).await.unwrap_or_else(|error| panic!("{}: {error}", letter.content));
        for (field, (read, parsed)) in
            record.batch().schema().fields().iter().zip(record.batch().columns().iter().zip(parsed.batch().columns()))
        {
            assert_eq!(read, parsed, "{}: {field}", letter.position);
        }
    }
}
