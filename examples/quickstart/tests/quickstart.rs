//! The example, run as a user runs it: it checks itself.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "test code")]

use ratified_servers::program::{run, text};

#[test]
fn a_second_process_learns_the_outcome_of_the_persisted_id() {
    let dir = tempfile::tempdir().unwrap();
    let output = run(env!("CARGO_BIN_EXE_quickstart"), dir.path(), &[]);
    let told = text(&output);
    assert_eq!(output.status.code(), Some(0), "{told}");
    let id = told.lines().find_map(|line| line.strip_prefix("  persisted pending id ")).unwrap();
    let retry =
        format!("  found pending id {id} on disk\n  retried the commit: COMMITTED, replayed: true, preserved: true");
    assert!(told.contains("epoch 2") && told.contains(&retry), "{told}");
}
