//! Loads orders.csv into PostgreSQL, exactly once, and keeps its position there too.

use std::{env, process::ExitCode};

use anyhow::Context;
use ratified::prelude::*;
use serde::{Deserialize, Serialize};

#[derive(Deserialize, Serialize)]
struct Order {
    id: i64,
    customer: String,
    cents: i64,
}

#[tokio::main]
async fn main() -> anyhow::Result<ExitCode> {
    let database = Database::new(&env::var("DATABASE_URL").context("DATABASE_URL")?)?;
    let job = Job::named("orders")
        .source(CsvSource::<Order>::new("orders.csv"))
        .sink(PostgresSink::table(&database, "orders"))
        .dead_letters(PostgresSink::table(&database, "rejects"));
    Ok(job.run_cli().await)
}
