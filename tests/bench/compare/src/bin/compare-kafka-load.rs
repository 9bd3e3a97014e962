//! Compares a load from Kafka into PostgreSQL with Flink.

use std::{cell::Cell, path::PathBuf, process::Command};

use anyhow::{Result, ensure};
use ratified_compare::{Coordinator, Options, Report, Sample, interleave, java_classpath, measure, release_bin};
use ratified_servers::{Kafka, Postgres, postgres::SUPERUSER};

/// Kafka's default thread counts, which the test brokers lower.
const SETTINGS: [&str; 3] = ["num.network.threads=3", "num.io.threads=8", "background.threads=10"];
const RESET: &str = "DROP TABLE IF EXISTS payments; CREATE TABLE payments (id bigint, account text, merchant text, \
    cents bigint, currency text, rate float8, approved boolean, note text); CHECKPOINT";

struct Bench {
    program: PathBuf,
    kafka: Kafka,
    server: Postgres,
    coordinator: Coordinator,
    runs: Cell<u32>,
}

/// A topic and its number of rows.
type Topic<'a> = (&'a str, u64);

impl Bench {
    fn run(&self, mode: &str, (topic, rows): Topic<'_>, url: Option<&str>) -> Result<Sample> {
        let dir = tempfile::tempdir()?;
        let name = format!("job-{}", self.runs.replace(self.runs.get() + 1));
        let mut job = Command::new(&self.program);
        job.args([mode, &self.kafka.brokers(), topic, &rows.to_string(), &self.coordinator.url, &name]);
        measure(job.args(url).current_dir(&dir))
    }

    fn fill(&self, topic: Topic<'_>) -> Result<()> {
        eprintln!("writing {} rows to {}", topic.1, topic.0);
        self.kafka.create_topic(topic.0, 4, &[]);
        self.run("fill", topic, None).map(drop)
    }

    fn loaded(&self, rows: u64, load: impl FnOnce() -> Result<Sample>) -> Result<Sample> {
        self.server.sql(RESET);
        let sample = load()?;
        let totals = self.server.sql("SELECT count(*), sum(id) FROM payments");
        ensure!(totals == format!("{rows}|{}", rows * (rows - 1) / 2), "wrong rows and checksum: {totals}");
        Ok(sample)
    }

    fn ours(&self, topic: Topic<'_>) -> Result<Sample> {
        self.loaded(topic.1, || self.run("load", topic, Some(&self.server.url())))
    }

    fn flink(&self, classpath: &str, (topic, rows): Topic<'_>) -> Result<Sample> {
        let url = format!("jdbc:postgresql://{}/postgres?user={SUPERUSER}", self.server.address());
        let mut java = Command::new("java");
        java.env("CLASSPATH", classpath).args(["LoadPayments", &self.kafka.brokers(), topic, &url]);
        self.loaded(rows, || measure(&java))
    }
}

fn main() -> Result<()> {
    let options = Options::with_parts(&["flink"]);
    let rows = options.rows.unwrap_or(5_000_000);
    let rounds = options.rounds;
    let mut report = Report::default();
    ensure!(Kafka::install(), "cannot install Kafka; it needs Java and Maven");
    let bench = Bench {
        program: release_bin("ratified-loads", "kafka_load", &["kafka"])?,
        kafka: Kafka::start_for_benchmark(1, &SETTINGS),
        // Checkpoints and vacuum would slow down whichever contender they happen to meet.
        server: Postgres::start_with(&[("max_wal_size", "8GB"), ("autovacuum", "off")]),
        coordinator: Coordinator::start()?,
        runs: Cell::new(0),
    };
    let all_rows = ("few", rows);
    // A load of one row measures Flink's startup.
    let one_row = ("one", 1);
    bench.fill(all_rows)?;
    let classpath = java_classpath("flink-jdbc")?;
    bench.fill(one_row)?;
    let flink = |topic| bench.flink(&classpath, topic);
    let [ours, theirs, startup] = interleave(
        rounds,
        [
            ("Ratified", &mut || bench.ours(all_rows)),
            ("Flink", &mut || flink(all_rows)),
            ("Flink's startup", &mut || flink(one_row)),
        ],
    )?;
    let speed = (theirs.seconds - startup.seconds) / ours.seconds;
    report.at_least("speed relative to Flink without its startup", speed, 4.0);
    report.finish()
}
