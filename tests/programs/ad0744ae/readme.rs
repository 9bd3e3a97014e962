//! The job of the README.

use ratified::prelude::*;
use serde::{Deserialize, Serialize};

#[derive(Deserialize, Serialize)]
struct Order {
    id: i64,
    customer: String,
    cents: i64,
}

#[tokio::main]
async fn main() -> anyhow::Result<std::process::ExitCode> {
    let database = Database::new(&std::env::var("DATABASE_URL")?)?;
    let job = Job::named("orders")
        .source(CsvSource::<Order>::new("orders.csv"))
        .sink(PostgresSink::table(&database, "orders"))
        .dead_letters(FileSink::json("rejects"))
        .state_dir("orders.state");
    Ok(job.run_cli().await)
}
