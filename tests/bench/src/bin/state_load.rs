//! The job that `compare-state` measures: `state_load disk|destination DATABASE_URL INPUT [ROWS_PER_COMMIT]`.

use ratified::{
    BoxError,
    job::{DirectorySource, JobSource},
    prelude::*,
};
use ratified_postgres::{Database, PostgresSink};
use serde::{Deserialize, Serialize};

#[derive(Deserialize, Serialize)]
struct Order {
    id: i64,
    customer: String,
    address: String,
    cents: i64,
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let args: Vec<_> = std::env::args().skip(1).collect();
    let [place, url, input, rest @ ..] = &args[..] else { return Err("run this through compare-state".into()) };
    let (database, rows_per_commit) = (Database::new(url)?, rest.first().map(|rows| rows.parse()).transpose()?);
    let (files, has_disk) = (CsvSource::<Order>::new(input), place == "disk");
    if input.contains('*') {
        run(DirectorySource::new(files), &database, has_disk, rows_per_commit).await
    } else {
        run(files, &database, has_disk, rows_per_commit).await
    }
}

async fn run(
    source: impl JobSource<Value = Order>,
    database: &Database,
    has_disk: bool,
    rows_per_commit: Option<u64>,
) -> Result<(), BoxError> {
    let job = Job::named("orders")
        .source(source)
        .sink(PostgresSink::table(database, "orders"))
        .dead_letters(PostgresSink::table(database, "rejects"));
    let job = if has_disk { job.state_dir("state") } else { job.state_in_destination() };
    println!("{}", rows_per_commit.into_iter().fold(job, |job, rows| job.checkpoint_records(rows)).run().await?);
    Ok(())
}
