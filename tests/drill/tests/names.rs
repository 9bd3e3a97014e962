//! A program that names a scenario of the kill matrix, with a script in place of Cargo. The campaigns run the real one.
#![allow(clippy::unwrap_used, reason = "test code")]

use std::{fs, os::unix::fs::PermissionsExt as _, process::Command};

use ratified_servers::program::text;

#[test]
fn slow_the_exit_code_needs_both_the_verdict_and_the_result_of_the_test() {
    let dir = tempfile::tempdir().unwrap();
    let cargo = dir.path().join("cargo");
    fs::write(&cargo, "#!/bin/sh\necho \"$* $TEST_DRILL\"\necho \"$VERDICT\" >run/summary.txt\nexit \"$CODE\"\n")
        .unwrap();
    fs::set_permissions(&cargo, fs::Permissions::from_mode(0o755)).unwrap();
    for (verdict, of_cargo, expected) in [
        ("exactly once", 0, 0),
        ("NOT exactly once", 101, 1),
        ("NOT available", 101, 1),
        ("", 101, 3),
        ("", 0, 3),
        ("exactly once", 101, 3),
    ] {
        let mut program = Command::new(env!("CARGO_BIN_EXE_drill-relay"));
        program.args(["--dir=run", "--kills=4", "--nats-server", "--input=old.csv"]).current_dir(dir.path());
        let output =
            program.env("CARGO", &cargo).env("VERDICT", verdict).env("CODE", of_cargo.to_string()).output().unwrap();
        let report = text(&output);
        assert_eq!(output.status.code(), Some(expected), "{report}");
        for words in ["--exact drills::relay::topics::slow_nats", r#""kills":4"#, "--input is ignored"] {
            assert!(report.contains(words), "{report}");
        }
    }
}
