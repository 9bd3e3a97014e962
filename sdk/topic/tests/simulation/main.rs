//! Owners, zombies, foreign committers, a reader and trims on one log whose answers are late, lost or stale: whatever is decided is
//! told once and whole, and nothing else is.
//!
//! Same seed, same run. That it is not blind is shown by faults, each of which must be found within so many seeds.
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

use faults::defects::Fault;
use model::World;

/// Seeds of each run of the tests.
const SEEDS: u64 = 400;

/// The first seed, and what it has found.
fn find(fault: Option<Fault>, seeds: u64) -> Option<(u64, String)> {
    (0..seeds).find_map(|seed| World::run(seed, fault).err().map(|found| (seed, found)))
}

#[test]
fn what_was_committed_is_told_once_and_whole_and_nothing_else_is() {
    assert_eq!(find(None, SEEDS), None);
}

#[test]
fn each_fault_is_found_within_its_seeds() {
    let mut missed = Vec::new();
    for (fault, seeds) in Fault::ALL {
        match find(Some(fault), seeds) {
            Some((seed, found)) => println!("{fault:?}: seed {seed} of {seeds}: {found}"),
            None => missed.push(fault),
        }
    }
    assert_eq!(missed, [], "not found");
}
