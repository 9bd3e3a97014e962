//! Runs a crash test as its user does.

use ratified_servers::program::{run, text};

/// Runs the program in a new directory, requires this exit code, and returns its output.
pub(crate) fn run_crash_test(program: &str, args: &[&str], code: i32) -> String {
    let dir = tempfile::tempdir().unwrap();
    let output = run(program, dir.path(), args);
    let report = text(&output);
    assert_eq!(output.status.code(), Some(code), "{report}");
    report
}
