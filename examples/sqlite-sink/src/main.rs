//! Loads orders.csv into shop.db, exactly once. `--help` lists the commands, such as `status` and `reset`.

use std::process::ExitCode;

use ratified::prelude::*;
use sqlite_sink::SqliteSink;

#[derive(serde::Deserialize)]
struct Order {
    id: i64,
    customer: String,
    cents: i64,
}

const TABLE: &str =
    "CREATE TABLE IF NOT EXISTS orders (id INTEGER PRIMARY KEY, customer TEXT, cents INTEGER CHECK (cents > 0))";

#[tokio::main]
async fn main() -> Result<ExitCode, BoxError> {
    rusqlite::Connection::open("shop.db")?.execute_batch(TABLE)?;
    let row = |order: &Order| vec![order.id.into(), order.customer.clone().into(), order.cents.into()];
    let job = Job::named("orders-to-sqlite")
        .source(CsvSource::<Order>::new("orders.csv"))
        .sink(Direct::new(SqliteSink::open("shop.db", "orders", row)?))
        .dead_letters(FileSink::json("rejects"))
        .state_dir("orders.state");
    Ok(job.run_cli().await)
}
