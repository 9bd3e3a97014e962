//! The command line of the example: a shop that publishes a message for each order, without an outbox table.

#[cfg(test)]
mod tests;

use std::{
    error::Error,
    io::{self, Write},
    path::PathBuf,
    process::ExitCode,
    sync::Arc,
};

use clap::Parser;
use outbox::{Schema, Shop, compare, half_messages};
#[cfg(feature = "nats")]
use ratified::topic::nats::{Durability, NatsLog};
use ratified::{
    CoordinatorApi,
    topic::{LocalLog, Topic},
};
use ratified_coordinator::{Config, Coordinator};
use tracing_subscriber::filter::LevelFilter;

/// The exit code if the orders and the messages do not match.
const EXIT_NOT_EXACT: u8 = 1;
/// The exit code after any error.
const EXIT_FAILED: u8 = 3;
const NO_DATABASE: &str = "--postgres is required; its role needs the CREATE privilege:\n\n    outbox --postgres \
    postgresql://USER:PASSWORD@HOST/DATABASE\n\nIf PostgreSQL is installed but not running (Debian: apt-get install \
    postgresql), the crash test starts its own server:\n\n    cargo run -p ratified-drill \
    --features orders --bin drill-outbox";

/// Stores each order in PostgreSQL and publishes its message atomically, without an outbox table. Resumes after a kill,
/// and finally compares the orders with the messages that a consumer received.
#[derive(Debug, Parser)]
#[command(max_term_width = 100)]
struct Cli {
    /// The database of the orders, as postgresql://USER:PASSWORD@HOST/DATABASE.
    #[arg(long, value_name = "URL")]
    postgres: Option<String>,
    /// The schema of the shop's tables.
    #[arg(long, value_name = "NAME", default_value = "outbox")]
    schema: String,
    /// Total number of orders.
    #[arg(
        long,
        value_name = "N",
        default_value_t = 1000,
        value_parser = clap::value_parser!(i64).range(1..=10_000_000)
    )]
    orders: i64,
    /// Directory for the topic and the embedded coordinator.
    #[arg(long, value_name = "DIR", default_value = "target/outbox")]
    dir: PathBuf,
    /// Store the topic in this NATS server (nats://HOST:4222), under the schema's name. Needs --durability and a build
    /// with `--features nats`.
    #[arg(long, value_name = "URL")]
    nats: Option<String>,
    /// How NATS makes acknowledged writes durable: `sync-always` or `replicated`.
    #[arg(long, value_name = "MODE", requires = "nats")]
    durability: Option<String>,
    /// The URL of a running coordinator; by default one is embedded.
    #[arg(long, value_name = "URL")]
    coordinator: Option<String>,
    /// The name of this instance of the shop.
    #[arg(long, value_name = "NAME", default_value = "a")]
    instance: String,
}

#[tokio::main]
async fn main() -> ExitCode {
    tracing_subscriber::fmt().with_ansi(false).with_max_level(LevelFilter::WARN).with_writer(io::stderr).init();
    match run(Cli::parse()).await {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(EXIT_NOT_EXACT),
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(EXIT_FAILED)
        }
    }
}

impl Cli {
    /// Opens the topic, in NATS or in a local directory.
    async fn topic(&self) -> Result<Topic, Box<dyn Error + Send + Sync>> {
        #[cfg(feature = "nats")]
        if let Some(urls) = &self.nats {
            let durability = self.durability.as_deref().unwrap_or_default().parse::<Durability>();
            let durability = durability.map_err(|error| format!("--durability: {error}"))?;
            return Ok(Topic::new(NatsLog::builder(urls, self.schema.parse()?, durability).connect().await?)?);
        }
        #[cfg(not(feature = "nats"))]
        if self.nats.is_some() || self.durability.is_some() {
            return Err("this program was built without NATS: cargo run -p outbox --features nats -- ...".into());
        }
        Ok(Topic::new(LocalLog::open(self.dir.join("topic")).await?)?)
    }
}

/// Runs the shop, and returns whether the orders and the messages match one to one.
async fn run(cli: Cli) -> Result<bool, Box<dyn Error + Send + Sync>> {
    let schema = Schema::new(cli.postgres.as_deref().ok_or(NO_DATABASE)?, &cli.schema)?;
    let messages = cli.topic().await?;
    schema.make().await?;
    let embedded = match &cli.coordinator {
        Some(_) => None,
        None => Some(Coordinator::start(Config::local(cli.dir.join("coordinator"))).await?),
    };
    let url = embedded.as_ref().map(|coordinator| coordinator.base_url()).or(cli.coordinator).unwrap_or_default();
    let coordinator = CoordinatorApi::new(&url)?;

    let half = half_messages(&schema, &cli.instance, messages.sink(), coordinator.clone())?.open().await?;
    let shop = Arc::new(Shop::new(schema.clone(), half)?);
    shop.run(cli.orders, &coordinator, &messages).await?;
    drop(shop);
    let found = compare(&schema.connect().await?).await?;
    // Ignore a closed pipe, as in `outbox | head`.
    let _ = write!(io::stdout(), "{found}");
    if let Some(embedded) = embedded {
        embedded.shutdown().await?;
    }
    Ok(found.is_exact())
}
