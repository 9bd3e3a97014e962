//! A short run of the crash test of change capture.

use ratified_servers::{
    program::{numbers, run, text},
    tally,
};

#[test]
fn slow_a_mirror_and_a_change_log_are_exact_whichever_process_is_killed() {
    let dir = tempfile::tempdir().unwrap();
    let args = ["--dir", "drill", "--kills", "15", "--seed", "7", "--rate", "50"];
    let output = run(env!("CARGO_BIN_EXE_drill-cdc"), dir.path(), &args);
    let report = text(&output);
    assert!(output.status.success() && report.contains("\nexactly once; seed 7"), "{report}");
    assert_eq!(numbers(&report, "reads with unequal balances"), [0], "{report}");
    tally::seed("drill of change capture", 7);
}
