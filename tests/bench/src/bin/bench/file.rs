//! What a record costs on its way into a file, exactly once, next to a buffered writer that is synced at the end.

use std::{
    fs::File,
    io::{BufWriter, Write},
    path::Path,
    time::{Duration, Instant},
};

use ratified::{Barrier, CheckpointId, CoordinatorApi, EngineSinkBuilder, sinks::file::FileSink};
use ratified_tests::process::Ratifyd;
use serde::Serialize;

use super::{
    median,
    table::{Aim, Figure},
};

/// How many rows are written between two looks at the clock.
const ROWS: u32 = 100;

#[derive(Debug, Clone, Copy, Serialize)]
struct Row {
    id: u32,
    note: &'static str,
}

impl Row {
    const fn new(id: u32) -> Self {
        Self { id, note: "a row of a usual size, some hundred bytes with its number, its text and what goes around" }
    }
}

/// Rows per second of both, one after the other in every round, each with one commit or sync at its end.
pub(crate) async fn measure(ratifyd: &Ratifyd, round: Duration, rounds: u64) -> Vec<Figure> {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut ours, mut theirs, mut ratios) = (Vec::new(), Vec::new(), Vec::new());
    for nth in 0..rounds {
        let (our_rate, their_rate) =
            (once(ratifyd, dir.path(), nth, round).await, plain(&dir.path().join("plain"), round));
        ours.push(our_rate);
        theirs.push(their_rate);
        ratios.push(our_rate / their_rate);
    }
    println!("rows written to a file, {rounds} rounds of {round:?}, medians:");
    println!("  sinks::file            {:>9.0} rows/s", median(ours));
    println!("  BufWriter and fsync    {:>9.0} rows/s", median(theirs));
    let ratio = median(ratios);
    println!("  ratio                  {ratio:>9.2}");
    vec![Figure::new(
        "rows through the file sink against a buffered writer, synced at its end",
        ratio,
        Aim::AtLeast(0.9),
    )]
}

async fn once(ratifyd: &Ratifyd, dir: &Path, nth: u64, round: Duration) -> f64 {
    let out = dir.join(format!("out-{nth}"));
    std::fs::create_dir(&out).expect("a directory of its own");
    let sink = FileSink::json_lines(out, "rows".parse().expect("a name"));
    let client = CoordinatorApi::new(&ratifyd.url()).expect("a client");
    let builder = EngineSinkBuilder::new(sink.build().expect("a sink"), client).first_start(true);
    let name = format!("bench-file-{nth}").parse().expect("a name");
    let mut runtime = builder.open(name, Some(CheckpointId::new(0)), []).await.expect("it opens");
    let (began, mut rows) = (Instant::now(), 0);
    while began.elapsed() < round {
        for _ in 0..ROWS {
            runtime.write(Row::new(rows)).await.expect("write");
            rows += 1;
        }
    }
    let last = CheckpointId::new(1);
    let _ = runtime.pre_commit(Barrier::last(last)).await.expect("prepare");
    runtime.checkpoint_completed(last).expect("commit");
    runtime.flush_commits().await.expect("committed");
    let took = began.elapsed();
    runtime.close().await.expect("close");
    rate(rows, took)
}

fn plain(path: &Path, round: Duration) -> f64 {
    let mut out = BufWriter::with_capacity(64 * 1024, File::create(path).expect("a file"));
    let (began, mut rows) = (Instant::now(), 0);
    while began.elapsed() < round {
        for _ in 0..ROWS {
            serde_json::to_writer(&mut out, &Row::new(rows)).expect("a line");
            out.write_all(b"\n").expect("its end");
            rows += 1;
        }
    }
    out.into_inner().expect("all of it").sync_all().expect("fsync");
    rate(rows, began.elapsed())
}

fn rate(rows: u32, took: Duration) -> f64 {
    f64::from(rows) / took.as_secs_f64()
}
