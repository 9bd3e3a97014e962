//! The programs that `compare-kafka-load` runs.
//!
//! `kafka_load MODE BROKERS TOPIC ROWS COORDINATOR JOB [REGISTRY|DATABASE]`

use std::{
    env,
    sync::{Arc, OnceLock},
};

use ratified::{
    job::{JobSource, StopHandle},
    kafka::KafkaRecord,
    prelude::*,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const SCHEMA: &str = r#"{"type": "record", "name": "Payment", "fields": [
    {"name": "id", "type": "long"}, {"name": "account", "type": "string"}, {"name": "merchant", "type": "string"},
    {"name": "cents", "type": "long"}, {"name": "currency", "type": "string"}, {"name": "rate", "type": "double"},
    {"name": "approved", "type": "boolean"}, {"name": "note", "type": ["null", "string"]}]}"#;

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Payment {
    id: u64,
    account: String,
    merchant: String,
    cents: u64,
    currency: String,
    rate: f64,
    approved: bool,
    note: Option<String>,
}

fn payment(id: u64) -> Payment {
    let mixed = id.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20;
    Payment {
        id,
        account: format!("account-{:08}", mixed % 1_000_003),
        merchant: format!("Merchant {}", mixed % 9973),
        cents: mixed % 50_000,
        currency: if mixed.is_multiple_of(3) { "USD" } else { "EUR" }.to_owned(),
        rate: (mixed % 20_000) as f64 / 10_000.0,
        approved: !mixed.is_multiple_of(50),
        note: mixed.is_multiple_of(4).then(|| format!("invoice {mixed}")),
    }
}

/// The schema of Debezium's events for a table of payments, as Connect's JSON has it.
fn connect_schema() -> Value {
    let field = |name: &str, kind: &str| json!({"type": kind, "optional": true, "field": name});
    let named = |name: &str, kind: &str, logical: &str| json!({"type": kind, "optional": true, "name": logical, "version": 1, "parameters": {"scale": "2"}, "field": name});
    let plain =
        [("id", "int64"), ("account", "string"), ("merchant", "string"), ("cents", "int64"), ("currency", "string")];
    let mut columns = plain.map(|(name, kind)| field(name, kind)).to_vec();
    columns.extend([field("rate", "double"), field("approved", "boolean"), field("note", "string")]);
    columns.push(named("fee", "bytes", "org.apache.kafka.connect.data.Decimal"));
    columns.push(named("paid_at", "int64", "io.debezium.time.MicroTimestamp"));
    let record =
        |name: &str, fields: &[Value]| json!({"type": "struct", "fields": fields, "optional": true, "field": name});
    let texts = ["version", "connector", "name", "db", "schema", "table"].map(|name| field(name, "string"));
    let source = [&texts[..], &["ts_ms", "txId", "lsn"].map(|name| field(name, "int64"))].concat();
    let [before, after] = ["before", "after"].map(|name| record(name, &columns));
    json!({"type": "struct", "fields": [before, after, record("source", &source), field("op", "string"), field("ts_ms", "int64")]})
}

/// Writes the members in the order of the schema, as the converter does.
fn connect_message(schema: &str, id: u64) -> String {
    let row = serde_json::to_string(&payment(id)).unwrap_or_default();
    let (row, ms) = (row.trim_end_matches('}'), 1_772_366_400_000 + id);
    let source = r#""version":"3.7.1.Final","connector":"postgresql","name":"shop","db":"shop","schema":"public","table":"payments""#;
    format!(
        r#"{{"schema":{schema},"payload":{{"before":null,"after":{row},"fee":"B88=","paid_at":{ms}123}},"source":{{{source},"ts_ms":{ms},"txId":{id},"lsn":{id}}},"op":"c","ts_ms":{ms}}}}}"#
    )
}

/// Decodes every record, and writes none.
async fn read<T: Serialize + Send + Sync + 'static>(
    source: impl JobSource<Value = T>,
    name: &str,
    coordinator: &str,
) -> Result<u64, BoxError> {
    let job = Job::named(name).source(source).filter(|_| std::hint::black_box(false)).sink(FileSink::json("."));
    Ok(job.coordinator(coordinator).run().await?.records_in)
}

/// Runs a group until it has read all rows.
async fn load(group: KafkaGroup, rows: u64, [name, coordinator, url]: [&str; 3]) -> Result<u64, BoxError> {
    let (sink, stop) = (PostgresSink::table(&Database::new(url)?, "payments"), Arc::new(OnceLock::<StopHandle>::new()));
    let stopper = stop.clone();
    let job = Job::named(name).source(group.json::<Payment>()).sink(sink).coordinator(coordinator);
    let job = job.on_progress(move |progress| {
        stopper.get().filter(|_| progress.rows_in >= rows).into_iter().for_each(StopHandle::stop)
    });
    stop.get_or_init(|| job.stop_handle());
    Ok(job.run().await?.records_in)
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let args: Vec<_> = env::args().skip(1).collect();
    let [mode, brokers, topic, rows, coordinator, name, url @ ..] = &args[..] else {
        return Err("run this through compare-kafka-load".into());
    };
    let (brokers, rows) = (Brokers::new(brokers)?, rows.parse()?);
    let source = KafkaSource::new(brokers.clone(), topic, name)?.until_end();
    let count = match (mode.as_str(), url.first()) {
        ("load", Some(url)) => load(KafkaGroup::new(brokers, [topic])?, rows, [name, coordinator, url]).await?,
        ("read", Some(url)) => read::<Payment>(source.avro(&SchemaRegistry::new(url)?), name, coordinator).await?,
        ("read", None) => read::<Payment>(source.json(), name, coordinator).await?,
        ("read-value", _) => read::<Value>(source.json(), name, coordinator).await?,
        ("read-connect", _) => read::<Value>(source.connect_json(), name, coordinator).await?,
        ("fill-connect", _) => {
            let (schema, output) = (connect_schema().to_string(), Arc::<str>::from(topic.as_str()));
            let message = move |id| KafkaRecord::new(output.clone(), connect_message(&schema, id)).key(id.to_string());
            let job = Job::named(name).source(MemorySource::new(0..rows)).map(message);
            job.sink(KafkaSink::builder(brokers, [topic])).coordinator(coordinator).run().await?.records_in
        }
        (_, url) => {
            let sink = match url {
                Some(url) => KafkaSink::avro(
                    brokers,
                    topic,
                    &SchemaRegistry::new(url)?,
                    RegistrySchema::new(SCHEMA).register(true),
                ),
                None => KafkaSink::json(brokers, topic),
            };
            let job = Job::named(name).source(MemorySource::new(0..rows)).map(payment);
            job.sink(sink.key(|payment: &Payment| payment.id.to_string()))
                .coordinator(coordinator)
                .run()
                .await?
                .records_in
        }
    };
    if count == rows { Ok(()) } else { Err(format!("{count} records instead of {rows}").into()) }
}
