//! Reports a job's progress to its metrics, to the user's hook and to its caller.

use std::{ops::Add, sync::Arc, time::Duration};

use tokio::{sync::Notify, time::Instant};

use super::{
    JobError, SourceProgress, StopHandle, activity::Activity, error::outage, rejection::FailedAfter, stall::SinkWork,
};
use crate::{
    commit::{
        DynJobSink, OpenReport, RuntimeError,
        metrics::{self, JobGauges},
    },
    connector::erased::Position,
    redact::escaped,
};

const REPORT_PERIOD: Duration = Duration::from_millis(100);
const LOG_PERIOD: Duration = Duration::from_secs(300);

/// The argument of [`JobBuilder::on_progress`](super::JobBuilder::on_progress). Counts cover this run and include the
/// open checkpoint, so they decrease if that checkpoint is read again.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Progress {
    /// Rows read. A record is one row unless its connector reports a [size](crate::RecordSize).
    pub rows_in: u64,
    /// Rows written.
    pub rows_out: u64,
    /// Inputs that became dead letters.
    pub dead_letters: u64,
    /// Commits that wrote something.
    pub commits: u64,
    /// Bytes read, if the source reports them.
    pub bytes_read: u64,
    /// The time since the job started.
    pub elapsed: Duration,
    /// The source's progress after the last batch written.
    pub source: SourceProgress,
    /// This is the last report of a successful run, and all output is visible.
    pub is_final: bool,
}

impl Progress {
    /// The share of the input that is done, from 0 to 1, if the source knows how much remains.
    pub fn fraction(&self) -> Option<f64> {
        let by_records = || self.source.lag_records.map(|lag| (lag, self.rows_in.saturating_add(lag)));
        let (lag, total) = self.source.lag_bytes.zip(self.source.total_bytes).or_else(by_records)?;
        Some(1.0 - lag.min(total) as f64 / total.max(1) as f64)
    }
}

/// Why a job ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Ended {
    /// The source is exhausted.
    EndOfInput,
    /// [`StopHandle::stop`](super::StopHandle::stop) was called.
    Stopped,
}

/// The summary of a run.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct JobReport<P> {
    /// The position that the run resumed from; `None` if nothing was committed before.
    pub resumed_from: Option<P>,
    /// The final position. All earlier output is visible in the sink.
    pub position: P,
    /// Records read by this run.
    pub records_in: u64,
    /// Records written to the sink by this run.
    pub records_out: u64,
    /// Inputs that became dead letters.
    pub rejected: u64,
    /// Transactions committed by this run that wrote something, not counting those of earlier runs it finished.
    pub commits: u64,
    /// Commits that were already published, including those of earlier runs.
    pub replays: u64,
    /// The recovery performed at startup.
    pub opened: OpenReport,
    /// See [`SourceProgress::waiting_files`].
    pub waiting_files: u64,
    /// Why it ended.
    pub ended: Ended,
}

impl JobReport<Position> {
    pub(super) fn typed<P: Clone + 'static>(self) -> JobReport<P> {
        JobReport {
            resumed_from: self.resumed_from.map(|position| position.typed::<P>().clone()),
            position: self.position.typed::<P>().clone(),
            records_in: self.records_in,
            records_out: self.records_out,
            rejected: self.rejected,
            commits: self.commits,
            replays: self.replays,
            opened: self.opened,
            waiting_files: self.waiting_files,
            ended: self.ended,
        }
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Totals {
    pub(super) records_in: u64,
    pub(super) records_out: u64,
    pub(super) rows_in: u64,
    pub(super) rows_out: u64,
    pub(super) bytes_in: u64,
    pub(super) rejected: u64,
    pub(super) commits: u64,
}

impl Add for Totals {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            records_in: self.records_in + other.records_in,
            records_out: self.records_out + other.records_out,
            rows_in: self.rows_in + other.rows_in,
            rows_out: self.rows_out + other.rows_out,
            bytes_in: self.bytes_in + other.bytes_in,
            rejected: self.rejected + other.rejected,
            commits: self.commits + other.commits,
        }
    }
}

pub(super) fn restarts_counter(client: &str) -> ::metrics::Counter {
    let name = "ratified_job_restarts_total";
    ::metrics::describe_counter!(name, "Temporary failures after which the job reopened.");
    ::metrics::counter!(name, "client" => client.to_owned())
}

pub(super) fn client_gauge(client: &str, name: &'static str, description: &'static str) -> ::metrics::Gauge {
    ::metrics::describe_gauge!(name, description);
    ::metrics::gauge!(name, "client" => client.to_owned())
}

pub(super) fn active_gauge(client: &str) -> ::metrics::Gauge {
    client_gauge(client, "ratified_job_active", "1 unless this copy waits as a standby, is fenced or has failed.")
}

/// Sets a client's gauge while it exists.
struct Outage {
    since: Instant,
    gauge: ::metrics::Gauge,
}

impl Outage {
    fn new(client: &str, since: Instant) -> Self {
        let gauge =
            client_gauge(client, "ratified_job_outage", "1 from a temporary failure until the job has resumed.");
        gauge.set(1);
        Self { since, gauge }
    }
}

impl Drop for Outage {
    fn drop(&mut self) {
        self.gauge.set(0);
    }
}

type Hook = Box<dyn FnMut(&Progress) + Send>;

/// Outlives the attempts of a supervised job.
#[derive(Default)]
pub(super) struct Reporter {
    pub(super) hook: Option<Hook>,
    pub(super) committed: Totals,
    /// Commits that covered an input, whether or not they wrote something.
    pub(super) checkpoints: u64,
    /// When the source was last idle while everything read was committed.
    pub(super) caught_up_at: Option<Instant>,
    /// Temporary failures after which the job has reopened.
    pub(super) restarts: u64,
    /// Notified if a job with earlier output is idle before it has read anything.
    pub(super) found_nothing: Arc<Notify>,
    /// Begins with the first call that has failed since the job last made progress.
    outage: Option<Outage>,
    pub(super) sink_work: Arc<SinkWork>, // When the present work in the sink began, which dates an outage.
    pub(super) activity: Arc<Activity>,  // The last progress. It ends a parking, and its absence starts a handover.
    /// Stopped if the attempt ends although the run continues, as for a pause.
    pub(super) interruption: StopHandle,
    /// The time for which the source may be left alone while it is idle.
    pub(super) poll_interval: Duration,
    /// The outage lasts until this many inputs are committed, the last of which is the failing one.
    recovered_at: u64,
    /// The inputs that were committed before the present attempt.
    attempt_start: u64,
    /// The first `open` found a position.
    pub(super) has_resumed: bool,
    /// The first `open` found output.
    had_output: bool,
    client: String,
    destination: String,
    /// `None` before the first `open`.
    logged_at: Option<Instant>,
    pub(super) gauges: Arc<JobGauges>,
    started_at: Option<Instant>,
    reported_at: Option<Instant>,
}

impl Reporter {
    pub(super) fn start(&mut self) {
        self.started_at.get_or_insert_with(Instant::now);
        // An alert on an increase needs the series to exist before its first event.
        self.commit(Totals::default());
    }

    pub(super) fn opened(&mut self, client: &str, sink: &DynJobSink) {
        self.attempt_start = self.committed.records_in;
        if self.logged_at.is_some() {
            return;
        }
        let is_resumed = sink.position().is_some_and(|position| !position.is_empty());
        self.has_resumed = is_resumed;
        self.had_output = sink.has_written();
        self.client = client.to_owned();
        self.logged_at = Some(Instant::now());
        let destination = sink.sink().capabilities().described().join(", ");
        tracing::info!(%client, ?destination, is_resumed, "the job has started");
        self.destination = destination;
    }

    /// Whether only earlier runs have read and written something.
    pub(super) fn has_nothing_new(&self) -> bool {
        self.has_resumed && self.had_output && self.committed.records_in == 0
    }

    pub(super) fn restarting(&mut self, client: &str, error: &JobError, delay: Duration) {
        let cause = match error {
            JobError::Runtime(RuntimeError::TxnAborted { txn_id, .. }) => format!("transaction {txn_id} timed out"),
            JobError::Runtime(error @ RuntimeError::Sink { .. }) => outage(&self.destination, &error.to_string()),
            other => other.to_string(),
        };
        tracing::warn!(
            %client,
            cause = %escaped(&cause),
            "temporary failure; resuming from the last commit in {delay:.1?}"
        );
        restarts_counter(client).increment(1);
        self.restarts += 1;
        self.activity.interrupted();
        let now = Instant::now();
        let sink_work = self.sink_work.end();
        let since = match error {
            JobError::Source(_) => self.reported_at.and_then(|at| at.checked_add(self.poll_interval)),
            _ => sink_work,
        };
        self.outage.get_or_insert_with(|| Outage::new(client, since.map_or(now, |since| since.min(now))));
        if let JobError::Transform(cause) = error
            && let Some(FailedAfter(inputs)) = cause.attached()
        {
            self.recovered_at = self.attempt_start + inputs + 1; // `inputs` counts those before the failing one.
        }
    }

    pub(super) fn caught_up(&mut self) {
        if self.caught_up_at.replace(Instant::now()).is_none() && self.has_nothing_new() {
            self.found_nothing.notify_one();
        }
        self.end_outage();
    }

    /// Notes that a read, or a step of a search, was handled. A source that waits out its own outage only looks idle.
    pub(super) fn note_read(&self, is_source_idle: bool, has_uncommitted_input: bool) {
        if self.outage.is_some() || self.gauges.is_source_unreachable() {
            self.activity.interrupted();
        } else {
            self.activity.moved(is_source_idle, has_uncommitted_input);
        }
    }

    pub(super) fn end_outage(&mut self) {
        if let Some(outage) = self.outage.take_if(|_| self.committed.records_in >= self.recovered_at) {
            let client = &self.client;
            tracing::warn!(%client, "the job has resumed; the outage is over after {:.1?}", outage.since.elapsed());
        }
    }

    /// Clears the gauges of a copy that no longer runs the job.
    pub(super) fn stand_down(&mut self) {
        self.outage = None;
        self.recovered_at = 0;
        self.activity.interrupted();
        self.reported_at = None;
        self.sink_work.end();
        self.gauges.clear();
    }

    pub(super) fn commit(&mut self, totals: Totals) {
        self.committed = self.committed + totals;
        metrics::job_committed(totals.rows_in, totals.rows_out, totals.bytes_in);
        metrics::rejected(totals.rejected);
        if let Some(logged_at) = self.logged_at.as_mut().filter(|at| at.elapsed() >= LOG_PERIOD) {
            *logged_at = Instant::now();
            let Totals { rows_in: read, rows_out: written, rejected: dead_letters, commits, .. } = self.committed;
            tracing::info!(client = %self.client, read, written, dead_letters, commits, "totals since the start");
        }
    }

    pub(super) fn report(&mut self, open: Totals, source: SourceProgress, state_bytes: u64, is_final: bool) {
        let is_final = is_final && !self.interruption.is_stopped();
        if !is_final && self.reported_at.is_some_and(|at| at.elapsed() < REPORT_PERIOD) {
            return;
        }
        self.reported_at = Some(Instant::now());
        if is_final {
            self.gauges.probed(None, None, None); // The lag probe's last reading would override the final values.
        }
        self.gauges.set(source.lag_records, source.lag_bytes, source.lag_time, state_bytes);
        let Some(hook) = &mut self.hook else { return };
        let Totals { rows_in, rows_out, bytes_in: bytes_read, rejected: dead_letters, commits, .. } =
            self.committed + open;
        let elapsed = self.started_at.map(|at| at.elapsed()).unwrap_or_default();
        hook(&Progress { rows_in, rows_out, dead_letters, commits, bytes_read, elapsed, source, is_final });
    }
}
