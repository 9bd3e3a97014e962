//! The job that `compare-postgres-direct` runs.
//!
//! `postgres_rows append|upsert|upsert-prepared FILE DATABASE_URL COORDINATOR`

use ratified::{
    BoxError,
    job::{CsvSource, Job},
};
use ratified_postgres::{Database, PostgresSink, Staging};
use serde::{Deserialize, Serialize};

#[derive(Deserialize, Serialize)]
struct Sale {
    id: i64,
    placed_at: String,
    basket: String,
    customer: String,
    address: String,
    note: Option<String>,
    amount: String,
    quantity: i32,
    is_paid: bool,
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let args: Vec<_> = std::env::args().skip(1).collect();
    let [mode, file, url, coordinator] = &args[..] else {
        return Err("run this through compare-postgres-direct".into());
    };
    let database = Database::new(url)?;
    let sink = PostgresSink::table(&database, "sales");
    let sink = match mode.as_str() {
        "append" => sink,
        "upsert" => sink.upsert(["id"]),
        "upsert-prepared" => sink.upsert(["id"]).staging(Staging::Prepared),
        _ => return Err(format!("unknown mode {mode}").into()),
    };
    Job::named("sales")
        .source(CsvSource::<Sale>::new(file))
        .sink(sink)
        .dead_letters(PostgresSink::table(&database, "rejects"))
        .coordinator(coordinator)
        .run()
        .await?;
    Ok(())
}
