//! Three nodes, two partitions and a model of etcd, under all that a network and processes do: the machines of the cluster
//! carried out as a node does, with clients that notice what is lost, reversed or told stale.
//!
//! Same seed, same run. That it is not blind is shown by faults, each of which must be found.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test harness: a failure here is a failed test"
)]

mod drive;
mod engine;
mod fault;
mod incomplete;
mod node;
mod request;
mod rng;
mod tenure;
mod users;
mod world;

use fault::Fault;
use world::World;

/// Seeds of each run of the tests.
const SEEDS: u64 = 150;
/// The rarest fault shows in about one of 300 seeds.
const MAX_FAULT_SEEDS: u64 = 3000;

/// The first seed, and what it has found.
fn find(fault: Option<Fault>, seeds: u64) -> Option<(u64, String)> {
    (0..seeds).find_map(|seed| World::run(seed, fault).err().map(|found| (seed, found)))
}

#[test]
fn nothing_acknowledged_is_lost_reversed_or_told_stale() {
    assert_eq!(find(None, SEEDS), None);
}

#[test]
fn each_fault_is_found() {
    let mut missed = Vec::new();
    for (fault, recorded) in Fault::ALL {
        if World::run(recorded, Some(fault)).is_err() {
            continue;
        }
        match find(Some(fault), MAX_FAULT_SEEDS) {
            Some((seed, found)) => println!("{fault:?}: record seed {seed} in place of {recorded} ({found})"),
            None => missed.push(fault),
        }
    }
    assert_eq!(missed, [], "not found");
}
