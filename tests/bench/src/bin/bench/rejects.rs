//! The cost of dead letters: a CSV job with 0.1% of its rows rejected by PostgreSQL, against the same job on clean rows.

use std::{
    fs::{self, File},
    io::{BufWriter, Write},
    path::Path,
    process::{Command, Stdio},
    time::Instant,
};

use ratified::{
    Cause, CoordinatorApi, JobSinkBuilder, TwoPhaseSink,
    job::{BadRow, CsvSource, Job, Row},
    pending::FileStore,
    sinks::{composite::Composite, file::FileSink},
};
use ratified_postgres::{CopyRow, Database, PgRecord, PostgresSink, Staging, Table};
use ratified_servers::Postgres;
use ratified_tests::process::Ratifyd;
use serde::Serialize;

use super::{
    median, new_id,
    table::{Aim, Figure},
};

/// A debug build only checks that the benchmark works.
const ROWS: u64 = if cfg!(debug_assertions) { 30_000 } else { 1_000_000 };
const BAD_EVERY: u64 = 1000;
const TABLES: &str = "DROP TABLE IF EXISTS orders, rejects; CREATE TABLE rejects (id bigint, note text, cents bigint); \
     CREATE TABLE orders (LIKE rejects, CHECK (cents >= 0)); CHECKPOINT";

type Order = (i64, String, i64);

#[derive(Clone, Serialize)]
struct Output {
    table: usize,
    order: Order,
}

impl PgRecord for Output {
    fn table(&self) -> usize {
        self.table
    }

    fn fill(&self, row: &mut CopyRow<'_>) -> Result<(), Cause> {
        row.value(self.order.0).text(&self.order.1).value(self.order.2);
        Ok(())
    }
}

struct Run {
    seconds: f64,
    commits: f64,
    files: f64,
    peak_mib: f64,
}

pub(crate) fn measure(ratifyd: &Ratifyd, rounds: u64) -> Vec<Figure> {
    if !Postgres::is_installed() {
        println!("rejects skipped: PostgreSQL is not installed");
        return Vec::new();
    }
    let postgres = Postgres::start_with(&[("max_wal_size", "8GB"), ("autovacuum", "off")]);
    let run = |sink, rows, is_dirty| run(ratifyd, &postgres, sink, rows, is_dirty);
    let mut figures = Vec::new();
    for sink in ["prepared", "ledger", "composite"] {
        let pairs: Vec<_> = (0..rounds).map(|_| (run(sink, ROWS, true), run(sink, ROWS, false))).collect();
        let mut compare = |what: &str, of: fn(&Run) -> f64, limit| {
            let ratio = median(pairs.iter().map(|(dirty, clean)| of(dirty) / of(clean)).collect());
            figures.push(Figure::new(
                format!("{sink}: {what} with 0.1% rejected against none"),
                ratio,
                Aim::AtMost(limit),
            ));
        };
        compare("time", |run| run.seconds, 3.0);
        compare("commits", |run| run.commits, 2.0);
        if sink == "composite" {
            compare("files", |run| run.files, 2.0);
        }
    }
    let growth = run("prepared", 10 * ROWS, true).peak_mib / run("prepared", ROWS, true).peak_mib;
    figures.push(Figure::new("peak memory at ten times the input, 0.1% rejected", growth, Aim::AtMost(1.25)));
    figures
}

/// Runs the job in a process of its own, so that its peak memory can be read.
fn run(ratifyd: &Ratifyd, postgres: &Postgres, sink: &str, rows: u64, is_dirty: bool) -> Run {
    let dir = tempfile::tempdir().unwrap();
    write_input(&dir.path().join("orders.csv"), rows, is_dirty).expect("the input file");
    postgres.sql(TABLES);
    let mut job = Command::new(std::env::current_exe().unwrap());
    job.args(["rejects-job", sink, &ratifyd.url(), &postgres.url()]).current_dir(&dir).stderr(Stdio::inherit());
    let started = Instant::now();
    let output = job.output().expect("the job starts");
    let seconds = started.elapsed().as_secs_f64();
    let (commits, peak_mib): (f64, f64) = serde_json::from_slice(&output.stdout).expect("the job's report");
    let bad = if is_dirty { rows / BAD_EVERY } else { 0 };
    assert_eq!(
        postgres.sql("SELECT count(*), (SELECT count(*) FROM rejects) FROM orders"),
        format!("{}|{bad}", rows - bad)
    );
    let entries = fs::read_dir(dir.path().join("out")).into_iter().flatten().flatten();
    let files = entries.filter(|entry| entry.path().is_file()).count() as f64;
    println!(
        "{sink}, {rows} rows, {bad} rejected: {seconds:.2} s, {commits} commits, {files} files, {peak_mib:.0} MiB"
    );
    Run { seconds, commits, files, peak_mib }
}

fn write_input(path: &Path, rows: u64, is_dirty: bool) -> std::io::Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    writeln!(file, "id,customer,cents")?;
    for id in 0..rows {
        let sign = if is_dirty && id % BAD_EVERY == BAD_EVERY / 2 { "-" } else { "" };
        writeln!(file, "{id},customer-{},{sign}{}", id % 9973, 1 + id % 50_000)?;
    }
    file.flush()
}

/// The child process. Prints its commits and its peak memory in MiB.
pub(crate) async fn job(sink: &str, coordinator: &str, database: &str) {
    let tables = ["orders", "rejects"].map(|name| Table::new(name, ["id", "note", "cents"]).unwrap());
    let staging = if sink == "ledger" { Staging::Ledger } else { Staging::Prepared };
    let tables = PostgresSink::builder(Database::new(database).unwrap(), tables).staging(staging).build().unwrap();
    let commits = if sink == "composite" {
        let files = FileSink::json_lines("out", "orders".parse().unwrap()).build().unwrap();
        let copy = |output: &Output, outputs: &mut Vec<Output>| outputs.push(output.clone());
        let both = Composite::builder().member("tables", tables, copy).member("files", files, copy);
        load(both.build().unwrap(), coordinator).await
    } else {
        load(tables, coordinator).await
    };
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let peak_kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next());
    println!("[{commits}, {}]", peak_kib.unwrap().parse::<f64>().unwrap() / 1024.0);
}

async fn load(sink: impl TwoPhaseSink<Record = Output>, coordinator: &str) -> u64 {
    fn emit(table: usize, row: Result<Row<Order>, BadRow>, outputs: &mut Vec<Output>) -> Result<(), Cause> {
        outputs.push(Output { table, order: row.map_err(Cause::new)?.value });
        Ok(())
    }
    let sink = JobSinkBuilder::new(sink, CoordinatorApi::new(coordinator).unwrap()).pending(FileStore::new("pending"));
    let (client, source) = (format!("rejects-{}", new_id()).parse().unwrap(), CsvSource::new("orders.csv"));
    let job = Job::new(client, source, |row, outputs: &mut _| emit(0, row, outputs), sink.first_start(true));
    job.on_rejected(|row, _, outputs| emit(1, row, outputs)).run().await.expect("the job succeeds").commits
}
