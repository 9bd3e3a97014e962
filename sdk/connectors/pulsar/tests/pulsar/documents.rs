//! Debezium's JSON documents that a `serde_json::Value` would change.

use ratified::{prelude::*, pulsar::PulsarSchema};
use serde::Serialize;
use serde_json::{Value, json};
use tempfile::tempdir;

use crate::{
    Broker, connect, lines,
    schemas::{decoded, enforced, produce},
};

const OBJECT: &str = r#"{"a":1}"#;
const QUOTED: &str = r#""{\"a\":1}""#;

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

#[tokio::test(flavor = "multi_thread")]
async fn a_relay_rejects_a_quoted_document_at_its_source() {
    let broker = Broker::shared();
    let dir = tempdir().unwrap();
    let [from, to] = topics(&broker);
    let rejects = dir.path().join("rejects");
    let job = Job::named("relay").source(PulsarSource::<Value>::typed(&connect(&broker), &from).unwrap().until_end());
    let job = job.sink(sink(&broker, &to)).dead_letters(FileSink::json(&rejects));
    job.state_dir(dir.path().join("state")).run().await.unwrap();
    assert_eq!(decoded(&broker, &to), json!([[null, {"doc": OBJECT}, 0]]));
    let letters = lines(&rejects);
    assert!(letters.len() == 1 && letters[0]["reason"].to_string().contains("as an Option<String>"), "{letters:?}");

    // Another job of this process has no such sink.
    let job = Job::named("other").source(PulsarSource::<Value>::typed(&connect(&broker), &from).unwrap().until_end());
    job.sink(FileSink::json(dir.path().join("out"))).state_dir(dir.path().join("other")).run().await.unwrap();
    assert_eq!(lines(&dir.path().join("out")), [json!({"doc": {"a": 1}}), json!({"doc": OBJECT})]);
}
