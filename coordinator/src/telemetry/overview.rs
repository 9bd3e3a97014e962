//! How the coordinator is, and how it was in the last hour.

use std::{
    collections::VecDeque,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use ratified_core::{Gauges, Stats};
use ratified_protocol::{Oldest, Outcome, OverviewAnswer, Point, Totals, TxnState, WallTime};

/// How long a point is.
pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// How many are kept: one hour.
const MAX_POINTS: usize = 360;

/// What the writer said of itself.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct WriterStats {
    pub(crate) stats: Stats,
    pub(crate) gauges: Gauges,
    pub(crate) queued: usize,
}

/// What was seen so far.
#[derive(Debug, Default)]
struct Seen {
    points: VecDeque<Point>,
    last: WriterStats,
}

/// The last hour.
#[derive(Debug)]
pub(crate) struct Overview {
    seen: Mutex<Seen>,
    since: Instant,
}

impl Overview {
    pub(crate) fn new() -> Self {
        Self { seen: Mutex::default(), since: Instant::now() }
    }

    /// Ends a point.
    pub(crate) fn add_sample(&self, time: WallTime, now: WriterStats) {
        let mut seen = self.lock();
        let before = std::mem::replace(&mut seen.last, now);
        seen.points.push_back(point(time, &before, &now));
        let surplus = seen.points.len().saturating_sub(MAX_POINTS);
        seen.points.drain(..surplus);
    }

    /// How it is by these numbers; without any, by the last ones, and not ready.
    pub(crate) fn to_response(&self, now: Option<WriterStats>, is_short_of_room: bool) -> OverviewAnswer {
        let seen = self.lock();
        let numbers = now.unwrap_or(seen.last);
        let mut answer = OverviewAnswer::new(env!("CARGO_PKG_VERSION").to_owned(), millis(SAMPLE_INTERVAL));
        answer.ready = now.is_some();
        if now.is_none() {
            answer
                .warnings
                .push("the writer has stopped or is stalled; check the store and the coordinator's log".to_owned());
        }
        if is_short_of_room {
            answer.warnings.push(
                "the store is out of space and rejects new transactions; free space on its disk or in etcd".to_owned(),
            );
        }
        answer.serving_for_ms = millis(self.since.elapsed());
        answer.totals = totals(&numbers);
        answer.oldest = oldest(&numbers.gauges);
        answer.points = seen.points.iter().cloned().collect();
        answer
    }

    // A panic elsewhere leaves whole points.
    fn lock(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn decided(stats: &Stats, outcome: Outcome) -> u64 {
    let row = Outcome::ALL.iter().position(|one| *one == outcome).and_then(|row| stats.decided.get(row));
    row.map_or(0, |reasons| reasons.iter().sum())
}

fn point(time: WallTime, before: &WriterStats, now: &WriterStats) -> Point {
    let since = |count: fn(&Stats) -> u64| count(&now.stats).saturating_sub(count(&before.stats));
    let [open, prepared, committing, aborting] = now.gauges.live;
    let mut point = Point::default();
    point.time = time;
    point.begun = since(|stats| stats.begun);
    point.committed = since(|stats| decided(stats, Outcome::Committed));
    point.aborted = since(|stats| decided(stats, Outcome::Aborted));
    point.open = open;
    point.prepared = prepared;
    point.ending = committing + aborting;
    point.oldest_prepared_ms = now.gauges.oldest_prepared_ms;
    point
}

fn totals(numbers: &WriterStats) -> Totals {
    let gauges = &numbers.gauges;
    let live = [TxnState::Open, TxnState::Prepared, TxnState::Committing, TxnState::Aborting];
    let mut totals = Totals::default();
    totals.clients = gauges.clients;
    totals.tombstones = gauges.tombstones;
    totals.transactions = live.into_iter().map(Into::into).zip(gauges.live).collect();
    totals.outcomes = Outcome::ALL.into_iter().map(Into::into).zip(gauges.preserved).collect();
    totals.pending_acks = gauges.pending_acks;
    totals.queued = numbers.queued as u64;
    totals.waiting = gauges.waiting;
    totals
}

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

    fn begun(begun: u64) -> WriterStats {
        WriterStats { stats: Stats { begun, ..Stats::default() }, ..WriterStats::default() }
    }

    #[test]
    fn a_point_counts_what_happened_in_it_and_an_hour_is_kept() {
        let overview = Overview::new();
        for n in 1..=400 {
            overview.add_sample(WallTime::from_unix_millis(n * 10_000), begun(n * n));
        }
        let answer = overview.to_response(Some(begun(160_000)), false);
        assert_eq!((answer.points.len(), answer.point_ms, answer.ready), (360, 10_000, true));
        let last = answer.points.last().unwrap();
        assert_eq!((last.time.as_unix_millis(), last.begun), (4_000_000, 400 * 400 - 399 * 399));
    }

    #[test]
    fn without_a_word_of_the_writer_the_last_numbers_are_told_and_what_is_amiss() {
        let overview = Overview::new();
        overview.add_sample(WallTime::default(), WriterStats { queued: 7, ..WriterStats::default() });
        let answer = overview.to_response(None, true);
        assert_eq!((answer.ready, answer.warnings.len(), answer.totals.queued), (false, 2, 7));
    }
}
