//! A short run of the crash test of change capture.
#![allow(clippy::unwrap_used, reason = "test code")]

mod common;

use ratified_servers::{program::numbers, tally};

use crate::common::drill;

#[test]
fn slow_a_mirror_and_a_change_log_are_exact_whichever_process_is_killed() {
    let args = ["--dir", "drill", "--kills", "15", "--seed", "7", "--rate", "50"];
    let report = drill(env!("CARGO_BIN_EXE_drill-cdc"), &args, 0);
    assert!(report.contains("\nexactly once; seed 7"), "{report}");
    assert_eq!(numbers(&report, "reads with unequal balances"), [0], "{report}");
    tally::seed("drill of change capture", 7);
}
