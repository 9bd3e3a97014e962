//! Runtime metrics, reported through the `metrics` facade. These carry no client name, since there may be thousands.
//! Only those named `ratified_job_*`, which `Job::named` adds, have a `client` label.
//!
//! | name | kind | what |
//! |---|---|---|
//! | `ratified_sdk_records_total` | counter | records handed to a sink |
//! | `ratified_sdk_bytes_total` | counter | bytes staged, if the sink reports them |
//! | `ratified_sdk_send_errors_total` | counter | failures of begin, write and pre_commit |
//! | `ratified_sdk_pending` | gauge | transactions prepared or decided and not yet acknowledged |
//! | `ratified_sdk_oldest_pending_age_seconds` | gauge | age of the oldest of them |
//! | `ratified_sdk_committed_total` | counter | commits that made data visible |
//! | `ratified_sdk_already_committed_total` | counter | commits that were already published |
//! | `ratified_sdk_aborted_total` | counter | aborts applied to a sink |
//! | `ratified_sdk_retries_total` | counter | retries, by `call` |
//! | `ratified_sdk_gathered_calls_total` | counter | calls that shared a request with others |
//! | `ratified_sdk_failed_total` | counter | errors that stopped a runtime |
//! | `ratified_sdk_dropped_total` | counter | pending ids dropped because they never began or are no longer known |
//! | `ratified_sdk_skipped_total` | counter | lost transactions skipped by policy |
//! | `ratified_sdk_rejected_total` | counter | committed inputs that were unreadable, or rejected by a transform or the sink |
//! | `ratified_sdk_half_contradicted_total` | counter | half messages whose outcome contradicts their local transaction |
//! | `ratified_sdk_commit_seconds` | histogram | from prepared or decided to finished |
//! | `ratified_sdk_job_records_in_total` | counter | input rows covered by a job's commits |
//! | `ratified_sdk_job_records_out_total` | counter | output rows that jobs committed |
//! | `ratified_sdk_job_bytes_in_total` | counter | input bytes covered by a job's commits, if the source reports them |
//! | `ratified_sdk_checkpoint_seconds` | histogram | from the start of a job's checkpoint to its decision |
//! | `ratified_sdk_source_lag_records` | gauge | records after the last published commit, summed over the jobs of the process |
//! | `ratified_sdk_source_lag_bytes` | gauge | input bytes after it, summed likewise |
//! | `ratified_sdk_source_lag_seconds` | gauge | the greatest time lag of any source |
//! | `ratified_sdk_source_unreachable` | gauge | sources whose lag cannot be measured because of an outage; it is then NaN |
//! | `ratified_sdk_state_bytes` | gauge | encoded size of all committed transform state |

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::time::Instant;

use crate::connector::Committed;

static NEXT: AtomicU64 = AtomicU64::new(0);
/// The pending transactions of all runtimes of the process, oldest first. They share one gauge.
static PENDING: Mutex<BTreeSet<(Instant, u64)>> = Mutex::new(BTreeSet::new());

/// Counts a transaction as pending until this value is dropped.
#[derive(Debug)]
pub(crate) struct PendingTimer {
    since: Instant,
    number: u64,
}

impl PendingTimer {
    pub(crate) fn start() -> Self {
        let timer = Self { since: Instant::now(), number: NEXT.fetch_add(1, Ordering::Relaxed) };
        update(|pending| {
            pending.insert((timer.since, timer.number));
        });
        timer
    }

    pub(crate) fn finished(&self) {
        metrics::histogram!("ratified_sdk_commit_seconds").record(self.since.elapsed().as_secs_f64());
    }
}

impl Drop for PendingTimer {
    fn drop(&mut self) {
        update(|pending| {
            pending.remove(&(self.since, self.number));
        });
    }
}

fn update(change: impl FnOnce(&mut BTreeSet<(Instant, u64)>)) {
    let mut pending = PENDING.lock().unwrap_or_else(PoisonError::into_inner);
    change(&mut pending);
    let oldest = pending.first().map_or(0.0, |(since, _)| since.elapsed().as_secs_f64());
    metrics::gauge!("ratified_sdk_pending").set(pending.len() as f64);
    metrics::gauge!("ratified_sdk_oldest_pending_age_seconds").set(oldest);
}

/// Refreshes the ages, which grow while nothing happens.
pub(crate) fn refresh() {
    update(|_| {});
}

/// The latest levels of every job of the process.
static JOBS: Mutex<BTreeMap<u64, Levels>> = Mutex::new(BTreeMap::new());

/// One value per entry of [`JOB_GAUGES`], in that order. `None` adds nothing to a gauge. NaN means "not known at
/// present", which a stale value or 0 would hide.
type Levels = [Option<f64>; 5];
type Combine = fn(f64, f64) -> f64;

const JOB_GAUGES: [(&str, Combine); 5] = [
    ("ratified_sdk_source_lag_records", std::ops::Add::add),
    ("ratified_sdk_source_lag_bytes", std::ops::Add::add),
    ("ratified_sdk_source_lag_seconds", f64::max),
    ("ratified_sdk_state_bytes", std::ops::Add::add),
    ("ratified_sdk_source_unreachable", std::ops::Add::add),
];

/// One job's share of the gauges, which is removed on drop.
#[derive(Debug)]
pub(crate) struct JobGauges {
    id: u64,
    readings: Mutex<Readings>,
}

/// The sources of one job's levels. For each gauge, the first of `stopped`, `probed` and `reported` with a value wins.
#[derive(Debug, Default)]
struct Readings {
    /// Set while the job is paused, or parked (waiting to try again after a permanent error).
    stopped: Levels,
    /// From the source's `LagProbe`, which also runs while the sink blocks the job.
    probed: Levels,
    /// From the job's own progress reports.
    reported: Levels,
    /// NaN for each kind of lag that the job has ever had. It replaces a lag that cannot be measured.
    unknown: Levels,
}

fn first_known(first: Levels, second: Levels) -> Levels {
    let mut merged = first;
    for (value, fallback) in merged.iter_mut().zip(second) {
        *value = value.or(fallback);
    }
    merged
}

impl Default for JobGauges {
    fn default() -> Self {
        Self { id: NEXT.fetch_add(1, Ordering::Relaxed), readings: Mutex::default() }
    }
}

impl JobGauges {
    /// For a parked source that runs its own splits. It has no probe, and a lag of 0 would be false.
    pub(crate) fn of_unknown_lag() -> Self {
        let gauges = Self::default();
        gauges.update(|readings| readings.stopped = [Some(f64::NAN), None, None, None, None]);
        gauges
    }

    pub(crate) fn set(
        &self,
        lag_records: Option<u64>,
        lag_bytes: Option<u64>,
        lag_time: Option<Duration>,
        state_bytes: u64,
    ) {
        self.update(|readings| readings.reported = levels(lag_records, lag_bytes, lag_time, Some(state_bytes)));
    }

    pub(crate) fn probed(&self, lag_records: Option<u64>, lag_bytes: Option<u64>, lag_time: Option<Duration>) {
        self.update(|readings| readings.probed = levels(lag_records, lag_bytes, lag_time, None));
    }

    /// Sets the lag of a paused or parked job. A missing value is unknown.
    pub(crate) fn stopped(&self, lag_records: Option<u64>, lag_bytes: Option<u64>, lag_time: Option<Duration>) {
        let measured = levels(lag_records, lag_bytes, lag_time, None);
        self.update(|readings| readings.stopped = first_known(measured, readings.unknown));
    }

    pub(crate) fn resumed(&self) {
        self.update(|readings| readings.stopped = Levels::default());
    }

    /// Sets the lag to NaN, because the last known value would hide the input that has arrived since.
    pub(crate) fn source_unreachable(&self) {
        self.update(|readings| {
            let [records, bytes, time, ..] = readings.unknown;
            readings.probed = [records, bytes, time, None, Some(1.0)];
        });
    }

    pub(crate) fn is_source_unreachable(&self) -> bool {
        let [.., unreachable] = self.readings.lock().unwrap_or_else(PoisonError::into_inner).probed;
        unreachable.is_some()
    }

    /// Forgets the values of a run that has ended.
    pub(crate) fn clear(&self) {
        self.update(|readings| {
            readings.reported = Levels::default();
            readings.probed = Levels::default();
        });
    }

    fn update(&self, change: impl FnOnce(&mut Readings)) {
        let mut readings = self.readings.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut readings);
        let merged = first_known(readings.stopped, first_known(readings.probed, readings.reported));
        let [records, bytes, time, ..] = first_known(merged, readings.unknown).map(|level| level.and(Some(f64::NAN)));
        readings.unknown = [records, bytes, time, None, None];
        self.replace(Some(merged));
    }

    fn replace(&self, levels: Option<Levels>) {
        let mut jobs = JOBS.lock().unwrap_or_else(PoisonError::into_inner);
        let previous = jobs.remove(&self.id).unwrap_or_default();
        jobs.extend(levels.map(|levels| (self.id, levels)));
        for (index, ((name, combine), previous)) in JOB_GAUGES.into_iter().zip(previous).enumerate() {
            let combined = jobs.values().filter_map(|levels| *levels.get(index)?).reduce(combine);
            // A gauge cannot be removed, so it is set to 0 when the last job loses its value.
            if let Some(value) = combined.or(previous.and(Some(0.0))) {
                metrics::gauge!(name).set(value);
            }
        }
    }
}

fn levels(records: Option<u64>, bytes: Option<u64>, time: Option<Duration>, state: Option<u64>) -> Levels {
    let [records, bytes, state] = [records, bytes, state].map(|value| Some(value? as f64));
    [records, bytes, time.map(|time| time.as_secs_f64()), state, None]
}

impl Drop for JobGauges {
    fn drop(&mut self) {
        self.replace(None);
    }
}

pub(crate) fn job_committed(rows_in: u64, rows_out: u64, bytes_in: u64) {
    metrics::counter!("ratified_sdk_job_records_in_total").increment(rows_in);
    metrics::counter!("ratified_sdk_job_records_out_total").increment(rows_out);
    metrics::counter!("ratified_sdk_job_bytes_in_total").increment(bytes_in);
}

pub(crate) fn checkpoint(duration: Duration) {
    metrics::histogram!("ratified_sdk_checkpoint_seconds").record(duration.as_secs_f64());
}

pub(crate) fn written(records: u64, bytes: u64) {
    metrics::counter!("ratified_sdk_records_total").increment(records);
    metrics::counter!("ratified_sdk_bytes_total").increment(bytes);
}

pub(crate) fn send_error() {
    metrics::counter!("ratified_sdk_send_errors_total").increment(1);
}

pub(crate) fn committed(how: Committed) {
    let name = match how {
        Committed::Now => "ratified_sdk_committed_total",
        Committed::Already => "ratified_sdk_already_committed_total",
    };
    metrics::counter!(name).increment(1);
}

pub(crate) fn aborted() {
    metrics::counter!("ratified_sdk_aborted_total").increment(1);
}

pub(crate) fn failed() {
    metrics::counter!("ratified_sdk_failed_total").increment(1);
}

pub(crate) fn dropped() {
    metrics::counter!("ratified_sdk_dropped_total").increment(1);
}

pub(crate) fn rejected(count: u64) {
    metrics::counter!("ratified_sdk_rejected_total").increment(count);
}

pub(crate) fn contradicted() {
    metrics::counter!("ratified_sdk_half_contradicted_total").increment(1);
}

pub(crate) fn skipped() {
    metrics::counter!("ratified_sdk_skipped_total").increment(1);
}
