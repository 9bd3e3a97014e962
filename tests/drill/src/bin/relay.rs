//! The crash test of a relay: a job that copies one of the SDK's transactional topics to another and to PostgreSQL.
//!
//! 1. Start the servers, and fill the input topic.
//! 2. Run the job, while it, its coordinator and the servers are killed.
//! 3. Check that both outputs have each message exactly once.
//!
//! This program only passes its options to the test in `tests/crash/tests/matrix/drills/relay.rs`. `matrix::start` runs
//! that test with `cargo test`.

use ratified_drill::matrix::{self, Scenario};

/// Crash test: relays a topic to another one and to PostgreSQL while killing the job, the coordinator and the servers,
/// then verifies both outputs. Starts its own PostgreSQL (Debian: apt-get install postgresql).
#[derive(clap::Args)]
struct Cli {
    /// Deprecated and ignored.
    #[arg(long, value_name = "FILE")]
    input: Option<std::path::PathBuf>,
    /// Messages per checkpoint.
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    checkpoint_records: u64,
    /// Store the topics in a NATS server instead of directories, and kill it too.
    #[arg(long)]
    nats_server: bool,
}

#[tokio::main]
async fn main() -> std::process::ExitCode {
    matrix::start("relay", |cli: Cli, settings| {
        matrix::warn_of_ignored_input(cli.input.as_deref());
        // The input topic has 2,000 messages, and each checkpoint is one transaction.
        settings.inputs = 2000;
        settings.per_txn = cli.checkpoint_records;
        let log = if cli.nats_server { "nats" } else { "local" };
        // The arguments are the Cargo feature to enable and the name of the test.
        Ok(Scenario::relay("topics", &format!("relay::topics::slow_{log}")))
    })
    .await
}
