//! Whole jobs from files to files: restarts, bad records at the default limits and partitions.
#![cfg(feature = "csv")]
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "a test that cannot go on must panic")]

use std::{
    fmt::Debug,
    path::Path,
    sync::atomic::{AtomicUsize, Ordering::SeqCst},
    time::Duration,
};

use ratified::{
    CoordinatorApi,
    job::{
        BadRow, CsvSource, CustomSource, DEFAULT_MAX_LINE_BYTES, DEFAULT_MAX_RECORD_BYTES, Job, LineSource,
        MemorySource, Row, Source,
    },
    sinks::file::{DEFAULT_MAX_TARGETS, FileSink, TargetName, read_target},
    spi::{BadLine, Line},
};
use ratified_coordinator::{Config, Coordinator};
use serde::Serialize;
use tempfile::TempDir;

fn target(name: &str) -> TargetName {
    name.parse().unwrap()
}

/// The output for one input record, valid or rejected. It uses the longest encodings that a job might choose.
#[derive(Serialize)]
struct Output {
    line: u64,
    fault: String,
    text: String,
    bytes: Vec<u8>,
}

/// Runs a job `runs` times. Every run but the last fails at its third record.
async fn run<S: Source<Record: Debug>>(
    dir: &Path,
    runs: usize,
    new: impl Fn() -> S,
    to_output: fn(S::Record) -> Output,
) -> Result<Vec<String>, String> {
    let coordinator = Coordinator::start(Config::local(dir.join("coordinator"))).await.unwrap();
    let out = dir.join("out");
    let mut last = Ok(());
    for round in 1..=runs {
        let sink = FileSink::json_lines(&out, target("good"))
            .route(|output: &Output| target(if output.fault.is_empty() { "good" } else { "rejects" }))
            .build()
            .unwrap();
        let api = CoordinatorApi::new(&coordinator.base_url()).unwrap();
        let seen = AtomicUsize::new(0);
        let outputs = Job::named("files").source(CustomSource::new(new())).try_map(move |record| {
            if round < runs && seen.fetch_add(1, SeqCst) == 2 { Err("made up".into()) } else { Ok(to_output(record)) }
        });
        let job = outputs.sink(sink).coordinator_api(api).stop_on_signals(false).checkpoint_records(1).batch_records(1);
        last = job.run().await.map(drop).map_err(|error| error.to_string());
    }
    coordinator.shutdown().await.unwrap();
    last?;
    let text = |name| String::from_utf8(read_target(&out, &target(name)).unwrap()).unwrap();
    Ok(["good", "rejects"].iter().flat_map(|name| text(name).lines().map(str::to_owned).collect::<Vec<_>>()).collect())
}

fn line_output(line: Result<Line, BadLine>) -> Output {
    match line {
        Ok(Line { number, text }) => Output { line: number, fault: String::new(), text, bytes: Vec::new() },
        Err(bad) => Output {
            line: bad.number,
            fault: bad.to_string(),
            text: String::from_utf8_lossy(&bad.bytes).into_owned(),
            bytes: bad.bytes,
        },
    }
}

fn row_output(row: Result<Row<Vec<String>>, BadRow>) -> Output {
    match row {
        Ok(row) => Output { line: row.line, fault: String::new(), text: row.value.concat(), bytes: Vec::new() },
        Err(bad) => {
            let bytes = bad.fields.concat().into_bytes();
            Output { line: bad.line, fault: bad.to_string(), text: format!("{:?}", bad.fields), bytes }
        }
    }
}

#[tokio::test]
async fn long_lines_and_all_bad_records_fit_the_default_sink() {
    for byte in [b"x", b"\"", b"\x01", b"\\", b"\xff"] {
        let dir = TempDir::new().unwrap();
        let path = dir.path().join("in.txt");
        let lines = [160_000, DEFAULT_MAX_LINE_BYTES + 1, 3 << 20].map(|length| byte.repeat(length));
        std::fs::write(&path, lines.join(&b'\n')).unwrap();
        let written = run(dir.path(), 1, || LineSource::new(&path), line_output).await;
        assert_eq!(written.map(|lines| lines.len()), Ok(3), "{}", byte.escape_ascii());
    }
    for byte in [b"x", b"\x01", b"\\", b"\xff"] {
        let dir = TempDir::new().unwrap();
        let path = dir.path().join("in.csv");
        let rows = [160_000, DEFAULT_MAX_RECORD_BYTES + 1, 3 << 20].map(|length| byte.repeat(length));
        std::fs::write(&path, [b"text\n", &rows.join(&b'\n')[..], b"\n", &b"a,".repeat(60_000)].concat()).unwrap();
        let written = run(dir.path(), 1, || CsvSource::new(&path), row_output).await;
        assert_eq!(written.map(|rows| rows.len()), Ok(4), "{}", byte.escape_ascii());
    }
}

#[tokio::test]
async fn a_job_that_was_restarted_writes_what_an_uninterrupted_one_writes() {
    let content = "\u{feff}id,name\r\n1,anna\n\u{feff}2,\"b\rob\"\n\"3\"x,eve\r\r\u{feff}4,dan\n5,\u{1}\r6";
    let mut outputs = Vec::new();
    for runs in [1, 4] {
        let dir = TempDir::new().unwrap();
        let path = dir.path().join("in.csv");
        std::fs::write(&path, content).unwrap();
        let rows = run(dir.path(), runs, || CsvSource::new(&path).require_columns(&["id"]), row_output).await.unwrap();
        let lines = TempDir::new().unwrap();
        outputs.push((rows, run(lines.path(), runs, || LineSource::new(&path), line_output).await.unwrap()));
    }
    assert_eq!(outputs[0], outputs[1]);
    assert_eq!((outputs[0].0.len(), outputs[0].1.len()), (6, 9));
}

#[tokio::test]
async fn interleaved_partitions_give_one_file_each_and_a_lower_limit_loses_nothing() {
    let dir = TempDir::new().unwrap();
    let coordinator = Coordinator::start(Config::local(dir.path().join("coordinator"))).await.unwrap();
    for (name, days, limit) in [("few", 17, None), ("many", 365, None), ("limited", 17, Some(16))] {
        let out = dir.path().join(name);
        let sink = FileSink::json_lines(&out, target("t")).route(move |n: &u32| target(&(n % days).to_string()));
        let sink = sink.max_targets(limit.unwrap_or(DEFAULT_MAX_TARGETS)).build().unwrap();
        let job = Job::named(name).source(MemorySource::new(0..2 * days)).sink(sink).stop_on_signals(false);
        let job = job.coordinator_api(CoordinatorApi::new(&coordinator.base_url()).unwrap());
        job.checkpoint_interval(Duration::from_secs(3600)).run().await.unwrap();
        for day in 0..17 {
            let written = read_target(&out, &target(&day.to_string())).unwrap();
            assert_eq!(written, format!("{day}\n{}\n", day + days).into_bytes());
        }
        let files = std::fs::read_dir(out).unwrap().filter(|entry| entry.as_ref().unwrap().path().is_file()).count();
        assert!(limit.is_some() || files == days as usize, "{name}: {files}");
    }
    coordinator.shutdown().await.unwrap();
}
