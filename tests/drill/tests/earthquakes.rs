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
    // These rows count the input records, and those of them that were written, filtered out and rejected. Each row has
    // the count of one pass, and then the total of all passes. There are at least two passes over the same input, so
    // the total must be a larger multiple of the first number.
    for name in ["records in", "out", "filtered", "rejected"] {
        let [one_pass, all_passes] = numbers(&report, name)[..] else { panic!("{report}") };
        assert!(one_pass > 0 && all_passes.is_multiple_of(one_pass) && all_passes > one_pass, "{name}: {report}");
    }
    // The report has a row for each step of a commit at which the job can be killed, and the row's last number is the
    // total of the kills there. Each step must get a kill.
    for point in [
        "after begin",
        "after pre_commit",
        "decided, before sink.commit",
        // The job publishes two files by renaming them. Here it has published only the first.
        "between two renames of one commit",
        // Both files are published, but the job has not acknowledged that to the coordinator.
        "visible, before the ack",
        // The job has yet to remove the transaction from its local list of unfinished ones.
        "acked, before the pending entry is dropped",
        "at a random moment",
    ] {
        assert!(numbers(&report, point).last().is_some_and(|kills| *kills > 0), "{point}: {report}");
    }
    // The row of totals must show all 12 kills.
    assert_eq!(numbers(&report, "all").last(), Some(&12), "{report}");
    // This checks nothing. It adds the random seed to the statistics of the whole test suite.
    tally::seed("drill", 7);
}

#[test]
fn slow_detects_a_sink_that_publishes_before_the_decision() {
    let dir = tempfile::tempdir().unwrap();
    // The `eager` sink publishes its files during the pre-commit. If a kill then aborts the transaction, the restarted
    // job writes the same records again.
    let output = run_with_sabotage(dir.path(), "eager");
    let report = text(&output);
    // There are two valid results. Either the report shows duplicates (exit code 1), or the restarted job notices
    // published files that the coordinator never committed, and stops with an error. The crash test then cannot finish
    // (exit code 3).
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

/// Runs the crash test with a planted defect in the job's sink. `sabotage` is the defect's name.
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
