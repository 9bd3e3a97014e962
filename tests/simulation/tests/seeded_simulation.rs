//! The seeded simulation: kept seeds, fresh seeds, rare paths, determinism.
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

/// The fresh seeds of one CI run. `RATIFIED_SIM_SEEDS` changes the number, as in `scripts/campaign`.
const FRESH_SEEDS: u64 = 300;
/// The rarest path is taken in about one of 3,000 seeds.
const MAX_COVERAGE_SEEDS: u64 = 20_000;

const KEPT: &str = include_str!("../seeds.txt");

fn kept_seeds() -> Vec<u64> {
    let lines = KEPT.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| line.parse().unwrap()).collect()
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} must be a number")))
}

fn threads() -> usize {
    std::thread::available_parallelism().map_or(2, std::num::NonZero::get)
}

fn must_hold(all: &CampaignResult) {
    if let Some((seed, what)) = &all.failure {
        panic!(
            "seed {seed}: {what}\nTrace: cargo run -p ratified-simulation -F programs --bin simulate -- --trace {seed}\n\
             Add the seed to tests/simulation/seeds.txt."
        );
    }
}

#[test]
fn kept_seeds_hold_and_take_every_rare_path() {
    let mut all = run_campaign(kept_seeds().into_iter(), SeededDefect::None, threads());
    must_hold(&all);
    // A change can move a path out of the kept seeds.
    for seed in 0..MAX_COVERAGE_SEEDS {
        let cold = all.probes.never_hit();
        if cold.is_empty() {
            break;
        }
        all.probes.merge(&run(seed, SeededDefect::None, false).probes);
        if all.probes.never_hit() != cold {
            println!("add seed {seed} to seeds.txt, for one of {cold:?}");
        }
    }
    assert_eq!(all.probes.never_hit(), [], "paths that no seed took");
}

#[test]
fn fresh_seeds_hold() {
    let count = number("RATIFIED_SIM_SEEDS").unwrap_or(FRESH_SEEDS);
    let base = number("RATIFIED_SIM_BASE").unwrap_or_else(|| {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        now.as_secs() << 20
    });
    println!("{count} seeds from {base} (RATIFIED_SIM_SEEDS, RATIFIED_SIM_BASE)");
    let all = run_campaign(base..base + count, SeededDefect::None, threads());
    println!("{} runs, {} events, {:.0} runs a minute", all.runs, all.events, all.runs_per_minute());
    must_hold(&all);
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    for seed in 0..20 {
        let (first, second) = (run(seed, SeededDefect::None, false), run(seed, SeededDefect::None, false));
        assert_eq!((first.hash, first.events), (second.hash, second.events), "seed {seed}");
    }
    assert_ne!(run(1, SeededDefect::None, false).hash, run(2, SeededDefect::None, false).hash);
}

#[test]
fn the_canary_dies() {
    let all = run_campaign(0..500, SeededDefect::Model(ModelDefect::SyncSkipped), threads());
    let (_, what) = all.failure.expect("a store whose sync reaches nothing must be noticed");
    assert!(what.contains("survives"), "{what}");
}
