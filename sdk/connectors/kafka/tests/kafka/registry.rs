//! Avro and framed JSON with a real registry. Confluent's client produces the input and reads the output.

use std::{fs, path::Path, time::Duration};

use chrono::{DateTime, Utc};
use ratified::{
    client::Tls,
    job::{Command, DeadLetter, Job, JobSource},
    sinks::file::FileSink,
};
use ratified_kafka::{KafkaEvent, KafkaSink, RegistrySchema, SchemaRegistry};
use ratified_servers::registry::{Gateway, Registry};
use rdkafka::{
    ClientConfig,
    producer::{BaseProducer, BaseRecord, Producer as _},
};
use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    commands::{Numbers, Running, apply, stop_of},
    documents,
    group::Fixture,
    harness::TIMEOUT,
};

#[derive(Debug, Deserialize, Serialize)]
struct Order {
    id: i32,
    total: Decimal,
    at: DateTime<Utc>,
    address: Address,
    note: Option<String>,
}

#[derive(Debug, Deserialize, Serialize)]
struct Address {
    city: String,
}

#[derive(Deserialize)]
pub(crate) struct Number {
    pub(crate) n: u64,
}

pub(crate) fn record(name: &str, fields: Value) -> Value {
    json!({"type": "record", "name": name, "namespace": "shop", "fields": fields})
}

fn order_schema(extra: &[Value]) -> Value {
    let fields = [
        json!({"name": "id", "type": "long"}),
        json!({"name": "total", "type": {"type": "bytes", "logicalType": "decimal", "precision": 20, "scale": 2}}),
        json!({"name": "at", "type": {"type": "long", "logicalType": "timestamp-micros"}}),
        json!({"name": "address", "type": "shop.Address"}),
    ];
    record("Purchase", [&fields[..], extra].concat().into())
}

pub(crate) fn secured(url: &str, ca_file: &Path) -> SchemaRegistry {
    SchemaRegistry::new(url).unwrap().tls(Tls::default().only_ca(ca_file))
}

pub(crate) fn register(server: &Registry, subject: &str, schema: Value) -> u32 {
    server.confluent("register", &json!({"subject": subject, "schema": schema})).as_u64().unwrap() as u32
}

pub(crate) fn framed(id: u32, payload: &[u8]) -> Vec<u8> {
    [&[0][..], &id.to_be_bytes(), payload].concat()
}

impl Fixture {
    fn put_bytes(&self, key: &[u8], values: &[Vec<u8>]) {
        let producer: BaseProducer =
            ClientConfig::new().set("bootstrap.servers", &self.cluster.brokers).create().unwrap();
        for value in values {
            producer.send(BaseRecord::to(&self.input).partition(0).key(key).payload(value)).unwrap();
        }
        producer.flush(TIMEOUT).unwrap();
    }

    pub(crate) fn confluent(&self, server: &Registry, action: &str, topic: &str, mut request: Value) -> Value {
        request["brokers"] = json!(self.cluster.brokers);
        request["topic"] = json!(topic);
        server.confluent(action, &request)
    }

    fn numbers(&self, source: impl JobSource<Value = Number>) -> Numbers<impl JobSource> {
        let job = Job::named(&self.job).source(source).map(|number| number.n).sink(self.sink()).coordinator(self.url());
        job.checkpoint_interval(Duration::from_secs(3600)).stop_on_signals(false)
    }
}

pub(crate) fn letters(dir: &Path) -> Vec<DeadLetter> {
    let files =
        fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path()).filter(|path| path.is_file());
    let text: String = files.map(|path| fs::read_to_string(path).unwrap()).collect();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

async fn orders_pass_through_two_schema_versions(server: &Registry, registry: &SchemaRegistry) {
    let fixture = Fixture::new(1).await;
    let rejects = tempfile::tempdir().unwrap();
    let address = register(server, "address", record("Address", json!([{"name": "city", "type": "string"}])));
    let note = json!({"name": "note", "type": ["null", "string"], "default": null});
    let order = |id: i64| {
        let total = json!({"$decimal": "-123456789012345678.90"});
        let at = json!({"$time": "2024-01-31T10:00:00.000001+00:00"});
        json!({"key": id, "value": {"id": id, "total": total, "at": at, "address": {"city": "東京"}, "note": "n"}})
    };
    let tombstone = json!({"key": 3, "value": null, "headers": {"source": "shop"}});
    let newer = [note.clone(), json!({"name": "unused", "type": {"type": "array", "items": "double"}, "default": []})];
    for (extra, records) in [(&[][..], json!([order(1), order(1 << 40)])), (&newer, json!([order(2), tombstone]))] {
        let value = json!({"schema": order_schema(extra), "references": [["shop.Address", "address"]]});
        fixture.confluent(
            server,
            "produce",
            &fixture.input,
            json!({"key": {"schema": {"type": "long"}}, "value": value, "records": records}),
        );
    }
    let long = register(server, "long", json!("long"));
    fixture.put_bytes(&framed(long, b"\x08"), &[b"{}".to_vec(), framed(address, b"\x0aab")]);

    let schema = RegistrySchema::new(order_schema(&[note]).to_string()).reference("shop.Address", "address", 1);
    let sink = KafkaSink::avro(fixture.cluster.connection(), &fixture.output, registry, schema.register(true))
        .avro_key(registry, RegistrySchema::latest().subject("long"), |order: &Option<Order>| {
            order.as_ref().map_or(3, |order| order.id)
        });
    let source = fixture.source().until_end().avro::<Option<Order>>(registry).with_metadata().avro_key::<i64>(registry);
    let check = |event: KafkaEvent<Option<Order>, i64>| {
        assert_eq!((event.key, event.headers.len()), event.value.as_ref().map_or((3, 1), |order| (order.id.into(), 0)));
        assert!(event.timestamp_ms.is_some() && event.offset == if event.key == 1 { 0 } else { event.key });
        event.value
    };
    let job =
        Job::named(&fixture.job).source(source).map(check).sink(sink).dead_letters(FileSink::json(rejects.path()));
    job.coordinator(fixture.url()).run().await.unwrap();

    let written = |id: u8, note: Value| {
        let at = "2024-01-31 10:00:00.000001+00:00";
        json!([id, {"id": id, "total": "-123456789012345678.90", "at": at, "address": {"city": "東京"}, "note": note}])
    };
    let expected = json!([written(1, json!(null)), written(2, json!("n")), [3, null]]);
    assert_eq!(fixture.confluent(server, "consume", &fixture.output, json!({})), expected);
    let reasons: Vec<_> = letters(rejects.path()).into_iter().map(|letter| letter.reason).collect();
    let is_found = |(reason, why): (&String, &str)| reason.contains(why);
    assert!(
        reasons.len() == 3 && reasons.iter().zip(["expected i32", "zero byte", "truncated"]).all(is_found),
        "{reasons:?}"
    );
}

async fn json_has_the_same_framing(server: &Registry, registry: &SchemaRegistry) {
    let fixture = Fixture::new(1).await;
    let schema = json!({"title": "Number", "type": "object", "properties": {"n": {"type": "integer"}}});
    let request = json!({"value": {"type": "JSON", "schema": schema}, "records": [{"value": {"n": 7}}]});
    fixture.confluent(server, "produce", &fixture.input, request);
    let error = stop_of(fixture.numbers(fixture.source().until_end().json())).await;
    assert!(error.contains("framing of a Schema Registry"), "{error}");
    let error = stop_of(fixture.numbers(fixture.source().until_end().avro(registry))).await;
    assert!(error.contains("its language is \"JSON\""), "{error}");

    let schema = RegistrySchema::new(schema.to_string()).register(true);
    let sink = KafkaSink::registry_json(fixture.cluster.connection(), &fixture.output, registry, schema);
    let job = Job::named(&fixture.job).source(fixture.source().until_end().registry_json::<Value>(registry)).sink(sink);
    job.coordinator(fixture.url()).run().await.unwrap();
    assert_eq!(
        fixture.confluent(server, "consume", &fixture.output, json!({"type": "JSON"})),
        json!([[null, {"n": 7}]])
    );
}

async fn a_bad_registry_or_schema_causes_no_dead_letter(server: &Registry, gateway: &Gateway) {
    let fixture = Fixture::new(1).await;
    let rejects = tempfile::tempdir().unwrap();
    let version =
        |name: &str, field: &str| register(server, name, record(name, json!([{"name": field, "type": "long"}])));
    let first = version("First", "n");
    let second = version("Second", "n");
    let unfit = version("Unfit", "m");
    let connect = || secured(&gateway.url(), &gateway.ca_file());
    let job = |registry: &SchemaRegistry| {
        fixture.numbers(fixture.source().until_end().avro(registry)).dead_letters(FileSink::json(rejects.path()))
    };
    fixture.put_bytes(b"k", &[framed(first, b"\0")]);
    for (registry, why) in [
        (connect().basic_auth("user", "wrong"), "401"),
        (SchemaRegistry::new(&gateway.url()).unwrap().bearer_token("token"), "SchemaRegistry::tls"),
        (SchemaRegistry::new(&format!("{}/typo", server.url())).unwrap(), "check the URL"),
    ] {
        let error = stop_of(job(&registry)).await;
        assert!(error.contains(why) && !error.contains("wrong"), "{error}");
    }
    let registry = connect().bearer_token("token");
    job(&registry).run().await.unwrap();

    fixture.put_bytes(b"k", &[framed(first, b"\x02"), framed(second, b"\x04"), framed(second, b"\x04\0")]);
    gateway.fail_with(Some(403));
    assert!(stop_of(job(&registry)).await.contains("403"));
    gateway.fail_with(Some(503));
    let running = Running::start(job(&registry));
    for status in [503, 429, 0] {
        gateway.fail_with(Some(status));
        let rejected = gateway.refused();
        running.until("retries", || gateway.refused() > rejected + 1).await;
    }
    assert_eq!((fixture.sorted_output(), letters(rejects.path()).len()), (vec![0, 1], 0));
    gateway.fail_with(None);
    running.end().await;

    fixture.put_bytes(
        b"k",
        &[framed(first, b"\x06"), framed(unfit, b"\x08"), framed(4040, b"\x0a"), framed(first, b"\x0c")],
    );
    let mut lenient = registry.clone();
    for (id, why) in [(unfit, "has no field \"n\""), (4040, "does not know")] {
        let error = stop_of(job(&lenient)).await;
        assert!(error.contains(why) && error.contains("dead_letter_schema") && error.contains("`skip`"), "{error}");
        assert_eq!(fixture.sorted_output(), [0, 1, 2, 3]);
        lenient = lenient.dead_letter_schema(id);
    }
    job(&lenient).run().await.unwrap();
    let mut letters = letters(rejects.path());
    letters.sort_by(|a, b| a.position.cmp(&b.position));
    assert!(letters.len() == 3 && letters[0].reason.contains("1 bytes follow"), "{letters:?}");

    fixture.put_bytes(b"k", &[framed(unfit, b"\x08"), framed(5050, b"\x0a")]);
    for _ in 0..2 {
        assert!(stop_of(job(&registry)).await.contains("`skip`"));
        crate::commands::apply(job(&registry), Command::Skip).await;
    }
    assert_eq!((job(&registry).run().await.unwrap().records_in, self::letters(rejects.path()).len()), (0, 5));

    let file = tempfile::NamedTempFile::new().unwrap();
    letters[1].content = DeadLetter::new("", framed(second, b"\x08"), "").content;
    fs::write(&file, serde_json::to_string(&letters[1]).unwrap()).unwrap();
    apply(job(&registry), Command::Redrive(file.path().to_owned())).await;
    assert_eq!(fixture.sorted_output(), [0, 1, 2, 3, 4, 6]);
}

async fn a_sink_stops_before_it_writes_with_the_wrong_schema(server: &Registry, registry: &SchemaRegistry) {
    let fixture = Fixture::new(1).await;
    fixture.put(0, 0..1);
    let schema = |field: &str| record("Strict", json!([{"name": field, "type": "long"}]));
    let subject = format!("{}-value", fixture.output);
    server.confluent("register", &json!({"subject": subject, "schema": schema("a"), "compatibility": "BACKWARD"}));
    for (schema, why) in [
        (RegistrySchema::new(schema("b").to_string()), "register(true)"),
        (RegistrySchema::new(schema("b").to_string()).register(true), "409"),
        (RegistrySchema::new("{\"type\": \"lnog\"}").register(true), "\"lnog\" is not defined"),
        (RegistrySchema::latest().subject("no/such?subject"), "has no subject"),
        (RegistrySchema::latest(), "does not fit u64"),
    ] {
        let sink = KafkaSink::avro(fixture.cluster.connection(), &fixture.output, registry, schema);
        let job = Job::named(&fixture.job).source(fixture.source().until_end().json::<u64>()).sink(sink);
        let error = job.coordinator(fixture.url()).run().await.unwrap_err().to_string();
        assert!(error.contains(why), "{error}");
    }
    assert!(fixture.cluster.visible(&fixture.output).is_empty());
}

async fn the_reader_schema_stays_across_restarts(server: &Registry, registry: &SchemaRegistry) {
    let fixture = Fixture::new(1).await;
    let version = |name: &str, unit: &str| {
        let time = json!({"type": "long", "logicalType": format!("timestamp-{unit}")});
        let fields = json!([{"name": name, "aliases": ["n"], "type": time}]);
        register(server, &format!("{}-value", fixture.input), record("Tick", fields))
    };
    let first = version("n", "micros");
    fixture.put_bytes(b"k", &[framed(first, b"\x02")]);
    fixture.numbers(fixture.source().until_end().avro(registry)).run().await.unwrap();
    fixture.put_bytes(b"k", &[framed(version("renamed", "millis"), b"\x04"), framed(first, b"\x06")]);
    // The first URL is the closed port of a server that was just stopped.
    let closed = server.gateway().url();
    let listed = SchemaRegistry::new(&format!("{closed},{}", server.url())).unwrap().header("x-team", "a").unwrap();
    fixture.numbers(fixture.source().until_end().avro(&listed)).run().await.unwrap();
    assert_eq!(fixture.sorted_output(), [1, 3, 2000]);
}

async fn a_group_keeps_its_reader_schema(server: &Registry, registry: &SchemaRegistry) {
    let fixture = Fixture::new(2).await;
    let schema = |unit: &str| {
        let time = json!({"type": "long", "logicalType": format!("timestamp-{unit}")});
        record("Shared", json!([{"name": "n", "type": time}]))
    };
    for (unit, zigzag) in [("micros", 2), ("millis", 4)] {
        let id = register(server, &format!("{}-value", fixture.input), schema(unit));
        fixture.put_bytes(b"k", &[framed(id, &[zigzag])]);
        let count = fixture.sorted_output().len();
        let running = Running::start(fixture.numbers(fixture.group().avro(registry)).checkpoint_records(1));
        running.until("the record", || fixture.sorted_output().len() > count).await;
        running.stop().await;
    }
    assert_eq!(fixture.sorted_output(), [1, 2000]);
}

async fn keys_keep_their_schema_and_bytes_have_no_length(server: &Registry, registry: &SchemaRegistry) {
    let fixture = Fixture::new(1).await;
    let mut schema = record("Key", json!([{"name": "n", "type": "long"}]));
    let mut ids = Vec::new();
    for n in 0..2 {
        schema["doc"] = json!(format!("version {n}"));
        ids.push(register(server, &format!("{}-key", fixture.output), schema.clone()));
        fixture.put(0, n..n + 1);
        let bytes = RegistrySchema::new("\"bytes\"").register(true);
        let sink = KafkaSink::avro(fixture.cluster.connection(), &fixture.output, registry, bytes).avro_key(
            registry,
            RegistrySchema::latest(),
            |_: &bytes::Bytes| json!({"n": 7}),
        );
        let job = Job::named(&fixture.job).source(fixture.source().until_end().json::<u64>());
        job.map(|n| bytes::Bytes::from(format!("v{n}"))).sink(sink).coordinator(fixture.url()).run().await.unwrap();
    }
    let expected = json!([[{"n": 7}, "b'v0'"], [{"n": 7}, "b'v1'"]]);
    assert_eq!(fixture.confluent(server, "consume", &fixture.output, json!({})), expected);
    let keys: Vec<_> = fixture
        .cluster
        .server()
        .consume_committed(&fixture.output)
        .into_iter()
        .map(|record| record.key.unwrap().into_bytes())
        .collect();
    assert!(ids[0] != ids[1] && keys == [framed(ids[0], b"\x0e"), framed(ids[0], b"\x0e")], "{ids:?} {keys:?}");
}

/// One test, because the registry takes long to start.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn framed_records_are_exact_and_a_bad_registry_is_not_a_bad_record() {
    let server = Registry::start();
    let gateway = server.gateway();
    let registry = secured(&gateway.url(), &gateway.ca_file()).basic_auth("user", "secret");
    Box::pin(orders_pass_through_two_schema_versions(&server, &registry)).await;
    Box::pin(the_reader_schema_stays_across_restarts(&server, &registry)).await;
    Box::pin(a_group_keeps_its_reader_schema(&server, &registry)).await;
    Box::pin(keys_keep_their_schema_and_bytes_have_no_length(&server, &registry)).await;
    Box::pin(documents::a_quoted_one_is_rejected_by_the_source(&server, &registry)).await;
    Box::pin(documents::a_job_reads_values_as_it_last_did(&server, &registry)).await;
    Box::pin(documents::a_group_of_0_3_reads_an_added_partition_as_written(&server, &registry)).await;
    Box::pin(documents::changes_with_nulls_and_placeholders_are_applied(&server, &registry)).await;
    Box::pin(json_has_the_same_framing(&server, &registry)).await;
    Box::pin(a_sink_stops_before_it_writes_with_the_wrong_schema(&server, &registry)).await;
    Box::pin(a_bad_registry_or_schema_causes_no_dead_letter(&server, &gateway)).await;
}
