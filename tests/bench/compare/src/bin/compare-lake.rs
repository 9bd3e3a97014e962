//! Measures how the commit latency of local Delta Lake and Iceberg tables grows over 1,000 commits.

use std::{
    cell::Cell,
    io::{BufRead, BufReader, Write},
    path::PathBuf,
    process::{Command, Stdio},
};

use anyhow::{Context as _, Result, ensure};
use ratified_compare::{Background, Coordinator, Options, Report, median, output, python, release_bin};
use ratified_servers::{IcebergCatalog, table_tool::TableTool};
use serde_json::json;
use tempfile::TempDir;

const REQUIREMENTS: [&str; 3] = ["pyarrow", "deltalake==1.7.0", "pyiceberg[pyiceberg-core]==0.12.0"];
const LATENCY_COMMITS: u64 = 1_000;
const LATENCY_COMMIT_ROWS: u64 = 100;
/// The 1,000th commit is the last before maintenance, which is the worst case.
const MAINTAIN_EVERY: u64 = 100;

struct Bench {
    options: Options,
    python: PathBuf,
    append_program: PathBuf,
    catalog: IcebergCatalog,
    coordinator: Coordinator,
    dir: TempDir,
    tables: Cell<u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Upkeep {
    /// Another program compacts the table and expires its history.
    Outside,
    /// The sink merges manifests, and nothing else happens.
    Merging,
}

struct Table {
    client: String,
    /// A catalog URL and a name, or an empty string and a directory.
    address: [String; 2],
}

fn main() -> Result<()> {
    let bench = Bench {
        options: Options::with_parts(&["latency", "merging"]),
        python: python(&REQUIREMENTS)?,
        append_program: release_bin("kafka-to-lake", "lake-append", &["bench"])?,
        catalog: IcebergCatalog::apache(),
        coordinator: Coordinator::start()?,
        dir: tempfile::tempdir()?,
        tables: Cell::new(0),
    };
    // A cold JVM would slow down the first contender, and flatter later commits.
    output(&mut bench.ours(&bench.table("iceberg"), &bench.input(100)?, 1))?;
    let mut report = Report::default();
    if bench.options.runs("latency") {
        for format in ["delta", "iceberg"] {
            bench.latency(format, Upkeep::Outside, &mut report)?;
        }
    }
    if bench.options.runs("merging") {
        bench.latency("iceberg", Upkeep::Merging, &mut report)?;
    }
    report.finish()
}

impl Bench {
    fn table(&self, format: &str) -> Table {
        let client = format!("t{}", self.tables.replace(self.tables.get() + 1));
        let address = match format {
            "iceberg" => [self.catalog.url(), format!("bench.{client}")],
            _ => [String::new(), self.dir.path().join(&client).display().to_string()],
        };
        Table { client, address }
    }

    fn script(&self, action: &str) -> Command {
        let mut command = Command::new(&self.python);
        command.args([concat!(env!("CARGO_MANIFEST_DIR"), "/peers/lake/peer.py"), action]);
        command
    }

    fn input(&self, rows: u64) -> Result<String> {
        let path = self.dir.path().join(format!("{rows}.parquet"));
        if !path.exists() {
            output(self.script("generate").arg(&path).arg(rows.to_string()))?;
        }
        Ok(path.display().to_string())
    }

    fn ours(&self, table: &Table, input: &str, commit_rows: u64) -> Command {
        let mut command = Command::new(&self.append_program);
        command.args(&table.address).args([input, &commit_rows.to_string()]).current_dir(&self.dir);
        command.args(["--coordinator", &self.coordinator.url, "--client", &table.client]);
        command
    }

    /// Checks that the table has each row once, and returns its number of files.
    fn verify(&self, table: &Table, rows: u64) -> Result<String> {
        output(self.script("verify").args(&table.address).arg(rows.to_string()))
    }

    fn latency(&self, format: &str, upkeep: Upkeep, report: &mut Report) -> Result<()> {
        let mut ratios = Vec::new();
        for _ in 0..self.options.rounds {
            let times = self.commit_times(format, upkeep)?;
            let early = median(times.iter().skip(5).take(9).copied());
            let late = median(times.iter().rev().take(9).copied());
            println!("{format}: median of commits 6 to 14: {early:.1} ms; of commits 992 to 1,000: {late:.1} ms");
            ratios.push(late / early);
        }
        report.at_most(
            &format!("{format} ({upkeep:?}), latency of commit 1,000 relative to commit 10"),
            median(ratios),
            2.0,
        );
        Ok(())
    }

    fn commit_times(&self, format: &str, upkeep: Upkeep) -> Result<Vec<f64>> {
        let table = self.table(format);
        let rows = LATENCY_COMMITS * LATENCY_COMMIT_ROWS;
        let mut command = self.ours(&table, &self.input(rows)?, LATENCY_COMMIT_ROWS);
        command.args((upkeep == Upkeep::Merging).then_some("--merge-manifests"));
        let mut job = Background(command.arg("--stepwise").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?);
        let (mut steps, printed) = job.0.stdin.take().zip(job.0.stdout.take()).context("the job has no pipes")?;
        let mut lines = BufReader::new(printed).lines();
        let mut times = Vec::new();
        let mut tool = None;
        let [catalog, name] = &table.address;
        let config = json!({"uri": if catalog.is_empty() { name } else { catalog }, "table": name});
        for commit in 1..=LATENCY_COMMITS {
            writeln!(steps)?;
            times.push(lines.next().context("the job stopped early")??.parse()?);
            if upkeep == Upkeep::Outside && commit % MAINTAIN_EVERY == 0 {
                eprintln!("{format}: maintenance after commit {commit}");
                tool.get_or_insert_with(|| TableTool::start(format, config.clone())).call("maintain", json!([]));
            }
        }
        ensure!(job.0.wait()?.success(), "the job failed");
        self.verify(&table, rows).map(|_| times)
    }
}
