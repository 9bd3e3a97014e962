//! Compares the `csv-to-postgres` example with psql's `\copy` and Flink's XA JDBC sink, and measures its memory and the
//! cost of rejected rows. The smaller runs have a tenth of `--rows`.

use std::{
    fs::{self, File},
    io::{BufWriter, Write as _},
    path::PathBuf,
    process::Command,
};

use anyhow::{Result, ensure};
use ratified_compare::{Coordinator, Options, Report, Sample, interleave, java_classpath, measure, release_bin};
use ratified_servers::{Postgres, postgres::SUPERUSER};
use tempfile::TempPath;

const RESET: &str = "DROP TABLE IF EXISTS orders, rejects; DROP SCHEMA IF EXISTS ratified CASCADE; \
     CREATE TABLE orders (id bigint, customer text, cents bigint CHECK (cents >= 0)); \
     CREATE TABLE rejects (line bigint, why text); CHECKPOINT";
const TOTALS: &str = "SELECT count(*), sum(id + cents), (SELECT count(*) FROM rejects) FROM orders";

struct Input {
    path: TempPath,
    /// The expected result of [`TOTALS`].
    totals: String,
}

impl Input {
    /// In a dirty file, one row in a thousand violates the CHECK constraint.
    fn write(rows: u64, is_dirty: bool) -> Result<Self> {
        eprintln!("writing {rows} rows");
        // Flink skips files whose name begins with a dot.
        let path = tempfile::Builder::new().prefix("orders").tempfile()?.into_temp_path();
        let (mut file, mut sum, mut rejects) = (BufWriter::new(File::create(&path)?), 0, 0);
        writeln!(file, "id,customer,cents")?;
        for id in 1..=rows {
            let (customer, cents) = (id % 9973, id % 50_000);
            if is_dirty && id % 1000 == 500 {
                writeln!(file, "{id},customer-{customer},-1")?;
                rejects += 1;
            } else {
                writeln!(file, "{id},customer-{customer},{cents}")?;
                sum += id + cents;
            }
        }
        file.into_inner()?.sync_all()?;
        Ok(Self { path, totals: format!("{}|{sum}|{rejects}", rows - rejects) })
    }
}

struct Bench {
    server: Postgres,
    job: PathBuf,
    rounds: u32,
}

impl Bench {
    fn load(&self, input: &Input, command: &Command) -> Result<Sample> {
        self.server.sql(RESET);
        let (sample, totals) = (measure(command)?, self.server.sql(TOTALS));
        ensure!(totals == input.totals, "rows, checksum and rejects are {totals} instead of {}", input.totals);
        Ok(sample)
    }

    fn ours(&self, input: &Input) -> Result<Sample> {
        let (dir, coordinator) = (tempfile::tempdir()?, Coordinator::start()?);
        fs::hard_link(&input.path, dir.path().join("orders.csv"))?;
        let mut job = Command::new(&self.job);
        job.env("DATABASE_URL", self.server.url()).env("RATIFYD_URL", &coordinator.url);
        self.load(input, job.arg("--first-start").current_dir(&dir))
    }

    /// How many times faster the job is than this command.
    fn speedup(&self, input: &Input, name: &str, peer: &Command) -> Result<f64> {
        let [ours, theirs] =
            interleave(self.rounds, [("Ratified", &mut || self.ours(input)), (name, &mut || self.load(input, peer))])?;
        Ok(theirs.seconds / ours.seconds)
    }

    fn memory(&self, report: &mut Report, kind: &str, small: &Input, large: &Input) -> Result<()> {
        let [small, large] =
            interleave(self.rounds, [("a tenth", &mut || self.ours(small)), ("all rows", &mut || self.ours(large))])?;
        report.at_most(&format!("peak MiB, {kind} input"), large.peak_mib.max(small.peak_mib), 64.0);
        report.at_most(&format!("memory at ten times the {kind} input"), large.peak_mib / small.peak_mib, 1.5);
        Ok(())
    }

    fn rejects(&self, report: &mut Report, clean: &Input, dirty: &Input) -> Result<()> {
        let counting = |input| {
            let sample = self.ours(input)?;
            Ok(Sample { stdout: self.server.sql("SELECT count(DISTINCT txn_id) FROM ratified.marker"), ..sample })
        };
        let [clean, dirty] =
            interleave(self.rounds, [("clean", &mut || counting(clean)), ("0.1% rejected", &mut || counting(dirty))])?;
        report.at_most("relative time with 0.1% rejected", dirty.seconds / clean.seconds, 3.0);
        let commits = dirty.stdout.parse::<f64>()? / clean.stdout.parse::<f64>()?;
        report.at_most("relative commits with 0.1% rejected", commits, 2.0);
        Ok(())
    }
}

fn main() -> Result<()> {
    let options = Options::with_parts(&["copy", "flink", "memory", "rejects", "rejects-memory"]);
    let (rows, job) = (options.rows.unwrap_or(10_000_000), release_bin("csv-to-postgres", "csv-to-postgres", &[])?);
    // Checkpoints and vacuum would slow down whichever contender they happen to meet.
    let server = Postgres::start_with(&[("max_wal_size", "8GB"), ("autovacuum", "off")]);
    let (bench, mut report, tenth) =
        (Bench { server, job, rounds: options.rounds }, Report::default(), rows.div_ceil(10));
    if options.runs("copy") {
        let (input, mut psql) = (Input::write(rows, false)?, Command::new("psql"));
        let copy = format!("\\copy orders FROM '{}' CSV HEADER", input.path.display());
        psql.args(["--no-psqlrc", "-c", &copy, &bench.server.url()]);
        report.at_least("speed relative to psql \\copy", bench.speedup(&input, "psql", &psql)?, 0.95);
    }
    if options.runs("flink") {
        let (input, mut java) = (Input::write(rows, false)?, Command::new("java"));
        let url = format!("jdbc:postgresql://{}/postgres?user={SUPERUSER}", bench.server.address());
        java.env("CLASSPATH", java_classpath("flink-jdbc")?).arg("LoadOrders").arg(&input.path).arg(url);
        report.at_least("speed relative to Flink's XA JDBC sink", bench.speedup(&input, "Flink", &java)?, 4.0);
    }
    if options.runs("rejects") {
        bench.rejects(&mut report, &Input::write(tenth, false)?, &Input::write(tenth, true)?)?;
    }
    for (part, kind, is_dirty) in [("memory", "clean", false), ("rejects-memory", "dirty", true)] {
        if options.runs(part) {
            bench.memory(&mut report, kind, &Input::write(tenth, is_dirty)?, &Input::write(rows, is_dirty)?)?;
        }
    }
    report.finish()
}
