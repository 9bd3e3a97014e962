//! A job with `SqlSink` adds payments to balances, on PostgreSQL and MariaDB. `--only` selects drivers, handlers and
//! parts.

mod backlog;
mod database;
mod feed;
mod input;
mod latency;

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, anyhow};
use ratified_compare::{Options, Report, Sample, measure};

use self::{
    database::Database,
    input::{BUSY_ACCOUNT, Defects, Input},
};

/// The first two use sqlx 0.9, and the others PostgreSQL.
const DRIVERS: [&str; 5] = ["postgres", "mariadb", "sqlx08", "deadpool", "tokio-postgres"];
const PARTS: [&str; 9] =
    ["throughput", "feed", "commits", "per-input", "distant", "letters", "latency", "rejections", "contention"];
const HANDLERS: [&str; 2] = ["each", "batch"];
/// The pause between two updates of the other session.
const UPDATE_INTERVAL: Duration = Duration::from_millis(20);

fn main() -> Result<()> {
    let options = Options::with_parts(&[&DRIVERS[..], &HANDLERS, &PARTS].concat());
    let parts = options.selected(&PARTS);
    let mut report = Report::default();
    for driver in options.selected(&DRIVERS) {
        let database = Database::start(driver)?;
        for handler in options.selected(&HANDLERS) {
            let job = Job { database: &database, options: &options, handler };
            if parts.contains(&"throughput") {
                backlog::throughput(&database, handler, &options, &mut report)?;
            }
            if parts.contains(&"feed") {
                feed::backlog(&database, handler, &options, &mut report)?;
            }
            if parts.contains(&"distant") && handler == "batch" {
                backlog::distant(&database, handler, &options)?;
            }
            if parts.contains(&"letters") && driver == "postgres" {
                backlog::letters(&database, handler, &options, &mut report)?;
            }
            if parts.contains(&"rejections") {
                job.rejections(&mut report)?;
            }
            if parts.contains(&"contention") {
                job.contention(0, &mut report)?;
                job.contention(1, &mut report)?;
            }
        }
        if parts.contains(&"per-input") {
            backlog::per_input(&database, &options, &mut report)?;
        }
        if parts.contains(&"commits") && driver != "mariadb" {
            feed::commits(&database, &options, &mut report)?;
        }
        if parts.contains(&"latency") {
            latency::run(&database, &options, &mut report)?;
        }
    }
    report.finish()
}

/// The output of a job.
#[derive(Clone, Copy, Default)]
struct Counts {
    commits: u64,
    calls: u64,
}

impl Counts {
    fn of(sample: &Sample) -> Result<Self> {
        let (commits, calls) = sample.stdout.split_once(' ').context("the job printed no counts")?;
        Ok(Self { commits: commits.parse()?, calls: calls.parse()? })
    }
}

/// One kind of handler on one server.
struct Job<'a> {
    database: &'a Database,
    options: &'a Options,
    handler: &'static str,
}

impl Job<'_> {
    fn name(&self) -> String {
        format!("{}, {}", self.database.name, self.handler)
    }

    fn load(&self, input: &Input) -> Result<Sample> {
        self.database.load(input, &[self.handler, "job"])
    }

    /// Runs ever larger inputs until one takes about this long, and returns that run. `--rows` sets the size instead.
    fn run_for(
        &self,
        seconds: f64,
        rejected_percent: u64,
        mut run: impl FnMut(&Input) -> Result<Sample>,
    ) -> Result<(Input, Sample)> {
        let mut records = self.options.rows.unwrap_or(5_000);
        loop {
            let input = Input::write(records, Defects { overdrafts: rejected_percent, ..Defects::default() })?;
            let sample = run(&input)?;
            if self.options.rows.is_some() || sample.seconds > 0.8 * seconds {
                let Counts { commits, calls } = Counts::of(&sample)?;
                let rejected = input.expected.rejected;
                println!(
                    "{}: {records} records, {rejected} rejected, {commits} commits, {calls} calls, {sample}",
                    self.name()
                );
                return Ok((input, sample));
            }
            records = (records as f64 * seconds / sample.seconds) as u64;
        }
    }

    fn rejections(&self, report: &mut Report) -> Result<()> {
        let (input, sample) = self.run_for(2.0, 1, |input| self.load(input))?;
        let calls = Counts::of(&sample)?.calls as f64 / input.records as f64;
        report.at_most(&format!("{}, 1% rejected, handler calls per record", self.name()), calls, 3.0);
        Ok(())
    }

    fn contention(&self, rejected_percent: u64, report: &mut Report) -> Result<()> {
        let mut longest = Duration::ZERO;
        self.run_for(5.0, rejected_percent, |input| {
            let (sample, wait) = self.load_beside_updates(input)?;
            longest = longest.max(wait);
            Ok(sample)
        })?;
        let name = format!("{}, {rejected_percent}% rejected, longest UPDATE of another session in s", self.name());
        report.at_most(&name, longest.as_secs_f64(), 2.0);
        Ok(())
    }

    /// Loads a file while another session adds cents to the busy account. Also returns the time of its slowest update.
    fn load_beside_updates(&self, input: &Input) -> Result<(Sample, Duration)> {
        self.database.reset();
        let mut session = self.database.connect()?;
        let update = format!("UPDATE balances SET cents = cents + 1 WHERE account = {BUSY_ACCOUNT}");
        let command = self.database.command(input.file.path(), &[self.handler, "job"]);
        let mut expected = input.expected.clone();
        let mut longest = Duration::ZERO;
        let sample = thread::scope(|scope| {
            let job = scope.spawn(|| measure(&command));
            while !job.is_finished() {
                let start = Instant::now();
                session.run(&update)?;
                longest = longest.max(start.elapsed());
                expected.add(BUSY_ACCOUNT, 1);
                thread::sleep(UPDATE_INTERVAL);
            }
            job.join().map_err(|_| anyhow!("the thread that runs the job panicked"))?
        })?;
        self.database.check(&expected)?;
        Ok((sample, longest))
    }
}
