//! The crash test of change data capture from PostgreSQL.
//!
//! 1. Start a source and a target database, and run pgbench against the source.
//! 2. Run a job that mirrors the source's tables, while the job, the coordinator and both databases are killed.
//! 3. Check pgbench's account balances in the target throughout, and compare the tables after each run of the job.
//!
//! This program only passes its options to the test in `tests/crash/tests/matrix/drills/capture.rs`. `matrix::start`
//! runs that test with `cargo test`, and a `Scenario` has the Cargo features and the test's name.

use ratified_drill::matrix::{self, Scenario};

/// Crash test: mirrors pgbench's tables under load while killing the job, the coordinator and both databases. A third
/// of the kills target the snapshot. Starts its own PostgreSQL servers (Debian: apt-get install postgresql).
#[derive(clap::Args)]
struct Cli {
    /// Source transactions per second.
    #[arg(long, value_name = "N", default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..))]
    rate: u64,
}

#[tokio::main]
async fn main() -> std::process::ExitCode {
    matrix::start("cdc", |cli: Cli, settings| {
        // This test reads `inputs` as the number of source transactions per second.
        settings.inputs = cli.rate;
        Ok(Scenario { features: "postgres".to_owned(), tests: vec!["capture::slow_pgbench".to_owned()] })
    })
    .await
}
