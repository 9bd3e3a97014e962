//! Jobs with `SqlSink` and `PostgresSink` beside hand-written loops, on PostgreSQL and MariaDB. `--only` selects parts,
//! drivers, handlers, sources, sinks and places of state.

mod backlog;
mod commits;
mod database;
mod feed;
mod idle;
mod input;
mod latency;
mod live;
mod options;
mod source;

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, anyhow, bail};
use ratified_compare::{Report, Sample, measure, parse_with_parts};

use self::{
    commits::Place,
    database::Database,
    input::{BUSY_ACCOUNT, Defects, Input},
    live::{Setup, Sink},
    options::Options,
    source::{Broker, Source},
};

/// The first two use sqlx 0.9, and the others PostgreSQL.
const DRIVERS: [&str; 5] = ["postgres", "mariadb", "sqlx08", "deadpool", "tokio-postgres"];
const PARTS: [&str; 11] = [
    "throughput",
    "feed",
    "distant",
    "rejections",
    "contention",
    "letters",
    "letter-trips",
    "per-input",
    "latency",
    "idle",
    "log-bytes",
];
const HANDLERS: [&str; 2] = ["each", "batch"];
/// The pause between two updates of the other session.
const UPDATE_INTERVAL: Duration = Duration::from_millis(20);

fn main() -> Result<()> {
    let groups = [&DRIVERS[..], &HANDLERS, &Source::NAMES, &Sink::NAMES, &Place::NAMES, &PARTS];
    let options: Options = parse_with_parts(&groups.concat());
    let broker = Broker::default();
    let sources: Vec<_> = options.selected(&Source::NAMES).iter().map(|name| Source::named(name, &broker)).collect();
    let mut report = Report::default();
    for driver in options.selected(&DRIVERS) {
        let mut database = Database::start(driver)?;
        for part in options.selected(&PARTS) {
            // The log slows MariaDB down, so this part is the last.
            if part == "log-bytes" {
                database.start_log();
            }
            let started = Instant::now();
            for handler in options.selected(&HANDLERS) {
                run_with_handler(
                    part,
                    &Job { database: &database, options: &options, handler },
                    &sources,
                    &mut report,
                )?;
            }
            for &source in &sources {
                run_with_source(part, &database, source, &options, &mut report)?;
            }
            eprintln!("{driver}, {part}: finished after {:.0?}", started.elapsed());
        }
    }
    report.finish()
}

/// Does nothing if the part does not compare handlers.
fn run_with_handler(part: &str, job: &Job<'_>, sources: &[Source<'_>], report: &mut Report) -> Result<()> {
    let Job { database, options, handler } = *job;
    match part {
        "throughput" => backlog::throughput(database, handler, options, report)?,
        "feed" => feed::backlog(database, handler, options, report)?,
        "distant" if handler == "batch" => backlog::distant(database, handler, options)?,
        "rejections" => job.rejections(report)?,
        "contention" => {
            job.contention(0, report)?;
            job.contention(1, report)?;
        }
        "letters" if database.name == "postgres" => {
            for &source in sources.iter().filter(|source| !matches!(source, Source::WebSocket)) {
                backlog::letters(database, source, handler, options, report)?;
            }
        }
        _ => {}
    }
    Ok(())
}

/// Does nothing if the part compares handlers, or does not support this source.
fn run_with_source(
    part: &str,
    database: &Database,
    source: Source<'_>,
    options: &Options,
    report: &mut Report,
) -> Result<()> {
    let is_websocket = matches!(source, Source::WebSocket);
    let places: Vec<_> = options.selected(&Place::NAMES).into_iter().map(Place::named).collect();
    for sink in options.selected(&Sink::NAMES).into_iter().map(Sink::named) {
        // `PostgresSink` has its own driver, so it runs only once.
        if sink == Sink::Table && (database.name != "postgres" || is_websocket) {
            continue;
        }
        let setup = Setup { database, sink, source };
        match part {
            "latency" => latency::run(setup, options, report)?,
            "idle" => idle::run(setup, report)?,
            _ if is_websocket => {}
            "log-bytes" => commits::log_bytes(setup, &places, options, report)?,
            "letter-trips" if sink == Sink::Sql => commits::letter_round_trips(setup, options, report)?,
            "per-input" if sink == Sink::Sql => backlog::per_input(database, source, options, report)?,
            _ => {}
        }
    }
    Ok(())
}

/// The output of `sqlx_load`.
#[derive(Clone, Copy, Default)]
struct Counts {
    commits: u64,
    calls: u64,
    /// Since the first record.
    seconds: f64,
}

impl Counts {
    fn of(sample: &Sample) -> Result<Self> {
        let [commits, calls, seconds] = sample.stdout.split(' ').collect::<Vec<_>>()[..] else {
            bail!("the program printed no counts");
        };
        Ok(Self { commits: commits.parse()?, calls: calls.parse()?, seconds: seconds.parse()? })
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
                let Counts { commits, calls, .. } = Counts::of(&sample)?;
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
        let command = self.database.command(&input.location, &[self.handler, "job"]);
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
