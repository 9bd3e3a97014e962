//! Runs the simulation for a range of random seeds, or for one seed with its trace. Fails if a run violates an
//! invariant.
//!
//! A probe counts how often the runs take one rare path. The line `cold:` lists the probes that no run reached.
//! `--fault` activates one deliberate bug by name, to see whether the simulation finds it.
#![allow(clippy::unwrap_used, reason = "a test harness: a failure here is a failed test")]

use std::process::ExitCode;

use clap::Parser;
use ratified_simulation::{
    coverage::probes::Probe,
    defects::model_defect::SeededDefect,
    run::{run, run_campaign},
};

/// Tries to make the coordinator give a wrong answer.
#[derive(Debug, Parser)]
struct Args {
    /// How many seeds.
    #[arg(long, default_value_t = 20_000)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    base: u64,
    /// How many threads.
    #[arg(long, default_value_t = 2)]
    threads: usize,
    /// Run this seed alone and print its trace.
    #[arg(long)]
    trace: Option<u64>,
    /// Seed this defect.
    #[arg(long, default_value = "")]
    fault: String,
    /// Print every probe.
    #[arg(long)]
    probes: bool,
}

fn main() -> ExitCode {
    let args = Args::parse();
    // A `SeededDefect` is a planted bug, and is unrelated to the random seeds. An empty or unknown name selects none.
    let defect = SeededDefect::all().find(|defect| defect.name() == args.fault).unwrap_or_default();
    if let Some(seed) = args.trace {
        let result = run(seed, defect, true);
        println!("{} events, {:?}", result.events, result.violation);
        return if result.violation.is_some() { ExitCode::FAILURE } else { ExitCode::SUCCESS };
    }
    let campaign = run_campaign(args.base..args.base.saturating_add(args.seeds), defect, args.threads);
    println!("{} runs, {} events, {:.0} runs a minute", campaign.runs, campaign.events, campaign.runs_per_minute());
    if args.probes {
        for probe in Probe::ALL {
            println!("{:>9} {probe:?}", campaign.probes.count(*probe));
        }
    }
    println!("cold: {:?}", campaign.probes.never_hit());
    match campaign.failure {
        Some((seed, violation)) => {
            println!("seed {seed}: {violation}");
            ExitCode::FAILURE
        }
        None => ExitCode::SUCCESS,
    }
}
