//! A deterministic simulation of one topic whose log responds late, with stale data or not at all.
//!
//! Owners, zombie owners, committers of other clients' transactions, consumers and trims share the log. Each committed
//! transaction must be delivered once and complete, and nothing else may be. A seed determines the whole run.
//!
//! - `model/` has the simulated processes, the coordinator and the log.
//! - `faults/` has the log's faults, and the seeded defects that the simulation must find within a number of seeds.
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

/// Seeds of each run of the tests.
const SEEDS: u64 = 400;

/// The first seed, and what it has found.
fn find(fault: Option<Defect>, seeds: u64) -> Option<(u64, String)> {
    (0..seeds).find_map(|seed| Simulation::run(seed, fault).err().map(|found| (seed, found)))
}

#[test]
fn what_was_committed_is_told_once_and_whole_and_nothing_else_is() {
    assert_eq!(find(None, SEEDS), None);
}

#[test]
fn each_fault_is_found_within_its_seeds() {
    let mut missed = Vec::new();
    for (fault, seeds) in Defect::ALL {
        match find(Some(fault), seeds) {
            Some((seed, found)) => println!("{fault:?}: seed {seed} of {seeds}: {found}"),
            None => missed.push(fault),
        }
    }
    assert_eq!(missed, [], "not found");
}
