//! Runs the relay.

use std::{env, io};

use anyhow::Context as _;
use clap::Parser;
use kafka_relay::{Output, sink};
use ratified::{job::Job, pending::FileStore};
use ratified_kafka::{Brokers, KafkaSink, KafkaSource};
use ratified_postgres::{Database, PostgresSink, Table};
use tracing_subscriber::filter::LevelFilter;

/// Copies purchases from a Kafka topic to another topic and to PostgreSQL, exactly once. Set DATABASE_URL to the
/// database and RATIFY_URL to the coordinator.
#[derive(Debug, Parser)]
#[command(max_term_width = 100)]
struct Cli {
    /// Bootstrap servers, separated by commas.
    #[arg(long, value_name = "HOST:PORT")]
    brokers: String,
    /// Input topic of JSON purchases: {"basket": 1, "product": 95, "cents": 50}.
    #[arg(long, value_name = "TOPIC", default_value = "purchases")]
    from: String,
    /// Output topic, keyed by basket: {"cents": 50, "product": 95}.
    #[arg(long, value_name = "TOPIC", default_value = "sales")]
    to: String,
    /// A librdkafka property, such as `security.protocol=SASL_SSL`. Can be repeated.
    #[arg(long = "set", value_name = "PROPERTY=VALUE")]
    properties: Vec<String>,
    /// Register a new job. A first start is also detected automatically.
    #[arg(long)]
    first_start: bool,
    /// Stop at the current end of the input topic.
    #[arg(long)]
    until_end: bool,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_ansi(false).with_max_level(LevelFilter::WARN).with_writer(io::stderr).init();
    let cli = Cli::parse();
    let mut brokers = Brokers::new(&cli.brokers)?;
    for property in &cli.properties {
        let (property, value) = property.split_once('=').context("--set takes PROPERTY=VALUE")?;
        brokers = brokers.set(property, value)?;
    }
    let coordinator = env::var("RATIFY_URL").context("RATIFY_URL")?;
    let database = Database::new(&env::var("DATABASE_URL").context("DATABASE_URL")?)?;
    database
        .run(
            "CREATE TABLE IF NOT EXISTS sale (basket bigint, product bigint, cents bigint); \
             CREATE TABLE IF NOT EXISTS refused (message text, why text)",
        )
        .await
        .map_err(anyhow::Error::msg)?;
    let tables = [Table::new("sale", ["basket", "product", "cents"])?, Table::new("refused", ["message", "why"])?];
    let tables = PostgresSink::builder(database, tables).build()?;
    let purchases = KafkaSource::new(brokers.clone(), &cli.from, "kafka-relay")?;
    let report = Job::named("kafka-relay")
        .source(if cli.until_end { purchases.until_end() } else { purchases })
        .map(Output::from)
        .sink(sink(tables, KafkaSink::builder(brokers, [&cli.to]).build()?, &cli.to)?)
        .coordinator(coordinator)
        .sink_options(|options| options.pending(FileStore::new("kafka-relay.pending")))
        .first_start(cli.first_start)
        .run()
        .await?;
    println!("{} purchases read, {} transactions committed", report.records_in, report.commits);
    Ok(())
}
