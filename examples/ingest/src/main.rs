//! Loads CSV, JSON or Parquet files into a directory exactly once: `cargo run -p ingest -- INPUT... OUTPUT_DIR`.
//!
//! 1. Read which job has loaded each earlier input (`owners.rs`), and follow inputs that have moved (`moves.rs`).
//! 2. Assign each input to a job, which keeps its own position (`plan.rs`).
//! 3. Run those jobs in turn (`run.rs`). They write JSON Lines (`json_lines.rs`) or Parquet (`parquet/`).
//!
//! For Parquet output, a *survey* first scans the unread input to find its columns and their types.

#[cfg(feature = "s3")]
mod bucket;
mod content;
mod destination;
mod earlier;
mod input;
mod json_lines;
mod kinds;
mod moves;
mod owners;
#[cfg(feature = "parquet")]
mod parquet;
mod plan;
mod record;
mod run;
mod sniff;

use std::{fmt, io::Write as _, path::PathBuf, process::ExitCode};

use anyhow::{Context as _, Result, ensure};
use clap::{CommandFactory as _, Parser, error::ErrorKind};
use ratified::{
    TwoPhaseSink,
    job::{JobCommand, JobError},
    prelude::*,
};

use crate::{
    destination::Destination,
    earlier::FirstJob,
    input::{Input, Load},
    plan::{Planner, is_url},
    run::Run,
};

/// The maximum number of restarts for input that arrived after the survey and needs other columns.
const MAX_RESTARTS: usize = 10;

/// The error for input that arrived during the run and needs a new or wider column.
#[derive(Debug)]
#[cfg_attr(not(feature = "parquet"), allow(dead_code, reason = "only Parquet files have a schema"))]
struct Outdated;

impl fmt::Display for Outdated {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("input that arrived during the run needs other columns; run the same command again")
    }
}

impl std::error::Error for Outdated {}

fn is_outdated(error: &anyhow::Error) -> bool {
    let error = error.downcast_ref().and_then(RunError::job_error);
    matches!(error, Some(JobError::Source(cause)) if cause.as_error().is::<Outdated>())
}

#[derive(Parser)]
struct Args {
    /// One or more inputs, and then OUTPUT_DIR. An input is a file, a directory, a quoted glob or an s3:// URL, and
    /// files may be compressed with gzip. OUTPUT_DIR receives the data, the unreadable records in _rejected, and the
    /// job's state
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<PathBuf>,
    #[command(flatten)]
    input: Input,
    /// Write Parquet instead of JSON Lines; needs `--features parquet`
    #[arg(long)]
    parquet: bool,
    /// With --parquet: give each column the type that holds all its values unchanged. Later runs add columns and widen
    /// numbers
    #[arg(long, requires = "parquet")]
    infer_types: bool,
    /// With --parquet: declare a column as text, boolean, integer, bigint, double, decimal(P,S), date, timestamp or
    /// timestamptz. May be repeated
    #[arg(long, requires = "parquet", value_name = "NAME=TYPE")]
    column_type: Vec<String>,
    /// Continue even if almost all records are unreadable
    #[arg(long)]
    no_reject_limit: bool,
    /// Keep the position with the data, without a lock, so that a run on any host that mounts OUTPUT_DIR takes over
    #[arg(long)]
    state_in_destination: bool,
    #[arg(skip)]
    command: Option<JobCommand>,
}

#[derive(Parser)]
#[command(
    about = "Loads CSV, JSON or Parquet into a directory exactly once. Run the same command again to resume, or to add \
        new rows",
    override_usage = "ingest [OPTIONS] <INPUT>... <OUTPUT_DIR> [COMMAND]",
    subcommand_precedence_over_arg = true
)]
struct CommandLine {
    #[command(flatten)]
    args: Args,
    #[command(subcommand)]
    command: Option<JobCommand>,
}

fn parse_args() -> Args {
    let error = match CommandLine::try_parse() {
        Ok(CommandLine { args, command }) if args.paths.len() > 1 => return Args { command, ..args },
        Ok(_) => CommandLine::command().error(ErrorKind::MissingRequiredArgument, "OUTPUT_DIR is missing"),
        Err(error) => error,
    };
    // INPUT or OUTPUT_DIR may have the name of a command.
    Args::try_parse().ok().filter(|args| args.paths.len() == 2).unwrap_or_else(|| error.exit())
}

#[tokio::main]
async fn main() -> ExitCode {
    let args = parse_args();
    let mut result = ingest(&args).await;
    for _ in 0..MAX_RESTARTS {
        if result.as_ref().is_err_and(is_outdated) {
            result = ingest(&args).await;
        }
    }
    result.unwrap_or_else(|error| {
        eprintln!("error: {}", input::explain(&error));
        error.downcast_ref().map_or(ExitCode::FAILURE, RunError::exit_code)
    })
}

async fn ingest(args: &Args) -> Result<ExitCode> {
    let (out, inputs) = args.paths.split_last().context("OUTPUT_DIR is missing")?;
    for path in &args.paths {
        if let Some((scheme, _)) = path.to_string_lossy().split_once("://") {
            ensure!(matches!(scheme, "s3" | "s3a"), "{scheme}:// is not supported; use a local path, s3:// or s3a://");
        }
    }
    ensure!(
        cfg!(feature = "s3") || !args.paths.iter().any(|path| is_url(path)),
        "a bucket needs a build with `--features s3`"
    );
    ensure!(cfg!(feature = "parquet") || !args.parquet, "--parquet needs a build with `--features parquet`");
    ensure!(out.as_os_str() != "-", "standard output cannot be written exactly once; name an OUTPUT_DIR");
    ensure!(!out.is_file(), "the last path, {}, is a file; add an OUTPUT_DIR after the inputs", out.display());
    let destination = Destination::open(out, args.state_in_destination).await?;
    #[cfg(feature = "parquet")]
    if args.parquet {
        let sink = || parquet::sink(&destination, parquet::without_columns());
        let loads = plan(args, inputs, FirstJob { name: "ingest-parquet", destination: &destination, sink }).await?;
        return Run { args, destination: &destination }
            .all(loads, async |run, load| parquet::load(run, load).await)
            .await;
    }
    #[cfg(feature = "s3")]
    if let Some(bucket) = &destination.bucket {
        return to_json_lines(args, inputs, &destination, || bucket.lines()).await;
    }
    to_json_lines(args, inputs, &destination, || json_lines::sink(out)).await
}

async fn to_json_lines<S: TwoPhaseSink<Record = json_lines::Lines>>(
    args: &Args,
    inputs: &[PathBuf],
    destination: &Destination,
    sink: impl Fn() -> Result<S>,
) -> Result<ExitCode> {
    let loads = plan(args, inputs, FirstJob { name: "ingest", destination, sink: &sink }).await?;
    Run { args, destination }.all(loads, async |run, load| json_lines::load(run, load, sink()?).await).await
}

/// Assigns the inputs to jobs, and stores that assignment before any job reads them.
async fn plan<S: TwoPhaseSink>(
    args: &Args,
    inputs: &[PathBuf],
    first: FirstJob<'_, impl Fn() -> Result<S>>,
) -> Result<Vec<Load>> {
    let destination = first.destination;
    let note = format!("_{}-inputs", first.name);
    // A crash can leave a new note empty.
    let stored = destination.read(&note).await?.filter(|json| !json.is_empty());
    let mut owners = match &stored {
        Some(json) => {
            serde_json::from_slice(json).with_context(|| format!("cannot read {note} in OUTPUT_DIR; restore it"))?
        }
        None => first.owners(inputs).await?,
    };
    moves::follow(&mut owners, &args.input, inputs, &destination.path);
    let mut loads = Planner::new(&args.input, &mut owners).plan(inputs, async || first.position().await).await?;
    destination.create()?;
    let is_inside = inputs.iter().any(|path| input::contains(path, &destination.path));
    ensure!(!is_inside, "the output would be read as input; choose an OUTPUT_DIR outside INPUT");
    if let Some(JobCommand::Redrive { .. }) = args.command {
        loads.truncate(1);
        loads.iter_mut().for_each(|load| load.job.clone_from(owners.redriving_job.get_or_insert(load.job.clone())));
    }
    moves::note_places(&mut owners, inputs, &destination.path);
    let json = serde_json::to_vec_pretty(&owners)?;
    if stored.as_ref() != Some(&json) && !matches!(args.command, Some(JobCommand::Status)) {
        destination.write(&note, &json).await?;
    }
    Ok(loads)
}

/// Prints a line. It ignores a closed pipe, so that the load continues.
fn report(line: &str) {
    let _ = writeln!(std::io::stdout(), "{}", ratified::author::escaped(line));
}
