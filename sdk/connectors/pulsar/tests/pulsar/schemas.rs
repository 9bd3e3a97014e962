//! Topics that enforce a schema, written and read by Apache's client.

use std::path::Path;

use ratified::{prelude::*, pulsar::PulsarSchema};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tempfile::tempdir;

use crate::{Broker, connect, lines, write};

#[derive(Debug, Clone, Deserialize, Serialize)]
struct Order {
    id: i64,
    buyer: String,
    paid_at: i64,
    currency: String,
}

fn order(id: i64) -> Order {
    Order { id, buyer: "Zoë".to_owned(), paid_at: 1_700_000_000_000, currency: "EUR".to_owned() }
}

/// The second version renames a field, adds one, and changes the unit of a time.
fn schema(kind: &str, version: u8) -> Value {
    let time = |unit| json!({"name": "paid_at", "type": {"type": "long", "logicalType": format!("timestamp-{unit}")}});
    let id = json!({"name": "id", "type": "long"});
    let fields = match version {
        1 => json!([id, {"name": "customer", "type": "string"}, time("micros")]),
        _ => json!([
            {"name": "currency", "type": "string", "default": "EUR"},
            id,
            {"name": "buyer", "type": "string", "aliases": ["customer"]},
            time("millis"),
        ]),
    };
    json!({"type": kind, "definition": {"type": "record", "name": "Order", "fields": fields}})
}

/// Topics in a namespace that rejects producers without a schema.
pub(crate) fn enforced<const N: usize>(broker: &Broker) -> [String; N] {
    let namespace = broker.create_namespace();
    broker.admin("POST", &format!("v2/namespaces/{namespace}/schemaValidationEnforced"), "true");
    broker.admin("PUT", &format!("v2/namespaces/{namespace}/schemaCompatibilityStrategy"), r#""BACKWARD""#);
    std::array::from_fn(|index| {
        let topic = format!("{namespace}/t{index}");
        broker.create_named_topic(&topic, 0);
        broker.topic_admin("PUT", &topic, "/subscription/keep", "");
        topic
    })
}

pub(crate) fn produce(broker: &Broker, topic: &str, schema: Value, messages: Value) {
    broker.call(&json!({"command": "produce", "topic": topic, "schema": schema, "messages": messages}));
}

/// Each message's key, decoded value and delivery time.
pub(crate) fn decoded(broker: &Broker, topic: &str) -> Value {
    let messages = broker.call(&json!({"command": "read", "topic": topic, "decode": true}));
    let parse = |value: &Value| value.as_str().map(|text| serde_json::from_str(text).unwrap_or_else(|_| json!(text)));
    messages
        .as_array()
        .unwrap()
        .iter()
        .map(|one| json!([one["key"], parse(&one["value"]), one["deliver_at"]]))
        .collect()
}

async fn read<T>(broker: &Broker, topic: &str, dir: &Path) -> Result<Value, String>
where
    T: serde::de::DeserializeOwned + Serialize + Send + Sync + 'static,
{
    let job = Job::named("reader").source(PulsarSource::<T>::typed(&connect(broker), topic).unwrap().until_end());
    let job = job.sink(FileSink::json(dir.join("out"))).state_dir(dir.join("reader"));
    job.run().await.map(|_| lines(&dir.join("out")).into()).map_err(|error| error.to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn avro_versions_are_resolved_and_copied_with_tombstones_and_delays() {
    let broker = Broker::shared();
    let dir = tempdir().unwrap();
    let [from, raw, typed] = enforced(&broker);
    let pulsar = connect(&broker);
    let old = json!({"id": 500, "customer": "Zoë", "paid_at": 1_700_000_000_000_000_i64});
    produce(&broker, &from, schema("AVRO", 1), json!([{"key": "a", "value": old.to_string()}]));
    let delayed = json!({"key": "b", "value": json!(order(2)).to_string(), "deliver_at": 4_000_000_000_000_u64});
    produce(&broker, &from, schema("AVRO", 2), json!([delayed, {"key": "a"}]));
    assert_eq!(read::<Option<Order>>(&broker, &from, dir.path()).await, Ok(json!([order(500), order(2), null])));

    let job = Job::named("raw").source(PulsarSource::raw(&pulsar, &from).unwrap().until_end());
    job.sink(PulsarSink::raw(&pulsar, &raw).unwrap()).state_dir(dir.path().join("raw")).run().await.unwrap();
    assert_eq!(decoded(&broker, &raw), decoded(&broker, &from));

    let source = PulsarSource::<PulsarEvent<Option<Order>>>::typed_with_metadata(&pulsar, &from).unwrap().until_end();
    let newest = PulsarSchema::avro(&schema("AVRO", 2)["definition"].to_string()).unwrap();
    let sink = PulsarSink::<PulsarEvent<Option<Order>>>::typed(&pulsar, &typed).unwrap();
    let job = Job::named("typed").source(source).sink(sink.schema(newest).metadata(|event| &event.message));
    job.state_dir(dir.path().join("typed")).run().await.unwrap();
    let expected = json!([["a", order(500), 0], ["b", order(2), 4_000_000_000_000_u64], ["a", null, 0]]);
    assert_eq!(decoded(&broker, &typed), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_reader_schema_stays_across_restarts() {
    let broker = Broker::shared();
    let dir = tempdir().unwrap();
    let [topic] = enforced(&broker);
    #[derive(Deserialize, Serialize)]
    struct Old {
        customer: Option<String>,
        paid_at: i64,
    }
    let old = json!({"id": 1, "customer": "Zoë", "paid_at": 1_700_000_000_000_000_i64});
    produce(&broker, &topic, schema("AVRO", 1), json!([{"value": old.to_string()}]));
    let first = read::<Old>(&broker, &topic, dir.path()).await.unwrap()[0].take();
    produce(&broker, &topic, schema("AVRO", 2), json!([{"value": json!(order(2)).to_string()}]));
    assert_eq!(read::<Old>(&broker, &topic, dir.path()).await, Ok(json!([first, first])));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sink_follows_the_schema_of_its_topic_and_other_types_are_rejected_by_name() {
    let broker = Broker::shared();
    let [avro, json, text, numbers] = enforced(&broker);
    let pulsar = connect(&broker);
    for (topic, kind) in [(&avro, "AVRO"), (&json, "JSON")] {
        let dir = tempdir().unwrap();
        produce(&broker, topic, schema(kind, 2), json!([{"value": json!(order(1)).to_string()}]));
        let mut unfit = json!(order(3));
        unfit["buyer"] = Value::Null;
        write(vec![json!(order(2)), unfit], PulsarSink::json(&pulsar, topic).unwrap(), dir.path()).run().await.unwrap();
        assert_eq!(decoded(&broker, topic), json!([[null, order(1), 0], [null, order(2), 0]]));
        assert!(lines(&dir.path().join("rejects"))[0]["reason"].to_string().contains("buyer"));
        assert_eq!(read::<Order>(&broker, topic, dir.path()).await, Ok(json!([order(1), order(2)])));
    }
    let dir = tempdir().unwrap();
    produce(&broker, &text, json!({"type": "STRING"}), json!([{"value": "né"}]));
    write(vec!["a \"b\""], PulsarSink::typed(&pulsar, &text).unwrap(), dir.path()).run().await.unwrap();
    assert_eq!(broker.values(&text), ["né", "a \"b\""]);
    assert_eq!(read::<String>(&broker, &text, dir.path()).await, Ok(json!(["né", "a \"b\""])));

    let dir = tempdir().unwrap();
    produce(&broker, &numbers, json!({"type": "INT32"}), json!([{"value": "1234"}]));
    let written = write(vec![1], PulsarSink::json(&pulsar, &numbers).unwrap(), dir.path()).run().await;
    for error in [written.unwrap_err().to_string(), read::<i32>(&broker, &numbers, dir.path()).await.unwrap_err()] {
        assert!(error.contains("Int32"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_derived_schema_rejects_other_records_only_where_it_is_enforced() {
    let broker = Broker::shared();
    let [strict] = enforced(&broker);
    for (topic, count) in [(strict, 1), (broker.create_topic(0), 2)] {
        let dir = tempdir().unwrap();
        let pulsar = connect(&broker);
        write(vec![order(1)], PulsarSink::json(&pulsar, &topic).unwrap(), dir.path()).run().await.unwrap();
        assert_eq!(decoded(&broker, &topic), json!([[null, order(1), 0]]));
        let changed = vec![json!(order(1)), json!({"id": "x"})];
        let result = write(changed, PulsarSink::json(&pulsar, &topic).unwrap(), dir.path()).run().await;
        assert_eq!(result.is_err_and(|error| error.to_string().contains("PulsarSink::schema")), count == 1);
        assert_eq!(broker.count(&topic), count);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_later_record_of_a_batch_is_not_written_under_a_derived_schema_that_it_does_not_fit() {
    #[derive(Debug, Clone, Serialize)]
    enum Status {
        New,
        Moved(u8),
    }
    #[derive(Debug, Clone, Serialize)]
    struct Parcel {
        status: Status,
    }
    let broker = Broker::shared();
    let [topic] = enforced(&broker);
    let dir = tempdir().unwrap();
    let pulsar = connect(&broker);
    let mut parcels = vec![Parcel { status: Status::New }];
    write(parcels.clone(), PulsarSink::json(&pulsar, &topic).unwrap(), dir.path()).run().await.unwrap();
    parcels.extend([Status::New, Status::New, Status::New, Status::Moved(1)].map(|status| Parcel { status }));
    let result = write(parcels, PulsarSink::json(&pulsar, &topic).unwrap(), dir.path()).run().await;
    assert!(result.unwrap_err().to_string().contains("PulsarSink::schema"));
    assert_eq!(broker.count(&topic), 1);
}
