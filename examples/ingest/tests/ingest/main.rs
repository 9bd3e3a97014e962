//! The program as a user runs it, and file jobs whose output is checked by pyarrow and DuckDB.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a failure here is a failed test")]

#[cfg(all(feature = "parquet", feature = "s3"))]
mod backends;
mod batches;
#[cfg(feature = "s3")]
mod buckets;
mod columnar;
mod delimiters;
mod deliveries;
mod inputs;
mod json_numbers;
mod limits;
mod parquet_input;
mod partitions;
mod producers;
#[cfg(feature = "parquet")]
mod second_day;
mod takeover;
#[cfg(feature = "parquet")]
mod types;

use std::{
    fs,
    os::unix::process::ExitStatusExt as _,
    path::Path,
    process::{Command, Stdio},
    thread,
    time::Duration,
};

use serde_json::{Value, json};
use tempfile::{TempDir, tempdir};

const SIGKILL: i32 = 9;

fn command(dir: &TempDir, args: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ingest"));
    command.current_dir(dir).args(args.split(' '));
    command
}

/// Standard output on success, standard error otherwise.
fn run(command: &mut Command) -> Result<String, String> {
    let done = command.output().unwrap();
    if done.status.success() {
        Ok(String::from_utf8(done.stdout).unwrap())
    } else {
        Err(String::from_utf8(done.stderr).unwrap())
    }
}

fn ingest(dir: &TempDir, args: &str) -> Result<String, String> {
    run(&mut command(dir, args))
}

/// Runs a script and returns its variable `result`.
fn python(dir: &TempDir, script: &str) -> Value {
    let script = format!("import json\nresult = None\n{script}\nprint(json.dumps(result))");
    serde_json::from_str(&run(Command::new(ratified_servers::python()).current_dir(dir).args(["-c", &script])).unwrap())
        .unwrap()
}

/// The content of `path/**/*.extension`, including hidden directories.
fn content(path: &Path, extension: &str) -> String {
    if path.extension().is_some_and(|found| found == extension) {
        return fs::read_to_string(path).unwrap();
    }
    let mut entries: Vec<_> = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    entries.sort();
    entries.iter().map(|entry| content(entry, extension)).collect()
}

fn output(dir: &TempDir) -> String {
    content(&dir.path().join("out"), "jsonl")
}

fn input(name: &str, content: impl AsRef<[u8]>) -> TempDir {
    let dir = tempdir().unwrap();
    fs::write(dir.path().join(name), content).unwrap();
    dir
}

#[test]
fn the_earthquakes_load_once() {
    let dir = input("in.csv", include_bytes!("../../../data/earthquakes.csv"));
    ingest(&dir, "in.csv out").unwrap();
    assert!(ingest(&dir, "./in.csv out").unwrap().contains(": 0 records read"));
    ingest(&dir, "*.csv out").unwrap();
    let rows: Value = output(&dir).lines().map(|line| serde_json::from_str::<Value>(line).unwrap()).collect();
    assert_eq!(rows, python(&dir, "import csv\nresult = list(csv.DictReader(open('in.csv', encoding='utf-8')))"));
}

#[test]
fn values_and_column_order_are_kept_and_bad_records_are_set_aside() {
    let json = "{\"z\":1.10,\"a\":[123456789012345678901]}\n";
    let csv = "{\"z\":\"007\",\"a\":\"123456789012345678901\"}\n";
    for (text, expected) in
        [("\u{feff}z;a\r\n007;123456789012345678901\r\nbad\r\n", csv), (&format!("{json}\nbad\n"), json)]
    {
        let dir = input("in", text);
        assert!(ingest(&dir, "in out").unwrap().contains("1 written, 1 dead letter"));
        assert_eq!(output(&dir), expected);
        let letter: Value = serde_json::from_str(&content(&dir.path().join("out/_rejected"), "txt")).unwrap();
        assert_eq!([&letter["position"], &letter["content"]], ["in line 3", "bad"]);
    }
}

/// Kills a run after its first commit. Returns `None` if it had published all rows by then.
fn kill_halfway(rows: usize, header: &str, row: fn(usize) -> String) -> Option<TempDir> {
    let dir = input("in", header.to_owned() + &(0..rows).map(row).collect::<String>());
    let mut child = command(&dir, "in out").spawn().unwrap();
    while output(&dir).is_empty() && child.try_wait().unwrap().is_none() {
        thread::sleep(Duration::from_millis(5));
    }
    child.kill().unwrap();
    let status = child.wait().unwrap();
    assert!(status.signal() == Some(SIGKILL) || status.success(), "{status}");
    (!status.success() && output(&dir).lines().count() < rows).then_some(dir)
}

fn assert_resumes(header: &str, row: fn(usize) -> String) {
    // The input must outlast the first checkpoint, so a faster machine needs more of it.
    let mut sizes = (0..8).map(|doublings| 130_000 << doublings);
    let (dir, rows) = sizes.find_map(|rows| Some((kill_halfway(rows, header, row)?, rows))).unwrap();
    assert!(ingest(&dir, "in out").unwrap().contains("resumed"));
    assert!(output(&dir).lines().eq((0..rows).map(|n| format!("{{\"n\":\"{n}\"}}"))));
}

#[test]
fn a_killed_run_resumes() {
    assert_resumes("n\n", |n| format!("{n}\n"));
}

#[test]
fn a_signal_before_the_end_of_the_input_is_a_failure_and_the_next_run_finishes() {
    let rows = 0..400_000;
    let dir = input("in.csv", format!("n\n{}", rows.clone().map(|n| format!("{n}\n")).collect::<String>()));
    let mut child = command(&dir, "in.csv out").stderr(Stdio::piped()).spawn().unwrap();
    // The job handles signals before it creates its state.
    while !dir.path().join("out/_state").exists() && child.try_wait().unwrap().is_none() {
        thread::sleep(Duration::from_millis(5));
    }
    run(Command::new("sh").args(["-c", &format!("kill -TERM {}", child.id())])).unwrap();
    let ended = child.wait_with_output().unwrap();
    let error = String::from_utf8(ended.stderr).unwrap();
    assert!(ended.status.code() == Some(3) && error.contains("a signal interrupted the job"), "{error}");
    ingest(&dir, "in.csv out").unwrap();
    assert!(output(&dir).lines().eq(rows.map(|n| format!("{{\"n\":\"{n}\"}}"))));
}

#[test]
fn a_file_without_a_readable_record_can_be_corrected_or_set_aside() {
    let dir = input("in.csv", "a,b\n1\n");
    assert!(ingest(&dir, "in.csv out").unwrap_err().contains("--no-reject-limit"));
    assert!(ingest(&dir, "in.csv other --no-reject-limit").unwrap().contains("1 dead letter"));
    fs::write(dir.path().join("in.csv"), "a,b\n1,2\n").unwrap();
    ingest(&dir, "in.csv out").unwrap();
    assert_eq!(output(&dir), "{\"a\":\"1\",\"b\":\"2\"}\n");
}

#[test]
fn late_files_and_completed_lines_are_added() {
    let dir = input("b.csv", "n\n1\n2");
    ingest(&dir, "*.csv out --require-line-end").unwrap();
    python(
        &dir,
        "import gzip\nopen('a.csv', 'wb').write(gzip.compress(b'n\\n7\\n'))\nopen('b.csv', 'a').write('5\\n')",
    );
    ingest(&dir, "*.csv out --require-line-end").unwrap();
    assert_eq!(output(&dir), ["1", "7", "25"].map(|n| format!("{}\n", json!({"n": n}))).concat());
}

#[test]
fn unusable_input_names_its_remedy() {
    for (text, args, remedy) in [
        ("{\"items\": [{\"a\": 1}]}\n", "in out --max-record-bytes 9", "raise --max-record-bytes"),
        ("a,b\n1,\"27\\\" screen\"\n", "in out", r"--escape '\'"),
        ("[\n{\"a\": 1},\n{", "in out", "truncated"),
        ("", "- out", "save it to a file first"),
        ("a,b\n\"1,2\n3,4\n", "in out", "--max-record-lines 1"),
        ("a,b\n1\n", "in out", "no record was readable"),
        (
            "Account,Main\nCurrency,EUR\n\nDate,Text,Sum,Left\n03-01,Rent,-9,1\n03-02,Pay,20,21\n",
            "in out",
            "skip_lines(3)",
        ),
        ("a,b\n1,2\n", ". out", "outside INPUT"),
        ("", "missing.csv out", "missing.csv: No such file"),
        ("", "*.tsv out", "check the glob"),
    ] {
        let dir = input("in", text);
        let error = ingest(&dir, args).unwrap_err();
        assert!(error.contains(remedy) && output(&dir).is_empty(), "{error}");
    }
}

#[cfg(feature = "parquet")]
#[test]
fn parquet_has_the_columns_of_all_records() {
    let dir = input("in", "{\"z\":\"007\",\"a\":null}\nbad\n{\"a\":1.10,\"late\":[1]}\n");
    for _ in 0..2 {
        ingest(&dir, "in out --parquet").unwrap();
    }
    let columns = python(&dir, "import pyarrow.parquet as pq\nresult = list(pq.read_table('out').to_pydict().items())");
    assert_eq!(columns, json!([["z", ["007", null]], ["a", [null, "1.10"]], ["late", [null, "[1]"]]]));
}

#[test]
fn the_commands_preview_confirm_and_resolve_a_lost_state() {
    let dir = input("in.csv", "a,b\n1,2\n3\n");
    // An output directory may have the name of a command.
    ingest(&dir, "in.csv status").unwrap();
    ingest(&dir, "in.csv out run").unwrap();
    assert!(ingest(&dir, "in.csv out status").unwrap().contains("position     in.csv line 3"));
    fs::remove_dir_all(dir.path().join("out/_state")).unwrap();
    fs::write(dir.path().join("in.csv"), "a,b\n1,2\n3\n5,6\n").unwrap();
    let error = ingest(&dir, "in.csv out").unwrap_err();
    let advised = format!("in.csv out {}", error.split('`').nth(1).unwrap());
    assert!(ingest(&dir, &advised).unwrap_err().contains("--yes"));
    assert!(ingest(&dir, &format!("{advised} --dry-run --yes")).unwrap().contains("nothing was changed"));
    ingest(&dir, "in.csv out").unwrap_err();
    ingest(&dir, &format!("{advised} --yes --reason disk")).unwrap();
    ingest(&dir, "in.csv out").unwrap();
    assert!(ingest(&dir, "in.csv out status").unwrap().contains("(reason: disk)"));

    assert!(ingest(&dir, "in.csv out redrive out/_rejected --yes").unwrap_err().contains("not delivered"));
    let letters = content(&dir.path().join("out/_rejected"), "txt");
    fs::write(dir.path().join("fixed"), letters.replace(r#""content":"3""#, r#""content":"3,4""#)).unwrap();
    for _ in 0..2 {
        ingest(&dir, "in.csv out redrive fixed --yes").unwrap();
    }
    assert_eq!(output(&dir), "{\"a\":\"1\",\"b\":\"2\"}\n{\"a\":\"5\",\"b\":\"6\"}\n{\"a\":\"3\",\"b\":\"4\"}\n");
    assert_eq!(command(&dir, "in.csv out seek").output().unwrap().status.code(), Some(2));
}

#[test]
fn an_emptied_inbox_is_no_error_but_a_mistyped_glob_is() {
    let dir = input("a.csv", "a,b\n1,2\n");
    ingest(&dir, "*.csv out").unwrap();
    std::fs::remove_file(dir.path().join("a.csv")).unwrap();
    ingest(&dir, "*.csv out").unwrap();
    assert!(ingest(&dir, "*.cvs out").unwrap_err().contains("check the glob"));
}

#[test]
fn an_output_that_was_emptied_by_hand_offers_the_reload() {
    let dir = input("in.csv", "note,id\nx,1\n");
    ingest(&dir, "in.csv out").unwrap();
    run(Command::new("sh").args(["-c", "rm -r out/*"]).current_dir(&dir)).unwrap();
    let error = ingest(&dir, "in.csv out").unwrap_err();
    assert!(error.contains("seek --to destination") && error.contains("seek --to start"), "{error}");
    ingest(&dir, "in.csv out seek --to start --yes").unwrap();
    ingest(&dir, "in.csv out").unwrap();
    assert_eq!(deliveries::ids(&dir), [1]);
}

#[test]
fn an_unsupported_scheme_gets_the_supported_ones() {
    let dir = input("in.csv", "note,id\nx,1\n");
    for paths in ["gs://shop/in.csv out", "in.csv gs://shop/out"] {
        let error = ingest(&dir, paths).unwrap_err();
        assert!(error.contains("gs:// is not supported; use a local path, s3://"), "{error}");
    }
}
