//! Runs `drill-earthquakes`. It must pass with the real sink, and fail with sinks that are broken on purpose.
//!
//! The program runs an example job through its whole input several times, and each such run is a *pass*. Meanwhile it
//! kills the job repeatedly. It then prints a report, and exits with 0 if the output is exactly once, with 1 if it is
//! not, and with 3 if it could not finish. `numbers(report, label)` returns the numbers in the report's row with that
//! label.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "test code")]

use std::{fs, path::Path, process::Output};

use ratified_servers::{
    program::{numbers, run, text},
    tally,
};

const PROGRAM: &str = env!("CARGO_BIN_EXE_drill-earthquakes");

#[test]
fn twelve_kills_lose_and_duplicate_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let output = run(PROGRAM, dir.path(), &["--dir", "drill", "--kills", "12", "--seed", "7"]);
    let report = text(&output);
    assert_eq!(output.status.code(), Some(0), "{report}");
    assert!(report.contains("exactly once; seed 7"), "{report}");
    for name in ["lost", "duplicated", "corrupt or unexpected"] {
        assert_eq!(numbers(&report, name), [0], "{report}");
    }
    // These rows have the count of one pass, and the total of all passes. Every pass must have the same counts, so the
    // total is a multiple of the first number.
    for name in ["records in", "out", "filtered", "rejected"] {
        let [one_pass, all_passes] = numbers(&report, name)[..] else { panic!("{report}") };
        assert!(one_pass > 0 && all_passes.is_multiple_of(one_pass) && all_passes > one_pass, "{name}: {report}");
    }
    // The report has a row for each step of a commit at which the job can be killed, and the row's last number is the
    // total of the kills there. Each step must get a kill. The "renames" publish the job's files. The "ack" reports
    // that to the coordinator, and the "pending entry" is the job's local record of the unfinished transaction.
    for point in [
        "after begin",
        "after pre_commit",
        "decided, before sink.commit",
        "between two renames of one commit",
        "visible, before the ack",
        "acked, before the pending entry is dropped",
        "at a random moment",
    ] {
        assert!(numbers(&report, point).last().is_some_and(|kills| *kills > 0), "{point}: {report}");
    }
    assert_eq!(numbers(&report, "all").last(), Some(&12), "{report}");
    // Records the random seed for the report of the whole test run.
    tally::seed("drill", 7);
}

#[test]
fn slow_detects_a_sink_that_publishes_before_the_decision() {
    let dir = tempfile::tempdir().unwrap();
    // The `eager` sink publishes its files during the pre-commit. If a kill then aborts the transaction, the restarted
    // job writes the same records again.
    let output = run_with_sabotage(dir.path(), "eager");
    let report = text(&output);
    // The restarted job may detect the undecided files itself, and stop before it duplicates anything. The crash test
    // then cannot finish, and exits with 3.
    match output.status.code() {
        Some(1) => assert!(numbers(&report, "duplicated")[0] > 0, "{report}"),
        code => {
            assert_eq!(code, Some(3), "{report}");
            assert!(report.contains("the sink has unknown transactions"), "{report}");
        }
    }
}

#[test]
fn slow_detects_a_sink_that_skips_replayed_commits() {
    // If the job is killed between a commit's decision and its publication, the restarted job replays that commit. The
    // `forgetful` sink then reports success without applying it, so the records are lost.
    let report = expect_not_exact("forgetful");
    assert!(numbers(&report, "lost")[0] > 0, "{report}");
}

#[test]
fn slow_a_directory_with_foreign_files_is_not_deleted() {
    let dir = tempfile::tempdir().unwrap();
    // The program empties its working directory, but only if an earlier crash test created it. This one has a user's
    // file, so the program must stop with an error and leave the file alone.
    let user_file = dir.path().join("drill/precious");
    fs::create_dir_all(user_file.parent().unwrap()).unwrap();
    fs::write(&user_file, "x").unwrap();
    let output = run(PROGRAM, dir.path(), &["--dir", "drill", "--kills", "1"]);
    assert_eq!(output.status.code(), Some(3));
    assert!(text(&output).contains("was not created by a crash test"), "{}", text(&output));
    assert_eq!(fs::read(&user_file).unwrap(), b"x");
}

#[test]
fn slow_an_unusable_checkpoint_size_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    // A checkpoint of 1 record is below the minimum. With 100,000 records, a pass has too few commits for its kills.
    for (records, message) in [("1", "at least 2"), ("100000", "use a smaller --checkpoint-records")] {
        let args = ["--dir", "drill", "--kills", "6", "--seed", "7", "--checkpoint-records", records];
        let output = run(PROGRAM, dir.path(), &args);
        assert_eq!(output.status.code(), Some(3));
        assert!(text(&output).contains(message), "{}", text(&output));
    }
}

/// Runs the crash test with a sink that has this defect.
fn run_with_sabotage(dir: &Path, sabotage: &str) -> Output {
    run(PROGRAM, dir, &["--dir", "drill", "--kills", "12", "--seed", "7", "--sabotage", sabotage])
}

/// Runs the crash test with a defect that it must detect, and returns its report.
fn expect_not_exact(sabotage: &str) -> String {
    let dir = tempfile::tempdir().unwrap();
    let output = run_with_sabotage(dir.path(), sabotage);
    let report = text(&output);
    assert_eq!(output.status.code(), Some(1), "{report}");
    assert!(report.contains("NOT exactly once; seed 7"), "{report}");
    report
}
