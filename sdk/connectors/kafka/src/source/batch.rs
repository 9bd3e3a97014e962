//! Collects the records that one `read` of the source returns, and decides when that read ends.

use std::collections::BTreeMap;

use super::{KafkaMessage, anchor::Anchor};

/// A read ends when its records reach this size, however many records were requested.
const READ_BYTES: usize = 4 * 1024 * 1024;
/// A read ends after this many polls without a record. One is not enough, because a poll that handles an event of
/// librdkafka returns no record either.
const MAX_EMPTY_POLLS: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct Batch {
    pub(super) records: Vec<KafkaMessage>,
    pub(super) bytes: usize,
    /// The number of polls that returned nothing, or an error.
    pub(super) empty_polls: u32,
    /// The index and leader epoch of each partition's last record.
    last: BTreeMap<i32, (usize, i32)>,
}

impl Batch {
    /// Returns whether this is the batch's first record of its partition.
    pub(super) fn push(&mut self, record: KafkaMessage, leader_epoch: i32) -> bool {
        let is_first = self.last.insert(record.partition, (self.records.len(), leader_epoch)).is_none();
        self.bytes += record.bytes();
        self.records.push(record);
        is_first
    }

    pub(super) fn anchors(&self) -> impl Iterator<Item = (i32, Anchor)> {
        self.last
            .iter()
            .filter_map(|(partition, (index, epoch))| Some((*partition, Anchor::of(self.records.get(*index)?, *epoch))))
    }

    pub(super) fn is_over(&self, max_records: usize) -> bool {
        self.records.len() >= max_records
            || self.bytes + size_of_val(&*self.records) >= READ_BYTES
            || self.empty_polls >= MAX_EMPTY_POLLS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_ends_at_its_record_limit_its_byte_limit_or_after_empty_polls() {
        let of = |bytes: usize| KafkaMessage {
            topic: "t".into(),
            partition: 0,
            offset: 0,
            timestamp_ms: None,
            key: None,
            value: Some(vec![0; bytes].into()),
            headers: Vec::new(),
            lacks_headers: false,
        };
        let mut batch = Batch::default();
        batch.push(of(READ_BYTES / 2), 0);
        assert_eq!((batch.is_over(1), batch.is_over(2)), (true, false));
        batch.push(of(READ_BYTES / 2), 0);
        assert!(batch.is_over(1000));
        let is_over_after = |empty_polls| Batch { empty_polls, ..Batch::default() }.is_over(1);
        assert_eq!((is_over_after(MAX_EMPTY_POLLS - 1), is_over_after(MAX_EMPTY_POLLS)), (false, true));
    }
}
