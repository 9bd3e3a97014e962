//! Relays purchases from Pulsar to Pulsar and PostgreSQL: `cargo run -p pulsar-relay -- --postgres URL`.

use std::{path::PathBuf, process::ExitCode};

use clap::Parser;
use pulsar_relay::{Purchase, sink};
use ratified::{Credential, job::JobCommand, prelude::*};

/// Writes each purchase to a topic and to the table `sale`, exactly once in both.
#[derive(Parser)]
struct Args {
    /// The Pulsar service URL
    #[arg(long, default_value = "pulsar://127.0.0.1:6650")]
    url: String,
    /// The URL of Pulsar's admin API
    #[arg(long, default_value = "http://127.0.0.1:8080")]
    admin_url: String,
    /// A file with a Pulsar token
    #[arg(long)]
    token_file: Option<PathBuf>,
    /// Declare that nobody expires messages by hand or shortens a TTL, and that there is no TTL if the token may not
    /// read policies
    #[arg(long)]
    trust_settings: bool,
    /// The PostgreSQL URL
    #[arg(long, env = "DATABASE_URL", hide_env_values = true)]
    postgres: String,
    /// The input topic, with messages such as {"basket": 1, "product": 95, "cents": 50}
    #[arg(long, default_value = "purchases")]
    from: String,
    /// The output topic
    #[arg(long, default_value = "sales")]
    to: String,
    /// Stop at the current end of the input
    #[arg(long)]
    until_end: bool,
    #[command(subcommand)]
    command: Option<JobCommand>,
}

#[tokio::main]
async fn main() -> anyhow::Result<ExitCode> {
    let args = Args::parse();
    let pulsar = args
        .token_file
        .map(Credential::token_file)
        .into_iter()
        .fold(Pulsar::new(&args.url, &args.admin_url)?, Pulsar::credential)
        .trust_settings(args.trust_settings);
    let database = Database::new(&args.postgres)?;
    let tables = "CREATE TABLE IF NOT EXISTS sale (basket bigint, product bigint, cents bigint); \
                  CREATE TABLE IF NOT EXISTS rejected_purchase (position text, content text, reason text)";
    database.run(tables).await.map_err(anyhow::Error::msg)?;
    let purchases = PulsarSource::<Purchase>::json(&pulsar, &args.from)?;
    let job = Job::named("pulsar-relay")
        .source(if args.until_end { purchases.until_end() } else { purchases })
        .sink(sink(&pulsar, &args.to, PostgresSink::table(&database, "sale"))?)
        .dead_letters(PostgresSink::table(&database, "rejected_purchase"))
        .state_dir("pulsar-relay.state");
    Ok(job.run_command(args.command).await)
}
