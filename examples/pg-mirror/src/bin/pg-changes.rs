//! Writes the changes of a publication to JSON Lines files, exactly once.

use std::{path::PathBuf, process::ExitCode};

use clap::Parser;
use ratified::{job::JobCommand, prelude::*};

#[derive(Parser)]
struct Args {
    /// URL of the source database. It needs wal_level = logical
    source: String,
    /// Output directory
    output: PathBuf,
    /// An existing publication in the source database
    publication: String,
    /// Name of the job and its replication slot. The job keeps its state in NAME.state
    #[arg(long, default_value = "pg_changes")]
    name: String,
    /// Exit after writing the changes made so far
    #[arg(long)]
    until_caught_up: bool,
    /// Write a truncation and all rows of a table whose rows may have changed without row events, instead of stopping
    #[arg(long)]
    copy_tables: bool,
    /// Continue when columns are added, dropped, renamed or change type
    #[arg(long)]
    allow_schema_changes: bool,
    /// Continue past the change whose error gave this token
    #[arg(long, value_name = "TOKEN")]
    accept: Vec<String>,
}

/// Writes a snapshot of a publication and then every change to files, in Debezium's envelope.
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
    let source =
        CdcSource::new(&Database::new(&args.source)?, &args.publication, &args.name)?.copy_tables(args.copy_tables);
    let source = source.allow_schema_changes(args.allow_schema_changes);
    let source = args.accept.into_iter().fold(source, CdcSource::accept).until_caught_up(args.until_caught_up);
    let job = Job::named(&args.name).source(source).sink(FileSink::json(args.output));
    Ok(job.state_dir(format!("{}.state", args.name)).run_command(command).await)
}
