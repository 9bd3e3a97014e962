//! Loads of CSV and JSON Lines files, against the tools that people use when they do not need exactly once.
//!
//! Speeds are recorded in `docs/images/loads.json` and drawn in `loads.svg` beside it.

mod bucket;
mod chart;

use std::path::PathBuf;

use anyhow::Result;
use ratified_compare::{
    Options, Ratio, Report, Sample, interleave,
    loads::{Files, Flaw, Input, Shape, Tables},
    release_bin, workspace,
};

const DUCKDB: &str = "CSV to JSON Lines, against DuckDB's COPY";
const POLARS: &str = "CSV to Parquet, against Polars' sink_parquet";
const EVENTS: &str = "Nested JSON to Parquet, against the faster of DuckDB and Polars";
const APPEND: &str = r"CSV to PostgreSQL, append, against psql's \copy";
const DIRTY: &str = r"CSV to PostgreSQL, rejected rows, against \copy of the clean file";
const UPSERT: &str = r"CSV to PostgreSQL, upsert, against \copy and INSERT ... ON CONFLICT";

struct Bench {
    ingest: PathBuf,
    load: PathBuf,
    files: Files,
    tables: Tables,
    rounds: u32,
    report: Report,
}

fn main() -> Result<()> {
    let options =
        Options::with_parts(&["ingest", "parquet", "events", "append", "upsert", "rejects", "memory", "bucket"]);
    let job = release_bin("ratified-loads", "load", &[])?;
    let rows = options.rows.unwrap_or(3_000_000).max(1000);
    let mut report = Report::default();
    if options.runs("bucket") {
        bucket::compare(&job, options.rounds, &mut report)?;
        // This part needs neither DuckDB nor PostgreSQL.
        if options.runs_only(&["bucket"]) {
            return report.finish();
        }
    }
    let ingest = release_bin("ingest", "ingest", &[])?;
    let mut bench =
        Bench { ingest, load: job, files: Files::new()?, tables: Tables::start(), rounds: options.rounds, report };
    for shape in
        Shape::CSV.into_iter().filter(|_| ["ingest", "parquet", "append"].iter().any(|part| options.runs(part)))
    {
        let input = Input::write(shape, rows, None)?;
        if options.runs("ingest") {
            bench.ingest(&input)?;
        }
        if options.runs("parquet") {
            bench.parquet(&input)?;
        }
        if options.runs("append") {
            bench.write_table(APPEND, &input, 1.15)?;
        }
    }
    if options.runs("events") {
        bench.events(&Input::write(Shape::Events, rows, None)?)?;
    }
    if options.runs("upsert") {
        bench.write_table(UPSERT, &Input::write(Shape::Payments, rows / 3, None)?, 1.0)?;
    }
    if options.runs("rejects") {
        bench.rejects(rows / 3)?;
    }
    if options.runs("memory") {
        [rows / 3, rows / 3 * 10].into_iter().try_for_each(|rows| bench.memory(rows))?;
    }
    bench.report.finish()
}

impl Bench {
    fn record(&mut self, baseline: &str, work: &str, [ours, theirs]: [&Sample; 2], target: f64) -> Result<()> {
        let ratio = Ratio::of_speeds(ours, theirs);
        self.report.ratio(&format!("{baseline}: {work}"), ratio, target);
        chart::record(&workspace().join("docs/images"), baseline, work, ratio)
    }

    fn ingest(&mut self, input: &Input) -> Result<()> {
        let files = &self.files;
        let [ours, theirs] = interleave(
            self.rounds,
            [("ingest", &mut || files.ingest(&self.ingest, input)), ("DuckDB", &mut || files.duckdb(input))],
        )?;
        self.record(DUCKDB, &format!("{}, ingest", input.shape.name()), [&ours, &theirs], 1.0)
    }

    fn parquet(&mut self, input: &Input) -> Result<()> {
        let files = &self.files;
        let name = input.shape.name();
        let mut batches = || files.parquet(&self.load, "batches", input);
        let mut shared = || files.parquet(&self.load, "shared", input);
        let mut strings = || files.parquet(&self.load, "strings", input);
        let mut polars = || files.polars(input);
        let [batches, shared, polars] = if input.shape == Shape::Payments {
            let [strings, batches, shared, polars] = interleave(
                self.rounds,
                [
                    ("String", &mut strings),
                    ("batches", &mut batches),
                    ("SharedText", &mut shared),
                    ("Polars", &mut polars),
                ],
            )?;
            self.record(POLARS, &format!("{name}, structs with String"), [&strings, &polars], 0.8)?;
            [batches, shared, polars]
        } else {
            interleave(self.rounds, [("batches", &mut batches), ("SharedText", &mut shared), ("Polars", &mut polars)])?
        };
        self.record(POLARS, &format!("{name}, structs with SharedText"), [&shared, &polars], 0.8)?;
        self.record(POLARS, &format!("{name}, Arrow batches"), [&batches, &polars], 1.0)
    }

    fn events(&mut self, input: &Input) -> Result<()> {
        let files = &self.files;
        let [ours, duckdb, polars] = interleave(
            self.rounds,
            [
                ("String", &mut || files.parquet(&self.load, "strings", input)),
                ("DuckDB", &mut || files.duckdb_parquet(input)),
                ("Polars", &mut || files.polars(input)),
            ],
        )?;
        let faster = if duckdb.seconds < polars.seconds { duckdb } else { polars };
        self.record(EVENTS, "events, structs with String", [&ours, &faster], 1.0)
    }

    fn write_table(&mut self, baseline: &str, input: &Input, target: f64) -> Result<()> {
        let tables = &self.tables;
        let is_upsert = baseline == UPSERT;
        let (records, kind) = if input.shape == Shape::Payments {
            ("shared", "structs with SharedText")
        } else {
            ("batches", "Arrow batches")
        };
        let [ours, theirs] = interleave(
            self.rounds,
            [
                (kind, &mut || tables.job(&self.load, records, input, is_upsert)),
                ("psql", &mut || tables.psql(input, is_upsert)),
            ],
        )?;
        self.record(baseline, &format!("{}, {kind}", input.shape.name()), [&ours, &theirs], target)
    }

    fn rejects(&mut self, rows: u64) -> Result<()> {
        let write = |flaw| Input::write(Shape::Payments, rows, flaw);
        let tables = &self.tables;
        let clean = write(None)?;
        let duplicated = write(Some(Flaw::DuplicateKey))?;
        let negative = write(Some(Flaw::NegativeAmount))?;
        let [duplicated, negative, psql] = interleave(
            self.rounds,
            [
                ("duplicate keys", &mut || tables.job(&self.load, "shared", &duplicated, false)),
                ("CHECK", &mut || tables.job(&self.load, "shared", &negative, false)),
                ("psql", &mut || tables.psql(&clean, false)),
            ],
        )?;
        self.record(DIRTY, "payments, 0.1% duplicate keys", [&duplicated, &psql], 0.6)?;
        self.record(DIRTY, "payments, 0.1% violating a CHECK", [&negative, &psql], 0.6)?;
        self.report.at_most("peak MiB with rejected rows", duplicated.peak_mib.max(negative.peak_mib), 64.0);
        Ok(())
    }

    fn memory(&mut self, rows: u64) -> Result<()> {
        let input = Input::write(Shape::Payments, rows, None)?;
        let files = &self.files;
        let tables = &self.tables;
        let limits = [("ingest", 64.0), ("structs to Parquet", 192.0), ("batches to Parquet", 192.0), ("append", 64.0)];
        let samples = interleave(
            self.rounds,
            [
                (limits[0].0, &mut || files.ingest(&self.ingest, &input)),
                (limits[1].0, &mut || files.parquet(&self.load, "strings", &input)),
                (limits[2].0, &mut || files.parquet(&self.load, "batches", &input)),
                (limits[3].0, &mut || tables.job(&self.load, "shared", &input, false)),
            ],
        )?;
        for ((name, limit), sample) in limits.into_iter().zip(samples) {
            self.report.at_most(&format!("peak MiB, {name}, {rows} rows"), sample.peak_mib, limit);
        }
        Ok(())
    }
}
