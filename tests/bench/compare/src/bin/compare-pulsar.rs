//! JSON messages to a partitioned Pulsar topic, against Apache's Java client with its own transactions.
//!
//! Both commit every 100,000 messages. The Java program's time leaves out the start of its JVM.

use std::{fs, process::Command};

use anyhow::{Context as _, Result, ensure};
use ratified_compare::{Options, Ratio, Report, Sample, interleave, measure, output, release_bin, workspace};
use ratified_servers::Pulsar;

const PER_COMMIT: &str = "100000";

fn main() -> Result<()> {
    let options = Options::with_parts(&["speed", "memory"]);
    let (rows, job) = (options.rows.unwrap_or(2_000_000), release_bin("ratified-loads", "pulsar-load", &["pulsar"])?);
    let (broker, top, mut report) = (Pulsar::start_for_benchmark(), tempfile::tempdir()?, Report::default());
    let classpath = format!("{}:{}", top.path().display(), Pulsar::jars().join("*").display());
    let source = workspace().join("tests/bench/compare/peers/pulsar/Produce.java");
    output(Command::new("javac").args(["-proc:none", "-cp", &classpath, "-d"]).arg(top.path()).arg(source))?;
    let run = |command: &mut Command, rows: u64| -> Result<Sample> {
        let (dir, topic) = (tempfile::tempdir_in(&top)?, broker.create_topic(4));
        command.args([&broker.url(), &broker.admin_url(), &topic, &rows.to_string(), PER_COMMIT]);
        let (sample, found) = (measure(command.current_dir(&dir))?, broker.count(&topic));
        ensure!(found == rows, "the topic has {found} messages instead of {rows}");
        broker.delete_topic(&topic);
        fs::remove_dir_all(&dir)?;
        Ok(sample)
    };
    let ours = |rows| run(&mut Command::new(&job), rows);
    let mut java = || {
        let sample = run(Command::new("java").args(["-cp", &classpath, "Produce"]), rows)?;
        // The client also logs to standard output.
        let seconds = sample.stdout.lines().find_map(|line| line.parse().ok()).context("no time was printed")?;
        Ok(Sample { seconds, ..sample })
    };
    eprintln!("warming up the broker");
    ours(rows / 4)?;
    if options.runs("speed") {
        let [ours, java] = interleave(options.rounds, [("Ratified", &mut || ours(rows)), ("Java", &mut java)])?;
        report.ratio("speed relative to the Java client", Ratio::of_speeds(&ours, &java), 0.9);
    }
    if options.runs("memory") {
        let [small, large] =
            interleave(options.rounds, [("a tenth", &mut || ours(rows / 10)), ("all rows", &mut || ours(rows))])?;
        report.at_most("peak MiB", small.peak_mib.max(large.peak_mib), 128.0);
        report.at_most("memory at ten times the input", large.peak_mib / small.peak_mib, 1.5);
    }
    report.finish()
}
