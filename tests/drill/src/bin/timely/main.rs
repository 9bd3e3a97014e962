//! Crash test of the example `timely_sink`, a Timely dataflow that commits once per epoch. Here an epoch is Timely's
//! logical timestamp: a batch of input events.
//!
//! 1. Repeat the input file until it has enough epochs for the kills. Compute the expected rows without the dataflow.
//! 2. Run the dataflow (`model.rs`) through that input several times. Each such run is a pass, and has its own output.
//! 3. Meanwhile, kill the dataflow and its coordinator (`faults.rs`). Each restart has a random number of workers.
//! 4. After each pass, compare the output with the expected rows (`invariants.rs`).

mod faults;
mod invariants;
mod model;

use std::{path::PathBuf, process::ExitCode};

use clap::Args;
use ratified_drill::{
    CrashTest, CrashTestError, JobOptions, KILLS_PER_PASS, KillTargets, Pass, Plan, Report, RowCounts, SeededRng, cli,
    other_error,
};
use timely_sink::{events_of, expected_rows, visible_rows};
use tokio::runtime::Handle;

use self::invariants::TimelyFindings;

const MAX_WORKERS: u64 = 4;
/// Each process commits a few epochs before it is killed, and the last kill must still find work in progress.
const EPOCHS_PER_KILL: u64 = 8;

/// Crash test: repeatedly kills and rescales the `timely_sink` dataflow, kills its coordinator, then compares the
/// output with independently computed totals.
#[derive(Debug, Args)]
struct Cli {
    /// Earthquake CSV file.
    #[arg(
        long,
        value_name = "FILE",
        default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/data/earthquakes.csv")
    )]
    input: PathBuf,
    /// Events per epoch.
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    epoch_events: u32,
}

#[tokio::main]
async fn main() -> ExitCode {
    cli::start("timely", Cli::run, model::JobArgs::run).await
}

impl Cli {
    /// Runs the steps that the top of this file lists. Blocks the thread. `plan` has the number of kills and the random
    /// seed. `other_error` converts any error to a `CrashTestError`, which ends the test.
    fn run(self, plan: Plan, _: Handle) -> Result<Report<TimelyFindings>, CrashTestError> {
        let epoch_events = usize::try_from(self.epoch_events).map_err(other_error)?;
        // Read the file once, to count its epochs. The `1` is the number of times to repeat its events.
        let file_events = events_of(&self.input, 1, epoch_events).map_err(other_error)?;
        let epochs_in_file = file_events.last().map_or(1, |event| event.epoch);
        // Repeat the input until a pass has `EPOCHS_PER_KILL` epochs for each of its kills.
        let kills_per_pass = KILLS_PER_PASS.min(plan.kills) as u64;
        let input_repeats = 1 + kills_per_pass * EPOCHS_PER_KILL / epochs_in_file;
        let events = events_of(&self.input, input_repeats, epoch_events).map_err(other_error)?;
        // Compute the expected output, which has one line per row.
        let expected = expected_rows(&events).map_err(other_error)?;
        let epochs = events.last().map_or(0, |event| event.epoch);
        let expected_rows = expected.iter().filter(|byte| **byte == b'\n').count() as u64;
        let findings = TimelyFindings { epochs, expected_rows, rows: RowCounts::default() };
        let mut test = TimelyTest { rng: SeededRng::new(plan.seed), input_repeats, expected, findings, cli: self };
        // The kill loop runs the passes, and calls the `CrashTest` methods below.
        let stats = plan.run(&mut test)?;
        Ok(Report { plan, stats, servers: Vec::new(), findings: test.findings })
    }
}

/// The state of the test: the expected output of a pass, and the results so far.
struct TimelyTest {
    cli: Cli,
    /// Chooses the number of workers for each start.
    rng: SeededRng,
    /// How many times the dataflow reads the input file in one pass. The example calls this option `passes`.
    input_repeats: u64,
    expected: Vec<u8>,
    findings: TimelyFindings,
}

impl CrashTest for TimelyTest {
    fn kill_targets(&self) -> KillTargets {
        faults::kill_targets()
    }

    fn job_options(&mut self, pass: &Pass) -> Result<JobOptions, CrashTestError> {
        Ok(vec![
            ("input", self.cli.input.display().to_string()),
            ("dir", pass.dir.display().to_string()),
            ("passes", self.input_repeats.to_string()),
            ("epoch-events", self.cli.epoch_events.to_string()),
            ("workers", (1 + self.rng.below(MAX_WORKERS)).to_string()),
        ])
    }

    fn check_pass(&mut self, pass: &Pass, _summary: &str) -> Result<(), CrashTestError> {
        self.findings.rows.compare_lines(&self.expected, &visible_rows(&pass.dir).map_err(other_error)?);
        Ok(())
    }
}
