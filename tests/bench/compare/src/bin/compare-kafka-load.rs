//! Rows out of Kafka: many partitions against few, Avro and Connect's JSON against JSON, and a load into PostgreSQL against Flink.

use std::{cell::Cell, path::PathBuf, process::Command};

use anyhow::{Result, ensure};
use ratified_compare::{Coordinator, Options, Ratio, Report, Sample, interleave, java_classpath, measure, release_bin};
use ratified_servers::{Kafka, Postgres, postgres::SUPERUSER, registry::Registry};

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
        let (dir, name) = (tempfile::tempdir()?, format!("job-{}", self.runs.replace(self.runs.get() + 1)));
        let mut job = Command::new(&self.program);
        job.args([mode, &self.kafka.brokers(), topic, &rows.to_string(), &self.coordinator.url, &name]);
        measure(job.args(url).current_dir(&dir))
    }

    fn fill(&self, topic: Topic<'_>, partitions: u32, registry: Option<&str>) -> Result<()> {
        eprintln!("writing {} rows to {}", topic.1, topic.0);
        self.kafka.create_topic(topic.0, partitions, &[]);
        self.run("fill", topic, registry).map(drop)
    }

    fn loaded(&self, rows: u64, load: impl FnOnce() -> Result<Sample>) -> Result<Sample> {
        self.server.sql(RESET);
        let (sample, totals) = (load()?, self.server.sql("SELECT count(*), sum(id) FROM payments"));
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
    let options = Options::with_parts(&["partitions", "avro", "connect", "flink"]);
    let (rows, rounds, mut report) = (options.rows.unwrap_or(5_000_000), options.rounds, Report::default());
    ensure!(Kafka::install(), "cannot install Kafka; it needs Java and Maven");
    let bench = Bench {
        program: release_bin("ratified-loads", "kafka_load", &["kafka"])?,
        kafka: Kafka::start_for_figures(1, &SETTINGS),
        // Checkpoints and vacuum would slow down whichever contender they happen to meet.
        server: Postgres::start_with(&[("max_wal_size", "8GB"), ("autovacuum", "off")]),
        coordinator: Coordinator::start()?,
        runs: Cell::new(0),
    };
    let [few, many, avro, one] = [("few", rows), ("many", rows), ("avro", rows), ("one", 1)];
    bench.fill(few, 4, None)?;
    if options.runs("partitions") {
        bench.fill(many, 256, None)?;
        let [few, many] = interleave(
            rounds,
            [("4 partitions", &mut || bench.ours(few)), ("256 partitions", &mut || bench.ours(many))],
        )?;
        report.ratio("256 partitions against 4", Ratio::of_speeds(&many, &few), 0.8);
        report.at_most("peak MiB at 256 partitions", many.peak_mib, 256.0);
    }
    if options.runs("avro") {
        let registry = Registry::start();
        let url = registry.url();
        bench.fill(avro, 4, Some(&url))?;
        let [json, avro] = interleave(
            rounds,
            [("JSON", &mut || bench.run("read", few, None)), ("Avro", &mut || bench.run("read", avro, Some(&url)))],
        )?;
        report.ratio("Avro against JSON", Ratio::of_speeds(&avro, &json), 1.0);
    }
    if options.runs("connect") {
        // Each message has over 2 kB, most of it the schema.
        let events = ("events", rows / 10);
        bench.kafka.create_topic(events.0, 4, &[]);
        bench.run("fill-connect", events, None)?;
        let [plain, connect] = interleave(
            rounds,
            [
                ("json::<Value>", &mut || bench.run("read-value", events, None)),
                ("connect_json::<Value>", &mut || bench.run("read-connect", events, None)),
            ],
        )?;
        report.ratio("Connect's decoder against a Value", Ratio::of_speeds(&connect, &plain), 1.0);
    }
    if options.runs("flink") {
        let classpath = java_classpath("flink-jdbc")?;
        bench.fill(one, 4, None)?;
        let flink = |topic| bench.flink(&classpath, topic);
        let [ours, theirs, startup] = interleave(
            rounds,
            [
                ("Ratified", &mut || bench.ours(few)),
                ("Flink", &mut || flink(few)),
                ("Flink's startup", &mut || flink(one)),
            ],
        )?;
        report.at_least(
            "speed relative to Flink without its startup",
            (theirs.seconds - startup.seconds) / ours.seconds,
            4.0,
        );
    }
    report.finish()
}
