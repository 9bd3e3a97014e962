//! Tracks the position in one topic, and decides which partitions to read next. It makes no requests.
//!
//! After a seek back, records are *replayed* in the order in which they were first read. The [`Trail`] remembers that
//! order as runs of records from one partition. During a replay, only the partition of the current run is assigned.

use std::collections::{BTreeMap, VecDeque};

use super::{
    KafkaPosition, TopicInfo,
    anchor::Anchor,
    caught_up::CaughtUp,
    trail::{Run, Trail},
};

#[derive(Debug, Default)]
pub(super) struct Progress {
    position: KafkaPosition,
    trail: Trail,
    /// The runs that remain to be replayed, in their original order.
    replay: VecDeque<Run>,
    /// The partition of the run that is being replayed. No other partition is read meanwhile.
    replaying: Option<i32>,
    /// The end offsets of the partitions that have not reached them yet. `None` if the source is unbounded.
    ends: Option<BTreeMap<i32, i64>>,
}

impl Progress {
    pub(super) fn position(&self) -> &KafkaPosition {
        &self.position
    }

    /// Moves to a position. With `until`, reading stops at the end offsets in it.
    pub(super) fn seek(&mut self, position: KafkaPosition, until: Option<&TopicInfo>) {
        self.replay = self.trail.since(&position);
        self.replaying = self.replay.front().map(|run| run.partition);
        self.trail = Trail::default();
        self.ends = until.map(|info| {
            info.end_offsets()
                .filter(|(partition, end)| position.offset(*partition).is_some_and(|next| next < *end))
                .collect()
        });
        self.position = position;
    }

    pub(super) fn wanted(&self) -> Vec<(i32, i64)> {
        let is_read = |partition: i32| match (self.replaying, &self.ends) {
            (Some(replaying), _) => partition == replaying,
            (None, Some(ends)) => ends.contains_key(&partition),
            (None, None) => true,
        };
        self.position.offsets().filter(|(partition, _)| is_read(*partition)).collect()
    }

    /// Advances past a fetched record. Returns `false` if the record must be dropped: it was already read, belongs to
    /// another split, or lies after the end of a bounded read.
    pub(super) fn take(&mut self, partition: i32, offset: i64) -> bool {
        let Some(next) = self.position.partitions.get_mut(&partition) else { return false };
        if offset < *next {
            return false;
        }
        let after = offset.saturating_add(1);
        if let Some(ends) = &mut self.ends {
            let Some(end) = ends.get(&partition).copied() else { return false };
            if after >= end {
                ends.remove(&partition);
            }
            if offset >= end {
                *next = end;
                return false;
            }
        }
        *next = after;
        self.trail.passed(partition, after);
        true
    }

    /// Identifies the last record read, because a partition that lost its tail reuses offsets for other records.
    pub(super) fn anchor(&mut self, partition: i32, anchor: Anchor) {
        self.position.anchors.insert(partition, anchor);
    }

    /// The broker has no records from this offset on. Returns the offset that it must still reach, if it lags.
    pub(super) fn at_end(&mut self, partition: i32, offset: i64) -> Option<i64> {
        let listed_end = self.ends.as_ref().and_then(|ends| ends.get(&partition)).copied();
        let run_end = self.replay.front().filter(|run| run.partition == partition).map(|run| run.end);
        if let Some(ends) = &mut self.ends
            && let Some(end) = listed_end
            && offset >= end
        {
            // Only aborted records and the ends of transactions lie between the last record and this end.
            ends.remove(&partition);
            self.raise(partition, end);
        }
        if run_end.is_some_and(|end| offset >= end) {
            // Compaction has removed the rest of the run.
            self.replay.pop_front();
        }
        listed_end.max(run_end).filter(|end| offset < *end)
    }

    /// Drops the runs that have been replayed. Returns whether that changes the [wanted](Self::wanted) partitions.
    pub(super) fn advance_replay(&mut self) -> bool {
        while let Some(run) = self.replay.front()
            && self.position.offset(run.partition).is_none_or(|next| next >= run.end)
        {
            self.replay.pop_front();
        }
        let next = self.replay.front().map(|run| run.partition);
        std::mem::replace(&mut self.replaying, next) != next
    }

    /// Advances to the consumer's own positions, which are also past transaction markers. A position that stayed before
    /// a marker would seem lost once retention has removed that marker.
    pub(super) fn pass_markers(&mut self, positions: impl IntoIterator<Item = (i32, i64)>) {
        if self.replaying.is_some() {
            return;
        }
        for (partition, consumed_to) in positions {
            let end = match &self.ends {
                Some(ends) => ends.get(&partition).copied(),
                None => Some(i64::MAX),
            };
            if let Some(end) = end {
                self.raise(partition, consumed_to.min(end));
            }
        }
    }

    fn raise(&mut self, partition: i32, to: i64) {
        if let Some(next) = self.position.partitions.get_mut(&partition) {
            *next = to.max(*next);
        }
    }

    /// Adopts a position that may have additional partitions. Returns whether it has any.
    pub(super) fn grow(&mut self, position: KafkaPosition) -> bool {
        let has_grown = position.partitions.len() > self.position.partitions.len();
        self.position = position;
        has_grown
    }

    /// Forgets the order of the records before this position, because the job never seeks back to them. It also drops
    /// the `overridden` offsets that it has reached. Those are other consumers', which an operator has passed over.
    pub(super) fn forget(&mut self, position: &KafkaPosition) {
        self.trail.forget(position);
        self.position.overridden.retain(|partition, next| position.is_before(*partition, *next));
    }

    pub(super) fn note_caught_up(&mut self) {
        self.position.caught_up = CaughtUp::now(); // `tombstones.rs` finds missed deletes by this time.
    }

    pub(super) fn is_over(&self) -> bool {
        self.ends.as_ref().is_some_and(BTreeMap::is_empty)
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::position::{Ends, Origin},
        *,
    };

    fn position(partitions: &[(i32, i64)]) -> KafkaPosition {
        KafkaPosition { partitions: partitions.iter().copied().collect(), ..KafkaPosition::default() }
    }

    fn at(partitions: &[(i32, i64)]) -> Progress {
        let mut progress = Progress::default();
        progress.seek(position(partitions), None);
        progress
    }

    fn next_offsets(progress: &Progress) -> Vec<(i32, i64)> {
        progress.position().offsets().collect()
    }

    #[test]
    fn each_record_of_the_split_is_returned_once() {
        let mut progress = at(&[(0, 5), (2, 0)]);
        assert_eq!([progress.take(0, 4), progress.take(0, 5), progress.take(0, 5)], [false, true, false]);
        assert!(!progress.take(1, 0), "of another split");
        assert!(progress.take(2, 7), "offsets have gaps");
        assert_eq!(next_offsets(&progress), [(0, 6), (2, 8)]);
    }

    #[test]
    fn a_position_passes_the_ends_of_transactions_and_never_goes_back() {
        let mut progress = at(&[(0, 5), (1, 3)]);
        progress.pass_markers([(0, 7), (1, 2), (9, 1)]);
        assert_eq!(next_offsets(&progress), [(0, 7), (1, 3)]);
    }

    #[test]
    fn a_bounded_read_returns_no_later_records() {
        let ends = [(0, Ends { low: 0, high: 3 }), (1, Ends { low: 0, high: 4 }), (2, Ends { low: 0, high: 0 })];
        let info = TopicInfo { origin: Origin::default(), count: Some(3), ends: ends.into(), first: BTreeMap::new() };
        let mut progress = Progress::default();
        progress.seek(position(&[(0, 0), (1, 0), (2, 0)]), Some(&info));
        assert_eq!(progress.wanted(), [(0, 0), (1, 0)]);
        assert!(!progress.take(2, 0), "it was empty");
        assert!(progress.take(0, 2) && !progress.take(0, 3), "its end was at 3");
        assert!(progress.take(1, 1) && !progress.is_over());
        assert_eq!(progress.at_end(1, 3), Some(4), "a follower lags");
        assert_eq!((progress.is_over(), progress.position().offset(1)), (false, Some(2)));
        // The last offset before the partition's end is a transaction marker.
        assert_eq!(progress.at_end(1, 4), None);
        assert!(progress.is_over());
        progress.pass_markers([(0, 9), (1, 9)]);
        assert_eq!(next_offsets(&progress), [(0, 3), (1, 4), (2, 0)]);
    }

    #[test]
    fn records_are_replayed_in_their_original_order() {
        let mut progress = at(&[(0, 0), (1, 0)]);
        for (partition, offset) in [(1, 0), (1, 1), (0, 0), (1, 2)] {
            assert!(progress.take(partition, offset) && !progress.advance_replay());
        }
        progress.seek(position(&[(0, 0), (1, 1)]), None);
        assert_eq!(progress.wanted(), [(1, 1)]);
        assert!(progress.take(1, 1) && progress.advance_replay());
        assert_eq!(progress.wanted(), [(0, 0)]);
        progress.pass_markers([(1, 9)]);
        assert!(progress.take(0, 0) && progress.advance_replay());
        assert_eq!(progress.wanted(), [(1, 2)]);
        assert_eq!((progress.at_end(1, 2), progress.advance_replay()), (Some(3), false), "a follower lags");
        // Compaction has removed the record.
        progress.at_end(1, 3);
        assert!(progress.advance_replay());
        assert_eq!(progress.wanted(), [(0, 1), (1, 2)]);
        assert!(!progress.advance_replay());
    }

    #[test]
    fn acknowledged_records_are_not_replayed() {
        let mut progress = at(&[(0, 0), (1, 0)]);
        assert!(progress.take(1, 0) && progress.take(0, 0) && progress.take(1, 1));
        progress.forget(&position(&[(0, 1), (1, 1)]));
        progress.seek(position(&[(0, 1), (1, 1)]), None);
        assert_eq!(progress.wanted(), [(1, 1)]);
    }

    #[test]
    fn partitions_that_appear_are_read_with_the_others() {
        let mut progress = at(&[(0, 5)]);
        assert!(!progress.grow(position(&[(0, 5)])));
        assert!(progress.grow(position(&[(0, 5), (1, 0)])));
        assert_eq!(progress.wanted(), [(0, 5), (1, 0)]);
    }
}
