//! Mirrors the tables of a publication into another PostgreSQL database, exactly once.

mod compare;

use std::{net::SocketAddr, path::PathBuf, process::ExitCode, time::Duration};

use anyhow::Context as _;
use clap::{CommandFactory as _, Parser, Subcommand, error::ErrorKind};
use ratified::{
    job::{Command, CommandOptions, JobCommand},
    prelude::*,
};

use self::compare::Compare;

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
    /// Keep the job's state in the target database, so that it needs no disk. An existing state directory is imported
    #[arg(long)]
    state_in_destination: bool,
    /// URL of a shared coordinator, instead of one in the state directory
    #[arg(long)]
    coordinator: Option<String>,
    /// Create missing tables, partitions and types in the target, and add, rename and retype its columns
    #[arg(long)]
    follow_schema: bool,
    /// Drop the columns, tables and partitions that the source has dropped
    #[arg(long)]
    follow_drops: bool,
    /// Keep the rows of tables and partitions that are dropped or leave the publication
    #[arg(long)]
    allow_removed_tables: bool,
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
    /// Time after which a database that is neither responding nor working counts as failed
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    timeout: u64,
    /// Serve Prometheus metrics on this address
    #[arg(long, value_name = "ADDRESS")]
    metrics: Option<SocketAddr>,
    /// Drop the replication slot, finish the target's pending transactions and exit. The job cannot resume afterwards
    #[arg(long)]
    retire: bool,
}

#[derive(Subcommand)]
enum MirrorCommand {
    /// Compare every table with the source at one source commit. Exits with 1 if any differs
    Verify {
        /// Copy the differing tables again
        #[arg(long)]
        repair: bool,
    },
    /// After writes have stopped: catch up, verify, set the target's sequences, and print the SQL for the definitions
    /// that it lacks. Exits with 1 unless the target is ready for the application
    Cutover,
    /// Have the job copy these tables again, now or at its next start
    Copy {
        /// Published tables, as SCHEMA.NAME or NAME
        #[arg(required = true)]
        tables: Vec<String>,
    },
    #[command(flatten)]
    Job(JobCommand),
}

/// Copies the tables of a publication into empty tables of the same names, and then applies every change.
#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    args: Args,
    #[command(subcommand)]
    command: Option<MirrorCommand>,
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
    let connect = |url: &str| Database::new(url)?.timeout(Duration::from_secs(args.timeout));
    let database = connect(&args.source).context("source")?;
    let target = connect(&args.target).context("target")?;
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
    let source = args.accept.into_iter().fold(new_source()?, CdcSource::accept);
    let mut source = source.allow_removed_tables(args.allow_removed_tables).until_caught_up(args.until_caught_up);
    let sink = MirrorSink::new(&target, &source)
        .follow_schema(args.follow_schema)
        .follow_drops(args.follow_drops)
        .add_columns(args.add_columns)
        .extra_columns(args.extra_columns);
    let (command, compare) = match command {
        Some(MirrorCommand::Verify { repair }) => (None, Some(Compare::Verify { repairs: repair })),
        Some(MirrorCommand::Cutover) => (None, Some(Compare::Cutover)),
        Some(MirrorCommand::Copy { tables }) => {
            let is_running = sink.copy_again(&tables).await.map_err(anyhow::Error::msg)?;
            println!("the job copies these tables {}", if is_running { "now" } else { "at its next start" });
            return Ok(ExitCode::SUCCESS);
        }
        Some(MirrorCommand::Job(command)) => (Some(command), None),
        None => (None, None),
    };
    if let Some(compare) = compare {
        if let Some(code) = compare.begin(&sink).await? {
            return Ok(code);
        }
        source = source.until_caught_up(true);
    }
    let state_dir = args.state_dir.unwrap_or_else(|| format!("{}.state", args.name).into());
    let mut job = Job::named(&args.name).source(source).sink(sink.clone()).state_dir(state_dir);
    if args.state_in_destination {
        job = job.state_in_destination();
    }
    if let Some(url) = args.coordinator {
        job = job.coordinator(url);
    }
    if let Some(address) = args.metrics {
        job = job.serve_metrics(address);
    }
    if let Some(compare @ Compare::Cutover) = compare {
        // The job's summary must stay out of the script on standard output.
        eprintln!("{}", Box::pin(job.run()).await?);
        return compare.finish(&sink).await;
    } else if !args.retire {
        let code = job.run_command(command).await;
        let Some(compare) = compare.filter(|_| code == ExitCode::SUCCESS) else { return Ok(code) };
        return compare.finish(&sink).await.context("the mirror has caught up, but cannot be compared");
    }
    let reset = job.execute(Command::Reset, CommandOptions::default().reason("--retire")).await;
    reset.context("cannot finish the pending transactions in the target; fix the cause and repeat --retire")?;
    Ok(ExitCode::SUCCESS)
}
