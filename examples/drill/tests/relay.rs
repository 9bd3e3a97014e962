//! The drill of `relay`: exact over topics in directories and in a server, and failing with a sink that is broken on purpose.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "test code")]

mod common;

use ratified_servers::{program::numbers, tally};

use crate::common::drill;

const DRILL: &str = env!("CARGO_BIN_EXE_drill-relay");

fn check(args: &[&str]) {
    let told = drill(DRILL, &[&["--kills", "12", "--seed", "7"], args].concat(), 0);
    assert!(told.contains("exactly once in both places; seed 7"), "{told}");
    // Each pass has 50 dead letters, which are in PostgreSQL only.
    assert_eq!(numbers(&told, "in 2 passes"), [4100, 4000, 4100], "{told}");
    for name in ["lost", "duplicated", "never decided", "passes out of order"] {
        assert_eq!(numbers(&told, name), [0, 0], "{name}: {told}");
    }
    assert_eq!(numbers(&told, "all").last(), Some(&12), "{told}");
    tally::seed("drill of relay", 7);
}

#[test]
fn slow_a_relay_between_topics_in_directories_is_exact_whoever_is_killed() {
    check(&[]);
}

#[test]
fn slow_a_relay_between_topics_in_nats_is_exact_whoever_is_killed() {
    check(&["--nats-server"]);
}

#[test]
fn slow_a_drill_finds_a_sink_that_takes_a_repeated_commit_for_done() {
    let told = drill(DRILL, &["--kills", "12", "--seed", "7", "--sabotage", "forgetful"], 1);
    assert!(told.contains("NOT exactly once; seed 7"), "{told}");
    assert!(numbers(&told, "lost")[0] > 0, "{told}");
}
