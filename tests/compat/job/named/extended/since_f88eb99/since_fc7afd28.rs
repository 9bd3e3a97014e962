//! The jobs that store the formats which release fc7afd28 added.
//!
//! Only a job's first start makes its choices, so a resumed job depends on the recorded ones.

mod since_38e495b8;

use ratified::{job::StateDirectory, prelude::*};
use ratified_kafka::SchemaRegistry;
use serde_json::Value;

use super::{LARGE, Versioned, fill_avro};
use crate::{
    bucket, files, is_first_start, name,
    named::{Quake, finish, iceberg_table, lines, numbered, rows_of},
    release::{Staging, brokers},
    rows, s3_store, variable,
};

pub(super) async fn run(case: &str) {
    match case {
        "array" => finish(rows_of(JsonLinesSource::<Value>::new("../array.json"), line).sink(files())).await,
        "arrays" => {
            let source = DirectorySource::new(JsonLinesSource::<Value>::new("../arrays"));
            finish(rows_of(source, line).sink(files())).await;
        }
        "bucket" => {
            let source = DirectorySource::new(LineSource::new("s3://lake/inbox").skip_blank_lines(true));
            finish(rows_of(source.store(s3_store().build().unwrap()), String::clone).sink(bucket())).await;
        }
        // The store is outside the job's directory, which the scenario restores to the first commit.
        "earlier-state" => {
            let job = numbered(lines(), LARGE).sink(files());
            finish(job.state_store(StateDirectory::new("../snapshots")).durable_dir("../snapshots")).await;
        }
        "iceberg-state" => {
            let sink = IcebergSink::records(iceberg_table()).create_table();
            finish(numbered(lines(), LARGE).map(Quake::new).sink(sink)).await;
        }
        "remembered-deletes" => delete_and_upsert(true).await,
        "forgotten-deletes" => delete_and_upsert(false).await,
        "fill-documents" => fill_avro(b"\x02\x04{}").await,
        "as-written" => read_as_written().await,
        other => since_38e495b8::run(other).await,
    }
}

fn line(record: &Value) -> String {
    record["line"].as_str().unwrap().to_owned()
}

/// A new job would parse the document.
async fn read_as_written() {
    let registry = SchemaRegistry::new(&variable("REGISTRY")).unwrap();
    let mut source = KafkaSource::new(brokers(), "avro", &name()).unwrap().until_end().avro::<Value>(&registry);
    if is_first_start() {
        source = source.values_as_written(true);
    }
    let row = |record: &Value| {
        assert_eq!(record["document"], "{}");
        line(record)
    };
    finish(rows_of(source, row).sink(files())).await;
}

/// Deletes a key at the first row. The last rows have older upserts of that key, which a remembered delete drops.
async fn delete_and_upsert(remembers: bool) {
    const DELETE: i32 = 2;
    let rows = rows();
    let changes = move |line: String| {
        let change = |key: &str, version| Versioned { line: format!("{}|{key}", name()), version };
        let mut changes = vec![change(&line, 1)];
        if rows.first() == Some(&line) {
            changes.push(change("deleted", DELETE));
        } else if rows.iter().rev().take(2).any(|row| *row == line) {
            changes.push(change("deleted", 1));
        }
        changes
    };
    let database = Database::new(&variable("SERVER")).unwrap();
    let sink = PostgresSink::table(&database, "versioned").upsert(["line"]).version_column("version");
    let mut sink = sink.delete_when(|row: &Versioned| row.version == DELETE).keep_deleted_for(std::time::Duration::MAX);
    if is_first_start() {
        sink = sink.remember_deletes(remembers);
    }
    // A direct commit would tie the job to its cluster, and the fixture is a dump.
    finish(lines().flat_map(changes).sink(sink.staging(Staging::Prepared).build().unwrap())).await;
}
