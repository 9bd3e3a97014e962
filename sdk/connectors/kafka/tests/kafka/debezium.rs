//! Debezium's events keep a table equal to its source, in Connect's JSON and in Avro, also through a migration.
//!
//! `recorded.json` has the messages of Debezium 3.7.1. To record them again, run the slow test with
//! `RECORD_DEBEZIUM=1`.

use std::{fs, future::Future};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use ratified::{
    job::{Command, CommandOptions, Job, JobSource, RunError, StopHandle, Summary},
    postgres::{Database, PostgresSink},
    testkit::MemorySink,
};
use ratified_kafka::{KafkaGroup, KafkaSource, SchemaRegistry};
use ratified_servers::{Postgres, debezium::Debezium, registry::Registry};
use rdkafka::{
    ClientConfig, Message as _,
    producer::{BaseProducer, BaseRecord, Producer as _},
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use crate::{
    group::{Fixture, eventually, short_sessions},
    harness::{Observer, TIMEOUT},
    registry::{framed, register},
};

const RECORDED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/debezium/recorded.json");
/// The schemas of the tables that the jobs write.
const COPIES: [&str; 3] = ["from_json", "from_group", "from_avro"];

#[derive(Deserialize)]
struct Event {
    before: Option<Value>,
    after: Option<Value>,
}

#[derive(Serialize)]
struct Row {
    #[serde(flatten)]
    columns: Value,
    #[serde(skip)]
    is_deleted: bool,
}

fn row(event: Option<Event>) -> Option<Row> {
    // A tombstone only repeats the delete before it.
    let Event { before, after } = event?;
    Some(Row { is_deleted: after.is_none(), columns: after.or(before)? })
}

#[derive(Serialize, Deserialize)]
struct Recorded {
    messages: Vec<Message>,
    /// Avro schemas, with the ids from 1.
    schemas: Vec<String>,
}

/// One event from each converter. A tombstone has neither.
#[derive(Serialize, Deserialize)]
struct Message {
    /// In Base64.
    avro: Option<String>,
    json: Option<String>,
    key: String,
}

struct Mirrors {
    kafka: Fixture,
    database: Postgres,
    registry: Registry,
    /// The topics are `PREFIX.public.kinds`.
    prefixes: [String; 2],
}

type Running = (StopHandle, JoinHandle<Result<Summary, RunError>>);

impl Mirrors {
    async fn new() -> Self {
        let kafka = Fixture::new(1).await;
        let database = Postgres::start_with(&[("wal_level", "logical")]);
        let prefixes = ["json", "avro"].map(|format| format!("{format}_{}", kafka.input.replace('-', "_")));
        let fixture = Self { kafka, database, registry: Registry::start(), prefixes };
        fixture.topics().iter().for_each(|topic| fixture.kafka.cluster.server().create_topic(topic, 1, &[]));
        COPIES.iter().for_each(|schema| drop(fixture.database.sql(&format!("CREATE SCHEMA {schema}"))));
        fixture.on_both_sides(include_str!("../debezium/table.sql"));
        fixture.database.sql(include_str!("../debezium/snapshot.sql"));
        fixture
    }

    fn topics(&self) -> [String; 2] {
        self.prefixes.each_ref().map(|prefix| format!("{prefix}.public.kinds"))
    }

    fn on_both_sides(&self, statements: &str) {
        for schema in COPIES.into_iter().chain(["public"]) {
            self.database.sql(&format!("SET search_path = {schema}; {statements}"));
        }
    }

    fn source(&self, topic: &str) -> KafkaSource {
        KafkaSource::new(self.kafka.cluster.connection(), topic, &format!("readers of {topic}")).unwrap()
    }

    /// The job of the manual.
    fn mirror(&self, schema: &str, source: impl JobSource<Value = Option<Event>>) -> Running {
        let sink = PostgresSink::table(&Database::new(&self.database.url()).unwrap(), &format!("{schema}.kinds"));
        let sink = sink.upsert(["id"]).delete_when(|row: &Row| row.is_deleted);
        let job = Job::named(format!("{schema}-{}", self.kafka.job)).source(source).flat_map(row).sink(sink);
        let job = if schema == "from_json" { job.state_in_destination() } else { job.coordinator(self.kafka.url()) };
        (job.stop_handle(), tokio::spawn(job.stop_on_signals(false).run()))
    }

    async fn await_copies(&self, jobs: &mut [Running; 3]) {
        let rows = |schema| self.database.sql(&format!("SELECT t::text FROM {schema}.kinds t ORDER BY id"));
        for (schema, (_, job)) in COPIES.into_iter().zip(jobs) {
            tokio::select! {
                ended = job => panic!("{schema} has stopped: {ended:?}"),
                () = eventually(schema, async || rows(schema) == rows("public")) => {}
            }
        }
    }

    /// `deliver` returns once the topics have so many messages.
    async fn check<F: Future<Output = ()>>(&self, deliver: impl Fn(usize) -> F) {
        let [json, avro] = self.topics();
        let registry = SchemaRegistry::new(&self.registry.url()).unwrap();
        deliver(3).await;
        let group = KafkaGroup::new(short_sessions(&self.kafka.cluster.brokers), [&json]).unwrap();
        let mut jobs = [
            self.mirror(COPIES[0], self.source(&json).connect_json()),
            self.mirror(COPIES[1], group.connect_json()),
            self.mirror(COPIES[2], self.source(&avro).avro(&registry)),
        ];
        self.await_copies(&mut jobs).await;
        self.database.sql(include_str!("../debezium/changes.sql"));
        deliver(10).await;
        self.await_copies(&mut jobs).await;
        self.on_both_sides(include_str!("../debezium/migration.sql"));
        self.database.sql(include_str!("../debezium/later_changes.sql"));
        deliver(12).await;
        self.await_copies(&mut jobs).await;
        for (stop, job) in jobs {
            stop.stop();
            job.await.unwrap().unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recorded_events_keep_a_table_equal_to_its_source() {
    let fixture = Mirrors::new().await;
    let recorded = fs::read_to_string(RECORDED).unwrap();
    let Recorded { messages, schemas } = serde_json::from_str(&recorded).unwrap();
    let [json, avro] = fixture.topics();
    let producer: BaseProducer =
        ClientConfig::new().set("bootstrap.servers", &fixture.kafka.cluster.brokers).create().unwrap();
    let send = |topic: &str, key: &str, value: Option<&[u8]>| {
        producer.send(BaseRecord { payload: value, ..BaseRecord::to(topic).key(key) }).unwrap();
    };
    let sent = std::cell::Cell::new(0);
    let ids = std::cell::RefCell::new(Vec::new());
    fixture
        .check(|count| {
            for message in &messages[sent.replace(count)..count] {
                send(&json, &message.key, message.json.as_deref().map(str::as_bytes));
                let value = message.avro.as_ref().map(|text| {
                    let bytes = BASE64_STANDARD.decode(text).unwrap();
                    let mut ids = ids.borrow_mut();
                    let version = usize::from(bytes[4]) - 1;
                    if version == ids.len() {
                        let schema = serde_json::from_str(&schemas[version]).unwrap();
                        ids.push(register(&fixture.registry, &format!("{avro}-value"), schema));
                    }
                    framed(ids[version], &bytes[5..])
                });
                send(&avro, &message.key, value.as_deref());
            }
            producer.flush(TIMEOUT).unwrap();
            async {}
        })
        .await;

    send(&json, &messages[0].key, Some(br#"{"after": {"id": 7}}"#));
    producer.flush(TIMEOUT).unwrap();
    let keys = MemorySink::new();
    let job = || {
        let source = KafkaSource::new(fixture.kafka.cluster.connection(), &json, &format!("keys of {json}")).unwrap();
        let events = source.until_end().connect_json::<Option<Event>>().with_metadata();
        let job = Job::named("keys").source(events.connect_json_key::<Value>()).map(|event| event.key["id"].clone());
        job.sink(keys.clone()).coordinator(fixture.kafka.url())
    };
    let error = job().run().await.unwrap_err().to_string();
    assert!(error.contains("value.converter.schemas.enable=true"), "{error}");
    job().execute(Command::Skip, CommandOptions::default()).await.unwrap();
    job().run().await.unwrap();
    assert_eq!(json!(keys.visible()), json!([1, 2, 3, 4, 1, 2, 2, 3, 3, 5, 1, 6]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_a_real_debezium_keeps_a_table_equal_to_its_source() {
    let fixture = Mirrors::new().await;
    let brokers = &fixture.kafka.cluster.brokers;
    let [json, avro] = &fixture.prefixes;
    let workers = [
        Debezium::start(brokers, &fixture.database, json, "public.kinds", None),
        Debezium::start(brokers, &fixture.database, avro, "public.kinds", Some(&fixture.registry)),
    ];
    let observer = &Observer::new(brokers);
    let topics = &fixture.topics();
    fixture
        .check(|count| async move {
            eventually("the events", async || topics.iter().all(|topic| observer.records(topic, 0).len() >= count))
                .await;
        })
        .await;
    if std::env::var_os("RECORD_DEBEZIUM").is_some() {
        let [json, avro] = topics.each_ref().map(|topic| observer.records(topic, 0));
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let messages = json.iter().zip(&avro).map(|(json, avro)| Message {
            avro: avro.payload().map(|bytes| BASE64_STANDARD.encode(bytes)),
            json: json.payload().map(text),
            key: text(json.key().unwrap()),
        });
        let recorded = Recorded { messages: messages.collect(), schemas: workers[1].schemas() };
        fs::write(RECORDED, serde_json::to_string_pretty(&recorded).unwrap() + "\n").unwrap();
    }
}
