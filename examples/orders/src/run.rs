//! Assembles and runs the job. It shows progress, throughput and memory use, and finally verifies both destinations.

use std::{
    error::Error,
    fmt, fs,
    io::{IsTerminal, stderr},
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use indicatif::{ProgressBar, ProgressStyle};
use ratified::{ClientName, job::JobReport, prelude::*};

use super::{AMOUNT_NAMES, Cents, Lake, OrderPosition, OrderSource, Place, SchemaName, Tables, Visible, job};

/// The maximum number of baskets that are read and written at a time.
const BATCH_BASKETS: u64 = 256;

/// The settings of one run.
#[derive(Debug, Clone)]
pub struct Run {
    /// The CSV file of purchases.
    pub input: PathBuf,
    /// The database's URL.
    pub postgres: String,
    /// The database schema of the job's tables.
    pub schema: SchemaName,
    /// The object store for the items.
    pub store: Place,
    /// The directory for the ids of pending transactions, and for the store of an embedded coordinator.
    pub data_dir: PathBuf,
    /// The coordinator's URL, or `None` to run one in this process.
    pub coordinator: Option<String>,
    /// The job's name at the coordinator.
    pub client: ClientName,
    /// Whether to register the job even if it cannot prove that this is its first run.
    pub first_start: bool,
    /// The number of baskets per checkpoint.
    pub checkpoint_baskets: u64,
}

/// The result of a run. It displays as a table.
#[derive(Debug, Clone)]
pub struct Done {
    report: JobReport<OrderPosition>,
    visible: Visible,
    took: Duration,
    resident: Vec<(u64, u64)>,
    schema: SchemaName,
    store: Place,
}

impl Run {
    /// Runs the job to the end of the input, then checks that both destinations hold everything that was committed.
    ///
    /// # Errors
    /// The job failed, or the check did. It is always safe to run the job again.
    pub async fn run(&self) -> Result<Done, Box<dyn Error>> {
        let length = fs::metadata(&self.input).map_err(|error| format!("{}: {error}", self.input.display()))?.len();
        let progress = Arc::new(Progress::new(length));
        let tables = Tables::new(Database::new(&self.postgres)?, self.schema.clone());
        let lake = Lake::new(self.store.clone())?;
        tables.make().await.map_err(|error| format!("PostgreSQL: {error}"))?;
        let observed = progress.clone();
        let source = OrderSource::new(&self.input, Arc::new(move |position: &OrderPosition| observed.at(position)));
        let mut job = Job::named(&self.client)
            .source(CustomSource::new(source))
            .flat_map(job::transform)
            .sink(job::sink(tables.sink()?.build()?, lake.sink()?.build()?)?)
            .state_dir(&self.data_dir)
            .first_start(self.first_start)
            .checkpoint_records(self.checkpoint_baskets)
            .batch_records(usize::try_from(self.checkpoint_baskets.min(BATCH_BASKETS))?);
        if let Some(url) = &self.coordinator {
            job = job.coordinator(url);
        }
        let summary = job.run().await?;
        let report = summary.last_attempt::<OrderPosition>().cloned().ok_or("stopped before the job started")?;
        let took = summary.elapsed;
        let resident = progress.finish();
        let visible = Visible::of(&tables, &lake).await?;
        visible.check(&report.position.tally)?;
        Ok(Done { report, visible, took, resident, schema: self.schema.clone(), store: self.store.clone() })
    }
}

/// Shows the job's progress: a bar on a terminal, and otherwise a line after each tenth of the input. It also samples
/// the memory use after each tenth.
struct Progress {
    length: u64,
    begun: Instant,
    bar: Option<ProgressBar>,
    seen: Mutex<Seen>,
}

#[derive(Default)]
struct Seen {
    /// The row count when this run started, so that the rate excludes earlier runs.
    first_row: Option<u64>,
    /// The progress at the last sample, in tenths of the input.
    tenths: u64,
    resident: Vec<(u64, u64)>,
}

impl Progress {
    fn new(length: u64) -> Self {
        let bar = stderr().is_terminal().then(|| {
            let bar = ProgressBar::new(length);
            match ProgressStyle::with_template("{bar:40} {percent} %, {elapsed}, {msg}") {
                Ok(style) => bar.with_style(style),
                Err(_) => bar,
            }
        });
        Self { length: length.max(1), begun: Instant::now(), bar, seen: Mutex::default() }
    }

    /// Updates the display for a new position of the source.
    fn at(&self, position: &OrderPosition) {
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        let rows = position.tally.rows;
        let first = *seen.first_row.get_or_insert(rows);
        let seconds = self.begun.elapsed().as_secs_f64().max(0.001);
        let rate = rows.saturating_sub(first) as f64 / seconds;
        if let Some(bar) = &self.bar {
            bar.set_position(position.file.offset);
            bar.set_message(format!("{rows} rows, {rate:.0} rows/s"));
        }
        let tenths = position.file.offset.saturating_mul(10) / self.length;
        if tenths <= seen.tenths {
            return;
        }
        seen.tenths = tenths;
        let resident = resident_kib().unwrap_or(0);
        seen.resident.push((tenths * 10, resident));
        if self.bar.is_none() {
            eprintln!("{:>3} %: {rows} rows, {rate:.0} rows/s, {} MiB resident", tenths * 10, resident / 1024);
        }
    }

    /// Clears the bar, and returns the memory samples: the progress in percent, and the resident memory in KiB.
    fn finish(&self) -> Vec<(u64, u64)> {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
        std::mem::take(&mut self.seen.lock().unwrap_or_else(PoisonError::into_inner).resident)
    }
}

/// Returns the resident memory of this process in KiB, or `None` on a system without `/proc`.
fn resident_kib() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    line.trim().trim_end_matches(" kB").trim().parse().ok()
}

impl fmt::Display for Done {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tally = &self.report.position.tally;
        let visible = &self.visible;
        match self.report.resumed_from {
            Some(from) => writeln!(f, "resumed after line {}", from.file.lines)?,
            None => writeln!(f, "started at the beginning")?,
        }
        let commits = self.report.commits;
        let finished = self.report.opened.committed;
        writeln!(f, "committed {commits} transactions, finished {finished} of earlier runs")?;
        writeln!(f)?;
        writeln!(f, "{:<26}{:>14}{:>16}{:>16}", "", "read", "PostgreSQL", "store")?;
        writeln!(f, "{:<26}{:>14}", "rows in", tally.rows)?;
        writeln!(f, "{:<26}{:>14}{:>16}", "baskets", tally.baskets, visible.baskets)?;
        writeln!(f, "{:<26}{:>14}{:>16}{:>16}", "items", tally.items, visible.items, visible.stored_items)?;
        writeln!(f, "{:<26}{:>14}{:>16}", "rejected rows", tally.rejects, visible.rejects)?;
        let [read, tables, store] =
            [tally.amounts, visible.amounts, visible.stored_amounts].map(|sums| sums.to_cents().map(Cents::new));
        for (name, ((read, tables), store)) in AMOUNT_NAMES.into_iter().zip(read.into_iter().zip(tables).zip(store)) {
            writeln!(f, "{name:<26}{read:>14}{tables:>16}{store:>16}")?;
        }
        writeln!(f)?;
        if !self.resident.is_empty() {
            let samples: Vec<_> =
                self.resident.iter().map(|(percent, kib)| format!("{} at {percent} %", kib / 1024)).collect();
            writeln!(f, "resident, MiB: {}", samples.join(", "))?;
        }
        let rows = tally.rows - self.report.resumed_from.map_or(0, |from| from.tally.rows);
        let seconds = self.took.as_secs_f64();
        let schema = &self.schema;
        let rate = rows as f64 / seconds.max(0.001);
        writeln!(f, "{rows} rows in {seconds:.1} s, {rate:.0} rows/s; the same in both places, to the cent")?;
        write!(f, "baskets: table {schema}.basket, rejected rows: {schema}.reject, items: {}", self.store)
    }
}
