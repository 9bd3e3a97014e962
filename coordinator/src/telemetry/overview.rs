//! Builds the response of `/v1/overview`: the coordinator's current totals, and a time series of the last hour.
//!
//! The numbers come from the *writers*. Each is a thread that runs the state machine for one partition of the clients.
//! A background task (`http/frontend/overview_sampler.rs`) samples them, and each sample becomes one `Point` of the
//! series.

use std::{
    collections::VecDeque,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use ratified_core::{Gauges, Stats};
use ratified_protocol::{Oldest, Outcome, OverviewResponse, Point, Totals, TxnState, WallTime};

/// The interval between samples, which is also the time that one point covers.
pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// The number of points that are kept, which is one hour's worth.
const MAX_POINTS: usize = 360;

/// The statistics of all of this coordinator's writers, added up.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct WriterStats {
    /// The cumulative counters.
    pub(crate) stats: Stats,
    /// The current values, such as the number of unfinished transactions.
    pub(crate) gauges: Gauges,
    /// The number of requests that wait for a writer.
    pub(crate) queued: usize,
}

#[derive(Debug, Default)]
struct History {
    /// The time series, oldest first.
    points: VecDeque<Point>,
    last_sample: WriterStats,
}

/// Keeps the samples of the last hour.
#[derive(Debug)]
pub(crate) struct Overview {
    history: Mutex<History>,
    started_at: Instant,
}

impl Overview {
    pub(crate) fn new() -> Self {
        Self { history: Mutex::default(), started_at: Instant::now() }
    }

    /// Adds a point for the interval since the previous sample, and drops the points that are older than an hour.
    pub(crate) fn add_sample(&self, time: WallTime, sample: WriterStats) {
        let mut history = self.lock();
        let previous = std::mem::replace(&mut history.last_sample, sample);
        history.points.push_back(point_between(time, &previous, &sample));
        let excess = history.points.len().saturating_sub(MAX_POINTS);
        history.points.drain(..excess);
    }

    /// Builds the response from the `current` statistics.
    ///
    /// `None` means that a writer did not respond. The response then repeats the last sample, and reports that the
    /// coordinator is not ready.
    pub(crate) fn to_response(&self, current: Option<WriterStats>, is_low_on_space: bool) -> OverviewResponse {
        let history = self.lock();
        let sample = current.unwrap_or(history.last_sample);
        let mut response = OverviewResponse::new(env!("CARGO_PKG_VERSION").to_owned(), millis(SAMPLE_INTERVAL));
        response.ready = current.is_some();
        if current.is_none() {
            response
                .warnings
                .push("the writer has stopped or is stalled; check the store and the coordinator's log".to_owned());
        }
        if is_low_on_space {
            response.warnings.push(
                "the store is out of space and rejects new transactions; free space on its disk or in etcd".to_owned(),
            );
        }
        response.serving_for_ms = millis(self.started_at.elapsed());
        response.totals = totals(&sample);
        response.oldest = oldest(&sample.gauges);
        response.points = history.points.iter().cloned().collect();
        response
    }

    /// Locks the history. Poisoning is ignored, because a panic cannot leave a partial point.
    fn lock(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the number of transactions that were decided with `outcome`, for any reason.
fn decided_count(stats: &Stats, outcome: Outcome) -> u64 {
    let index = Outcome::ALL.iter().position(|candidate| *candidate == outcome);
    let counts_by_reason = index.and_then(|index| stats.decided.get(index));
    counts_by_reason.map_or(0, |counts| counts.iter().sum())
}

/// Returns the point for the interval between two samples: the increase of each counter, and the gauges at its end.
fn point_between(time: WallTime, previous: &WriterStats, current: &WriterStats) -> Point {
    let increase = |counter: fn(&Stats) -> u64| counter(&current.stats).saturating_sub(counter(&previous.stats));
    let [open, prepared, committing, aborting] = current.gauges.live;
    let mut point = Point::default();
    point.time = time;
    point.begun = increase(|stats| stats.begun);
    point.committed = increase(|stats| decided_count(stats, Outcome::Committed));
    point.aborted = increase(|stats| decided_count(stats, Outcome::Aborted));
    point.open = open;
    point.prepared = prepared;
    point.ending = committing + aborting;
    point.oldest_prepared_ms = current.gauges.oldest_prepared_ms;
    point
}

fn totals(sample: &WriterStats) -> Totals {
    let gauges = &sample.gauges;
    // `gauges.live` counts the unfinished transactions in this order of states.
    let unfinished_states = [TxnState::Open, TxnState::Prepared, TxnState::Committing, TxnState::Aborting];
    let mut totals = Totals::default();
    totals.clients = gauges.clients;
    // A tombstone is what remains of a deleted client.
    totals.tombstones = gauges.tombstones;
    totals.transactions = unfinished_states.into_iter().map(Into::into).zip(gauges.live).collect();
    // `gauges.preserved` counts the retained outcomes of finished transactions.
    totals.outcomes = Outcome::ALL.into_iter().map(Into::into).zip(gauges.preserved).collect();
    totals.pending_acks = gauges.pending_acks;
    totals.queued = sample.queued as u64;
    totals.waiting = gauges.waiting;
    totals
}

/// Returns the ages of the oldest open, prepared and ending (committing or aborting) transactions.
fn oldest(gauges: &Gauges) -> Oldest {
    let mut oldest = Oldest::default();
    oldest.open_ms = gauges.oldest_open_ms;
    oldest.prepared_ms = gauges.oldest_prepared_ms;
    oldest.ending_ms = gauges.oldest_ending_ms;
    oldest
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_with_begun(begun: u64) -> WriterStats {
        WriterStats { stats: Stats { begun, ..Stats::default() }, ..WriterStats::default() }
    }

    #[test]
    fn points_hold_the_increase_per_interval_and_one_hour_is_kept() {
        let overview = Overview::new();
        // Sample `n` is taken after `n` intervals of ten seconds, when `n * n` transactions have begun in total.
        for n in 1..=400 {
            overview.add_sample(WallTime::from_unix_millis(n * 10_000), sample_with_begun(n * n));
        }
        let response = overview.to_response(Some(sample_with_begun(160_000)), false);
        assert_eq!((response.points.len(), response.point_ms, response.ready), (360, 10_000, true));
        let last = response.points.last().unwrap();
        assert_eq!((last.time.as_unix_millis(), last.begun), (4_000_000, 400 * 400 - 399 * 399));
    }

    #[test]
    fn unresponsive_writer_yields_the_last_sample_and_warnings() {
        let overview = Overview::new();
        overview.add_sample(WallTime::default(), WriterStats { queued: 7, ..WriterStats::default() });
        let response = overview.to_response(None, true);
        assert_eq!((response.ready, response.warnings.len(), response.totals.queued), (false, 2, 7));
    }
}
