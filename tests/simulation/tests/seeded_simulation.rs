//! Runs the simulation on the regression seeds in `seeds.txt`, and on fresh seeds derived from the current time.
//!
//! Also checks the simulation itself: it reaches every rare path, is deterministic, and notices a broken disk.
//!
//! A *campaign* is a run of many seeds. A *probe* counts how often one rare path was taken.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test harness: a failure here is a failed test"
)]

use std::time::{SystemTime, UNIX_EPOCH};

use ratified_simulation::{
    defects::model_defect::{ModelDefect, SeededDefect},
    run::{CampaignResult, run, run_campaign},
};

/// The number of fresh seeds in one CI run. `scripts/campaign` overrides it with `RATIFIED_SIM_SEEDS`.
const FRESH_SEEDS: u64 = 300;
/// How many more seeds to try for a path that the regression seeds miss. The rarest needs about 3,000.
const MAX_COVERAGE_SEEDS: u64 = 20_000;

const REGRESSION_SEEDS: &str = include_str!("../seeds.txt");

fn regression_seeds() -> Vec<u64> {
    let lines = REGRESSION_SEEDS.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| line.parse().unwrap()).collect()
}

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} must be a number")))
}

fn threads() -> usize {
    std::thread::available_parallelism().map_or(2, std::num::NonZero::get)
}

fn assert_no_failure(campaign: &CampaignResult) {
    if let Some((seed, violation)) = &campaign.failure {
        panic!(
            "seed {seed}: {violation}\nTrace: cargo run -p ratified-simulation -F programs --bin simulate -- --trace \
             {seed}\nAdd the seed to tests/simulation/seeds.txt."
        );
    }
}

#[test]
fn regression_seeds_pass_and_reach_every_rare_path() {
    let mut campaign = run_campaign(regression_seeds().into_iter(), SeededDefect::None, threads());
    assert_no_failure(&campaign);
    // After a code change, the regression seeds may miss a path. Search for seeds that reach it, and print them.
    for seed in 0..MAX_COVERAGE_SEEDS {
        let unreached = campaign.probes.never_hit();
        if unreached.is_empty() {
            break;
        }
        campaign.probes.merge(&run(seed, SeededDefect::None, false).probes);
        if campaign.probes.never_hit() != unreached {
            println!("add seed {seed} to seeds.txt, for one of {unreached:?}");
        }
    }
    assert_eq!(campaign.probes.never_hit(), [], "no seed reached these paths");
}

#[test]
fn fresh_seeds_pass() {
    let count = env_number("RATIFIED_SIM_SEEDS").unwrap_or(FRESH_SEEDS);
    let base = env_number("RATIFIED_SIM_BASE").unwrap_or_else(|| {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        // The shift gives each second its own range of about a million seeds.
        now.as_secs() << 20
    });
    println!("{count} seeds from {base} (RATIFIED_SIM_SEEDS, RATIFIED_SIM_BASE)");
    let campaign = run_campaign(base..base + count, SeededDefect::None, threads());
    println!("{} runs, {} events, {:.0} runs a minute", campaign.runs, campaign.events, campaign.runs_per_minute());
    assert_no_failure(&campaign);
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    for seed in 0..20 {
        let first = run(seed, SeededDefect::None, false);
        let second = run(seed, SeededDefect::None, false);
        assert_eq!((first.hash, first.events), (second.hash, second.events), "seed {seed}");
    }
    // Different seeds must give different hashes, or the comparison above would prove nothing.
    assert_ne!(run(1, SeededDefect::None, false).hash, run(2, SeededDefect::None, false).hash);
}

#[test]
fn a_disk_that_skips_syncs_violates_durability() {
    // Plant a defect in the simulated disk, and run up to 500 random seeds. One of them must fail.
    let campaign = run_campaign(0..500, SeededDefect::Model(ModelDefect::SyncSkipped), threads());
    let (_, violation) = campaign.failure.expect("the simulation must notice a disk that skips its syncs");
    // The failure must be about durability: those messages contain "survives a crash".
    assert!(violation.contains("survives"), "{violation}");
}

#[test]
fn a_skipped_batch_number_violates_the_contract_of_the_store() {
    let violation = run(0, SeededDefect::Model(ModelDefect::BatchNumberSkipped), false).violation;
    assert!(violation.as_ref().is_some_and(|text| text.contains("batches in order")), "{violation:?}");
}
