//! Crash test of the example `timely_sink`, a Timely dataflow. Each restart draws a new number of workers.
//!
//! * `model.rs`: the dataflow.
//! * `faults.rs`: kills of the dataflow and its coordinator.
//! * `invariants.rs`: the output equals totals that are computed without the dataflow.

mod faults;
mod invariants;
mod model;

use std::{path::PathBuf, process::ExitCode};

use clap::Args;
use ratified_drill::{
    CrashTest, Draw, DrillError, JobOptions, KILLS_PER_PASS, KillTargets, Pass, Plan, Report, RowCounts, cli,
    of_subject,
};
use timely_sink::{events_of, expected_rows, visible_rows};
use tokio::runtime::Handle;

use self::invariants::TimelyFindings;

const MAX_WORKERS: u64 = 4;
/// Epochs per kill: a life gets a few of them far, and the last kill must still meet work.
const EPOCHS_PER_KILL: u64 = 8;

/// Crash test: repeatedly kills and rescales the `timely_sink` dataflow, kills its coordinator, then compares the
/// output with independently computed totals.
#[derive(Debug, Args)]
struct Cli {
    /// Earthquake CSV file.
    #[arg(long, value_name = "FILE", default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/data/earthquakes.csv"))]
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
    /// Kills as planned, and compares.
    fn run(self, plan: Plan, _: Handle) -> Result<Report<TimelyFindings>, DrillError> {
        let epoch_events = usize::try_from(self.epoch_events).map_err(of_subject)?;
        let once = events_of(&self.input, 1, epoch_events).map_err(of_subject)?;
        let kills = KILLS_PER_PASS.min(plan.kills) as u64;
        let passes = 1 + kills * EPOCHS_PER_KILL / once.last().map_or(1, |event| event.epoch);
        let events = events_of(&self.input, passes, epoch_events).map_err(of_subject)?;
        let expected = expected_rows(&events).map_err(of_subject)?;
        let epochs = events.last().map_or(0, |event| event.epoch);
        let expected_rows = expected.iter().filter(|byte| **byte == b'\n').count() as u64;
        let findings = TimelyFindings { epochs, expected_rows, rows: RowCounts::default() };
        let mut dataflow = TimelyTest { draw: Draw::new(plan.seed), passes, expected, findings, cli: self };
        let survived = plan.run(&mut dataflow)?;
        Ok(Report { plan, stats: survived, servers: Vec::new(), findings: dataflow.findings })
    }
}

/// The dataflow while it is drilled, and what was found so far.
struct TimelyTest {
    cli: Cli,
    draw: Draw,
    /// How often the catalogue is read.
    passes: u64,
    expected: Vec<u8>,
    findings: TimelyFindings,
}

impl CrashTest for TimelyTest {
    fn kill_targets(&self) -> KillTargets {
        faults::kill_targets()
    }

    fn job_options(&mut self, pass: &Pass) -> Result<JobOptions, DrillError> {
        Ok(vec![
            ("input", self.cli.input.display().to_string()),
            ("dir", pass.dir.display().to_string()),
            ("passes", self.passes.to_string()),
            ("epoch-events", self.cli.epoch_events.to_string()),
            ("workers", (1 + self.draw.below(MAX_WORKERS)).to_string()),
        ])
    }

    fn check_pass(&mut self, pass: &Pass, _summary: &str) -> Result<(), DrillError> {
        self.findings.rows.compare_lines(&self.expected, &visible_rows(&pass.dir).map_err(of_subject)?);
        Ok(())
    }
}
