//! Runs the relay. `relay --fill FILE` publishes purchases to the input topic, and `relay` processes them.

use std::{env, error::Error, fs, path::PathBuf, process::ExitCode};

use clap::Parser;
#[cfg(feature = "nats")]
use ratified::topic::nats::{Durability, NatsLog};
use ratified::{
    job::Job,
    pending::FileStore,
    topic::{LocalLog, Topic},
};
use ratified_postgres::{Database, PostgresSink, Table};
use relay::{fill, sink, transform};

/// Copies purchases from the topic `purchases` to the topic `sales` and to PostgreSQL, exactly once. Set DATABASE_URL
/// and RATIFY_URL. By default the topics are subdirectories of the working directory.
#[derive(Debug, Parser)]
#[command(max_term_width = 100)]
struct Cli {
    /// Publish the purchases in this CSV file, then exit.
    #[arg(long, value_name = "FILE")]
    fill: Option<PathBuf>,
    /// Register the job even if it cannot prove that this is its first run.
    #[arg(long, conflicts_with = "fill")]
    first_start: bool,
    /// Store the topics in NATS, such as nats://USER:PASSWORD@HOST:4222. Requires --durability and `--features nats`.
    #[arg(long, value_name = "URL")]
    nats: Option<String>,
    /// How NATS makes writes durable: `sync-always` or `replicated`.
    #[arg(long, value_name = "MODE", requires = "nats")]
    durability: Option<String>,
}

#[tokio::main]
async fn main() -> ExitCode {
    match run(Cli::parse()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(cli: Cli) -> Result<(), Box<dyn Error>> {
    let purchases = cli.topic("purchases").await?;
    if let Some(path) = cli.fill {
        let file = fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        fill(&purchases, &"till".parse()?, &file).await?;
        println!("{} purchases are in the topic", file.lines().count().saturating_sub(1));
        return Ok(());
    }
    let sales = cli.topic("sales").await?;
    let database = Database::new(&variable("DATABASE_URL")?)?;
    database
        .run(
            "CREATE TABLE IF NOT EXISTS sale (basket bigint, product bigint, cents bigint); \
             CREATE TABLE IF NOT EXISTS refused (row text)",
        )
        .await
        .map_err(|error| error.to_string())?;
    let tables = [Table::new("sale", ["basket", "product", "cents"])?, Table::new("refused", ["row"])?];
    let report = Job::named("relay")
        .source(purchases.reader().until_end())
        .map(transform)
        .sink(sink(PostgresSink::builder(database, tables).build()?, &sales)?)
        .coordinator(variable("RATIFY_URL")?)
        .sink_options(|options| options.pending(FileStore::new("relay.pending")))
        .first_start(cli.first_start)
        .run()
        .await?;
    println!("{} purchases read, {} transactions committed", report.records_in, report.commits);
    Ok(())
}

fn variable(name: &str) -> Result<String, String> {
    env::var(name).map_err(|error| format!("{name}: {error}"))
}

impl Cli {
    /// Opens a topic, in NATS or in a local directory.
    async fn topic(&self, name: &str) -> Result<Topic, Box<dyn Error>> {
        #[cfg(feature = "nats")]
        if let Some(urls) = &self.nats {
            let durability = self.durability.as_deref().unwrap_or_default().parse::<Durability>();
            let durability = durability.map_err(|error| format!("--durability: {error}"))?;
            return Ok(Topic::new(NatsLog::builder(urls, name.parse()?, durability).connect().await?)?);
        }
        #[cfg(not(feature = "nats"))]
        if self.nats.is_some() || self.durability.is_some() {
            return Err("this program was built without NATS: cargo run -p relay --features nats -- ...".into());
        }
        Ok(Topic::new(LocalLog::open(name).await?)?)
    }
}
