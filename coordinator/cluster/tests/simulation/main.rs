//! A deterministic simulation of three coordinator nodes, two partitions and a model of etcd. The same random seed
//! gives the same run.
//!
//! 1. Nodes claim and serve partitions while users send requests (`model/`).
//! 2. Messages are lost, delayed and duplicated, nodes crash or pause, and etcd is restored (`faults/`).
//! 3. Each response is checked against all earlier ones (`invariants/`).
//! 4. The faults stop, and every outcome must be readable again.
//!
//! To show that the checks work, a second test gives the nodes one deliberate bug, or *planted defect*, at a time. Each
//! must be detected.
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

use faults::Defect;
use model::simulation::Simulation;

/// The number of seeds that are run without a defect.
const SEEDS: u64 = 150;
/// The number of seeds that are searched for one that detects a defect. About one seed in 300 detects the rarest.
const MAX_DEFECT_SEEDS: u64 = 3000;

/// Runs the seeds `0..seed_count`. Returns the first that violates an invariant, and a description of the violation.
fn first_violation(defect: Option<Defect>, seed_count: u64) -> Option<(u64, String)> {
    (0..seed_count).find_map(|seed| Simulation::run(seed, defect).err().map(|violation| (seed, violation)))
}

#[test]
fn acknowledged_state_is_never_lost_reversed_or_read_stale() {
    assert_eq!(first_violation(None, SEEDS), None);
}

#[test]
fn each_deliberate_defect_is_detected() {
    let mut undetected = Vec::new();
    for (defect, recorded_seed) in Defect::ALL {
        if Simulation::run(recorded_seed, Some(defect)).is_err() {
            continue;
        }
        // A change to the simulation can alter the run of every seed, so search for another one.
        match first_violation(Some(defect), MAX_DEFECT_SEEDS) {
            Some((seed, violation)) => {
                println!("{defect:?}: replace seed {recorded_seed} with {seed} in Defect::ALL ({violation})");
            }
            None => undetected.push(defect),
        }
    }
    assert_eq!(undetected, [], "no seed detects these defects");
}
