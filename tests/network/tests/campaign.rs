//! Runs many seeds of the network simulation, and some of them twice to check that they are deterministic. Two
//! simulator processes share the seeds, one for each core.

use std::{
    collections::BTreeMap,
    process::{Command, Stdio},
};

/// How many seeds CI runs. `RATIFIED_NET_SEEDS` overrides it.
const SEEDS: u64 = 30;
/// The seeds that are multiples of this run twice.
const RUN_TWICE_EVERY: u64 = 5;

/// The events that must occur at least once per hundred seeds. A fault that never occurs tests nothing. Each string is
/// a name that the simulation passes to `WorldState::count`, so a search for it finds the fault.
///
/// An "answer" is a response. It is "replaced" if the client gets an error or a proxy's page instead, and a message is
/// "silenced" if a one-way network partition drops it. A "race" is a commit and an abort that are sent together.
const REQUIRED_EVENTS: [&str; 30] = [
    "answers replaced",
    "answers silenced",
    "applies failed",
    "batch calls",
    "checkpoints declined",
    "commits repeated",
    "coordinator crashes",
    "disk failures",
    "failovers",
    "job disks lost",
    "killed at prepared",
    "killed before the sync",
    "participants killed",
    "killed at decided",
    "latency spikes",
    "links held",
    "named job reopens",
    "notifications lost",
    "partitions",
    "power losses",
    "races",
    "records rejected at pre_commit",
    "records rejected at write",
    "requests duplicated",
    "requests silenced",
    "source outages",
    "supervised runs",
    "unsupervised runs",
    "unsynced batches lost",
    "zombie workers",
];

#[test]
fn records_are_published_once_and_responses_stay_consistent_under_faults() {
    let seeds = std::env::var("RATIFIED_NET_SEEDS").map_or(SEEDS, |seeds| seeds.parse().expect("a number of seeds"));
    // One process takes the even seeds, and the other the odd ones. `--again` selects the seeds that run twice.
    let start = |base: u64| {
        Command::new(env!("CARGO_BIN_EXE_ratified-network"))
            .args(["--base", &base.to_string(), "--seeds", &(seeds - base).to_string(), "--step", "2"])
            .args(["--again", &RUN_TWICE_EVERY.to_string()])
            .stdout(Stdio::piped())
            .spawn()
            .expect("the simulator")
    };
    let running = [start(0), start(1)];
    let mut counts = BTreeMap::<String, u64>::new();
    let mut all_passed = true;
    for process in running {
        let output = process.wait_with_output().expect("the simulator's output");
        all_passed &= output.status.success();
        // Sum the lines of the form `count NUMBER EVENT`, and print all others.
        for line in String::from_utf8_lossy(&output.stdout).lines() {
            match line.strip_prefix("count ").and_then(|rest| rest.trim().split_once(' ')) {
                Some((count, event)) => {
                    *counts.entry(event.to_owned()).or_default() += count.parse::<u64>().expect("a count")
                }
                None => println!("{line}"),
            }
        }
    }
    for (event, count) in &counts {
        println!("{count:>8} {event}");
    }
    assert!(all_passed, "the failed seeds are named above, each with the command that runs it again");
    let min_count = (seeds / 100).max(1);
    let too_rare: Vec<_> =
        REQUIRED_EVENTS.iter().filter(|event| counts.get(**event).copied().unwrap_or(0) < min_count).collect();
    assert!(too_rare.is_empty(), "these events occurred too rarely: {too_rare:?}");
}
