//! Programs that use the features of 0.5.0.

use std::{env, fs};

use object_store::{ObjectStoreExt as _, memory::InMemory};
use ratified::{
    job::{Delivery, channel},
    prelude::*,
};
use serde::{Deserialize, Serialize};

#[derive(Debug, Deserialize, Serialize)]
struct Order {
    id: i64,
    note: String,
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    if env::var("BROKERS").is_ok() {
        return options();
    }
    bucket().await?;
    plain_quotes().await?;
    receipts().await
}

async fn bucket() -> Result<(), BoxError> {
    let store = InMemory::new();
    store.put(&"in/a.json".into(), r#"[{"id": 1, "note": "a"}, {"id": 2, "note": "b"}]"#.into()).await?;
    store.put(&"in/draft.json".into(), r#"[{"id": 9, "note": "z"}]"#.into()).await?;
    let source = DirectorySource::new(JsonLinesSource::<Order>::new("s3://shop/in/*.json"));
    let source = source.filter(|name| !name.contains("draft")).store(store);
    Job::named("bucket").source(source).sink(FileSink::json("out")).state_dir("bucket.state").run().await?;
    Ok(())
}

async fn plain_quotes() -> Result<(), BoxError> {
    fs::create_dir_all("in")?;
    fs::write("in/a.tsv", "id\tnote\n3\t\"Go\" on\n")?;
    fs::write("in/b.tsv", "id\tnote\n9\tz\n")?;
    let source = DirectorySource::new(CsvSource::<Order>::new("in").delimiter(b'\t').infer_quoting(true));
    Job::named("tsv").source(source.only(["a.tsv"])).sink(FileSink::json("out")).state_dir("tsv.state").run().await?;
    Ok(())
}

async fn receipts() -> Result<(), BoxError> {
    let (mut sender, source) = channel::<String, u64>(10);
    let job = Job::named("receipts")
        .source(source)
        .parse(|text| Ok(Order { id: text.parse()?, note: "sent".to_owned() }))
        .sink(FileSink::json("out"))
        .dead_letters(FileSink::json("rejects"))
        .state_dir("receipts.state");
    let produce = async move {
        sender.resume_after().await?;
        let good = sender.send_tracked(0, "4".to_owned()).await?;
        let bad = sender.send_tracked(1, "many".to_owned()).await?;
        drop(sender);
        assert!(matches!(good.delivery().await?, Delivery::Written));
        assert!(matches!(bad.delivery().await?, Delivery::DeadLetter(_)));
        Ok(())
    };
    let (report, produced) = tokio::join!(job.run(), produce);
    report?;
    produced
}

/// These are only compiled.
fn options() -> Result<(), BoxError> {
    let brokers = Brokers::new(&env::var("BROKERS")?)?;
    let registry = SchemaRegistry::new(&env::var("REGISTRY_URLS")?)?;
    let _source = KafkaGroup::new(brokers, ["orders"])?.avro::<serde_json::Value>(&registry).values_as_written(true);
    let database = Database::new(&env::var("DATABASE_URL")?)?;
    let sink = PostgresSink::table(&database, "orders").upsert(["note"]).version_column("id");
    let _sink = sink.delete_when(|order: &Order| order.id < 0).remember_deletes(false);
    let _source = ParquetSource::new("s3://shop/orders").s3();
    Ok(())
}
