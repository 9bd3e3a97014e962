//! Compares the Delta Lake and Iceberg sinks with `deltalake`, PyIceberg and Flink, on local tables.

use std::{
    cell::Cell,
    io::{BufRead, BufReader, Write},
    path::PathBuf,
    process::{Command, Stdio},
};

use anyhow::{Context as _, Result, ensure};
use ratified_compare::{
    Background, Coordinator, Options, Report, Sample, interleave, java_classpath, measure, median, output, python,
    release_bin,
};
use ratified_servers::{IcebergCatalog, Kafka, table_tool::TableTool};
use serde_json::json;
use tempfile::TempDir;

const REQUIREMENTS: [&str; 4] = ["pyarrow", "deltalake==1.7.0", "pyiceberg[pyiceberg-core]==0.12.0", "confluent-kafka"];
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
        options: Options::with_parts(&["append", "latency", "merging", "memory", "flink"]),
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
    for (format, peer) in [("delta", "deltalake"), ("iceberg", "PyIceberg")] {
        if bench.options.runs("append") {
            bench.append(format, peer, &mut report)?;
        }
        if bench.options.runs("latency") {
            bench.latency(format, Upkeep::Outside, &mut report)?;
        }
        if bench.options.runs("memory") {
            bench.memory(format, &mut report)?;
        }
    }
    if bench.options.runs("merging") {
        bench.latency("iceberg", Upkeep::Merging, &mut report)?;
    }
    if bench.options.runs("flink") {
        bench.flink(&mut report)?;
    }
    report.finish()
}

impl Bench {
    fn rows(&self) -> u64 {
        self.options.rows.unwrap_or(5_000_000)
    }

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

    /// Measures a command that fills a new table.
    fn fill(&self, format: &str, command: impl Fn(&Table) -> Command) -> Result<Sample> {
        let table = self.table(format);
        let sample = measure(&command(&table))?;
        self.verify(&table, self.rows()).map(|_| sample)
    }

    /// Reports the speed relative to a peer that prints its seconds without startup. Returns the relative peak memory.
    fn race(
        &self,
        format: &str,
        ours: impl Fn(&Table) -> Command,
        (name, peer): (&str, impl Fn(&Table) -> Command),
        report: impl FnOnce(f64),
    ) -> Result<f64> {
        let mut working_seconds = Vec::new();
        let mut run_peer = || {
            let sample = self.fill(format, &peer)?;
            working_seconds.push(sample.stdout.lines().last().context("the peer printed no time")?.parse()?);
            Ok(sample)
        };
        let [ours, peer] =
            interleave(self.options.rounds, [("Ratified", &mut || self.fill(format, &ours)), (name, &mut run_peer)])?;
        println!(
            "Ratified: {:.0} rows/s, {:.2} times {name} if the peer's startup is not counted",
            self.rows() as f64 / ours.seconds,
            median(working_seconds) / ours.seconds
        );
        report(peer.seconds / ours.seconds);
        Ok(ours.peak_mib / peer.peak_mib)
    }

    fn append(&self, format: &str, name: &str, report: &mut Report) -> Result<()> {
        let input = self.input(self.rows())?;
        for commit_rows in [100_000, 1_000_000] {
            let peer = |table: &Table| {
                let mut command = self.script("append");
                command.args(&table.address).arg(&input).arg(commit_rows.to_string());
                command
            };
            let label = format!("{format}, {commit_rows} rows per commit, speed relative to {name}");
            let ours = |table: &Table| self.ours(table, &input, commit_rows);
            self.race(format, ours, (name, peer), |speed| report.at_least(&label, speed, 0.9))?;
        }
        Ok(())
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
        let (table, rows) = (self.table(format), LATENCY_COMMITS * LATENCY_COMMIT_ROWS);
        let mut command = self.ours(&table, &self.input(rows)?, LATENCY_COMMIT_ROWS);
        command.args((upkeep == Upkeep::Merging).then_some("--merge-manifests"));
        let mut job = Background(command.arg("--stepwise").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?);
        let (mut steps, printed) = job.0.stdin.take().zip(job.0.stdout.take()).context("the job has no pipes")?;
        let (mut lines, mut times, mut tool) = (BufReader::new(printed).lines(), Vec::new(), None);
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

    /// Writes rows in random order to 1,000 partitions. The baseline is the same program with 100 rows.
    fn memory(&self, format: &str, report: &mut Report) -> Result<()> {
        let (rows, input) = (self.rows(), self.input(self.rows())?);
        let baseline = measure(&self.ours(&self.table(format), &self.input(100)?, 100))?.peak_mib;
        for limit in [64_u32, 256] {
            let table = self.table(format);
            let mut command = self.ours(&table, &input, rows);
            let sample = measure(command.args(["--partition-by", "store_id", "--memory-mib", &limit.to_string()]))?;
            println!("{format}: {sample}, baseline {baseline:.0} MiB, {} files", self.verify(&table, rows)?);
            let label = format!("{format}, 1,000 partitions, memory_bytes of {limit} MiB, MiB above the baseline");
            report.at_most(&label, sample.peak_mib - baseline, limit.into());
        }
        Ok(())
    }

    fn flink(&self, report: &mut Report) -> Result<()> {
        let program = release_bin("kafka-to-lake", "kafka-to-lake", &["bench"])?;
        let classpath = java_classpath("flink-iceberg")?;
        ensure!(Kafka::install(), "cannot install Kafka; it needs Java and Maven");
        let kafka = Kafka::start_for_figures(1, &[]);
        let (brokers, topic) = (kafka.brokers(), "purchases");
        kafka.create_topic(topic, 4, &[]);
        eprintln!("producing {} messages", self.rows());
        output(self.script("produce").args([&brokers, topic, &self.rows().to_string()]))?;
        let ours = |Table { client, address: [catalog, name] }: &Table| {
            let mut command = Command::new(&program);
            command.args(["--brokers", &brokers, "--topic", topic, "--until-end", "--name", client]);
            command.args(["--catalog", catalog, "--iceberg", name]).current_dir(&self.dir);
            command
        };
        let flink = |table: &Table| {
            let mut command = Command::new("java");
            command.args(["lang", "nio", "util"].map(|name| format!("--add-opens=java.base/java.{name}=ALL-UNNAMED")));
            // About the heap of a default TaskManager. The JVM's own default depends on the machine's memory.
            command.args(["-Xmx512m", "KafkaToIceberg"]);
            command.args([&brokers, topic]).args(&table.address).arg(self.dir.path().join(&table.client));
            command.env("CLASSPATH", &classpath);
            command
        };
        let speed = |speed| report.at_least("Kafka to Iceberg, speed relative to Flink", speed, 2.0);
        let memory = self.race("iceberg", ours, ("Flink 2.1", flink), speed)?;
        report.at_most("Kafka to Iceberg, peak memory relative to Flink", memory, 0.25);
        let limited = self.fill("iceberg", |table| {
            let mut command = ours(table);
            command.args(["--memory-mib", "64"]);
            command
        })?;
        println!("Ratified with memory_bytes of 64 MiB: {limited}");
        Ok(())
    }
}
