//! The command line of the example, which validates and enriches a catalogue of earthquakes exactly once.

use std::{
    error::Error,
    io::{self, Write},
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::Parser;
use earthquakes::{COLUMNS, MIN_MAGNITUDE, REJECT_COLUMNS, Tally, Written, job::Run};
use ratified::ClientName;
use tracing_subscriber::filter::LevelFilter;

/// The maximum number of rejected lines that the summary prints.
const SHOWN_REJECTS: usize = 10;
/// The exit code after any error.
const EXIT_FAILED: u8 = 3;

/// Enriches a catalogue of earthquakes and writes it to files exactly once. A second run resumes from the last commit.
#[derive(Debug, Parser)]
#[command(max_term_width = 100)]
struct Cli {
    /// The catalogue; by default the one that comes with the examples.
    #[arg(long, value_name = "FILE", default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/../data/earthquakes.csv"))]
    input: PathBuf,
    /// Output directory.
    #[arg(long, value_name = "DIR", default_value = "target/earthquakes/output")]
    output: PathBuf,
    /// Directory for the job's pending transactions and the embedded coordinator's store.
    #[arg(long, value_name = "DIR", default_value = "target/earthquakes/data")]
    data_dir: PathBuf,
    /// The URL of a running coordinator; by default one is embedded.
    #[arg(long, value_name = "URL")]
    coordinator: Option<String>,
    /// The job's name at the coordinator.
    #[arg(long, value_name = "NAME", default_value = "earthquakes")]
    client: ClientName,
    /// Register the job even if it cannot prove that this is its first run.
    #[arg(long)]
    first_start: bool,
    /// Lines per checkpoint.
    #[arg(long, value_name = "N", default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    checkpoint_records: u64,
}

#[tokio::main]
async fn main() -> ExitCode {
    tracing_subscriber::fmt().with_ansi(false).with_max_level(LevelFilter::WARN).with_writer(io::stderr).init();
    match run(Cli::parse()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(EXIT_FAILED)
        }
    }
}

async fn run(cli: Cli) -> Result<(), Box<dyn Error>> {
    say(&format!("{} -> {}", cli.input.display(), cli.output.display()));
    let Cli { input, output, data_dir, coordinator, client, first_start, checkpoint_records } = cli;
    let run = Run { input, output, data_dir, coordinator, client, first_start, checkpoint_records };
    let report = run.run().await?;
    match report.resumed_from {
        Some(from) => say(&format!("resumed after line {}", from.file.lines)),
        None => say("started at the beginning"),
    }
    say(&format!("committed {} transactions, finished {} of earlier runs", report.commits, report.opened.committed));
    let written = Written::read(&run.output)?;
    written.check(&run.output, &report.position.tally)?;
    show(&run.output, &report.position.tally, &written.rejects);
    Ok(())
}

fn show(output: &Path, tally: &Tally, rejects: &[u8]) {
    // File names sort in commit order, so the shell expands this pattern in the order of the catalogue.
    let files = |target: &str| format!("{}/{target}-*.csv", output.display());
    say("");
    say(&format!("records in {:>8}", tally.lines));
    say(&format!("out        {:>8}   {}", tally.kept, files("events")));
    say(&format!("filtered   {:>8}   magnitude below {MIN_MAGNITUDE}", tally.filtered));
    say(&format!("rejected   {:>8}   {}", tally.rejected, files("rejects")));
    say("");
    say(&format!("columns of events:  {COLUMNS}"));
    say(&format!("columns of rejects: {REJECT_COLUMNS}"));
    for row in String::from_utf8_lossy(rejects).lines().take(SHOWN_REJECTS) {
        say(&format!("rejected: {row}"));
    }
    if tally.rejected > SHOWN_REJECTS as u64 {
        say(&format!("rejected: ... {} lines in all", tally.rejected));
    }
}

/// Prints a line. It ignores a closed pipe, as in `earthquakes | head`.
fn say(line: &str) {
    let _ = writeln!(io::stdout(), "{line}");
}
