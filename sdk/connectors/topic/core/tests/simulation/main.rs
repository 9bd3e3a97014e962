//! A deterministic simulation of one topic whose log responds late, with stale data or not at all.
//!
//! Writers, fenced zombie writers, consumers and trims (removals of old data) share the log, and any writer may end any
//! client's transactions. Each committed transaction must be delivered exactly once and completely, and no other
//! message may be delivered. A random seed determines the whole run.
//!
//! - `model/` has the simulated processes, the coordinator and the log.
//! - `faults/` has the log's faults, and planted defects: deliberate bugs that the simulation must detect.
//! - `invariants.rs` has the checks.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test harness: a failure here is a failed test"
)]

mod faults;
mod invariants;
mod model;
mod rng;

use faults::defects::Defect;
use model::Simulation;

/// The number of random seeds to run without a planted defect.
const SEEDS: u64 = 400;

/// Runs the seeds `0..seeds`, and returns the first that violates an invariant, with a description of the violation.
fn first_violation(defect: Option<Defect>, seeds: u64) -> Option<(u64, String)> {
    (0..seeds).find_map(|seed| Simulation::run(seed, defect).err().map(|violation| (seed, violation)))
}

#[test]
fn consumers_receive_exactly_the_committed_transactions() {
    assert_eq!(first_violation(None, SEEDS), None);
}

#[test]
fn each_seeded_defect_is_detected_within_its_seeds() {
    let mut missed = Vec::new();
    for (defect, seeds) in Defect::ALL {
        match first_violation(Some(defect), seeds) {
            Some((seed, violation)) => println!("{defect:?}: seed {seed} of {seeds}: {violation}"),
            None => missed.push(defect),
        }
    }
    assert_eq!(missed, [], "these defects were not detected");
}
