//! The job `earthquakes` under the kill drill: damaged lines mixed in, and what is left compared byte for byte.

mod damage;
mod job;
mod letters;
mod report;
mod verdict;

use std::{
    fs,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use clap::Args;
use earthquakes::{Tally, Written};
use ratified_drill::{DrillError, KillPoint, Plan, Subject, Victim, cli, of_subject};
use tokio::runtime::Handle;

use self::{damage::damage, job::BETWEEN_RENAMES, report::DrillReport, verdict::Verdict};

/// The damaged copy of the catalogue.
const INPUT: &str = "damaged.csv";
const POINTS: [KillPoint; 6] = [
    KillPoint::BEGUN,
    KillPoint::PRE_COMMITTED,
    KillPoint::DECIDED,
    BETWEEN_RENAMES,
    KillPoint::APPLIED,
    KillPoint::ACKED,
];
const VICTIMS: [Victim; 4] = [Victim::Coordinator, Victim::Both, Victim::Job, Victim::Job];

/// Crash test: repeatedly kills the `earthquakes` job and its coordinator, then compares the output with an
/// uninterrupted run.
#[derive(Debug, Args)]
struct Cli {
    /// Earthquake CSV file. The test adds malformed lines to a copy of it.
    #[arg(long, value_name = "FILE", default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/../data/earthquakes.csv"))]
    input: PathBuf,
    /// Lines per checkpoint.
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    checkpoint_records: u64,
}

#[tokio::main]
async fn main() -> ExitCode {
    cli::start("earthquakes", Cli::run, job::JobArgs::run).await
}

impl Cli {
    /// Kills as planned, and compares.
    fn run(self, plan: Plan, _: Handle) -> Result<DrillReport, DrillError> {
        if self.checkpoint_records < 2 {
            let why = "--checkpoint-records must be at least 2, so that the test can kill a commit between two renames";
            return Err(of_subject(why));
        }
        let failed = |path: &Path| {
            let path = path.to_owned();
            move |source| DrillError::Io { path, source }
        };
        let input = plan.dir.join(INPUT);
        let catalogue = fs::read(&self.input).map_err(failed(&self.input))?;
        fs::write(&input, damage(&catalogue, plan.seed)).map_err(failed(&input))?;
        let (mut expected, of_one_pass) = Written::without_sink(&input).map_err(of_subject)?;
        expected.rejects = letters::expected(&input).map_err(of_subject)?;
        let mut quakes = Quakes { cli: self, input, expected, tally: Tally::default(), verdict: Verdict::default() };

        let uninterrupted = plan.dir.join("uninterrupted");
        plan.run_uninterrupted(&mut quakes, &uninterrupted)?;
        let uninterrupted = Verdict::of(&written(&uninterrupted)?, &quakes.expected);
        let survived = plan.run(&mut quakes)?;
        let (verdict, tally) = (quakes.verdict, quakes.tally);
        let Plan { dir, seed, .. } = plan;
        Ok(DrillReport { seed, dir, expected: of_one_pass, tally, verdict, uninterrupted, survived })
    }
}

/// The job while it is drilled, and what was found so far.
struct Quakes {
    cli: Cli,
    input: PathBuf,
    expected: Written,
    tally: Tally,
    verdict: Verdict,
}

impl Subject for Quakes {
    fn points(&self) -> &'static [KillPoint] {
        &POINTS
    }

    fn victims(&self) -> &'static [Victim] {
        &VICTIMS
    }

    fn longest_random(&self) -> Duration {
        Duration::from_millis(150)
    }

    fn checkpoint_flag(&self) -> &'static str {
        "--checkpoint-records"
    }

    fn job_args(&mut self, dir: &Path) -> Result<Vec<(&'static str, String)>, DrillError> {
        Ok(vec![
            ("input", self.input.display().to_string()),
            ("output", output_dir(dir).display().to_string()),
            ("checkpoint-records", self.cli.checkpoint_records.to_string()),
        ])
    }

    fn passed(&mut self, dir: &Path, words: &str) -> Result<(), DrillError> {
        let tally =
            job::parse_tally(words).ok_or_else(|| DrillError::Garbled { name: "job", line: words.to_owned() })?;
        self.tally.lines += tally.lines;
        self.tally.filtered += tally.filtered;
        self.verdict = self.verdict.plus(Verdict::of(&written(dir)?, &self.expected));
        Ok(())
    }
}

/// Everything visible in the output and dead-letter directories.
fn written(pass: &Path) -> Result<Written, DrillError> {
    let output = output_dir(pass);
    let mut written = Written::read(&output).map_err(of_subject)?;
    written.rejects.extend(Written::read(&job::letters_dir(&output)).map_err(of_subject)?.rejects);
    Ok(written)
}

/// Where the visible files of a pass are.
fn output_dir(pass: &Path) -> PathBuf {
    pass.join("output")
}
