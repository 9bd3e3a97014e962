//! The crash test of a relay: a job that copies a Pulsar topic to another topic and to PostgreSQL.
//!
//! 1. Start the servers, and fill the input topic.
//! 2. Run the job, while it, its coordinator and the servers are killed.
//! 3. Check that both outputs have each message exactly once.
//!
//! This program only passes its options to the test in `tests/crash/tests/matrix/drills/relay.rs`. `matrix::start` runs
//! that test with `cargo test`. A *pass* is one run of the job through the whole input topic.

use ratified_drill::matrix::{self, Scenario};

/// Crash test: relays a Pulsar topic to another one and to PostgreSQL while killing the job, the coordinator and both
/// servers, then verifies both outputs. Starts its own servers. Every other pass has deduplication on.
#[derive(clap::Args)]
struct Cli {
    /// Start two brokers. The topics and the transaction coordinator are moved to the second before each of its kills.
    #[arg(long)]
    two_brokers: bool,
    /// Messages per pass.
    #[arg(long, value_name = "N", default_value_t = 1500, value_parser = clap::value_parser!(u64).range(1..=50_000))]
    purchases: u64,
    /// Messages per checkpoint.
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=50_000))]
    checkpoint_records: u64,
}

#[tokio::main]
async fn main() -> std::process::ExitCode {
    matrix::start("pulsar", |cli: Cli, settings| {
        // Each input message describes a purchase, and each checkpoint is one transaction.
        settings.inputs = cli.purchases;
        settings.per_txn = cli.checkpoint_records;
        let brokers = if cli.two_brokers { "two_brokers" } else { "one_broker" };
        // The arguments are the Cargo feature to enable and the name of the test.
        Ok(Scenario::relay("pulsar", &format!("relay::pulsar::slow_{brokers}")))
    })
    .await
}
