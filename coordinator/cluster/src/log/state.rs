//! The owner's in-memory state of a partition's log. Every append and every compaction starts and ends here.
//!
//! Compaction copies the latest value of each record from the log to the partition's *map* in etcd. The owner keeps the
//! uncompacted batches in memory, so compaction never has to read the log.
//!
//! Nothing here does I/O. To start an append or a compaction, a method returns a state machine whose etcd transactions
//! the caller must send. The `FencingToken` makes those writes fail once the partition has another owner.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::{AppendBatch, Appended};
use crate::{
    compaction::{CompactLog, CompactionThresholds, FinishedCompaction, MapKeys},
    ownership::FencingToken,
    schema::{Batch, CompactionState, EntryError, Seq},
};

/// The state of a partition's log: its next position, and the batches that await compaction.
#[derive(Debug, Clone)]
pub struct Log {
    next_seq: Seq,
    /// The progress of compaction as stored in etcd. The next compaction is conditional on this value.
    compaction_state: CompactionState,
    /// The complete, durable batches that are not yet compacted, oldest first.
    batches: VecDeque<LoggedBatch>,
    uncompacted_bytes: usize,
    /// The keys that exist in the map, so that compaction deletes only those.
    map_keys: MapKeys,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct LoggedBatch {
    pub(crate) first_seq: Seq,
    pub(crate) batch: Batch,
}

impl Log {
    pub(crate) fn new(
        next_seq: Seq,
        compaction_state: CompactionState,
        batches: VecDeque<LoggedBatch>,
        map_keys: MapKeys,
    ) -> Self {
        let uncompacted_bytes = batches.iter().map(|logged| logged.batch.bytes()).sum();
        Self { next_seq, compaction_state, batches, uncompacted_bytes, map_keys }
    }

    /// Returns the position of the next entry.
    pub const fn next(&self) -> Seq {
        self.next_seq
    }

    /// Returns the total size of the keys and values that are not yet compacted.
    pub const fn uncompacted_bytes(&self) -> usize {
        self.uncompacted_bytes
    }

    fn uncompacted_entries(&self) -> u64 {
        self.batches.front().map_or(0, |oldest| self.next_seq.0.saturating_sub(oldest.first_seq.0))
    }

    /// Returns whether the log has reached either threshold.
    pub fn needs_compaction(&self, thresholds: &CompactionThresholds) -> bool {
        self.uncompacted_bytes >= thresholds.bytes || self.uncompacted_entries() >= thresholds.entries
    }

    /// Returns whether the log is so far above a threshold that appends must wait until a compaction finishes.
    pub fn must_wait_for_compaction(&self, thresholds: &CompactionThresholds) -> bool {
        let max_bytes = thresholds.bytes.saturating_mul(CompactionThresholds::BACKPRESSURE_FACTOR);
        let max_entries = thresholds.entries.saturating_mul(CompactionThresholds::BACKPRESSURE_FACTOR as u64);
        self.uncompacted_bytes >= max_bytes || self.uncompacted_entries() >= max_entries
    }

    /// Returns the state machine that appends `batch`.
    ///
    /// Only one append may run at a time. The caller must call [`Log::finish_append`] before it starts the next.
    ///
    /// # Errors
    /// A single record is too large for a log entry.
    pub fn append(&self, token: FencingToken, batch: Batch, max_entry_bytes: usize) -> Result<AppendBatch, EntryError> {
        AppendBatch::new(token, self.next_seq, batch, max_entry_bytes)
    }

    /// Records a successful append.
    pub fn finish_append(&mut self, appended: Appended) {
        self.next_seq = appended.next_seq;
        self.uncompacted_bytes += appended.logged.batch.bytes();
        self.batches.push_back(appended.logged);
    }

    /// Returns the state machine that compacts the batches appended so far, or `None` if all of them are compacted.
    ///
    /// Appends may continue while it runs, but only one compaction may run at a time. The caller must pass its result
    /// to [`Log::finish_compaction`].
    pub fn start_compaction(&self, token: FencingToken) -> Option<CompactLog> {
        let newest = self.batches.back()?;
        // The batches are in order, so a later change to a key replaces an earlier one. `None` is a deletion.
        let mut latest_values: BTreeMap<&Bytes, Option<&Bytes>> = BTreeMap::new();
        for change in self.batches.iter().flat_map(|logged| &logged.batch.changes) {
            latest_values.insert(&change.key, change.value.as_ref());
        }
        // A deleted record that never reached the map needs no write.
        let changes = latest_values
            .into_iter()
            .filter(|(key, value)| value.is_some() || self.map_keys.may_contain(key))
            .map(|(key, value)| (key.clone(), value.cloned()));
        Some(CompactLog::new(
            token,
            self.map_keys.layout(),
            self.compaction_state,
            changes,
            newest.first_seq,
            newest.batch.number,
        ))
    }

    /// Records a successful compaction, and drops the batches that it covered.
    pub fn finish_compaction(&mut self, finished: FinishedCompaction) {
        self.compaction_state = finished.state;
        // Batches that were appended during the compaction have higher numbers, and stay. The changes of the others are
        // now in the map, so update the set of its keys.
        let compacted_count = self.batches.partition_point(|logged| logged.batch.number <= finished.last_batch);
        for logged in self.batches.drain(..compacted_count) {
            for change in &logged.batch.changes {
                self.map_keys.apply(change);
            }
        }
        self.uncompacted_bytes = self.batches.iter().map(|logged| logged.batch.bytes()).sum();
    }
}
