//! The command that runs the network simulation, for a range of random seeds or for a single one. Each seed determines
//! one run, whose *trace* is the log of its events.
//!
//! For a range, this program starts itself with `--only` for each seed and parses the report that the child prints. It
//! can run a seed twice and compare the two reports, which checks that the simulation is deterministic.

use std::{
    collections::BTreeMap,
    process::{Command, ExitCode},
    time::Instant,
};

use clap::Parser;
use ratified_network::{
    defects::SeededDefect,
    run::{RunResult, run},
};

/// Simulates a coordinator and its clients under faults, and checks that no record is lost or duplicated.
#[derive(Debug, Parser)]
struct Args {
    /// The size of the range of seeds.
    #[arg(long, default_value_t = 300)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    base: u64,
    /// Run only every n-th seed, so that several processes can share a range.
    #[arg(long, default_value_t = 1)]
    step: u64,
    /// Run the seeds that are multiples of this number twice, and compare the traces. 0 repeats none.
    #[arg(long, default_value_t = 1)]
    again: u64,
    /// Run only this seed and print its trace.
    #[arg(long)]
    trace: Option<u64>,
    /// Run only this seed and print its report for the parent process.
    #[arg(long, hide = true)]
    only: Option<u64>,
}

/// A [`RunResult`] as parsed from the output of a child process.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Report {
    violation: Option<String>,
    /// The hash of the trace.
    hash: String,
    /// The number of lines in the trace.
    lines: String,
    /// How often each kind of event, such as a fault, occurred.
    counts: BTreeMap<String, u64>,
}

/// Runs a seed in a new process. Tokio takes task ids and the seeds of its random numbers from process-wide counters,
/// so a second run in the same process would differ.
fn run_in_child_process(seed: u64) -> Report {
    let program = std::env::current_exe().expect("the path of this program");
    let output = Command::new(program).args(["--only", &seed.to_string()]).output().expect("the child process starts");
    let mut report = Report::default();
    for line in String::from_utf8_lossy(&output.stdout).lines() {
        match line.split_once(' ') {
            Some(("violation", message)) => report.violation = Some(message.to_owned()),
            Some(("hash", hash)) => hash.clone_into(&mut report.hash),
            Some(("lines", lines)) => lines.clone_into(&mut report.lines),
            Some(("count", rest)) => {
                let (count, event) = rest.split_once(' ').expect("a count and an event name");
                report.counts.insert(event.to_owned(), count.parse().expect("a count"));
            }
            _ => {}
        }
    }
    // Every report has a hash, so the child died before it printed one.
    if report.hash.is_empty() {
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        report.violation = Some(format!("its process ended with {}: {stderr}", output.status));
    }
    report
}

/// Prints a result in the format that [`run_in_child_process`] parses.
fn print_report(result: &RunResult) {
    if let Some(violation) = &result.violation {
        println!("violation {}", violation.replace('\n', " "));
    }
    println!("hash {}\nlines {}", result.hash, result.lines);
    for (event, count) in &result.counts {
        println!("count {count} {event}");
    }
}

/// Returns why a seed failed: a violation in either run, or a difference between the runs.
fn find_failure(first: &Report, second: Option<Report>) -> Option<String> {
    match (&first.violation, second) {
        (Some(violation), _) => Some(violation.clone()),
        (None, Some(second)) if second.violation.is_some() => second.violation,
        (None, Some(second)) if *first != second => {
            Some(format!("two runs differ: {} and {} lines", first.lines, second.lines))
        }
        _ => None,
    }
}

fn main() -> ExitCode {
    let args = Args::parse();
    if let Some(seed) = args.trace {
        // Run without a planted defect. `true` prints the trace.
        let result = run(seed, SeededDefect::None, true);
        println!("{result:#?}");
        return if result.violation.is_some() { ExitCode::FAILURE } else { ExitCode::SUCCESS };
    }
    if let Some(seed) = args.only {
        print_report(&run(seed, SeededDefect::None, false));
        return ExitCode::SUCCESS;
    }
    let started = Instant::now();
    let mut seeds = 0_u64;
    let mut runs = 0_u64;
    let mut failed = 0_u64;
    let mut counts = BTreeMap::<String, u64>::new();
    for seed in (args.base..args.base + args.seeds).step_by(args.step.max(1) as usize) {
        let first = run_in_child_process(seed);
        let runs_twice = args.again > 0 && seed.is_multiple_of(args.again);
        let second = runs_twice.then(|| run_in_child_process(seed));
        seeds += 1;
        runs += if runs_twice { 2 } else { 1 };
        if let Some(failure) = find_failure(&first, second) {
            failed += 1;
            println!("seed {seed}: {failure}");
            println!("  again: cargo run -p ratified-network -- --trace {seed}");
        }
        for (event, count) in first.counts {
            *counts.entry(event).or_default() += count;
        }
    }
    for (event, count) in &counts {
        println!("count {count:>8} {event}");
    }
    let seconds = started.elapsed().as_secs_f64();
    println!(
        "{runs} runs of {seeds} seeds in {seconds:.1} s, {:.0} a minute, {failed} seeds failed",
        runs as f64 * 60.0 / seconds.max(1e-9)
    );
    if failed > 0 { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}
