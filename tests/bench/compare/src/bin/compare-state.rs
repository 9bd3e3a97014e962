//! A job that keeps its state in PostgreSQL, against the same job with a state directory.

use std::{
    fs::{self, File},
    io::{BufWriter, Write as _},
    ops::Range,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Result, ensure};
use ratified_compare::{Options, Ratio, Report, Sample, interleave, measure, release_bin};
use ratified_servers::Postgres;
use tempfile::TempDir;

const PLACES: [&str; 2] = ["destination", "disk"];
const FILES: u64 = 20_000;
const COMMITS: u64 = 2_000;
const ROWS_PER_COMMIT: u64 = 100;

/// One job, with its own server and working directory.
struct Site {
    place: &'static str,
    program: PathBuf,
    server: Postgres,
    dir: TempDir,
}

impl Site {
    fn new(place: &'static str) -> Result<Self> {
        let (program, dir) = (release_bin("ratified-bench", "state_load", &[])?, tempfile::tempdir()?);
        Ok(Self { place, program, server: Postgres::start_with(&[("max_prepared_transactions", "0")]), dir })
    }

    fn reset(&mut self) -> Result<()> {
        self.dir = tempfile::tempdir()?;
        self.server.sql(
            "DROP SCHEMA IF EXISTS ratified CASCADE; DROP TABLE IF EXISTS orders, rejects; \
             CREATE TABLE orders (id bigint PRIMARY KEY, customer text, address text, cents bigint); \
             CREATE TABLE rejects (position text, content text, reason text)",
        );
        self.server.sql("CHECKPOINT");
        Ok(())
    }

    /// Fails unless the table then has the ids below `rows`.
    fn run(&self, input: &Path, args: &[String], rows: u64) -> Result<Sample> {
        let mut job = Command::new(&self.program);
        let sample = measure(job.arg(self.place).arg(self.server.url()).arg(input).args(args).current_dir(&self.dir))?;
        let found = self.server.sql("SELECT count(*), max(id) FROM orders");
        ensure!(found == format!("{rows}|{}", rows - 1), "the count and the last id are {found}, for {rows} rows");
        Ok(sample)
    }
}

fn write(path: &Path, ids: Range<u64>) -> Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    writeln!(file, "id,customer,address,cents")?;
    for id in ids {
        writeln!(file, "{id},customer-{},\"{} Main Street, Springfield\",{}", id % 9973, id % 997, id * 31 % 50_000)?;
    }
    Ok(file.flush()?)
}

fn compare(rounds: u32, sites: &mut [Site; 2], run: impl Fn(&mut Site) -> Result<Sample>) -> Result<Ratio> {
    let [ours, theirs] = sites;
    let [ours, theirs] = interleave(rounds, [(PLACES[0], &mut || run(ours)), (PLACES[1], &mut || run(theirs))])?;
    Ok(Ratio::of_speeds(&ours, &theirs))
}

fn main() -> Result<()> {
    let options = Options::with_parts(&["load", "commits", "resume"]);
    let (mut sites, inputs) = ([Site::new(PLACES[0])?, Site::new(PLACES[1])?], tempfile::tempdir()?);
    let (mut report, file) = (Report::default(), inputs.path().join("orders.csv"));
    let small = [ROWS_PER_COMMIT.to_string()];
    for (part, rows, args) in
        [("load", options.rows.unwrap_or(3_000_000), &[][..]), ("commits", COMMITS * ROWS_PER_COMMIT, &small)]
    {
        if options.runs(part) {
            write(&file, 0..rows)?;
            let load = |site: &mut Site| site.reset().and_then(|()| site.run(&file, args, rows));
            report.ratio(&format!("{part}, against state_dir"), compare(options.rounds, &mut sites, load)?, 1.0);
        }
    }
    if options.runs("resume") {
        let inbox = inputs.path().join("inbox");
        fs::create_dir(&inbox)?;
        (0..FILES).try_for_each(|id| write(&inbox.join(format!("{id:05}.csv")), id..id + 1))?;
        let resume = |site: &mut Site| site.run(&inbox.join("*.csv"), &[], FILES);
        eprintln!("loading {FILES} files");
        for site in &mut sites {
            site.reset()?;
            resume(site)?;
        }
        let ratio = compare(options.rounds, &mut sites, resume)?;
        report.ratio(&format!("resume after {FILES} files, against state_dir"), ratio, 0.5);
    }
    report.finish()
}
