//! Runs the example as a user would. The program checks its own results.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "test code")]

use ratified_servers::program::{run, text};

#[test]
fn no_scenario_loses_records_and_only_the_accepted_rewind_duplicates_them() {
    let dir = tempfile::tempdir().unwrap();
    let output = run(env!("CARGO_BIN_EXE_mini-flink"), dir.path(), &[]);
    let printed = text(&output);
    assert_eq!(output.status.code(), Some(0), "{printed}");
    for line in [
        "worker 0 opened first, with an empty list; prepared transactions that it left alone: 1",
        "the one worker took over counting.sink.0, counting.sink.1, counting.sink.2",
        "rejected: restoring checkpoint 8",
        "visible: 1..=80 once, 81..=120 twice, as accept_rewind allows",
        "All scenarios passed",
    ] {
        assert!(printed.contains(line), "{line:?} is not in\n{printed}");
    }
}
