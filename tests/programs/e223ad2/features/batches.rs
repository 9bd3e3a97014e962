//! Arrow batches: from CSV files to Parquet files, and from those to PostgreSQL.

use std::{fs, time::Duration};

use ratified::{
    job::{OnRewrite, TextEncoding},
    object_store::{ArrowFormat, arrow::schema_of},
    prelude::*,
};
use serde::Deserialize;

#[derive(Deserialize)]
#[allow(dead_code, reason = "only its schema is used")]
struct Order {
    id: i64,
    customer: Option<SharedText>,
    cents: i64,
}

pub async fn run(database: &Database) -> Result<(), BoxError> {
    fs::create_dir("inbox")?;
    fs::create_dir("lake")?;
    fs::write("inbox/orders.csv", b"1,Ren\xe9,5\n2,b,many\n3,c,-1\n4,,6\n1,old,4\n")?;
    let schema = schema_of::<Order>()?;
    let files = CsvSource::new("inbox/*.csv")
        .has_header(false)
        .column_names(["id", "customer", "cents"])
        .encoding(TextEncoding::WINDOWS_1252)
        .batches(ArrowFormat::new(schema.clone()).exact_names().deny_unknown_fields());
    let inbox = DirectorySource::new(files).settle_time(Duration::ZERO);
    let summary = Job::named("convert")
        .source(inbox.on_rewrite(OnRewrite::ReadAgain).set_aside_bad_files(true))
        .sink(ObjectStoreSink::local("lake", "orders".parse()?, Parquet::batches(schema.clone())).build()?)
        .dead_letters(FileSink::json("unreadable"))
        .state_dir("convert.state")
        .run()
        .await?;
    assert_eq!(summary.dead_letters, 1);
    assert_eq!(summary.waiting_files, 0);

    let source = ParquetSource::new("lake/orders/*.parquet");
    assert_eq!(source.schema()?.fields().len(), schema.fields().len());
    let table = PostgresSink::batches(database, "orders").upsert(["id"]).version_column("cents");
    let summary = Job::named("import")
        .source(source)
        .sink(table.coerce_values(false).unknown_fields(UnknownFields::Reject))
        .dead_letters(FileSink::json("rejects"))
        .state_dir("import.state")
        .run()
        .await?;
    assert_eq!(summary.dead_letters, 1);
    Ok(())
}
