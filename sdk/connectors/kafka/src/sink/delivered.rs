//! The offsets at which the brokers have stored the rows of a Kafka transaction, from their delivery reports.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

/// A topic and a partition number.
pub(super) type Partition = (String, i32);
/// For each partition, the offsets from a transaction's first row to its last.
pub(super) type Spans = BTreeMap<Partition, Range<i64>>;

/// Consecutive reports for one partition, which come batch by batch. Other producers' records may lie in between.
#[derive(Debug)]
struct Run {
    topic: String,
    partition: i32,
    offsets: Range<i64>,
}

#[derive(Debug, Default)]
pub(super) struct Offsets {
    runs: Vec<Run>,
    /// The partitions that have rows at unknown offsets.
    unplaced: BTreeSet<Partition>,
}

impl Offsets {
    /// Records one row. A broker stores a retried batch only once, and librdkafka may then report a negative offset.
    pub(super) fn add(&mut self, topic: &str, partition: i32, offset: i64) {
        match self.runs.last_mut() {
            _ if offset < 0 => _ = self.unplaced.insert((topic.to_owned(), partition)),
            Some(run) if run.partition == partition && run.offsets.end <= offset && run.topic == topic => {
                run.offsets.end = offset + 1;
            }
            _ => self.runs.push(Run { topic: topic.to_owned(), partition, offsets: offset..offset + 1 }),
        }
    }

    /// The topic, partition and first offset of each run.
    pub(super) fn starts(&self) -> impl Iterator<Item = (&str, i32, i64)> {
        self.runs.iter().map(|run| (run.topic.as_str(), run.partition, run.offsets.start))
    }

    /// The span of each partition that has a row. Callers only compare its two bounds, because it need not be a valid
    /// range: it can run backward if the partition was truncated during the transaction.
    ///
    /// A partition without any known offset gets `i64::MAX..i64::MAX`. The last stable offset never reaches that, so
    /// `Leftovers::check` does not take these rows for the oldest open ones.
    pub(super) fn spans(&self) -> Spans {
        let mut spans = Spans::new();
        for Run { topic, partition, offsets } in &self.runs {
            spans.entry((topic.clone(), *partition)).or_insert_with(|| offsets.clone()).end = offsets.end;
        }
        for partition in &self.unplaced {
            spans.entry(partition.clone()).or_insert(i64::MAX..i64::MAX);
        }
        spans
    }

    /// By topic, the partition and the offsets of each run, in the order of their delivery.
    pub(super) fn by_topic(self) -> BTreeMap<String, Vec<(i32, Range<i64>)>> {
        let mut topics = BTreeMap::<_, Vec<_>>::new();
        for Run { topic, partition, offsets } in self.runs {
            topics.entry(topic).or_default().push((partition, offsets));
        }
        topics
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_cover_every_partition_that_has_a_row() {
        let mut offsets = Offsets::default();
        for (partition, offset) in [(0, 5), (1, -1001), (2, 0), (0, 9)] {
            offsets.add("t", partition, offset);
        }
        assert_eq!(Vec::from_iter(offsets.spans().into_values()), [5..10, i64::MAX..i64::MAX, 0..1]);
    }

    #[test]
    fn a_run_ends_with_its_partition_or_when_offsets_go_back() {
        let mut offsets = Offsets::default();
        for (topic, partition, offset) in
            [("t", 0, 5), ("t", 0, 9), ("t", 0, -1001), ("u", 0, 10), ("t", 1, 3), ("t", 1, 0)]
        {
            offsets.add(topic, partition, offset);
        }
        let topics = offsets.by_topic();
        assert_eq!(topics["t"], [(0, 5..10), (1, 3..4), (1, 0..1)]);
        assert_eq!(topics["u"], [(0, 10..11)]);
    }
}
