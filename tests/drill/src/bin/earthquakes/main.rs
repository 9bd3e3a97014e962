//! Crash test of the example `earthquakes`, which writes a CSV catalogue of earthquakes to files.
//!
//! * `model/`: the job, with a second file sink for its dead letters.
//! * `faults/`: kills of the job and its coordinator, and malformed lines in the input.
//! * `invariants.rs`: the output and the dead letters equal those of an uninterrupted run, byte for byte.

mod faults;
mod invariants;
mod model;

use std::{
    fs,
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::Args;
use earthquakes::Written;
use ratified_drill::{CrashTest, DrillError, JobOptions, KillTargets, Pass, Plan, Report, cli, of_subject};
use tokio::runtime::Handle;

use self::{faults::malformed_input::insert_malformed_lines, invariants::EarthquakesFindings, model::dead_letters};

/// The damaged copy of the catalogue.
const INPUT: &str = "damaged.csv";

/// Crash test: repeatedly kills the `earthquakes` job and its coordinator, then compares the output with an
/// uninterrupted run.
#[derive(Debug, Args)]
struct Cli {
    /// Earthquake CSV file. The test adds malformed lines to a copy of it.
    #[arg(long, value_name = "FILE", default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/data/earthquakes.csv"))]
    input: PathBuf,
    /// Lines per checkpoint.
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    checkpoint_records: u64,
}

#[tokio::main]
async fn main() -> ExitCode {
    cli::start("earthquakes", Cli::run, model::JobArgs::run).await
}

impl Cli {
    /// Kills as planned, and compares.
    fn run(self, plan: Plan, _: Handle) -> Result<Report<EarthquakesFindings>, DrillError> {
        if self.checkpoint_records < 2 {
            let why = "--checkpoint-records must be at least 2, so that the test can kill a commit between two renames";
            return Err(of_subject(why));
        }
        let input = plan.dir.join(INPUT);
        let catalogue = fs::read(&self.input).map_err(DrillError::of_file(&self.input))?;
        fs::write(&input, insert_malformed_lines(&catalogue, plan.seed)).map_err(DrillError::of_file(&input))?;
        let (mut expected, of_one_pass) = Written::without_sink(&input).map_err(of_subject)?;
        expected.rejects = dead_letters::expected_lines(&input).map_err(of_subject)?;
        let mut quakes =
            EarthquakesTest { cli: self, input, expected, findings: EarthquakesFindings::new(of_one_pass) };

        let uninterrupted = plan.dir.join("uninterrupted");
        plan.run_uninterrupted(&mut quakes, &uninterrupted)?;
        quakes.findings.is_uninterrupted_exact = read_output(&uninterrupted)? == quakes.expected;
        let survived = plan.run(&mut quakes)?;
        Ok(Report { plan, stats: survived, servers: Vec::new(), findings: quakes.findings })
    }
}

/// The job while it is drilled, and what was found so far.
struct EarthquakesTest {
    cli: Cli,
    input: PathBuf,
    expected: Written,
    findings: EarthquakesFindings,
}

impl CrashTest for EarthquakesTest {
    fn kill_targets(&self) -> KillTargets {
        faults::kill_targets()
    }

    fn job_options(&mut self, pass: &Pass) -> Result<JobOptions, DrillError> {
        Ok(vec![
            ("input", self.input.display().to_string()),
            ("output", output_dir(&pass.dir).display().to_string()),
            ("checkpoint-records", self.cli.checkpoint_records.to_string()),
        ])
    }

    fn check_pass(&mut self, pass: &Pass, summary: &str) -> Result<(), DrillError> {
        let tally =
            model::parse_tally(summary).ok_or_else(|| DrillError::Garbled { name: "job", line: summary.to_owned() })?;
        self.findings.add_pass(tally, &self.expected, &read_output(&pass.dir)?);
        Ok(())
    }
}

/// Everything visible in the output and dead-letter directories.
fn read_output(pass: &Path) -> Result<Written, DrillError> {
    let output = output_dir(pass);
    let mut written = Written::read(&output).map_err(of_subject)?;
    written.rejects.extend(Written::read(&model::dead_letters_dir(&output)).map_err(of_subject)?.rejects);
    Ok(written)
}

/// Where the visible files of a pass are.
fn output_dir(pass: &Path) -> PathBuf {
    pass.join("output")
}
