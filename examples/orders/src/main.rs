//! The command line of the example, which loads grocery purchases into PostgreSQL and an object store exactly once.

use std::{
    error::Error,
    io::{self, Write},
    path::PathBuf,
    process::ExitCode,
};

use clap::Parser;
use orders::{Place, Run, SchemaName};
use ratified::ClientName;
use tracing_subscriber::filter::LevelFilter;

/// The exit code after any error.
const EXIT_FAILED: u8 = 3;
const NO_DATABASE: &str = "--postgres is required. The role needs permission to create a schema, and the server needs \
    max_prepared_transactions > 0:\n\n    orders --postgres postgresql://USER:PASSWORD@HOST/DATABASE [--store DIR | \
    s3://BUCKET/PREFIX]\n\nWith PostgreSQL installed (Debian: apt-get install postgresql), the crash test starts \
    its own server:\n\n    cargo run --release -p ratified-drill --features \
    orders --bin drill-orders";

/// Writes grocery baskets to PostgreSQL and their items to Parquet files, exactly once and under one commit decision. A
/// second run resumes from the last commit.
#[derive(Debug, Parser)]
#[command(max_term_width = 100)]
struct Cli {
    /// The file of transactions; by default the extract that comes with the examples. scripts/fetch-completejourney
    /// fetches the whole one.
    #[arg(long, value_name = "FILE", default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/../data/transactions.csv"))]
    input: PathBuf,
    /// Database for baskets and rejected rows: postgresql://USER:PASSWORD@HOST/DATABASE. The server needs
    /// max_prepared_transactions > 0. Missing tables are created.
    #[arg(long, value_name = "URL")]
    postgres: Option<String>,
    /// The schema of the tables `basket` and `reject`.
    #[arg(long, value_name = "NAME", default_value = "orders")]
    schema: SchemaName,
    /// Destination for items: a directory, or s3://BUCKET/PREFIX with the AWS_* environment variables. Add
    /// ?endpoint=URL for other S3-compatible stores.
    #[arg(long, value_name = "PLACE", default_value = "target/orders/store")]
    store: Place,
    /// Directory for the job's pending transactions and the embedded coordinator's store.
    #[arg(long, value_name = "DIR", default_value = "target/orders/data")]
    data_dir: PathBuf,
    /// The URL of a running coordinator; by default one is embedded.
    #[arg(long, value_name = "URL")]
    coordinator: Option<String>,
    /// The job's name at the coordinator.
    #[arg(long, value_name = "NAME", default_value = "orders")]
    client: ClientName,
    /// Register the job even if it cannot prove that this is its first run.
    #[arg(long)]
    first_start: bool,
    /// Baskets per checkpoint.
    #[arg(long, value_name = "N", default_value_t = 2000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    checkpoint_baskets: u64,
}

#[tokio::main]
async fn main() -> ExitCode {
    tracing_subscriber::fmt().with_ansi(false).with_max_level(LevelFilter::WARN).with_writer(io::stderr).init();
    match run(Cli::parse()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(EXIT_FAILED)
        }
    }
}

async fn run(cli: Cli) -> Result<(), Box<dyn Error>> {
    let run = Run {
        input: cli.input,
        postgres: cli.postgres.ok_or(NO_DATABASE)?,
        schema: cli.schema,
        store: cli.store,
        data_dir: cli.data_dir,
        coordinator: cli.coordinator,
        client: cli.client,
        first_start: cli.first_start,
        checkpoint_baskets: cli.checkpoint_baskets,
    };
    // Ignore a closed pipe, as in `orders | head`.
    let _ = writeln!(io::stdout(), "{}", run.run().await?);
    Ok(())
}
