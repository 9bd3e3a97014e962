//! Direct commit into a table with a primary key and nine columns, on a server with default settings. Compares an append
//! with psql's `\copy` and an upsert with `Staging::Prepared`, and measures memory.
//!
//! The upsert has a fifth of `--rows`, and half of its keys exist. The smaller memory run has a tenth.

use std::{
    fs::File,
    io::{BufWriter, Write as _},
    path::PathBuf,
    process::Command,
};

use anyhow::{Result, ensure};
use ratified_compare::{Coordinator, Options, Report, Sample, interleave, measure, release_bin};
use ratified_servers::Postgres;
use tempfile::TempPath;

const RESET: &str = "DROP TABLE IF EXISTS sales, rejects; DROP SCHEMA IF EXISTS ratified CASCADE; \
     CREATE TABLE sales (id bigint PRIMARY KEY, placed_at timestamptz, basket uuid, customer text, address text, \
     note text, amount numeric(12, 2) CHECK (amount >= 0), quantity integer, is_paid boolean); \
     CREATE TABLE rejects (position text, content text, reason text)";
const TOTALS: &str = "SELECT count(*), count(note), sum(id + amount * 100)::int8 FROM sales";

struct Input {
    path: TempPath,
    rows: u64,
    /// The expected result of [`TOTALS`].
    totals: String,
}

impl Input {
    fn write(rows: u64) -> Result<Self> {
        eprintln!("writing {rows} rows");
        let path = tempfile::NamedTempFile::new()?.into_temp_path();
        let (mut file, mut notes, mut sum) = (BufWriter::new(File::create(&path)?), 0, 0);
        writeln!(file, "id,placed_at,basket,customer,address,note,amount,quantity,is_paid")?;
        for id in 1..=rows {
            let (cents, basket) = (id % 50_000, id.wrapping_mul(0x9e37_79b9_7f4a_7c15));
            let note = match id % 4 {
                1 => "leave at the door",
                3 => r#""ring ""twice""""#,
                _ => "",
            };
            write!(file, "{id},2024-03-{:02}T10:{:02}:{:02}Z,", id % 28 + 1, id / 60 % 60, id % 60)?;
            write!(file, "{:08x}-0000-4000-8000-{:012x},customer-{},", basket >> 32, basket >> 16, id % 9973)?;
            write!(file, "\"{} Main Street, Springfield\",{note},", id % 997)?;
            writeln!(file, "{}.{:02},{},{}", cents / 100, cents % 100, id % 9 + 1, id % 3 > 0)?;
            (notes, sum) = (notes + id % 2, sum + id + cents);
        }
        file.into_inner()?.sync_all()?;
        Ok(Self { path, rows, totals: format!("{rows}|{notes}|{sum}") })
    }
}

struct Bench {
    server: Postgres,
    job: PathBuf,
}

impl Bench {
    /// Runs the command on a table that has the even keys up to `existing`.
    fn load(&self, input: &Input, existing: u64, command: &Command) -> Result<Sample> {
        let fill = format!("INSERT INTO sales (id, amount) SELECT generate_series(2, {existing}, 2), 0");
        self.server.sql(&format!("{RESET}; {fill}; CHECKPOINT"));
        let (sample, totals) = (measure(command)?, self.server.sql(TOTALS));
        ensure!(totals == input.totals, "rows, notes and checksum are {totals} instead of {}", input.totals);
        // Autovacuum of this table would slow down a contender on the other server.
        self.server.sql("DROP TABLE sales; CHECKPOINT");
        Ok(sample)
    }

    fn ours(&self, mode: &str, input: &Input) -> Result<Sample> {
        let (dir, coordinator, mut job) = (tempfile::tempdir()?, Coordinator::start()?, Command::new(&self.job));
        job.arg(mode).arg(&input.path).args([&self.server.url(), &coordinator.url]).current_dir(&dir);
        self.load(input, if mode == "append" { 0 } else { input.rows }, &job)
    }
}

fn main() -> Result<()> {
    let options = Options::with_parts(&["append", "upsert", "memory"]);
    let (rows, rounds, mut report) = (options.rows.unwrap_or(10_000_000), options.rounds, Report::default());
    let job = release_bin("ratified-tests", "postgres_rows", &[])?;
    let bench = Bench { server: Postgres::start_with(&[("max_prepared_transactions", "0")]), job: job.clone() };
    if options.runs("append") {
        let (input, mut psql) = (Input::write(rows)?, Command::new("psql"));
        let copy = format!("\\copy sales FROM '{}' CSV HEADER", input.path.display());
        psql.args(["--no-psqlrc", "-c", &copy, &bench.server.url()]);
        let [ours, theirs] = interleave(
            rounds,
            [("direct", &mut || bench.ours("append", &input)), ("psql", &mut || bench.load(&input, 0, &psql))],
        )?;
        report.at_least("append relative to psql \\copy", theirs.seconds / ours.seconds, 0.95);
    }
    if options.runs("upsert") {
        let (input, preparing) = (Input::write(rows.div_ceil(5))?, Bench { server: Postgres::start(), job });
        let (mut direct, mut prepared) =
            (|| bench.ours("upsert", &input), || preparing.ours("upsert-prepared", &input));
        let [direct, prepared] = interleave(rounds, [("direct", &mut direct), ("prepared", &mut prepared)])?;
        report.at_least("upsert relative to Staging::Prepared", prepared.seconds / direct.seconds, 1.0);
    }
    if options.runs("memory") {
        let (small, large) = (Input::write(rows.div_ceil(10))?, Input::write(rows)?);
        let [small, large] = interleave(
            rounds,
            [("a tenth", &mut || bench.ours("append", &small)), ("all rows", &mut || bench.ours("append", &large))],
        )?;
        report.at_most("peak MiB", large.peak_mib.max(small.peak_mib), 64.0);
        report.at_most("memory at ten times the input", large.peak_mib / small.peak_mib, 1.5);
    }
    report.finish()
}
