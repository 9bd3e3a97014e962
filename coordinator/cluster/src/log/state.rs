//! What the owner of a partition knows of its log: where it goes on, and what of it is not yet in the map.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::{AppendBatch, Appended};
use crate::{
    compaction::{CompactLog, CompactionThresholds, FinishedCompaction, MapKeys},
    ownership::FencingToken,
    schema::{Batch, CompactionState, EntryError, Seq},
};

/// See the module.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Log {
    next_seq: Seq,
    compaction_state: CompactionState,
    /// Complete, acknowledged, and not yet folded; oldest first.
    batches: VecDeque<LoggedBatch>,
    uncompacted_bytes: usize,
    map_keys: MapKeys,
}

/// A batch and where it lies.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct LoggedBatch {
    pub(crate) first_seq: Seq,
    pub(crate) batch: Batch,
}

impl Log {
    pub(crate) fn new(next: Seq, folds: CompactionState, batches: VecDeque<LoggedBatch>, mapped: MapKeys) -> Self {
        let bytes = batches.iter().map(|kept| kept.batch.bytes()).sum();
        Self { next_seq: next, compaction_state: folds, batches, uncompacted_bytes: bytes, map_keys: mapped }
    }

    /// Where the next entry belongs.
    pub const fn next(&self) -> Seq {
        self.next_seq
    }

    /// Bytes of keys and values that are not yet folded.
    pub const fn uncompacted_bytes(&self) -> usize {
        self.uncompacted_bytes
    }

    fn uncompacted_entries(&self) -> u64 {
        self.batches.front().map_or(0, |oldest| self.next_seq.0.saturating_sub(oldest.first_seq.0))
    }

    /// Whether it is time to fold.
    pub fn needs_compaction(&self, limits: &CompactionThresholds) -> bool {
        self.uncompacted_bytes >= limits.bytes || self.uncompacted_entries() >= limits.entries
    }

    /// Whether nothing may be appended before a fold is done.
    pub fn must_wait_for_compaction(&self, limits: &CompactionThresholds) -> bool {
        self.uncompacted_bytes >= limits.bytes.saturating_mul(CompactionThresholds::BACKPRESSURE_FACTOR)
            || self.uncompacted_entries()
                >= limits.entries.saturating_mul(CompactionThresholds::BACKPRESSURE_FACTOR as u64)
    }

    /// Writes a batch. One is written at a time; the caller must say [`Log::finish_append`] before the next one.
    ///
    /// # Errors
    /// A record by itself is too large for an entry.
    pub fn append(&self, hold: FencingToken, batch: Batch, max_entry_bytes: usize) -> Result<AppendBatch, EntryError> {
        AppendBatch::new(hold, self.next_seq, batch, max_entry_bytes)
    }

    /// A batch is written.
    pub fn finish_append(&mut self, appended: Appended) {
        self.next_seq = appended.next_seq;
        self.uncompacted_bytes += appended.logged.batch.bytes();
        self.batches.push_back(appended.logged);
    }

    /// Folds what is written by now: appends go on meanwhile. One fold runs at a time; the caller must say [`Log::finish_compaction`]
    /// when it is done. Nothing if all is folded.
    pub fn start_compaction(&self, hold: FencingToken) -> Option<CompactLog> {
        let newest = self.batches.back()?;
        let mut changes: BTreeMap<&Bytes, Option<&Bytes>> = BTreeMap::new();
        for change in self.batches.iter().flat_map(|kept| &kept.batch.changes) {
            changes.insert(&change.key, change.value.as_ref());
        }
        let changes = changes.into_iter().filter(|(key, value)| value.is_some() || self.map_keys.may_contain(key));
        let changes = changes.map(|(key, value)| (key.clone(), value.cloned()));
        Some(CompactLog::new(
            hold,
            self.map_keys.layout(),
            self.compaction_state,
            changes,
            newest.first_seq,
            newest.batch.number,
        ))
    }

    /// A fold is done.
    pub fn finish_compaction(&mut self, folded: FinishedCompaction) {
        self.compaction_state = folded.state;
        let rest = self.batches.partition_point(|kept| kept.batch.number <= folded.last_batch);
        for kept in self.batches.drain(..rest) {
            kept.batch.changes.iter().for_each(|change| self.map_keys.apply(change));
        }
        self.uncompacted_bytes = self.batches.iter().map(|kept| kept.batch.bytes()).sum();
    }
}
