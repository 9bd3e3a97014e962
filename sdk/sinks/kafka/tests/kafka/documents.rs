//! Debezium's JSON documents that a `serde_json::Value` would change. The test in `registry` runs these.

use std::{env, fs, process};

use ratified::{
    job::{Command, CommandOptions, Job, Read, Source as _},
    prelude::MemorySource,
    sinks::file::FileSink,
};
use ratified_kafka::{KafkaPosition, KafkaSink, KafkaSource, RegistrySchema, SchemaRegistry};
use ratified_servers::registry::Registry;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    group::Fixture,
    registry::{letters, record},
    site::reach,
};

const OBJECT: &str = r#"{"a":1}"#;
const QUOTED: &str = r#""{\"a\":1}""#;
const SETUP: &str = "TEST_READ_DOCUMENTS";

/// Returns the schema, for a sink.
fn produce(server: &Registry, site: &Fixture, documents: &[&str]) -> RegistrySchema {
    let kind = json!({"type": "string", "connect.name": "io.debezium.data.Json"});
    let schema = record("Document", json!([{"name": "doc", "type": kind}]));
    let records: Value = documents.iter().map(|text| json!({"value": {"doc": text}})).collect();
    site.confluent(server, "produce", &site.input, json!({"value": {"schema": schema}, "records": records}));
    RegistrySchema::new(schema.to_string()).register(true)
}

/// A `Value` with the second document would be written as the first.
pub(crate) async fn a_quoted_one_is_rejected_by_the_source(server: &Registry, registry: &SchemaRegistry) {
    #[derive(Deserialize, Serialize)]
    struct Row<T> {
        doc: T,
    }
    #[derive(Deserialize, Serialize)]
    struct Flattened {
        #[serde(flatten)]
        row: Row<Value>,
    }
    let (site, rejects) = (Fixture::new(1).await, tempfile::tempdir().unwrap());
    let written = produce(server, &site, &[OBJECT, QUOTED]);
    let brokers = site.cluster.reached();

    let job = Job::named(&site.job).source(site.source().until_end().avro::<Flattened>(registry)).map(|read| {
        assert_eq!(read.row.doc, json!({"a": 1}));
        read.row
    });
    let job = job.sink(KafkaSink::avro(brokers.clone(), &site.output, registry, written.clone()));
    job.dead_letters(FileSink::json(rejects.path())).coordinator(site.url()).run().await.unwrap();
    let letters = letters(rejects.path());
    assert!(letters.len() == 1 && letters[0].reason.contains("as an Option<String>"), "{letters:?}");

    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, serde_json::to_string(&letters[0]).unwrap()).unwrap();
    let job = Job::named(&site.job).source(site.source().until_end().avro::<Row<String>>(registry));
    let job = job.sink(KafkaSink::avro(brokers, &site.output, registry, written));
    let job = job.dead_letters(FileSink::json(rejects.path())).coordinator(site.url());
    job.execute(Command::Redrive(file.path().to_owned()), CommandOptions::default()).await.unwrap();
    assert_eq!(
        site.confluent(server, "consume", &site.output, json!({})),
        json!([[null, {"doc": OBJECT}], [null, {"doc": QUOTED}]])
    );
}

/// An engine without a sink. It takes the source's position before it decodes the records, and stores both.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "the child process of another test"]
async fn engine() {
    let [brokers, topic, registry, checkpoint]: [String; 4] = serde_json::from_str(&env::var(SETUP).unwrap()).unwrap();
    let source = KafkaSource::new(reach(&brokers), &topic, &topic).unwrap().until_end();
    let mut source = source.avro::<Value>(&SchemaRegistry::new(&registry).unwrap());
    source.seek(None).await.unwrap();
    let mut records = Vec::new();
    loop {
        match source.read(100).await.unwrap() {
            Read::Records(read) => records.extend(read),
            Read::Idle => {}
            Read::End => break,
        }
    }
    let position = source.position();
    let state: Vec<_> = records.iter().map(|record| record.value().unwrap()).collect();
    fs::write(checkpoint, json!([position, state]).to_string()).unwrap();
}

pub(crate) async fn a_quoted_one_from_an_earlier_process_stops_the_sink(server: &Registry, registry: &SchemaRegistry) {
    let (site, dir) = (Fixture::new(1).await, tempfile::tempdir().unwrap());
    // With other schemas, the source defers decoding after the first records.
    let written = produce(server, &site, &[OBJECT, OBJECT, OBJECT, QUOTED]);
    let (checkpoint, rejects) = (dir.path().join("checkpoint"), dir.path().join("rejects"));
    let setup = json!([site.cluster.brokers, site.input, server.url(), checkpoint]).to_string();
    let mut child = process::Command::new(env::current_exe().unwrap());
    assert!(child.args(["documents::engine", "--exact", "--ignored"]).env(SETUP, setup).status().unwrap().success());

    let (position, state): (KafkaPosition, Vec<Value>) =
        serde_json::from_slice(&fs::read(checkpoint).unwrap()).unwrap();
    site.source().avro::<Value>(registry).seek(Some(&position)).await.unwrap();
    let job = Job::named(&site.job).source(MemorySource::new(state));
    let job = job.sink(KafkaSink::avro(site.cluster.reached(), &site.output, registry, written));
    let error = job.dead_letters(FileSink::json(&rejects)).coordinator(site.url()).run().await.unwrap_err();
    assert!(error.to_string().contains("migrate it") && letters(&rejects).is_empty(), "{error}");
}
