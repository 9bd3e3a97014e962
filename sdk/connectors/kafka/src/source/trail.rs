//! Remembers the order in which partitions were read, so that a seek back can replay records in the same order.
//!
//! A source that wraps this one without forwarding `copy_record` makes its job seek back for a dead letter, and the job
//! then relies on the same order. Kafka keeps it only within a partition.

use std::collections::{BTreeMap, VecDeque};

use super::KafkaPosition;

/// The most runs that are remembered. Records before them may be replayed in another order.
pub(super) const MAX_RUNS: usize = 100_000;

/// Consecutively read records of one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Run {
    pub(super) partition: i32,
    /// The offset after the run's last record.
    pub(super) end: i64,
}

/// The runs since the last acknowledged position, before which the job never seeks.
#[derive(Debug, Default)]
pub(super) struct Trail {
    /// The end of each partition's last forgotten run. A partition without an entry has no forgotten run.
    begin: BTreeMap<i32, i64>,
    runs: VecDeque<Run>,
}

impl Trail {
    pub(super) fn passed(&mut self, partition: i32, end: i64) {
        match self.runs.back_mut() {
            Some(run) if run.partition == partition => run.end = end,
            _ => self.runs.push_back(Run { partition, end }),
        }
        if self.runs.len() > MAX_RUNS {
            self.drop_first();
        }
    }

    /// Forgets the runs before this position, because the job never seeks back to them.
    pub(super) fn forget(&mut self, position: &KafkaPosition) {
        let is_before = |run: &Run| position.offset(run.partition).is_some_and(|next| run.end <= next);
        while self.runs.front().is_some_and(is_before) {
            self.drop_first();
        }
    }

    /// Returns the runs to replay after a position. Returns none if any of them has been forgotten.
    pub(super) fn since(&self, position: &KafkaPosition) -> VecDeque<Run> {
        if self.begin.iter().any(|(partition, end)| position.is_before(*partition, *end)) {
            return VecDeque::new();
        }
        let is_after = |run: &&Run| position.offset(run.partition).is_some_and(|next| run.end > next);
        self.runs.iter().filter(is_after).copied().collect()
    }

    fn drop_first(&mut self) {
        if let Some(run) = self.runs.pop_front() {
            self.begin.insert(run.partition, run.end);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn position(partitions: &[(i32, i64)]) -> KafkaPosition {
        KafkaPosition { partitions: partitions.iter().copied().collect(), ..KafkaPosition::default() }
    }

    fn trail(passed: &[(i32, i64)]) -> Trail {
        let mut trail = Trail::default();
        passed.iter().for_each(|(partition, end)| trail.passed(*partition, *end));
        trail
    }

    fn since(trail: &Trail, partitions: &[(i32, i64)]) -> Vec<(i32, i64)> {
        trail.since(&position(partitions)).iter().map(|run| (run.partition, run.end)).collect()
    }

    #[test]
    fn records_are_found_again_in_the_order_in_which_they_were_read() {
        let trail = trail(&[(0, 1), (0, 2), (1, 1), (1, 2), (0, 3), (1, 5)]);
        assert_eq!(since(&trail, &[(0, 0), (1, 0)]), [(0, 2), (1, 2), (0, 3), (1, 5)]);
        assert_eq!(since(&trail, &[(0, 1), (1, 0)]), [(0, 2), (1, 2), (0, 3), (1, 5)]);
        assert_eq!(since(&trail, &[(0, 2), (1, 2)]), [(0, 3), (1, 5)]);
        assert_eq!(since(&trail, &[(0, 3), (1, 6)]), []);
    }

    #[test]
    fn a_partly_forgotten_order_is_not_replayed() {
        let mut trail = trail(&[(0, 2), (1, 2), (0, 3)]);
        trail.forget(&position(&[(0, 2), (1, 1)]));
        assert_eq!(since(&trail, &[(0, 2), (1, 1)]), [(1, 2), (0, 3)]);
        assert_eq!(since(&trail, &[(0, 1), (1, 1)]), []);
    }

    #[test]
    fn the_number_of_remembered_runs_is_limited() {
        let mut trail = Trail::default();
        let count = i64::try_from(MAX_RUNS).unwrap();
        // Two partitions take turns: each record is a run.
        (0..count).for_each(|n| trail.passed(i32::from(n % 2 == 1), n / 2 + 1));
        assert_eq!(trail.since(&position(&[(0, 0), (1, 0)])).len(), MAX_RUNS);
        trail.passed(0, count);
        assert_eq!(trail.runs.len(), MAX_RUNS);
        assert_eq!(trail.since(&position(&[(0, 0), (1, 0)])).len(), 0);
        assert_eq!(trail.since(&position(&[(0, 1), (1, 0)])).len(), MAX_RUNS);
    }
}
