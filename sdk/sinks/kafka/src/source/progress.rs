//! How far a topic is read, and what is read next. Decides; the cluster is asked elsewhere.

use std::collections::{BTreeMap, VecDeque};

use super::{
    KafkaPosition,
    anchor::Anchor,
    position::Look,
    trail::{Run, Trail},
};

/// Where the source stands.
#[derive(Debug, Default)]
pub(super) struct Progress {
    position: KafkaPosition,
    trail: Trail,
    /// What is read again, in the order in which it was read before.
    again: VecDeque<Run>,
    /// The only partition that is read for now, since its turn is again.
    alone: Option<i32>,
    /// Where reading ends, of partitions that are not there yet. `None`: it does not end.
    ends: Option<BTreeMap<i32, i64>>,
}

impl Progress {
    pub(super) fn position(&self) -> &KafkaPosition {
        &self.position
    }

    /// Goes to a position; with a look at the topic, reading ends where the topic does.
    pub(super) fn seek(&mut self, position: KafkaPosition, until: Option<&Look>) {
        self.again = self.trail.since(&position);
        self.alone = self.again.front().map(|run| run.partition);
        self.trail = Trail::default();
        self.ends = until.map(|look| {
            let ends = look.ends.iter().map(|(partition, ends)| (*partition, ends.high));
            ends.filter(|(partition, end)| position.offset(*partition).is_some_and(|next| next < *end)).collect()
        });
        self.position = position;
    }

    /// The partitions to read now, and where.
    pub(super) fn wanted(&self) -> Vec<(i32, i64)> {
        let is_read = |partition: i32| match (self.alone, &self.ends) {
            (Some(alone), _) => partition == alone,
            (None, Some(ends)) => ends.contains_key(&partition),
            (None, None) => true,
        };
        self.position.offsets().filter(|(partition, _)| is_read(*partition)).collect()
    }

    /// A record has come. Whether it is told.
    pub(super) fn take(&mut self, partition: i32, offset: i64) -> bool {
        let Some(next) = self.position.partitions.get_mut(&partition) else { return false };
        if offset < *next {
            return false;
        }
        let behind = offset.saturating_add(1);
        if let Some(ends) = &mut self.ends {
            let Some(end) = ends.get(&partition).copied() else { return false };
            if behind >= end {
                ends.remove(&partition);
            }
            if offset >= end {
                *next = end;
                return false;
            }
        }
        *next = behind;
        self.trail.passed(partition, behind);
        true
    }

    /// Records the last record that was taken from a partition.
    pub(super) fn anchor(&mut self, partition: i32, anchor: Anchor) {
        self.position.anchors.insert(partition, anchor);
    }

    /// The broker has no records from this offset on. Returns the offset that it must still reach, if it lags.
    pub(super) fn at_end(&mut self, partition: i32, offset: i64) -> Option<i64> {
        let listed_end = self.ends.as_ref().and_then(|ends| ends.get(&partition)).copied();
        let turn_end = self.again.front().filter(|run| run.partition == partition).map(|run| run.end);
        if let Some((ends, end)) = self.ends.as_mut().zip(listed_end)
            && offset >= end
        {
            // Only aborted records and the ends of transactions lie between the last record and this end.
            ends.remove(&partition);
            self.raise(partition, end);
        }
        if turn_end.is_some_and(|end| offset >= end) {
            // Compaction has removed the rest of its turn.
            self.again.pop_front();
        }
        listed_end.max(turn_end).filter(|end| offset < *end)
    }

    /// Whether other partitions are [wanted](Self::wanted) now than before.
    pub(super) fn turns(&mut self) -> bool {
        while let Some(run) = self.again.front()
            && self.position.offset(run.partition).is_none_or(|next| next >= run.end)
        {
            self.again.pop_front();
        }
        let next = self.again.front().map(|run| run.partition);
        std::mem::replace(&mut self.alone, next) != next
    }

    /// The consumer stands here: behind records, and behind the ends of transactions, which are no records. A position that stayed before
    /// those would seem lost once retention has removed them.
    pub(super) fn pass(&mut self, positions: impl IntoIterator<Item = (i32, i64)>) {
        if self.alone.is_some() {
            return;
        }
        for (partition, stands) in positions {
            let end = match &self.ends {
                Some(ends) => ends.get(&partition).copied(),
                None => Some(i64::MAX),
            };
            if let Some(end) = end {
                self.raise(partition, stands.min(end));
            }
        }
    }

    fn raise(&mut self, partition: i32, to: i64) {
        if let Some(next) = self.position.partitions.get_mut(&partition) {
            *next = to.max(*next);
        }
    }

    /// Takes in partitions that have appeared. Whether there are any.
    pub(super) fn grow(&mut self, position: KafkaPosition) -> bool {
        let has_grown = position.partitions.len() > self.position.partitions.len();
        self.position = position;
        has_grown
    }

    /// The job never goes back behind this position.
    pub(super) fn forget(&mut self, position: &KafkaPosition) {
        self.trail.forget(position);
    }

    /// Whether everything was read that was to be.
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

    fn stands(progress: &Progress) -> Vec<(i32, i64)> {
        progress.position().offsets().collect()
    }

    #[test]
    fn each_record_is_told_once_and_only_those_of_the_split() {
        let mut progress = at(&[(0, 5), (2, 0)]);
        assert_eq!([progress.take(0, 4), progress.take(0, 5), progress.take(0, 5)], [false, true, false]);
        assert!(!progress.take(1, 0), "of another split");
        assert!(progress.take(2, 7), "offsets have gaps");
        assert_eq!(stands(&progress), [(0, 6), (2, 8)]);
    }

    #[test]
    fn a_position_passes_the_ends_of_transactions_and_never_goes_back() {
        let mut progress = at(&[(0, 5), (1, 3)]);
        progress.pass([(0, 7), (1, 2), (9, 1)]);
        assert_eq!(stands(&progress), [(0, 7), (1, 3)]);
    }

    #[test]
    fn reading_until_the_end_tells_nothing_that_came_later() {
        let ends = [(0, Ends { low: 0, high: 3 }), (1, Ends { low: 0, high: 4 }), (2, Ends { low: 0, high: 0 })];
        let look = Look { origin: Origin::default(), count: Some(3), ends: ends.into(), first: BTreeMap::new() };
        let mut progress = Progress::default();
        progress.seek(position(&[(0, 0), (1, 0), (2, 0)]), Some(&look));
        assert_eq!(progress.wanted(), [(0, 0), (1, 0)]);
        assert!(!progress.take(2, 0), "it was empty");
        assert!(progress.take(0, 2) && !progress.take(0, 3), "its end was at 3");
        assert!(progress.take(1, 1) && !progress.is_over());
        assert_eq!(progress.at_end(1, 3), Some(4), "a follower lags");
        assert_eq!((progress.is_over(), progress.position().offset(1)), (false, Some(2)));
        // What stands before its end is the end of a transaction.
        assert_eq!(progress.at_end(1, 4), None);
        assert!(progress.is_over());
        progress.pass([(0, 9), (1, 9)]);
        assert_eq!(stands(&progress), [(0, 3), (1, 4), (2, 0)]);
    }

    #[test]
    fn what_is_read_again_comes_in_the_same_order() {
        let mut progress = at(&[(0, 0), (1, 0)]);
        for (partition, offset) in [(1, 0), (1, 1), (0, 0), (1, 2)] {
            assert!(progress.take(partition, offset) && !progress.turns());
        }
        progress.seek(position(&[(0, 0), (1, 1)]), None);
        assert_eq!(progress.wanted(), [(1, 1)]);
        assert!(progress.take(1, 1) && progress.turns());
        assert_eq!(progress.wanted(), [(0, 0)]);
        progress.pass([(1, 9)]);
        assert!(progress.take(0, 0) && progress.turns());
        assert_eq!(progress.wanted(), [(1, 2)]);
        assert_eq!((progress.at_end(1, 2), progress.turns()), (Some(3), false), "a follower lags");
        // The record is not there any more.
        progress.at_end(1, 3);
        assert!(progress.turns());
        assert_eq!(progress.wanted(), [(0, 1), (1, 2)]);
        assert!(!progress.turns());
    }

    #[test]
    fn what_was_acknowledged_is_not_read_again() {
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
