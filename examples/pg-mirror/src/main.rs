//! Mirrors the tables of a publication into another PostgreSQL database, exactly once.

use std::{net::SocketAddr, path::PathBuf, process::ExitCode};

use anyhow::Context as _;
use clap::{CommandFactory as _, Parser, error::ErrorKind};
use ratified::{
    job::{Command, CommandOptions, JobCommand},
    prelude::*,
};

#[derive(Parser)]
struct Args {
    /// URL of the source database. It needs wal_level = logical
    #[arg(env = "SOURCE_URL", hide_env_values = true)]
    source: String,
    /// URL of the target database
    #[arg(env = "TARGET_URL", hide_env_values = true)]
    target: String,
    /// An existing publication in the source database
    #[arg(env = "PUBLICATION")]
    publication: String,
    /// Name of the job and its replication slot. Each mirror needs its own
    #[arg(long, default_value = "pg_mirror")]
    name: String,
    /// Directory for the job's state [default: NAME.state]
    #[arg(long)]
    state_dir: Option<PathBuf>,
    /// URL of a shared coordinator, instead of one in the state directory
    #[arg(long)]
    coordinator: Option<String>,
    /// Add new nullable columns without a default to the target
    #[arg(long)]
    add_columns: bool,
    /// Target columns that the source does not publish, separated by commas
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    extra_columns: Vec<String>,
    /// Exit after applying the changes made so far
    #[arg(long)]
    until_caught_up: bool,
    /// Continue past the change whose error gave this token
    #[arg(long, value_name = "TOKEN")]
    accept: Vec<String>,
    /// Serve Prometheus metrics on this address
    #[arg(long, value_name = "ADDRESS")]
    metrics: Option<SocketAddr>,
    /// Drop the replication slot, finish the target's pending transactions and exit. The job cannot resume afterwards
    #[arg(long)]
    retire: bool,
}

/// Copies the tables of a publication into empty tables of the same names, and then applies every change.
#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    args: Args,
    #[command(subcommand)]
    command: Option<JobCommand>,
}

fn parse_args() -> CommandLine {
    // An argument, such as the publication, may have the name of a command.
    CommandLine::try_parse()
        .unwrap_or_else(|error| CommandLine { args: Args::try_parse().unwrap_or_else(|_| error.exit()), command: None })
}

#[tokio::main]
async fn main() -> anyhow::Result<ExitCode> {
    let CommandLine { args, command } = parse_args();
    tracing_subscriber::fmt().with_ansi(false).with_writer(std::io::stderr).init();
    let database = Database::new(&args.source).context("source")?;
    let new_source = || CdcSource::new(&database, &args.publication, &args.name);
    if args.retire {
        if command.is_some() {
            CommandLine::command()
                .error(ErrorKind::ArgumentConflict, "--retire cannot be combined with a command")
                .exit();
        }
        // First, so that the source can release its WAL even if the target is gone.
        let existed = new_source()?.retire().await.map_err(anyhow::Error::msg)?;
        println!("slot {} {}", args.name, if existed { "was dropped" } else { "does not exist" });
    }
    let source = new_source()?;
    let source = args.accept.into_iter().fold(source, CdcSource::accept).until_caught_up(args.until_caught_up);
    let sink = MirrorSink::new(&Database::new(&args.target).context("target")?, &source)
        .add_columns(args.add_columns)
        .extra_columns(args.extra_columns);
    let state_dir = args.state_dir.unwrap_or_else(|| format!("{}.state", args.name).into());
    let mut job = Job::named(&args.name).source(source).sink(sink).state_dir(state_dir);
    if let Some(url) = args.coordinator {
        job = job.coordinator(url);
    }
    if let Some(address) = args.metrics {
        job = job.serve_metrics(address);
    }
    if !args.retire {
        return Ok(job.run_command(command).await);
    }
    let reset = job.execute(Command::Reset, CommandOptions::default().reason("--retire")).await;
    reset.context("cannot finish the pending transactions in the target; fix the cause and repeat --retire")?;
    Ok(ExitCode::SUCCESS)
}
