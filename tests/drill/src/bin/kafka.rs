//! The crash test of a relay: a job that copies a Kafka topic to another topic and to PostgreSQL.
//!
//! 1. Start the servers, and fill the input topic.
//! 2. Run the job, while it, its coordinator and the servers are killed.
//! 3. Check that both outputs have each message exactly once.
//! 4. With `--three-brokers`, also measure how long jobs pause while the brokers are restarted and fail.
//!
//! This program only passes its options to `kafka.rs` and `maintenance/` in `tests/crash/tests/matrix/drills`.
//! `matrix::start` runs those tests with `cargo test`. A *pass* is one run of the job through the whole input topic.

use ratified_drill::{
    matrix::{self, Scenario},
    require,
};
use ratified_servers::Kafka;

const NO_KAFKA: &str = "cannot start Kafka without Java, Maven and access to Maven Central: apt-get install \
                        default-jre-headless maven; or pass --brokers to use an existing cluster";

/// Crash test: relays a Kafka topic to another one and to PostgreSQL while killing the job, the coordinator and both
/// servers, then verifies both outputs. Starts its own servers.
#[derive(clap::Args)]
struct Cli {
    /// Use these existing brokers. They are not killed, and the ratified_drill_* topics are not deleted afterwards.
    #[arg(long, value_name = "HOST:PORT")]
    brokers: Option<String>,
    /// Start three brokers (3 replicas, min.insync.replicas=2) and force leader changes by killing, stopping or pausing
    /// them. Then run eight jobs through as many restarts, elections, reassignments, freezes and kills as --kills says,
    /// and compare their pauses with those of a plain transactional producer.
    #[arg(long, conflicts_with = "brokers")]
    three_brokers: bool,
    /// Messages per pass. The default is 20000 with --three-brokers.
    #[arg(long, value_name = "N", default_value_t = 2000, default_value_if("three_brokers", "true", "20000"),
          value_parser = clap::value_parser!(u64).range(1..=50_000))]
    purchases: u64,
    /// Messages per checkpoint.
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=50_000))]
    checkpoint_records: u64,
}

#[tokio::main]
async fn main() -> std::process::ExitCode {
    matrix::start("kafka", |cli: Cli, settings| {
        require(cli.brokers.is_some() || Kafka::install(), NO_KAFKA)?;
        // Each input message describes a purchase, and each checkpoint is one transaction.
        settings.inputs = cli.purchases;
        settings.per_txn = cli.checkpoint_records;
        settings.brokers = cli.brokers;
        // The arguments of `Scenario::relay` are the Cargo feature to enable and the name of the test.
        if !cli.three_brokers {
            return Ok(Scenario::relay("kafka", "kafka::slow_one_broker"));
        }
        let mut scenario = Scenario::relay("kafka", "kafka::slow_three_brokers");
        scenario.tests.push("maintenance::slow_three_brokers".to_owned());
        Ok(scenario)
    })
    .await
}
