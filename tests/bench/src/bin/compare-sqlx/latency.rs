//! The time from the append of a line until another session sees its payment.

use std::{
    io::Write as _,
    process::Stdio,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use ratified_compare::{Background, Options, Report, median};
use tempfile::NamedTempFile;

use crate::{
    database::{Database, Session},
    input::{BUSY_ACCOUNT, Expected, line},
};

/// 200 records a second.
const INTERVAL: Duration = Duration::from_millis(5);
const RECORDS: u64 = 1_600;
const POLL_INTERVAL: Duration = Duration::from_millis(1);
const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn run(database: &Database, options: &Options, report: &mut Report) -> Result<()> {
    let mut p50s = Vec::new();
    let mut p99s = Vec::new();
    for round in 1..=options.rounds {
        let latencies = measure(database, options.rows.unwrap_or(RECORDS))?;
        let p99 = p99(&latencies)?;
        let p50 = median(latencies);
        eprintln!("round {round}/{}, stream: p50 {p50:.0} ms, p99 {p99:.0} ms", options.rounds);
        p50s.push(p50);
        p99s.push(p99);
    }
    println!("{}, stream, p50 in ms: {:.2}", database.name, median(p50s));
    report.at_most(&format!("{}, stream, p99 in ms", database.name), median(p99s), 250.0);
    Ok(())
}

pub(crate) fn p99(samples: &[f64]) -> Result<f64> {
    let mut sorted = samples.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted.get(sorted.len() * 99 / 100).copied().context("no samples")
}

/// Returns the latency of each record in milliseconds.
fn measure(database: &Database, records: u64) -> Result<Vec<f64>> {
    database.reset();
    let mut file = NamedTempFile::with_suffix(".jsonl")?;
    let _job = Background(database.command(file.path(), &["each", "follow"]).stdout(Stdio::null()).spawn()?);
    let mut stream = Stream::new(database, INTERVAL, |line| Ok(file.write_all(line.as_bytes())?))?;
    // The first record waits for the job to start, so it is not a sample.
    stream.send(1)?;
    let latencies = stream.send(usize::try_from(records)?)?;
    stream.check(database)?;
    Ok(latencies)
}

/// Each payment adds one cent to the same account, so its balance is the number of visible records.
pub(crate) struct Stream<F> {
    append: F,
    interval: Duration,
    session: Session,
    appended: Vec<Instant>,
    /// How often the balance was seen to change.
    pub(crate) commits: u32,
}

impl<F: FnMut(String) -> Result<()>> Stream<F> {
    pub(crate) fn new(database: &Database, interval: Duration, append: F) -> Result<Self> {
        Ok(Self { append, interval, session: database.connect()?, appended: Vec::new(), commits: 0 })
    }

    pub(crate) fn check(&self, database: &Database) -> Result<()> {
        let mut expected = Expected::default();
        expected.add(BUSY_ACCOUNT, i64::try_from(self.appended.len())?);
        database.check(&expected)
    }

    /// Appends records at a fixed rate, and polls the balance until all are visible.
    pub(crate) fn send(&mut self, records: usize) -> Result<Vec<f64>> {
        let query = format!("SELECT cents FROM balances WHERE account = {BUSY_ACCOUNT}");
        let first = self.appended.len();
        let mut due = Instant::now();
        let mut latencies = Vec::new();
        while latencies.len() < records {
            while self.appended.len() < first + records && due <= Instant::now() {
                let line = line(u64::try_from(self.appended.len())?, BUSY_ACCOUNT, 1);
                self.appended.push(Instant::now());
                (self.append)(line)?;
                due += self.interval;
            }
            let visible = usize::try_from(self.session.run(&query)?.context("the account does not exist")?)?;
            let new = self.appended.get(first + latencies.len()..visible);
            let new = new.with_context(|| format!("the balance is {visible} after {} records", self.appended.len()))?;
            self.commits += u32::from(!new.is_empty());
            latencies.extend(new.iter().map(|appended| appended.elapsed().as_secs_f64() * 1000.0));
            ensure!(due.elapsed() < TIMEOUT, "only {visible} records are visible {TIMEOUT:?} after the last append");
            thread::sleep(POLL_INTERVAL);
        }
        Ok(latencies)
    }
}
