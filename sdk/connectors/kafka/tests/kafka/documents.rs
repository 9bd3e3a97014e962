//! Debezium's types in a `serde_json::Value`. The test in `registry` runs these.

use std::fs;

use ratified::{
    JobSinkBuilder,
    job::{Command, CommandOptions, Job, SeekTarget, Source as _},
    postgres::{Database, PostgresSink},
    sinks::file::FileSink,
    testkit::MemorySink,
};
use ratified_kafka::{KafkaSink, KafkaSource, RegistrySchema, SchemaRegistry};
use ratified_servers::{Postgres, registry::Registry};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    group::{Fixture, eventually},
    registry::{framed, letters, record, register},
    source::Delivery,
};

const OBJECT: &str = r#"{"a":1}"#;
const QUOTED: &str = r#""{\"a\":1}""#;
const PLACEHOLDER: &str = "__debezium_unavailable_value";

fn document() -> Value {
    json!({"type": "string", "connect.name": "io.debezium.data.Json"})
}

fn schema() -> Value {
    record("Document", json!([{"name": "doc", "type": document()}]))
}

/// Returns the schema, for a sink.
fn produce(server: &Registry, fixture: &Fixture, documents: &[&str]) -> RegistrySchema {
    let schema = schema();
    let records: Value = documents.iter().map(|text| json!({"value": {"doc": text}})).collect();
    fixture.confluent(server, "produce", &fixture.input, json!({"value": {"schema": schema}, "records": records}));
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
    let fixture = Fixture::new(1).await;
    let rejects = tempfile::tempdir().unwrap();
    let written = produce(server, &fixture, &[OBJECT, QUOTED]);
    let brokers = fixture.cluster.connection();

    let job = Job::named(&fixture.job).source(fixture.source().until_end().avro::<Flattened>(registry)).map(|read| {
        assert_eq!(read.row.doc, json!({"a": 1}));
        read.row
    });
    let job = job.sink(KafkaSink::avro(brokers.clone(), &fixture.output, registry, written.clone()));
    job.dead_letters(FileSink::json(rejects.path())).coordinator(fixture.url()).run().await.unwrap();
    let letters = letters(rejects.path());
    assert!(letters.len() == 1 && letters[0].reason.contains("as an Option<String>"), "{letters:?}");

    // Another job of this process has no such sink.
    let sink = MemorySink::new();
    let job = Job::named("other").source(fixture.source().until_end().avro::<Value>(registry)).sink(sink.clone());
    job.coordinator(fixture.url()).run().await.unwrap();
    assert_eq!(sink.visible(), [json!({"doc": {"a": 1}}), json!({"doc": OBJECT})]);

    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, serde_json::to_string(&letters[0]).unwrap()).unwrap();
    let job = Job::named(&fixture.job).source(fixture.source().until_end().avro::<Row<String>>(registry));
    let job = job.sink(KafkaSink::avro(brokers, &fixture.output, registry, written));
    let job = job.dead_letters(FileSink::json(rejects.path())).coordinator(fixture.url());
    job.execute(Command::Redrive(file.path().to_owned()), CommandOptions::default()).await.unwrap();
    assert_eq!(
        fixture.confluent(server, "consume", &fixture.output, json!({})),
        json!([[null, {"doc": OBJECT}], [null, {"doc": QUOTED}]])
    );
}

/// Commits the start of a source as 0.3.0 did, whose positions have no `schemas`.
async fn start_as_0_3(fixture: &Fixture, client: &str, mut source: KafkaSource, split: Option<Value>) {
    source.seek(None).await.unwrap();
    let mut position = json!(source.position());
    position.as_object_mut().unwrap().remove("schemas").unwrap();
    if let Some(split) = split {
        position["origin"]["split"] = split;
    }
    let builder = JobSinkBuilder::new(MemorySink::<Value>::new(), fixture.api()).first_start(true);
    let mut sink = builder.open(client.parse().unwrap()).await.unwrap();
    sink.commit(&[&[1], position.to_string().as_bytes()].concat()).await.unwrap();
    sink.close().await.unwrap();
}

pub(crate) async fn a_job_reads_values_as_it_last_did(server: &Registry, registry: &SchemaRegistry) {
    let fixture = Fixture::new(1).await;
    let sink = MemorySink::<Value>::new();
    start_as_0_3(&fixture, &fixture.job, fixture.source(), None).await;
    let job = |option: Option<bool>| {
        let source = fixture.source().until_end().avro::<Value>(registry);
        let source = option.into_iter().fold(source, |source, option| source.values_as_written(option));
        Job::named(&fixture.job).source(source).sink(sink.clone()).coordinator(fixture.url())
    };
    let status = async || job(None).execute(Command::Status, CommandOptions::default()).await.unwrap().to_string();
    assert!(status().await.contains("values_as_written(true)"));
    for (option, as_written) in [(None, true), (None, true), (Some(false), false), (None, false), (Some(true), true)] {
        produce(server, &fixture, &[OBJECT]);
        job(option).run().await.unwrap();
        let doc = if as_written { json!(OBJECT) } else { json!({"a": 1}) };
        assert_eq!(sink.visible().last(), Some(&json!({"doc": doc})), "{option:?}");
        assert!(status().await.contains(&format!("values_as_written({as_written})")));
    }

    // Commands keep the choice too.
    job(None).execute(Command::Seek(SeekTarget::Start), CommandOptions::default()).await.unwrap();
    job(None).run().await.unwrap();
    assert_eq!(sink.visible()[5..], vec![json!({"doc": OBJECT}); 5]);
    let rejects = tempfile::tempdir().unwrap();
    produce(server, &fixture, &["[]"]);
    let source = fixture.source().until_end().avro::<Value>(registry);
    let reject = |_| Err::<Value, _>(ratified::Cause::invalid_record("rejected").into());
    let rejecting = Job::named(&fixture.job).source(source).try_map(reject).sink(sink.clone());
    rejecting.dead_letters(FileSink::json(rejects.path())).coordinator(fixture.url()).run().await.unwrap();
    job(None).execute(Command::Redrive(rejects.path().to_owned()), CommandOptions::default()).await.unwrap();
    assert_eq!(sink.visible().last(), Some(&json!({"doc": "[]"})));
}

pub(crate) async fn a_group_of_0_3_reads_an_added_partition_as_written(server: &Registry, registry: &SchemaRegistry) {
    let fixture = Fixture::new(1).await;
    let sink = MemorySink::<Value>::new();
    let first = format!("{}.{}-0", fixture.job, fixture.input);
    start_as_0_3(&fixture, &first, fixture.source(), Some(json!({"number": 0, "of": u32::MAX}))).await;
    produce(server, &fixture, &[OBJECT]);
    fixture.cluster.grow_topic(&fixture.input, 2).await;
    let id = register(server, &format!("{}-value", fixture.input), schema());
    crate::source::produce(
        &fixture.cluster,
        &fixture.input,
        1,
        Delivery::Plain,
        &[String::from_utf8(framed(id, b"\x04[]")).unwrap()],
    );
    let job = Job::named(&fixture.job).source(fixture.group().avro::<Value>(registry)).sink(sink.clone());
    let job = job.coordinator(fixture.url()).stop_on_signals(false);
    let stop = job.stop_handle();
    let running = tokio::spawn(job.run());
    eventually("both records", async || sink.visible().len() == 2 || running.is_finished()).await;
    stop.stop();
    running.await.unwrap().unwrap();
    assert!(
        sink.visible().len() == 2 && sink.visible().iter().all(|row| row["doc"].is_string()),
        "{:?}",
        sink.visible()
    );
}

pub(crate) async fn changes_with_nulls_and_placeholders_are_applied(server: &Registry, registry: &SchemaRegistry) {
    let fixture = Fixture::new(1).await;
    let postgres = Postgres::start();
    postgres.sql("CREATE TABLE t (id bigint PRIMARY KEY, status text, doc jsonb)");
    let fields = json!([{"name": "id", "type": "long"}, {"name": "status", "type": "string"},
        {"name": "doc", "type": ["null", document()]}]);
    let schema = record("Row", fields);
    let row = |id: i64, status: &str, doc: Option<&str>| json!({"id": id, "status": status, "doc": doc});
    let rows = [
        row(1, "new", Some(OBJECT)),
        row(1, "paid", Some(PLACEHOLDER)),
        row(2, "new", Some(OBJECT)),
        row(2, "paid", Some("null")),
        row(3, "new", None),
        row(3, "gone", Some("null")),
    ];
    let records: Value = rows.iter().map(|row| json!({"value": row})).collect();
    fixture.confluent(server, "produce", &fixture.input, json!({"value": {"schema": schema}, "records": records}));

    let sink = PostgresSink::table(&Database::new(&postgres.url()).unwrap(), "t").upsert(["id"]);
    let job = Job::named(&fixture.job).source(fixture.source().until_end().avro::<Value>(registry));
    job.sink(sink.delete_when(|row: &Value| row["status"] == "gone")).state_in_destination().run().await.unwrap();
    assert_eq!(postgres.sql("SELECT * FROM t ORDER BY id"), "1|paid|{\"a\": 1}\n2|paid|");

    let written = RegistrySchema::new(schema.to_string()).register(true);
    let job = Job::named("relay").source(fixture.source().until_end().avro::<Value>(registry));
    let job = job.sink(KafkaSink::avro(fixture.cluster.connection(), &fixture.output, registry, written));
    job.coordinator(fixture.url()).run().await.unwrap();
    assert_eq!(fixture.confluent(server, "consume", &fixture.output, json!({}))[1], json!([null, rows[1]]));
}
