//! Runs the program as a user would: a second run, a growing input, and lost output or state.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "test code")]

use std::{fs, path::Path, process::Output};

use ratified_servers::program::{numbers, run, text};

const EARTHQUAKES: &str = env!("CARGO_BIN_EXE_earthquakes");

/// Runs the program with `--first-start`.
fn first_run(dir: &Path, args: &[&str]) -> Output {
    run(EARTHQUAKES, dir, &[args, &["--first-start"]].concat())
}

#[test]
fn second_run_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let args = ["--output", "out", "--data-dir", "data"];
    let first = run(EARTHQUAKES, dir.path(), &args);
    let log = text(&first);
    assert_eq!(first.status.code(), Some(0), "{log}");
    assert!(log.contains("started at the beginning"), "{log}");
    let counts = |log: &str| ["records in", "out", "filtered", "rejected"].map(|name| numbers(log, name)[0]);
    assert_eq!(counts(&log), [1707, 996, 711, 0]);

    let files = || {
        let mut files: Vec<_> = fs::read_dir(dir.path().join("out")).unwrap().map(|f| f.unwrap().path()).collect();
        files.sort();
        files
    };
    let before = files();
    assert!(before.len() > 3, "{before:?}");
    let second = run(EARTHQUAKES, dir.path(), &args);
    let log = text(&second);
    assert_eq!(second.status.code(), Some(0), "{log}");
    assert!(log.contains("resumed after line 1708"), "{log}");
    assert_eq!(counts(&log), [1707, 996, 711, 0]);
    assert_eq!(files(), before);
}

#[test]
fn job_resumes_a_grown_catalogue_and_rejects_a_changed_one() {
    let dir = tempfile::tempdir().unwrap();
    let args = ["--input", "in.csv", "--output", "out", "--data-dir", "data"];
    let header = "time_ms,id,mag,magType,lon,lat,depth_km,place,status,net,updated_ms\n";
    let line = |n: u32| format!("{n},id{n},2,ml,0,0,0,\"here, CA\",reviewed,us,1\n");
    fs::write(dir.path().join("in.csv"), format!("{header}{}{}", line(1), line(2))).unwrap();
    assert_eq!(first_run(dir.path(), &args).status.code(), Some(0));

    let grown = format!("{header}{}{}{}nonsense\n{}", line(1), line(2), line(3), line(2));
    fs::write(dir.path().join("in.csv"), grown).unwrap();
    let output = run(EARTHQUAKES, dir.path(), &args);
    let log = text(&output);
    assert_eq!(output.status.code(), Some(0), "{log}");
    assert!(log.contains("resumed after line 3"), "{log}");
    assert_eq!(["records in", "out", "filtered", "rejected"].map(|n| numbers(&log, n)[0]), [5, 3, 0, 2]);
    assert!(log.contains("rejected: 5,column-count,the column count 1 differs from the header,nonsense"), "{log}");
    assert!(log.contains("rejected: 6,duplicate-id,id2 was on line 3 already,"), "{log}");

    fs::write(dir.path().join("in.csv"), format!("{header}{}", line(7))).unwrap();
    let output = run(EARTHQUAKES, dir.path(), &args);
    assert_eq!(output.status.code(), Some(3));
    assert!(text(&output).contains("the first 5 lines changed after they were committed"), "{}", text(&output));
}

#[test]
fn removed_output_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let args = ["--output", "out", "--data-dir", "data"];
    assert_eq!(first_run(dir.path(), &args).status.code(), Some(0));
    let files = fs::read_dir(dir.path().join("out")).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.is_file()).for_each(|file| fs::remove_file(file).unwrap());
    let output = run(EARTHQUAKES, dir.path(), &args);
    assert_eq!(output.status.code(), Some(3));
    assert!(text(&output).contains("996 events rows were committed, 0 are there"), "{}", text(&output));
}

#[test]
fn lost_coordinator_state_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let args = ["--output", "out", "--data-dir", "data"];
    assert_eq!(first_run(dir.path(), &args).status.code(), Some(0));
    fs::remove_dir_all(dir.path().join("data")).unwrap();
    let output = run(EARTHQUAKES, dir.path(), &args);
    assert_eq!(output.status.code(), Some(3));
    assert!(text(&output).contains("the sink has unknown transactions of earthquakes"), "{}", text(&output));
}
