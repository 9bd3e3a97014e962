//! Rows into Kafka: a job at its defaults, and with each kind of staging, against librdkafka's own transactions.

use std::{cell::Cell, process::Command};

use anyhow::{Result, ensure};
use ratified_compare::{Coordinator, Options, Ratio, Report, Sample, interleave, measure, output, release_bin};
use ratified_servers::Kafka;

/// Kafka's default thread counts, which the test brokers lower, and prompt deletion of each round's topic.
const SETTINGS: [&str; 4] =
    ["num.network.threads=3", "num.io.threads=8", "background.threads=10", "log.segment.delete.delay.ms=0"];

const CHECKPOINTS: u32 = 200;

fn main() -> Result<()> {
    let options = Options::with_parts(&["direct", "checkpoints", "topic", "directory"]);
    let rows = options.rows.unwrap_or(10_000_000);
    let program = release_bin("ratified-bench", "kafka_rows", &["kafka"])?;
    ensure!(Kafka::install(), "cannot install Kafka; it needs Java and Maven");
    let (kafka, coordinator, directory) =
        (Kafka::start_for_figures(1, &SETTINGS), Coordinator::start()?, tempfile::tempdir()?);
    let runs = Cell::new(0);
    let run = |mode: &str, rows: u64, args: &[&str]| -> Result<Sample> {
        let topic = format!("rows-{}", runs.replace(runs.get() + 1));
        kafka.create_topic(&topic, 1, &[]);
        let common = [kafka.brokers(), topic, rows.to_string()];
        let sample = measure(Command::new(&program).arg(mode).args(&common).args(args))?;
        output(Command::new(&program).arg("verify").args(&common))?;
        Ok(sample)
    };
    let (url, directory) = (coordinator.url.as_str(), directory.path().to_string_lossy());
    // Creates the internal topics and warms up the broker.
    run("ratified", rows, &[url])?;

    let mut report = Report::default();
    for (part, args, target) in
        [("direct", &[url][..], 0.95), ("topic", &[url, "topic"], 0.75), ("directory", &[url, &directory], 0.9)]
    {
        if options.runs(part) {
            let [ours, theirs] = interleave(
                options.rounds,
                [(part, &mut || run("ratified", rows, args)), ("librdkafka", &mut || run("librdkafka", rows, &[]))],
            )?;
            report.ratio(&format!("{part} against librdkafka"), Ratio::of_speeds(&ours, &theirs), target);
            for (rows, sample) in [(rows, ours), (rows / 10, run("ratified", rows / 10, args)?)] {
                report.at_most(&format!("{part}, peak MiB at {rows} rows"), sample.peak_mib, 64.0);
            }
        }
    }
    if options.runs("checkpoints") {
        let commit = |count: u32| run("checkpoints", count.into(), &[url]);
        let [many, one] = interleave(
            options.rounds,
            [("many checkpoints", &mut || commit(CHECKPOINTS + 1)), ("one checkpoint", &mut || commit(1))],
        )?;
        println!("one more checkpoint: {:.1} ms", (many.seconds - one.seconds) * 1000.0 / f64::from(CHECKPOINTS));
    }
    report.finish()
}
