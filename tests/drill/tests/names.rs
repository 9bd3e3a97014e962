//! Tests the exit code of `drill-relay`. Like several other `drill-*` programs, it is only a front end: it runs a crash
//! test of the crate `ratified-crash` with `cargo test`.
//!
//! The program must exit with 0 if that test passed, with 1 if it failed, and with 3 if it did not finish. Cargo's
//! status alone cannot distinguish these, because Cargo exits with 101 after both a failed test and a failed build. The
//! program therefore also reads a summary file, to which the test writes its result.
//!
//! A shell script stands in for Cargo here, so no crash test runs. `scripts/campaign` runs the real ones.
#![allow(clippy::unwrap_used, reason = "test code")]

use std::{fs, os::unix::fs::PermissionsExt as _, process::Command};

use ratified_servers::program::text;

#[test]
fn slow_the_exit_code_depends_on_both_the_summary_and_the_status_of_cargo() {
    let dir = tempfile::tempdir().unwrap();
    let cargo = dir.path().join("cargo");
    // The script prints its arguments and `$TEST_DRILL`, in which the program passes its settings as JSON. It then
    // writes `$VERDICT` as the summary, and exits with `$CODE`.
    fs::write(&cargo, "#!/bin/sh\necho \"$* $TEST_DRILL\"\necho \"$VERDICT\" >run/summary.txt\nexit \"$CODE\"\n")
        .unwrap();
    fs::set_permissions(&cargo, fs::Permissions::from_mode(0o755)).unwrap();
    // The summary's last line, Cargo's exit code, and the program's expected exit code.
    for (summary, cargo_code, expected) in [
        // The test passed.
        ("exactly once", 0, 0),
        // The test failed, because the output was wrong or the job was unavailable.
        ("NOT exactly once", 101, 1),
        ("NOT available", 101, 1),
        // There is no result: the build failed, or no test ran.
        ("", 101, 3),
        ("", 0, 3),
        // The summary and Cargo's status contradict each other.
        ("exactly once", 101, 3),
    ] {
        // The program runs the command in `$CARGO`, which is the script, and the script inherits the other variables.
        let mut program = Command::new(env!("CARGO_BIN_EXE_drill-relay"));
        program.args(["--dir=run", "--kills=4", "--nats-server", "--input=old.csv"]).current_dir(dir.path());
        let output =
            program.env("CARGO", &cargo).env("VERDICT", summary).env("CODE", cargo_code.to_string()).output().unwrap();
        let report = text(&output);
        assert_eq!(output.status.code(), Some(expected), "{report}");
        // The script has printed how it was called. `--nats-server` must select the test for the NATS broker, and
        // `--kills` must reach that test in the JSON settings. The program must also warn that the deprecated `--input`
        // has no effect.
        for fragment in ["--exact drills::relay::topics::slow_nats", r#""kills":4"#, "--input is ignored"] {
            assert!(report.contains(fragment), "{report}");
        }
    }
}
