//! Runs a `drill-*` crash test program as a child process, as a user would from the shell.

use ratified_servers::program::{run, text};

/// Runs the program in a new directory, and returns its stdout and stderr. `code` is the exit code that it must have: 0
/// if the job's output is correct, 1 if it is wrong, and 3 if the test could not finish.
pub(crate) fn run_crash_test(program: &str, args: &[&str], code: i32) -> String {
    let dir = tempfile::tempdir().unwrap();
    let output = run(program, dir.path(), args);
    let report = text(&output);
    assert_eq!(output.status.code(), Some(code), "{report}");
    report
}
