//! Debezium's JSON documents that a `serde_json::Value` would change.

use std::{env, fs, path::Path, process::Command};

use ratified::{
    job::{Read, Source as _, State},
    prelude::*,
    pulsar::{PulsarPosition, PulsarSchema},
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tempfile::{TempDir, tempdir};

use crate::{
    Broker, connect, lines,
    schemas::{decoded, enforced, produce},
    write,
};

const OBJECT: &str = r#"{"a":1}"#;
const QUOTED: &str = r#""{\"a\":1}""#;
const SETUP: &str = "TEST_KEEP_DOCUMENTS";

fn definition() -> Value {
    let field = json!({"name": "doc", "type": {"type": "string", "connect.name": "io.debezium.data.Json"}});
    json!({"type": "record", "name": "Row", "fields": [field]})
}

/// An input with both documents, and an empty output.
fn topics(broker: &Broker) -> [String; 2] {
    let [from, to] = enforced(broker);
    let messages = [OBJECT, QUOTED].map(|text| json!({"value": json!({"doc": text}).to_string()}));
    produce(broker, &from, json!({"type": "AVRO", "definition": definition()}), json!(messages));
    [from, to]
}

fn sink<T: Serialize + Send + Sync + 'static>(broker: &Broker, topic: &str) -> PulsarSink<T> {
    PulsarSink::typed(&connect(broker), topic).unwrap().schema(PulsarSchema::avro(&definition().to_string()).unwrap())
}

/// It has no sink with a `Json` field. It stores the source's position, and keeps the rows in the state of a job whose own
/// source is not Avro.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "the child process of other tests"]
async fn earlier_program() {
    let [url, admin_url, topic, dir]: [String; 4] = serde_json::from_str(&env::var(SETUP).unwrap()).unwrap();
    let source = PulsarSource::<Value>::typed(&Pulsar::new(&url, &admin_url).unwrap(), &topic).unwrap();
    let (mut source, mut rows, dir) = (source.subscription("engine"), Vec::new(), Path::new(&dir));
    source.seek(None).await.unwrap();
    while rows.len() < 2 {
        if let Read::Records(records) = source.read(2).await.unwrap() {
            rows.extend(records.iter().map(|record| record.value().unwrap().clone()));
        }
    }
    fs::write(dir.join("checkpoint"), json!([source.position(), rows]).to_string()).unwrap();
    let job = Job::named("documents").source(MemorySource::new(rows));
    let job = job.stateful(State::version(1), |kept: &mut Vec<Value>, row, _: &mut Vec<Value>| {
        kept.push(row);
        Ok(())
    });
    job.sink(FileSink::json(dir.join("out"))).state_dir(dir.join("state")).run().await.unwrap();
}

fn run_earlier_program(broker: &Broker, topic: &str) -> TempDir {
    let (dir, mut child) = (tempdir().unwrap(), Command::new(env::current_exe().unwrap()));
    child.env(SETUP, json!([broker.url(), broker.admin_url(), topic, dir.path()]).to_string());
    assert!(child.args(["documents::earlier_program", "--exact", "--ignored"]).status().unwrap().success());
    dir
}

#[tokio::test(flavor = "multi_thread")]
async fn a_relay_rejects_a_quoted_document_at_its_source() {
    let (broker, dir) = (Broker::shared(), tempdir().unwrap());
    let ([from, to], rejects) = (topics(&broker), dir.path().join("rejects"));
    let job = Job::named("relay").source(PulsarSource::<Value>::typed(&connect(&broker), &from).unwrap().until_end());
    let job = job.sink(sink(&broker, &to)).dead_letters(FileSink::json(&rejects));
    job.state_dir(dir.path().join("state")).run().await.unwrap();
    assert_eq!(decoded(&broker, &to), json!([[null, {"doc": OBJECT}, 0]]));
    let letters = lines(&rejects);
    assert!(letters.len() == 1 && letters[0]["reason"].to_string().contains("as an Option<String>"), "{letters:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quoted_document_in_restored_state_stops_the_job_and_the_remedy_is_exact() {
    #[derive(Debug, Clone, Serialize, Deserialize)]
    struct Row {
        doc: Option<String>,
    }
    fn flush<T>(kept: &mut Vec<T>, _: Value, emit: &mut Vec<T>) -> Result<(), BoxError> {
        emit.append(kept);
        Ok(())
    }
    let broker = Broker::shared();
    let [from, to] = topics(&broker);
    let dir = run_earlier_program(&broker, &from);
    let (rejects, state) = (dir.path().join("rejects"), dir.path().join("state"));
    let input = || Job::named("documents").source(MemorySource::new(vec![Value::Null; 3]));
    let job = input().stateful(State::version(1), flush::<Value>).sink(sink(&broker, &to));
    let error = job.dead_letters(FileSink::json(&rejects)).state_dir(&state).run().await.unwrap_err();
    assert!(error.to_string().contains("migrate it") && lines(&rejects).is_empty(), "{error}");

    let as_text = |kept: Vec<Value>| kept.iter().map(|row| Row { doc: Some(row["doc"].to_string()) }).collect();
    let job = input().stateful(State::version(2).migrate(1, as_text), flush::<Row>).sink(sink(&broker, &to));
    job.dead_letters(FileSink::json(&rejects)).state_dir(&state).run().await.unwrap();
    assert_eq!(decoded(&broker, &to), json!([[null, {"doc": OBJECT}, 0], [null, {"doc": QUOTED}, 0]]));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_position_protects_a_quoted_document_in_the_state_of_an_engine() {
    let broker = Broker::shared();
    let [from, to] = topics(&broker);
    let checkpoint = fs::read(run_earlier_program(&broker, &from).path().join("checkpoint")).unwrap();
    let (position, rows): (PulsarPosition, Vec<Value>) = serde_json::from_slice(&checkpoint).unwrap();
    let source = PulsarSource::<Value>::typed(&connect(&broker), &from).unwrap();
    source.subscription("engine").seek(Some(&position)).await.unwrap();
    let error = write(rows, sink(&broker, &to), tempdir().unwrap().path()).run().await.unwrap_err();
    assert!(error.to_string().contains("migrate it"), "{error}");
}
