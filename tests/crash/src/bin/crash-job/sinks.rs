//! Each connector's sink, set up to report its steps and to reject a row whose value is NaN.

use std::{sync::Arc, time::Duration};

use ratified::{
    BoxError, Cause,
    direct::{Direct, Spool},
    job::{CsvSource, Job},
    pulsar::{Pulsar, PulsarSink},
    topic::{
        LocalLog, Topic, TopicSink,
        nats::{Durability, NatsLog},
    },
};
use ratified_crash::job::{BUFFER_BYTES, Connector, KafkaMode, LETTERS, OUT, PostgresMode, Row, Workload, by_parity};
use ratified_delta::DeltaTable;
use ratified_iceberg::IcebergTable;
use ratified_kafka::{Brokers, KafkaJsonSink, KafkaSink};
use ratified_lake::{
    LakeSink,
    arrow::schema::{DataType, Field, Schema},
    format::TableFormat,
};
use ratified_object_store::{
    IntoBatches as _, JsonLines, ObjectStoreSink, Parquet,
    store::{BackoffConfig, RetryConfig, aws::AmazonS3Builder},
};
use ratified_postgres::{
    CopyRow, Database, MirrorSink, PgRecord, PostgresSink, Staging, Table,
    cdc::{CdcSource, Change, Value},
};
use serde::Serialize;
use sqlite_sink::SqliteSink;

/// The Kafka sink sends staged rows before `pre_commit` once it holds this many bytes.
const KAFKA_PIECE_BYTES: usize = 256 * 1024;
/// More keys than a transaction has rows, so that each upsert reaches the table.
const KEYS: u64 = 20;

pub(crate) async fn run(job: Workload) -> Result<(), BoxError> {
    match &job.spec.connector {
        Connector::Files => job.run(async |job, part| job.files(part)).await,
        Connector::LocalObjects => job.run(async |job, part| objects(job, part, None)).await,
        Connector::S3(endpoint) => job.run(async |job, part| objects(job, part, Some(endpoint))).await,
        Connector::Postgres(url, mode) => job.run(async |job, part| postgres(job, part, url, *mode)).await,
        Connector::Mirror { source, target } => mirror(&job, source, target).await,
        Connector::Sqlite => job.run(async |job, part| sqlite(job, part)).await,
        Connector::Delta => {
            let table = |part| DeltaTable::at(job.spec.dir.join(part).display().to_string());
            job.run(async |job, part| Ok(lake(job, part, table(part)))).await
        }
        Connector::Iceberg(url) => {
            let table = |part| IcebergTable::rest(url, format!("crash.{}", job.spec.location(part)));
            let staging = |part| job.spec.dir.join(part).display().to_string();
            job.run(async |job, part| Ok(lake(job, part, table(part)).staging_prefix(staging(part)))).await
        }
        Connector::Kafka { brokers, mode } => job.run(async |job, part| kafka(job, part, brokers, *mode)).await,
        Connector::Pulsar { url, admin_url, namespace } => {
            job.run(async |job, part| pulsar(job, part, &Pulsar::new(url, admin_url)?, namespace)).await
        }
        Connector::Batches => batches(&job).await,
        Connector::LocalTopic => job.run(async |job, part| topic(job, part, None).await).await,
        Connector::Nats(url) => job.run(async |job, part| topic(job, part, Some(url)).await).await,
    }
}

fn objects(job: &Workload, part: &'static str, endpoint: Option<&str>) -> Result<ObjectStoreSink<Row>, BoxError> {
    let ((target, route), pass) = (by_parity()?, job.steps(part));
    let sink = if let Some(endpoint) = endpoint {
        let (init_backoff, max_backoff) = (Duration::from_millis(20), Duration::from_millis(500));
        let backoff = BackoffConfig { init_backoff, max_backoff, base: 2.0 };
        let store = AmazonS3Builder::new().with_endpoint(endpoint).with_allow_http(true).with_bucket_name("lake");
        let store = store.with_region("us-east-1").with_access_key_id("tester").with_secret_access_key("secret");
        let store = store.with_retry(RetryConfig { backoff, max_retries: 3, retry_timeout: Duration::from_secs(10) });
        ObjectStoreSink::multipart(store.build()?, target, JsonLines::new()).prefix(&job.spec.location(part))
    } else {
        ObjectStoreSink::local(&job.spec.dir, target, JsonLines::new()).prefix(part).file_bytes(BUFFER_BYTES as u64)
    };
    let sink = sink.route(route).on_step(move |step| {
        pass(&step);
        Ok(())
    });
    Ok(sink.build()?)
}

struct TableRow(Row);

impl From<Row> for TableRow {
    fn from(row: Row) -> Self {
        Self(row)
    }
}

impl PgRecord for TableRow {
    fn table(&self) -> usize {
        usize::from(!self.0.n.is_multiple_of(2))
    }

    fn fill(&self, row: &mut CopyRow<'_>) -> Result<(), Cause> {
        row.value(self.0.n % KEYS).value(self.0.n).value(self.0.value);
        Ok(())
    }
}

fn postgres(
    job: &Workload,
    part: &'static str,
    url: &str,
    mode: PostgresMode,
) -> Result<PostgresSink<TableRow>, BoxError> {
    let table = |name| Table::new(format!("{part}_{name}"), ["key", "n", "value"])?.in_schema(&job.spec.name);
    let (database, pass) = (Database::new(url)?.timeout(Duration::from_secs(20))?, job.steps(part));
    let sink = PostgresSink::builder(database, [table("even")?, table("odd")?]).name(part).buffer_bytes(16);
    let sink = match mode {
        PostgresMode::Keyed if part == OUT => sink.upsert(["key"]).staging(Staging::Prepared),
        PostgresMode::DirectKeyed if part == OUT => sink.upsert(["key"]),
        PostgresMode::Direct | PostgresMode::DirectKeyed => sink,
        PostgresMode::Ledger => sink.staging(Staging::Ledger),
        _ => sink.staging(Staging::Prepared),
    };
    Ok(sink.on_step(move |step| pass(&step)).build()?)
}

/// Mirrors the publication that has the job's name, until it has caught up.
async fn mirror(job: &Workload, source: &str, target: &str) -> Result<(), BoxError> {
    let spec = job.spec.clone();
    let source = CdcSource::new(&Database::new(source)?, &spec.name, &spec.name)?.until_caught_up(true);
    let sink = job.drilled(OUT, MirrorSink::new(&Database::new(target)?, &source));
    let changes = Job::named(&job.spec.name).source(source).parse(move |change: &Change| {
        if let Some(Value::Text(n)) = change.after().and_then(|row| row.get("n")) {
            spec.parse(n.parse()?)?;
        }
        Ok(change.clone())
    });
    job.finish_named(changes.sink(sink), postgres(job, LETTERS, target, PostgresMode::Direct)?).await
}

/// SQLite stores NaN as null, which the column does not allow.
fn sqlite(job: &Workload, part: &'static str) -> Result<Direct<SqliteSink<Row>>, BoxError> {
    let row = |row: &Row| vec![row.n.cast_signed().into(), row.value.into()];
    let sink = SqliteSink::open(job.spec.dir.join("output.db"), part, row)?;
    Ok(Direct::new(sink).write_ahead(Spool::directory(job.spec.dir.join("staged"))))
}

/// NaN becomes null, which the column does not allow.
#[derive(Serialize)]
struct LakeRow {
    n: i64,
    value: Option<f64>,
    parity: i64,
}

impl From<Row> for LakeRow {
    fn from(Row { n, value }: Row) -> Self {
        Self { n: n as i64, value: (!value.is_nan()).then_some(value), parity: n as i64 % 2 }
    }
}

fn lake<F: TableFormat>(job: &Workload, part: &'static str, table: F) -> LakeSink<F, LakeRow> {
    let columns = [("n", DataType::Int64), ("value", DataType::Float64), ("parity", DataType::Int64)];
    let schema = Schema::new(columns.map(|(name, kind)| Field::new(name, kind, false)).to_vec());
    let pass = job.steps(part);
    LakeSink::records(table)
        .create_table_with(Arc::new(schema))
        .partition_by(["parity"])
        .on_step(move |step| pass(&step))
}

fn kafka(job: &Workload, part: &'static str, brokers: &str, mode: KafkaMode) -> Result<KafkaJsonSink<Row>, BoxError> {
    use ratified_kafka::Staging::{Directory, Topic};
    let staging = match mode {
        KafkaMode::Direct => None,
        KafkaMode::Topic => Some(Topic),
        KafkaMode::Files => Some(Directory(job.spec.dir.join("staged").join(part))),
    };
    let (brokers, pass) = (Brokers::new(brokers)?.set("reconnect.backoff.max.ms", "200")?, job.steps(part));
    let sink = KafkaSink::json(brokers, &job.spec.location(part))
        .key(|row: &Row| vec![0; if row.n % 10 == 1 { KAFKA_PIECE_BYTES } else { 1 }])
        .options(|options| options.name(part).on_step(move |step| pass(&step)))
        .options(|options| staging.into_iter().fold(options, |options, staging| options.staging(staging)));
    Ok(sink.build()?)
}

/// Even and odd rows go to different partitions.
fn pulsar(job: &Workload, part: &str, pulsar: &Pulsar, namespace: &str) -> Result<Direct<PulsarSink<Row>>, BoxError> {
    let sink = PulsarSink::json(pulsar, &format!("{namespace}/{}", job.spec.location(part)))?;
    let sink = sink.key(|row: &Row| (row.n % 2).to_string()).batch_messages(2);
    Ok(sink.write_ahead(Spool::directory(job.spec.dir.join("staged"))))
}

/// The source reads an empty value as null, which the sink's column does not allow.
async fn batches(job: &Workload) -> Result<(), BoxError> {
    let schema = |is_nullable| {
        Arc::new(Schema::new(vec![
            Field::new("n", DataType::UInt64, false),
            Field::new("value", DataType::Float64, is_nullable),
        ]))
    };
    let (source, pass) = (CsvSource::new(job.spec.dir.join("in.csv")).batches(schema(true)), job.steps(OUT));
    let sink = ObjectStoreSink::local(&job.spec.dir, "rows".parse()?, Parquet::batches(schema(false))).prefix(OUT);
    let sink = sink.on_step(move |step| {
        pass(&step);
        Ok(())
    });
    job.finish_named(
        Job::named(&job.spec.name).source(source).sink(job.drilled(OUT, sink.build()?)),
        job.files(LETTERS)?,
    )
    .await
}

async fn topic(job: &Workload, part: &'static str, nats: Option<&str>) -> Result<TopicSink, BoxError> {
    let topic = match nats {
        Some(url) => {
            Topic::new(NatsLog::builder(url, job.spec.location(part).parse()?, Durability::SyncAlways).connect().await?)
        }
        None => Topic::new(LocalLog::open(job.spec.dir.join(part)).await?),
    };
    Ok(topic?.sink())
}
