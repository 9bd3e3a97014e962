//! Long streams, whose costs must level off. Each has six periods, with a restart after each. The end is compared with
//! the second period.

use std::{
    path::Path,
    process::{Command, Stdio},
    time::Instant,
};

use anyhow::{Context as _, Result, ensure};
use ratified_compare::{Background, Report, output, release_bin};
use ratified_servers::{Kafka, Postgres, process::wait_for};

use crate::stream::{Follower, Stream};

/// The lines of one period.
pub(crate) const LINES: u64 = 100_000;
const PERIODS: usize = 6;
/// Growth in proportion to the commits would be threefold.
const MAX_GROWTH: f64 = 1.5;
/// The sink keeps 10,000 commit markers, and removes older ones every 256 commits.
const KEPT_MARKERS: f64 = 10_500.0;
const CONTROL_ROWS: &str = "SELECT (SELECT count(*) FROM ratified.marker) + (SELECT count(*) FROM ratified.staged)";
const SNAPSHOT: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT pg_sleep(1e6)";
const MARKER_KEYS: &str = "import sys, confluent_kafka as kafka
reader = kafka.Consumer({'bootstrap.servers': sys.argv[1], 'group.id': 'soak', 'enable.partition.eof': True})
reader.assign([kafka.TopicPartition('ratified.markers', number, kafka.OFFSET_BEGINNING) for number in range(16)])
keys, ended = set(), set()
while len(ended) < 16:
    record = reader.poll()
    ended.add(record.partition()) if record.error() else keys.add(record.key())
print(len(keys))";

/// A quantity, the level below which its growth is noise, and its value.
type Gauge = (&'static str, f64, f64);

pub(crate) fn run(server: &Postgres, lines: u64, report: &mut Report) -> Result<()> {
    let program = release_bin("ratified-loads", "follow", &["kafka"])?;
    let url = server.url();
    for (name, mode, args) in [("state directory", "job", &[&*url, "1"][..]), ("20,000 totals", "totals", &[&*url])] {
        let mut stream = Stream::start(server, &program, mode, args)?;
        let mut dump = Postgres::program("psql");
        let _dump = Background(dump.args([&url, "-c", SNAPSHOT]).stderr(Stdio::null()).spawn()?);
        levels_off(name, report, || to_postgres(server, &mut stream, lines))?;
        report.at_most(&format!("{name}, MiB of state on disk"), disk_mib(&stream.follower.state_dir())?, 16.0);
        server.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'");
    }
    let broker = Kafka::start_for_benchmark(1, &[]);
    broker.create_topic("events", 1, &[]);
    let mut follower = Follower::start(&program, "kafka", &[&broker.brokers(), "1"])?;
    levels_off("Kafka", report, || to_kafka(&broker, &mut follower, lines))
}

fn levels_off(name: &str, report: &mut Report, mut period: impl FnMut() -> Result<Vec<Gauge>>) -> Result<()> {
    let mut periods = Vec::new();
    for number in 1..=PERIODS {
        let gauges = period()?;
        let shown: Vec<_> = gauges.iter().map(|(what, _, value)| format!("{what}: {value:.1}")).collect();
        println!("{name}, period {number}/{PERIODS}: {}", shown.join(", "));
        periods.push(gauges);
    }
    let (early, last) = periods.get(1).zip(periods.last()).context("too few periods")?;
    for ((what, noise, early), (.., last)) in early.iter().zip(last) {
        report.at_most(&format!("{name}, {what} at the end"), *last, (early * MAX_GROWTH).max(*noise).ceil());
    }
    Ok(())
}

fn to_postgres(server: &Postgres, stream: &mut Stream<'_>, lines: u64) -> Result<Vec<Gauge>> {
    let latency = stream.measure(lines)?;
    let peak_mib = stream.follower.peak_mib()?;
    let rows = server.sql(CONTROL_ROWS).parse()?;
    eprintln!("{} commits", stream.commits()?);
    let start = Instant::now();
    stream.follower.restart()?;
    stream.await_last_row();
    Ok(vec![
        ("p50 in ms", 0.0, latency.p50),
        ("peak MiB", 64.0, peak_mib),
        ("rows in control tables", KEPT_MARKERS, rows),
        ("seconds to start", 2.0, start.elapsed().as_secs_f64()),
    ])
}

/// A broker keeps the newest record of each key, and a tombstone for a day.
fn to_kafka(broker: &Kafka, follower: &mut Follower, lines: u64) -> Result<Vec<Gauge>> {
    follower.write(lines)?;
    let await_rows = |written: u64| -> Result<()> {
        let rows = || Some(broker.consume_committed("events").len() as u64).filter(|rows| *rows >= written);
        let rows = wait_for("the last record", rows);
        ensure!(rows == written, "the topic has {rows} records after {written} lines");
        Ok(())
    };
    await_rows(follower.written)?;
    let peak_mib = follower.peak_mib()?;
    let keys =
        output(Command::new(ratified_servers::python()).args(["-c", MARKER_KEYS, &broker.brokers()]))?.parse()?;
    let log = broker.data(0).join("events-0");
    let start = Instant::now();
    let before = disk_mib(&log)?;
    follower.restart()?;
    wait_for("the first record", || disk_mib(&log).ok().filter(|size| *size > before));
    let seconds = start.elapsed().as_secs_f64();
    await_rows(follower.written)?;
    Ok(vec![("peak MiB", 64.0, peak_mib), ("marker keys", 100.0, keys), ("seconds to start", 5.0, seconds)])
}

fn disk_mib(dir: &Path) -> Result<f64> {
    if !dir.exists() {
        return Ok(0.0);
    }
    let usage = output(Command::new("du").arg("-sb").arg(dir))?;
    Ok(usage.split_whitespace().next().context("no size")?.parse::<f64>()? / f64::from(1 << 20))
}
