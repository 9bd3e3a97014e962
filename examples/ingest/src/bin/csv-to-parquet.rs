//! Converts `orders.csv` to typed Parquet files in `orders/`.

use ratified::prelude::*;
use serde::{Deserialize, Serialize};

#[derive(Deserialize, Serialize)]
struct Order {
    id: i64,
    customer: String,
    cents: i64,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let summary = Job::named("orders")
        .source(CsvSource::<Order>::new("orders.csv"))
        .sink(ObjectStoreSink::local(".", "orders".parse()?, Parquet::from_type()?))
        .dead_letters(FileSink::json("rejects"))
        .state_dir("orders.state")
        .run()
        .await?;
    println!("{summary}");
    Ok(())
}
