//! Short runs of the lakehouse crash tests, with a correct sink and with a sabotaged one.
#![cfg(any(feature = "delta", feature = "iceberg"))]
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "test code")]

mod common;

use ratified_servers::{program::numbers, tally};

use crate::common::drill;

/// Its first two kills hit the job between the decision and the append.
const SEED: u64 = 32;

fn drill_lake(program: &str, kills: usize, options: &str, code: i32) -> String {
    let line = format!("--kills {kills} --seed {SEED} {options}");
    let report = drill(program, &line.split(' ').collect::<Vec<_>>(), code);
    tally::seed("lakehouse crash test", SEED);
    report
}

fn is_exact(program: &str) {
    let report = drill_lake(program, 11, "--rows 480", 0);
    assert!(matches!(numbers(&report, "Python")[..], [rows, 0, 0, 0] if rows > 960), "{report}");
    assert!(matches!(numbers(&report, "dead letters")[..], [letters, 0, 0, 0] if letters >= 16), "{report}");
    for event in
        ["lost responses", "late requests", "raced commits", "foreign appends", "maintenance runs", "filtered reads"]
    {
        assert!(numbers(&report, event)[0] > 0, "{event}: {report}");
    }
}

fn detects_sabotage(program: &str) {
    let report = drill_lake(program, 2, "--rows 240 --sabotage forgetful", 1);
    assert!(numbers(&report, "Python")[1] > 0, "no rows were lost: {report}");
}

#[cfg(feature = "delta")]
#[test]
fn slow_delta_keeps_every_row_exactly_once() {
    is_exact(env!("CARGO_BIN_EXE_drill-delta"));
}

#[cfg(feature = "delta")]
#[test]
fn slow_a_sabotaged_delta_sink_fails() {
    detects_sabotage(env!("CARGO_BIN_EXE_drill-delta"));
}

#[cfg(feature = "iceberg")]
#[test]
fn slow_iceberg_keeps_every_row_exactly_once() {
    is_exact(env!("CARGO_BIN_EXE_drill-iceberg"));
}

#[cfg(feature = "iceberg")]
#[test]
fn slow_a_sabotaged_iceberg_sink_fails() {
    detects_sabotage(env!("CARGO_BIN_EXE_drill-iceberg"));
}
