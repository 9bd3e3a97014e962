//! Decides from a waiting copy's own readings whether a job has a live owner. No I/O.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

use super::{Beat, Role};
use crate::commit::formats::Records;

/// The job's records, and the value of each heartbeat by its key.
#[derive(Debug, Clone, Default)]
pub(crate) struct Reading {
    pub(crate) records: Vec<Records>,
    pub(crate) heartbeats: BTreeMap<String, Vec<u8>>,
}

/// An unbroken series of successful readings. Times are those of this process's monotonic clock.
#[derive(Debug, Clone)]
pub(crate) struct Signs {
    timeout: Duration,
    /// Each value has the time at which it was first read.
    records: Option<(Vec<Records>, Instant)>,
    heartbeats: BTreeMap<String, (Vec<u8>, Instant)>,
    /// Set if the latest readings were only of this heartbeat.
    followed: Option<String>,
}

impl Signs {
    pub(crate) const fn new(timeout: Duration) -> Self {
        Self { timeout, records: None, heartbeats: BTreeMap::new(), followed: None }
    }

    pub(crate) fn observe(&mut self, now: Instant, reading: Reading) {
        // A silent owner's commits are dated from its last heartbeat, so that they do not delay a takeover.
        let last_beat = self.followed.take().and_then(|key| {
            let (value, since) = self.heartbeats.get(&key)?;
            (reading.heartbeats.get(&key) == Some(value)).then_some(*since)
        });
        self.records = Some(dated(self.records.take(), reading.records, last_beat.unwrap_or(now)));
        let mut earlier = std::mem::take(&mut self.heartbeats);
        for (key, value) in reading.heartbeats {
            let heartbeat = dated(earlier.remove(&key), value, now);
            self.heartbeats.insert(key, heartbeat);
        }
    }

    /// The key of the newest heartbeat, unless its next beat is overdue. Beats come at a third of the timeout, so half
    /// of it counts as overdue. While the heartbeat lasts, no listing can show a free job.
    pub(super) fn key_to_follow(&self, now: Instant) -> Option<String> {
        let holders = self.heartbeats.iter().filter(|(_, (value, _))| holds_job(value));
        let (key, (_, since)) = holders.max_by_key(|(_, (_, since))| *since)?;
        (now - *since < self.timeout / 2).then(|| key.clone())
    }

    pub(super) fn observe_only(&mut self, now: Instant, key: String, value: Vec<u8>) {
        let heartbeat = dated(self.heartbeats.remove(&key), value, now);
        self.heartbeats.insert(key.clone(), heartbeat);
        self.followed = Some(key);
    }

    /// The owner may have been unable to write for the same reason, so the count starts again.
    pub(crate) fn read_failed(&mut self) {
        *self = Self::new(self.timeout);
    }

    /// Whether no process has shown life for the timeout, or none holds a claim or a heartbeat.
    pub(crate) fn is_free(&self, now: Instant) -> bool {
        let Some((_, since)) = &self.records else { return false };
        !self.live(now).any(holds_job) && (!self.is_claimed() || now - *since >= self.timeout)
    }

    pub(super) fn is_claimed(&self) -> bool {
        self.records.iter().flat_map(|(lists, _)| lists).any(|records| records.claims().next().is_some())
    }

    pub(super) fn beats(&self) -> impl Iterator<Item = Beat> {
        self.heartbeats.values().filter_map(|(value, _)| Beat::decode(value))
    }

    /// The values of the heartbeats that have changed within the timeout.
    pub(super) fn live(&self, now: Instant) -> impl Iterator<Item = &[u8]> {
        let live = self.heartbeats.values().filter(move |(_, since)| now - *since < self.timeout);
        live.map(|(value, _)| value.as_slice())
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &String> {
        self.heartbeats.keys()
    }
}

/// A heartbeat that cannot be decoded counts as a holder. Only earlier releases write `Paused`.
fn holds_job(value: &[u8]) -> bool {
    Beat::decode(value).is_none_or(|beat| beat.role != Role::Paused)
}

fn dated<T: PartialEq>(earlier: Option<(T, Instant)>, value: T, now: Instant) -> (T, Instant) {
    earlier.filter(|(earlier, _)| *earlier == value).unwrap_or((value, now))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLAIM: &str = "claim_0000000000000000000000000000000a_1_000000000000000b";
    const COMMIT: &str = "commit_01920000-0000-7000-8000-000000000001";

    /// The second, the keys of the records (`None` for a failed read), the heartbeats and whether the job is then free.
    type Step<'a> = (u64, Option<&'a [&'a str]>, &'a [(&'a str, u8)], bool);

    fn check(steps: &[Step<'_>]) {
        let start = Instant::now();
        let mut signs = Signs::new(Duration::from_secs(30));
        for (second, keys, heartbeats, is_free) in steps {
            let now = start + Duration::from_secs(*second);
            match keys {
                Some(keys) => {
                    let records = vec![Records::parse(&Vec::from_iter(keys.iter().map(ToString::to_string)))];
                    let heartbeats = heartbeats.iter().map(|(key, beat)| (key.to_string(), vec![*beat])).collect();
                    signs.observe(now, Reading { records, heartbeats });
                }
                None => signs.read_failed(),
            }
            assert_eq!(signs.is_free(now), *is_free, "at {second} s");
        }
    }

    #[test]
    fn a_job_is_free_once_both_its_claim_and_its_heartbeat_are_gone() {
        check(&[
            (0, Some(&[CLAIM]), &[("a", 1)], false),
            // An owner releases its claim while it restarts after an outage.
            (2, Some(&[]), &[("a", 1)], false),
            (4, Some(&[CLAIM]), &[], false),
            (6, Some(&[COMMIT]), &[], true),
        ]);
    }

    #[test]
    fn heartbeats_and_commits_each_show_life() {
        check(&[
            (0, Some(&[CLAIM]), &[("a", 1)], false),
            (29, Some(&[CLAIM]), &[("a", 2)], false),
            (58, Some(&[CLAIM, COMMIT]), &[("a", 2)], false),
            (87, Some(&[CLAIM, COMMIT]), &[("a", 2)], false),
            (88, Some(&[CLAIM, COMMIT]), &[("a", 2)], true),
        ]);
    }

    #[test]
    fn a_failed_read_starts_the_count_again() {
        check(&[
            (0, Some(&[CLAIM]), &[("a", 1)], false),
            (40, None, &[], false),
            (42, Some(&[CLAIM]), &[("a", 1)], false),
            (72, Some(&[CLAIM]), &[("a", 1)], true),
        ]);
    }

    #[test]
    fn a_candidate_that_withdraws_does_not_delay_the_takeover() {
        check(&[
            (0, Some(&[CLAIM]), &[("a", 1)], false),
            (30, Some(&[CLAIM]), &[("a", 1), ("b", 1)], false),
            (32, Some(&[CLAIM]), &[("a", 1)], true),
        ]);
    }

    #[test]
    fn a_changing_heartbeat_needs_no_listing_until_it_is_overdue() {
        let start = Instant::now();
        let at = |seconds: u8| start + Duration::from_secs(seconds.into());
        let mut signs = Signs::new(Duration::from_secs(30));
        signs.observe(start, Reading { records: Vec::new(), heartbeats: [("a".to_owned(), vec![0])].into() });
        for second in 1..115 {
            let key = signs.key_to_follow(at(second)).unwrap();
            signs.observe_only(at(second), key, vec![(second / 10).min(10)]);
        }
        assert_eq!(signs.key_to_follow(at(115)), None);
        assert!(!signs.is_free(at(129)) && signs.is_free(at(130)));
    }
}
