//! A job without a disk that writes two tables, and the cutover of a mirror.

use std::time::Duration;

use ratified::{
    postgres::{PostgresStateStore, Table},
    prelude::*,
};
use serde::{Deserialize, Serialize};

#[derive(Deserialize, Serialize)]
#[serde(untagged)]
enum Row {
    Order { id: i64, version: i64, cents: i64 },
    Refund { order_id: i64, cents: i64 },
}

pub async fn run(url: &str) -> Result<(), BoxError> {
    let database = Database::new(url)?.password_from(|| async { Ok("secret".to_owned()) });
    load(&database).await?;
    cut_over(&database, &Database::new(&url.replace("/postgres?", "/mirror?"))?).await
}

/// An order of 0 cents is a delete.
async fn load(database: &Database) -> Result<(), RunError> {
    let tables = [Table::from("orders").upsert(["id"]).version_column("version"), Table::from("refunds")];
    let sink = PostgresSink::routed(database, tables, |row: &Row| match row {
        Row::Order { .. } => "orders",
        Row::Refund { .. } => "refunds",
    });
    let is_delete = |row: &Row| matches!(row, Row::Order { cents: 0, .. });
    Job::named("sales")
        .source(JsonLinesSource::<Row>::new("sales.jsonl"))
        .sink(sink.delete_when(is_delete).keep_deleted_for(Duration::from_secs(3600)))
        .state_in_destination()
        .state_store(PostgresStateStore::new(database))
        .run()
        .await?;
    Ok(())
}

async fn cut_over(database: &Database, target: &Database) -> Result<(), BoxError> {
    let source = CdcSource::new(database, "shop", "mirror")?.until_caught_up(true);
    let sink = MirrorSink::new(target, &source).follow_schema(true);
    Job::named("mirror").source(source).sink(sink.clone()).state_in_destination().run().await?;
    let cutover = sink.cutover(|table, left| eprintln!("{table}; tables left: {left}")).await?;
    assert!(cutover.is_ready(), "{cutover:?}");
    assert_eq!(cutover.unpublished, ["public.refunds"]);
    assert!(!sink.is_running().await?);
    Ok(())
}
