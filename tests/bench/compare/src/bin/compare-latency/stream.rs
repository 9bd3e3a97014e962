//! One run: a program follows a file that grows by 1,000 lines a second.

use std::{
    fs::File,
    io::Write as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant, UNIX_EPOCH},
};

use anyhow::{Context as _, Result, ensure};
use ratified_compare::{Background, peak_mib};
use ratified_servers::{Postgres, process::wait_for};
use tempfile::TempDir;

const TABLES: &str = "DROP SCHEMA IF EXISTS ratified CASCADE; DROP TABLE IF EXISTS events, offsets; \
     CREATE TABLE events (id int8 PRIMARY KEY, written_us int8, note text); \
     CREATE TABLE offsets AS SELECT 0::int8 AS position";
const NOTE: &str = "an event of a usual size, about a hundred bytes with its fields";

/// Milliseconds from the write of a line to the commit of its row.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Latency {
    pub(crate) p50: f64,
    pub(crate) p99: f64,
}

/// A running program and its input.
pub(crate) struct Follower {
    command: Command,
    process: Option<Background>,
    file: File,
    pub(crate) written: u64,
    dir: TempDir,
}

impl Follower {
    /// `args` follow the file's name.
    pub(crate) fn start(program: &Path, mode: &str, args: &[&str]) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let file = File::create(dir.path().join("events.jsonl"))?;
        let mut command = Command::new(program);
        command.args([mode, "events.jsonl"]).args(args).current_dir(&dir).stdout(Stdio::null());
        Ok(Self { process: Some(Background(command.spawn()?)), command, file, written: 0, dir })
    }

    pub(crate) fn write(&mut self, lines: u64) -> Result<()> {
        let start = Instant::now();
        for number in 0..lines {
            thread::sleep((start + Duration::from_millis(number)).saturating_duration_since(Instant::now()));
            let now = UNIX_EPOCH.elapsed()?.as_micros();
            let line = format!("{{\"id\":{},\"written_us\":{now},\"note\":\"{NOTE}\"}}\n", self.written + number);
            self.file.write_all(line.as_bytes())?;
        }
        self.written += lines;
        Ok(())
    }

    /// Kills the program, writes one line, and starts it again.
    pub(crate) fn restart(&mut self) -> Result<()> {
        self.process = None;
        self.write(1)?;
        self.process = Some(Background(self.command.spawn()?));
        Ok(())
    }

    pub(crate) fn state_dir(&self) -> PathBuf {
        self.dir.path().join("state")
    }

    pub(crate) fn peak_mib(&self) -> Result<f64> {
        peak_mib(self.process.as_ref().context("the program is not running")?.0.id())
    }
}

/// A program that writes to PostgreSQL.
pub(crate) struct Stream<'a> {
    server: &'a Postgres,
    pub(crate) follower: Follower,
}

impl<'a> Stream<'a> {
    /// Returns when the program has committed a first row.
    pub(crate) fn start(server: &'a Postgres, program: &Path, mode: &str, args: &[&str]) -> Result<Self> {
        server.sql(TABLES);
        let mut stream = Self { server, follower: Follower::start(program, mode, args)? };
        stream.measure(1)?;
        Ok(stream)
    }

    /// Writes this many lines, and checks that the table has each line once.
    pub(crate) fn measure(&mut self, lines: u64) -> Result<Latency> {
        let first = self.follower.written;
        self.follower.write(lines)?;
        // A query would compete with the last commits.
        thread::sleep(Duration::from_millis(300));
        self.await_last_row();
        let count = self.server.sql("SELECT count(*) FROM events");
        let written = self.follower.written;
        ensure!(count == written.to_string(), "the table has {count} rows after {written} lines");
        let percentiles = self.server.sql(&format!(
            "SELECT unnest(percentile_cont(ARRAY[0.5, 0.99]) WITHIN GROUP (ORDER BY extract(epoch FROM \
             pg_xact_commit_timestamp(xmin)) * 1000 - written_us / 1000.0)) FROM events WHERE id >= {first}"
        ));
        let (p50, p99) = percentiles.split_once('\n').context("no percentiles")?;
        Ok(Latency { p50: p50.parse()?, p99: p99.parse()? })
    }

    pub(crate) fn await_last_row(&self) {
        let last = (self.follower.written - 1).to_string();
        wait_for("the last row", || (self.server.sql("SELECT max(id) FROM events") == last).then_some(()));
    }

    pub(crate) fn commits(&self) -> Result<u64> {
        Ok(self.server.sql("SELECT count(DISTINCT xmin::text) FROM events").parse()?)
    }
}
