//! A running program, its growing input, and a session that watches its output.

use std::{
    collections::HashMap,
    fmt,
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use ratified_compare::Background;
use ratified_servers::proxy::{Meter, Side};

use crate::{
    database::{Database, Session},
    input::{BUSY_ACCOUNT, Expected, line, malformed_line, random},
    source::{PARTITIONS, Pipe, Source},
};

const POLL_INTERVAL: Duration = Duration::from_micros(400);
const TIMEOUT: Duration = Duration::from_secs(30);

/// The sink of a job, which also selects the loop.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sink {
    Sql,
    Table,
}

impl Sink {
    pub(crate) const NAMES: [&str; 2] = ["sql-sink", "postgres-sink"];

    pub(crate) fn named(name: &str) -> Self {
        if name == "sql-sink" { Self::Sql } else { Self::Table }
    }

    const fn writer(self) -> &'static str {
        match self {
            Self::Sql => "batch",
            Self::Table => "table",
        }
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Setup<'a> {
    pub(crate) database: &'a Database,
    pub(crate) sink: Sink,
    pub(crate) source: Source<'a>,
}

impl fmt::Display for Setup<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sink = if self.sink == Sink::Sql { "SqlSink" } else { "PostgresSink" };
        write!(f, "{}, {sink} {}", self.database.name, self.source)
    }
}

/// Each payment adds one cent to the same account, so its balance is the number of visible records.
pub(crate) struct Live<'a> {
    pub(crate) program: Background,
    setup: Setup<'a>,
    pipe: Pipe,
    session: Session,
    appended: Vec<Instant>,
    malformed: u64,
    /// How often the output was seen to change.
    pub(crate) commits: u32,
}

impl<'a> Live<'a> {
    /// Starts the program on new tables, and waits until it has committed a record of each partition.
    pub(crate) fn start(setup: Setup<'a>, pipe: Pipe, mut command: Command, mode: &str) -> Result<Self> {
        setup.database.reset();
        command.args([&pipe.location()?, setup.sink.writer(), mode]).stdout(Stdio::null());
        let program = Background(command.spawn()?);
        let session = setup.database.connect()?;
        let mut live = Self { program, setup, pipe, session, appended: Vec::new(), malformed: 0, commits: 0 };
        live.send(usize::try_from(PARTITIONS)?, Duration::ZERO)?;
        Ok(live)
    }

    /// Appends records, and returns the milliseconds until each was visible. The pauses vary around `interval`, so that
    /// they do not fall into step with a program's polls.
    pub(crate) fn send(&mut self, records: usize, interval: Duration) -> Result<Vec<f64>> {
        self.send_after("", records, interval)
    }

    /// Appends one record together with a malformed one, and waits until it is visible.
    pub(crate) fn send_with_malformed(&mut self) -> Result<()> {
        self.malformed += 1;
        self.send_after(&malformed_line(self.malformed), 1, Duration::ZERO).map(drop)
    }

    fn send_after(&mut self, prefix: &str, records: usize, interval: Duration) -> Result<Vec<f64>> {
        let first = self.appended.len();
        let mut due = Instant::now();
        let mut latencies = Vec::new();
        while latencies.len() < records {
            if first + latencies.len() == self.appended.len() {
                thread::sleep(due.saturating_duration_since(Instant::now()));
            }
            while self.appended.len() < first + records && due <= Instant::now() {
                let id = u64::try_from(self.appended.len())?;
                self.appended.push(Instant::now());
                self.pipe.append(&format!("{prefix}{}", line(id, BUSY_ACCOUNT, 1)))?;
                due += interval.mul_f64(0.5 + (random(id, "pause") % 1000) as f64 / 1000.0);
            }
            thread::sleep(POLL_INTERVAL);
            let visible = self.visible()?;
            let new = self.appended.get(first + latencies.len()..visible);
            let new = new.with_context(|| format!("{visible} of {} records are visible", self.appended.len()))?;
            self.commits += u32::from(!new.is_empty());
            latencies.extend(new.iter().map(|appended| appended.elapsed().as_secs_f64() * 1000.0));
            if let Some(status) = self.program.0.try_wait()? {
                bail!("the program has ended with {status}");
            }
            ensure!(due.elapsed() < TIMEOUT, "only {visible} records are visible {TIMEOUT:?} after the last append");
        }
        Ok(latencies)
    }

    fn visible(&mut self) -> Result<usize> {
        let query = match self.setup.sink {
            Sink::Sql => format!("SELECT cents FROM balances WHERE account = {BUSY_ACCOUNT}"),
            Sink::Table => "SELECT count(*) FROM payments".to_owned(),
        };
        Ok(self.session.run(&query)?.context("the account does not exist")?.try_into()?)
    }

    /// Checks the output, and ends the program.
    pub(crate) fn finish(mut self) -> Result<()> {
        let records = i64::try_from(self.appended.len())?;
        if self.setup.sink == Sink::Sql {
            let mut expected = Expected { rejected: self.malformed, ..Expected::default() };
            expected.add(BUSY_ACCOUNT, records);
            return self.setup.database.check(&expected);
        }
        for query in ["SELECT count(*) FROM payments", "SELECT count(DISTINCT id) FROM payments"] {
            let found = self.session.run(query)?;
            ensure!(found == Some(records), "{query} returns {found:?} instead of {records}");
        }
        Ok(())
    }
}

/// The round trips on all connections since the last call. Requests without a response between them count once.
pub(crate) fn take_round_trips(meter: &Meter) -> f64 {
    let mut last_sender = HashMap::new();
    let pieces = meter.take().into_iter();
    let turns = pieces.filter(|piece| last_sender.insert(piece.connection, piece.side) != Some(piece.side));
    turns.filter(|piece| piece.side == Side::Caller).count() as f64
}
