//! A deterministic simulation of three nodes, two partitions and a model of etcd. The same seed gives the same run.
//!
//! 1. Nodes claim and serve partitions while users send requests (`model/`).
//! 2. Messages are lost, delayed and duplicated, nodes crash or pause, and etcd is restored (`faults/`).
//! 3. Each response is checked against all earlier ones (`invariants/`).
//! 4. The faults stop, and every outcome must be readable again.
//!
//! To show that the checks work, a second test gives the nodes one deliberate bug at a time. Each must be detected.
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

/// Seeds of each run of the tests.
const SEEDS: u64 = 150;
/// The rarest fault shows in about one of 300 seeds.
const MAX_FAULT_SEEDS: u64 = 3000;

/// The first seed, and what it has found.
fn find(fault: Option<Defect>, seeds: u64) -> Option<(u64, String)> {
    (0..seeds).find_map(|seed| Simulation::run(seed, fault).err().map(|found| (seed, found)))
}

#[test]
fn nothing_acknowledged_is_lost_reversed_or_told_stale() {
    assert_eq!(find(None, SEEDS), None);
}

#[test]
fn each_fault_is_found() {
    let mut missed = Vec::new();
    for (fault, recorded) in Defect::ALL {
        if Simulation::run(recorded, Some(fault)).is_err() {
            continue;
        }
        match find(Some(fault), MAX_FAULT_SEEDS) {
            Some((seed, found)) => println!("{fault:?}: record seed {seed} in place of {recorded} ({found})"),
            None => missed.push(fault),
        }
    }
    assert_eq!(missed, [], "not found");
}
