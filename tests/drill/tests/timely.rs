//! Runs `drill-timely`. It must pass with the real sink, and fail with a sink that is broken on purpose.
//!
//! The program kills a dataflow repeatedly, and prints a report. The last argument of `run_crash_test` is the expected
//! exit code: 0 for an exact output, and 1 for a wrong one. `numbers` returns the numbers in the report's row with a
//! given label. A *pass* is one run through the whole input.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "test code")]

mod common;

use ratified_servers::{program::numbers, tally};

use crate::common::run_crash_test;

const PROGRAM: &str = env!("CARGO_BIN_EXE_drill-timely");

#[test]
fn slow_kills_and_rescaling_do_not_change_the_output() {
    let report = run_crash_test(PROGRAM, &["--kills", "12", "--seed", "3"], 0);
    assert!(report.contains("exactly once; seed 3"), "{report}");
    // Both passes must equal the expected output, although each restart has a random number of workers.
    assert!(report.contains(" 2 of 2 passes\n"), "{report}");
    let [one_pass, all_passes] = numbers(&report, "rows")[..] else { panic!("{report}") };
    assert!(one_pass > 0 && all_passes == 2 * one_pass, "{report}");
    // Each label is a step of a commit, and each step must get a kill. The last number in its row is the total of the
    // kills there. The "ack" reports to the coordinator that the sink has published the commit.
    for point in ["after begin", "prepared", "decided, before sink.commit", "visible, before the ack"] {
        assert!(numbers(&report, point).last().is_some_and(|kills| *kills > 0), "{point}: {report}");
    }
    assert_eq!(numbers(&report, "all").last(), Some(&12), "{report}");
    // Records the random seed for the report of the whole test run.
    tally::seed("drill of timely", 3);
}

#[test]
fn slow_detects_a_sink_that_skips_replayed_commits() {
    // If a kill comes between a commit's decision and its publication, the restarted dataflow replays that commit. The
    // `forgetful` sink then reports success without applying it, so the rows are lost.
    let report = run_crash_test(PROGRAM, &["--kills", "12", "--seed", "3", "--sabotage", "forgetful"], 1);
    assert!(report.contains("NOT exactly once; seed 3"), "{report}");
}
