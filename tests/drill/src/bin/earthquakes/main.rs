//! Crash test of the example `earthquakes`, which writes a CSV catalogue of earthquakes to files.
//!
//! 1. Copy the catalogue, and add malformed lines (`faults/malformed_input.rs`). The job must store each of them with a
//!    reason, as a *dead letter*. The example calls these `rejects`.
//! 2. Compute the expected output in memory. Check that a run without kills writes exactly that.
//! 3. Run the job (`model/`) through the whole input several times, while it and its coordinator are killed
//!    (`faults/`). Each such run is a *pass*, and has its own output.
//! 4. After each pass, compare the output and the dead letters with the expected bytes (`invariants.rs`).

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
use ratified_drill::{CrashTest, CrashTestError, JobOptions, KillTargets, Pass, Plan, Report, cli, other_error};
use tokio::runtime::Handle;

use self::{faults::malformed_input::insert_malformed_lines, invariants::EarthquakesFindings, model::dead_letters};

/// The file name of the catalogue's copy with the malformed lines.
const INPUT: &str = "damaged.csv";

/// Crash test: repeatedly kills the `earthquakes` job and its coordinator, then compares the output with an
/// uninterrupted run.
#[derive(Debug, Args)]
struct Cli {
    /// Earthquake CSV file. The test adds malformed lines to a copy of it.
    #[arg(
        long,
        value_name = "FILE",
        default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/data/earthquakes.csv")
    )]
    input: PathBuf,
    /// Lines per checkpoint.
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    checkpoint_records: u64,
}

#[tokio::main]
async fn main() -> ExitCode {
    // This executable is both the test (`Cli::run`) and, in a child process, the job under test (`JobArgs::run`).
    cli::start("earthquakes", Cli::run, model::JobArgs::run).await
}

impl Cli {
    /// Runs the steps that the top of this file lists, and blocks the thread meanwhile. `plan` has the options that all
    /// crash tests share: the working directory, the number of kills and the random seed.
    fn run(self, plan: Plan, _: Handle) -> Result<Report<EarthquakesFindings>, CrashTestError> {
        // The job publishes a commit by renaming two files: first the valid lines (events), then the dead letters. One
        // kill must come between those renames. That needs a checkpoint with at least two lines, one for each file.
        if self.checkpoint_records < 2 {
            let message =
                "--checkpoint-records must be at least 2, so that the test can kill a commit between two renames";
            return Err(other_error(message));
        }
        // Step 1.
        let input = plan.dir.join(INPUT);
        let catalogue = fs::read(&self.input).map_err(CrashTestError::for_file(&self.input))?;
        fs::write(&input, insert_malformed_lines(&catalogue, plan.seed)).map_err(CrashTestError::for_file(&input))?;
        // Step 2. `without_sink` computes the content of the output files in memory. It also returns a tally: the
        // numbers of lines that are kept, filtered out and rejected.
        let (mut expected, expected_tally) = Written::without_sink(&input).map_err(other_error)?;
        // `expected.rejects` has the malformed lines in the example's own format. The job under test stores them in the
        // format of `model/dead_letters.rs`, so expect that instead.
        expected.rejects = dead_letters::expected_lines(&input).map_err(other_error)?;
        let findings = EarthquakesFindings::new(expected_tally);
        let mut test = EarthquakesTest { cli: self, input, expected, findings };

        // Check that a run without kills writes the expected output.
        let uninterrupted = plan.dir.join("uninterrupted");
        plan.run_uninterrupted(&mut test, &uninterrupted)?;
        test.findings.is_uninterrupted_exact = read_output(&uninterrupted)? == test.expected;
        // Steps 3 and 4. `Plan` runs the passes and kills, and calls the `CrashTest` methods below.
        let stats = plan.run(&mut test)?;
        Ok(Report { plan, stats, servers: Vec::new(), findings: test.findings })
    }
}

/// The state of the test: its input, the expected output of a pass, and the results so far.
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

    /// Returns the job's command-line options for this pass.
    fn job_options(&mut self, pass: &Pass) -> Result<JobOptions, CrashTestError> {
        Ok(vec![
            ("input", self.input.display().to_string()),
            ("output", output_dir(&pass.dir).display().to_string()),
            ("checkpoint-records", self.cli.checkpoint_records.to_string()),
        ])
    }

    fn check_pass(&mut self, pass: &Pass, summary: &str) -> Result<(), CrashTestError> {
        // `summary` is the job's last message to the test, with its own counts of the lines.
        let tally = model::parse_tally(summary)
            .ok_or_else(|| CrashTestError::UnexpectedOutput { name: "job", line: summary.to_owned() })?;
        self.findings.add_pass(tally, &self.expected, &read_output(&pass.dir)?);
        Ok(())
    }
}

/// Reads the published files in the output and dead-letter directories of a pass.
fn read_output(pass_dir: &Path) -> Result<Written, CrashTestError> {
    let output = output_dir(pass_dir);
    let mut written = Written::read(&output).map_err(other_error)?;
    let dead_letters = Written::read(&model::dead_letters_dir(&output)).map_err(other_error)?;
    // The job keeps its dead letters in a separate directory. Merge them in, so that one value holds all its output.
    written.rejects.extend(dead_letters.rejects);
    Ok(written)
}

/// Returns the directory in which the job publishes its output during a pass.
fn output_dir(pass_dir: &Path) -> PathBuf {
    pass_dir.join("output")
}
