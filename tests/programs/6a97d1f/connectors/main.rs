//! Jobs on the built-in connectors. The Kafka and Iceberg jobs run only if their servers are named.

mod flags;
mod wrapper;

use std::{env, fs, sync::Arc, time::Duration};

use ratified::{
    Cause,
    delta::arrow::{
        array::{Int64Array, RecordBatch},
        schema::{DataType, Field, Schema},
    },
    job::Summary,
    kafka::Staging,
    object_store::{ObjectStateStore, store::memory::InMemory},
    postgres::cdc::{Change, Operation, Value},
    prelude::*,
};
use serde::{Deserialize, Serialize};

use crate::wrapper::Forward;

#[derive(Clone, Deserialize, Serialize)]
struct Order {
    id: i64,
    country: String,
    cents: i64,
}

async fn directory_to_delta() -> Result<Summary, RunError> {
    let files = CsvSource::<Order>::new("inbox/*.csv").delimiter(b',').trim(true).rename_column("land", "country");
    let table = DeltaSink::records(DeltaTable::at("lake/orders")).create_table().partition_by(["country"]);
    Job::named("delta")
        .source(DirectorySource::new(files).settle_time(Duration::ZERO).index_dir("index"))
        .sink(Forward(table.name("orders").file_bytes(1 << 20).keep_receipts(100, Duration::from_secs(3600))))
        .dead_letters(FileSink::json("rejects").partition_by(|_: &DeadLetter| Partition::new("job", "delta")))
        .state_dir("delta.state")
        .serve_metrics("127.0.0.1:0")
        .run()
        .await
}

async fn batches_to_delta(url: &str) -> Result<Summary, RunError> {
    let schema = Arc::new(Schema::new(vec![Field::new("id", DataType::Int64, false)]));
    let sink = DeltaSink::batches("lake/ids").create_table_with(schema.clone());
    Job::named("batches")
        .source(CustomSource::new(Forward(MemorySource::new([vec![1, 2], vec![3]]))))
        .try_map(move |ids| Ok(RecordBatch::try_new(schema.clone(), vec![Arc::new(Int64Array::from(ids))])?))
        .sink(sink)
        .coordinator(url)
        .state_store(ObjectStateStore::new(InMemory::new(), "state"))
        .run()
        .await
}

async fn capture_changes(database: &Database, url: &str) -> Result<Summary, BoxError> {
    let source = CdcSource::new(database, "shop", "versions")?.whole_rows(true).allow_schema_changes(false);
    let summary = Job::named("versions")
        .source(source.allow_removed_tables(false).until_caught_up(true))
        .filter(|change| change.table().name == "orders" && change.operation() != Operation::Truncate)
        .filter(|change| !matches!(change.after().and_then(|row| row.get("id")), Some(Value::Null)))
        .try_flat_map(|change| Ok(change.after().map(|row| row.deserialize::<Order>()).transpose()?))
        .sink(PostgresSink::table(database, "refunds").upsert(["id"]).delete_when(|order: &Order| order.cents == 0))
        .coordinator(url)
        .run()
        .await?;
    assert!(CdcSource::new(database, "shop", "versions")?.retire().await?);
    Ok(summary)
}

async fn mirror(source: &Database, target: &Database) -> Result<Summary, BoxError> {
    let source = CdcSource::new(source, "shop", "mirror")?.until_caught_up(true);
    let sink = MirrorSink::new(target, &source).add_columns(true).extra_columns(["note"]).name("shop");
    Ok(Job::named("mirror").source(source).sink(sink).state_dir("mirror.state").run().await?)
}

fn to_kafka(change: Change) -> Result<Vec<KafkaRecord>, Cause> {
    let topic = change.table().topic("shop");
    let records = change.messages()?.into_iter().filter_map(|message| match (message.key, message.value) {
        (Some(key), Some(value)) => Some(KafkaRecord::new(&*topic, value).key(key)),
        (Some(key), None) => Some(KafkaRecord::tombstone(&*topic, key)),
        (None, value) => Some(KafkaRecord::new(&*topic, value?)),
    });
    Ok(records.collect())
}

async fn kafka(brokers: Brokers, database: &Database, url: &str) -> Result<(), BoxError> {
    let orders = KafkaGroup::new(brokers.clone(), ["web-orders", "shop-orders"])?.start_at(StartAt::Latest);
    let invoices = KafkaSink::json(brokers.clone(), "invoices").key(|order: &Order| order.id.to_string());
    let billing = Job::named("billing")
        .source(orders.discovery(Duration::from_secs(30))?.migrate_from(["billing.0", "billing.1"]).json::<Order>())
        .sink(invoices.options(|sink| sink.staging(Staging::Directory("spool".into()))))
        .dead_letters(KafkaSink::json(brokers.clone(), "rejects"))
        .coordinator(url);
    let copy = Job::named("copy")
        .source(KafkaGroup::new(brokers.clone(), ["orders"])?.continue_group())
        .try_filter(|message: &KafkaMessage| Ok(message.json::<Order>()?.cents > 0))
        .map(|message| message.into_record("orders-copy"))
        .sink(KafkaSink::builder(brokers.clone(), ["orders-copy"]))
        .coordinator(url);
    let changes = Job::named("changes")
        .source(CdcSource::new(database, "shop", "changes")?)
        .try_flat_map(|change| Ok(to_kafka(change)?))
        .sink(KafkaSink::builder(brokers, ["shop.public.orders"]))
        .coordinator(url);
    tokio::try_join!(billing.run(), copy.run(), changes.run())?;
    Ok(())
}

async fn kafka_to_iceberg(brokers: Brokers, catalog: &str, url: &str) -> Result<Summary, BoxError> {
    let table = IcebergTable::rest(catalog, "shop.orders").warehouse("lake").oauth("orders", env::var("SECRET")?);
    let table = table.property("scope", "catalog").table_property("write.target-file-size-bytes", "1048576");
    let sink: IcebergSink<Order> = IcebergSink::records(table).create_table().partition_by(["bucket(16, id)"]);
    let source = KafkaSource::topics(brokers, ["orders"], "lake")?.split(0, 2)?.until_end();
    let job = Job::named("lake").source(source.json()).sink(sink.memory_bytes(64 << 20).staging_prefix("staging"));
    Ok(job.dead_letters(FileSink::json("rejects")).coordinator(url).run().await?)
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let (url, database_url) = (env::var("RATIFYD_URL")?, env::var("DATABASE_URL")?);
    let database = Database::new(&database_url)?;
    // The flags are read without connecting, so any address will do.
    flags::check(&database, &Brokers::new(url.trim_start_matches("http://"))?, &url).await?;

    fs::create_dir("inbox")?;
    fs::write("inbox/orders.csv", "id,land,cents\n1,de,5\n2,fr,many\n3,fr,6\n")?;
    let summary = directory_to_delta().await?;
    assert_eq!((summary.records_out, summary.dead_letters), (2, 1));
    assert_eq!(directory_to_delta().await?.records_in, 0);
    assert_eq!(batches_to_delta(&url).await?.records_out, 3);

    capture_changes(&database, &url).await?;
    mirror(&database, &Database::new(&database_url.replace("/postgres?", "/mirror?"))?).await?;

    if let (Ok(brokers), Ok(catalog)) = (env::var("SHOP_BROKERS"), env::var("SHOP_CATALOG")) {
        kafka_to_iceberg(Brokers::new(&brokers)?, &catalog, &url).await?;
        kafka(Brokers::new(&brokers)?, &database, &url).await?;
    }
    Ok(())
}
