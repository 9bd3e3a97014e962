//! Loads CSV or JSON Lines into a directory exactly once: `cargo run -p ingest -- INPUT OUTPUT_DIR`.

mod input;
mod json_lines;
#[cfg(feature = "parquet")]
mod parquet;
mod record;

use std::{
    fmt, fs,
    io::Write as _,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use clap::Parser;
use indicatif::{ProgressBar, ProgressStyle};
use ratified::{
    TwoPhaseSink,
    job::{FileSource, JobBuilder, JobCommand, JobError, JobSource},
    prelude::*,
};

use crate::{input::Input, json_lines::ToJsonLines};

/// A run starts again at most this often for input that arrived after its survey.
const MAX_RESTARTS: usize = 10;

/// Input that arrived during the run needs a new or wider column.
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
    #[command(flatten)]
    input: Input,
    /// Receives the data, the unreadable records in _rejected, and the job's state in _state
    output_dir: PathBuf,
    /// Write Parquet instead of JSON Lines; needs `--features parquet`
    #[arg(long)]
    parquet: bool,
    /// With --parquet: give each column the type that holds all its values unchanged. Later runs add columns and widen numbers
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
    about = "Loads CSV or JSON Lines into a directory exactly once. Run the same command again to resume, or to add new rows"
)]
struct CommandLine {
    #[command(flatten)]
    args: Args,
    #[command(subcommand)]
    command: Option<JobCommand>,
}

fn parse_args() -> Args {
    match CommandLine::try_parse() {
        Ok(CommandLine { args, command }) => Args { command, ..args },
        // INPUT or OUTPUT_DIR may have the name of a command.
        Err(error) => Args::try_parse().unwrap_or_else(|_| error.exit()),
    }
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
    let (path, out) = (&args.input.path, &args.output_dir);
    ensure!(ratified::author::check_local(out).is_ok(), "OUTPUT_DIR is a URL; choose a local directory");
    // A log is empty just after its rotation, while the rotated file may have unread records.
    let (found, marker) = (args.input.is_json().await?, out.join("_state/is-json"));
    let is_json = found.unwrap_or_else(|| marker.exists());
    // An inbox may be empty, but only a glob that has matched before is known to be right.
    let (glob, last_glob) = (path.as_os_str().as_encoded_bytes(), out.join("_state/glob"));
    let has_matched = fs::read(&last_glob).map_or_else(|_| out.join("_state").exists(), |last| last == glob);
    ensure!(
        found.is_some() || path.exists() || has_matched,
        "no file with content matches {}; check the glob",
        path.display()
    );
    fs::create_dir_all(out).with_context(|| format!("cannot create the directory {}", out.display()))?;
    ensure!(!args.input.contains(out), "the output would be read as input; choose an OUTPUT_DIR outside INPUT");
    let record = |file: &Path, content: &[u8]| {
        fs::create_dir_all(out.join("_state"))
            .and_then(|()| fs::write(file, content))
            .context("cannot write to OUTPUT_DIR")
    };
    if is_json && !marker.exists() {
        record(&marker, b"")?;
    }
    if found.is_some() && !path.exists() && !fs::read(&last_glob).is_ok_and(|last| last == glob) {
        record(&last_glob, glob)?;
    }
    if args.parquet {
        #[cfg(feature = "parquet")]
        {
            let parquet::ParquetJob { files, sink, output } = parquet::prepare(args, is_json)?;
            let (code, rows) = load(args, "ingest-parquet", files, sink).await?;
            return if rows > 0 { output.finish().map(|()| code) } else { Ok(code) };
        }
        #[cfg(not(feature = "parquet"))]
        anyhow::bail!("--parquet needs a build with `--features parquet`");
    }
    Ok(load(args, "ingest", args.input.files(is_json, ToJsonLines), json_lines::sink(out)?).await?.0)
}

/// The load goes on if nobody reads the report.
fn report(line: &str) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

/// Also returns the number of rows that a run has written.
async fn load<T: Send + 'static>(
    args: &Args,
    name: &str,
    files: FileSource<T>,
    sink: impl TwoPhaseSink<Record = T>,
) -> Result<(ExitCode, u64)> {
    if args.input.path.is_file() {
        return run(args, Job::named(name).source(files).sink(sink)).await;
    }
    let mut directory = args.input.directory(files);
    // A job without a disk notes its commits in that directory, which a restore of the output must not take back too.
    if !args.state_in_destination {
        directory = directory.index_dir(args.output_dir.join("_state/files"));
    }
    run(args, Job::named(name).source(directory).sink(sink)).await
}

async fn run(args: &Args, job: JobBuilder<impl JobSource, impl TwoPhaseSink>) -> Result<(ExitCode, u64)> {
    let bar =
        ProgressBar::new(1000).with_style(ProgressStyle::with_template("{wide_bar} {percent}% {msg}, {eta} left")?);
    let shown = bar.clone();
    let mut next_line = 1;
    let rejected = args.output_dir.join("_rejected");
    let job = job
        // Not .jsonl, so that a reader of OUTPUT_DIR/**/*.jsonl finds only data.
        .dead_letters(FileSink::json(&rejected).extension("txt"))
        .dead_letter_budget(if args.no_reject_limit {
            DeadLetterBudget::unlimited()
        } else {
            DeadLetterBudget::default()
        })
        .state_dir(args.output_dir.join("_state"))
        .checkpoint_interval(Duration::from_secs(if args.parquet { 10 } else { 1 }))
        .on_progress(move |progress| {
            shown.set_message(format!("{} records", progress.rows_in));
            shown.set_position((progress.fraction().unwrap_or(0.0) * 1000.0) as u64);
            if shown.is_hidden() && progress.elapsed.as_secs() >= next_line {
                eprintln!("{}% {}", shown.position() / 10, shown.message());
                next_line = progress.elapsed.as_secs() + 5;
            }
        });
    let job = if args.state_in_destination { job.state_in_destination().durable_dir(&args.output_dir) } else { job };
    if args.command.as_ref().is_some_and(|command| !matches!(command, JobCommand::Run)) {
        return Ok((job.run_command(args.command.clone()).await, 0));
    }
    let summary = job.with_commands().run().await;
    bar.finish_and_clear();
    let summary = summary?;
    report(&format!("{summary}\noutput: {}", args.output_dir.display()));
    if summary.dead_letters > 0 {
        report(&format!("unreadable records, with line numbers and reasons: {}", rejected.display()));
    }
    Ok((ExitCode::SUCCESS, summary.records_out))
}
