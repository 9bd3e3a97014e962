//! A snapshot of the write-ahead log at its last synced batch, which a backup reads while new batches are appended.
//!
//! The log is append-only, so a snapshot needs only an open file and a length for each segment. The open file keeps a
//! segment readable even if compaction deletes it.
//!
//! A backup reads the log twice, so that it needs little memory however large the records are:
//!
//! 1. Number the changes, and find the last put of each key. Keep only the key's hash and that put's number.
//! 2. Return the keys and values of those puts.

use std::{collections::HashMap, fs::File, os::unix::fs::FileExt};

use super::{
    Log,
    chain::Chain,
    format,
    identity::Identity,
    replay::{self, Position},
    segment,
};
use crate::store::{Snapshot, StoreError, Throttle, Visit};

/// The size of one read. After each, the caller's `throttle` callback may sleep, to limit the backup's speed.
const READ_BYTES: usize = 1 << 20;

/// A callback that receives a key and its new value, or `None` for a deletion.
type VisitChange<'a> = dyn FnMut(&[u8], Option<&[u8]>) -> Result<(), StoreError> + 'a;

#[derive(Debug)]
pub(super) struct LogSnapshot {
    identity: Identity,
    last_batch: u64,
    segments: Vec<SnapshotSegment>,
}

#[derive(Debug)]
struct SnapshotSegment {
    name: String,
    first_batch: u64,
    /// The length of the part that belongs to the snapshot.
    used_bytes: u64,
    file: File,
}

impl Log {
    /// Takes a snapshot. Fails between a write and its sync, because a crash could still lose that batch.
    pub(super) fn snapshot(&self) -> Result<LogSnapshot, StoreError> {
        if !self.is_synced {
            return Err(StoreError::rejected("a backup", "the last batch is not synced yet"));
        }
        let mut segments = Vec::new();
        for closed in &self.closed {
            // Skip obsolete segments, some of which may already be deleted.
            if closed.first_batch >= self.oldest_needed_batch {
                segments.push(self.open_for_snapshot(closed.first_batch, closed.used_bytes)?);
            }
        }
        segments.push(self.open_for_snapshot(self.current.first_batch, self.current.write_offset)?);
        Ok(LogSnapshot { identity: self.identity, last_batch: self.last_batch, segments })
    }

    fn open_for_snapshot(&self, first_batch: u64, used_bytes: u64) -> Result<SnapshotSegment, StoreError> {
        let name = segment::file_name(first_batch);
        let opened = self.dir.open_to_read(&name);
        let file = opened.map_err(|error| StoreError::rejected("a backup", format!("{name}: {error}")))?;
        Ok(SnapshotSegment { name, first_batch, used_bytes, file })
    }
}

impl SnapshotSegment {
    fn read(&self, throttle: &mut Throttle<'_>) -> Result<Vec<u8>, StoreError> {
        let mut bytes = vec![0; usize::try_from(self.used_bytes).unwrap_or(usize::MAX)];
        let mut offset = 0;
        for chunk in bytes.chunks_mut(READ_BYTES) {
            self.file
                .read_exact_at(chunk, offset)
                .map_err(|error| StoreError::rejected("a backup", format!("{}: {error}", self.name)))?;
            offset += chunk.len() as u64;
            throttle(chunk.len())?;
        }
        Ok(bytes)
    }
}

impl LogSnapshot {
    /// Visits every change in log order. Verifies the hashes, in case the files were corrupted after they were written.
    fn replay(&self, throttle: &mut Throttle<'_>, visit_change: &mut VisitChange<'_>) -> Result<(), StoreError> {
        let Identity { key: hash_key, cluster_id } = &self.identity;
        let mut position = Position::default();
        for segment in &self.segments {
            let damaged = |offset, problem| StoreError::damaged(format!("{} at byte {offset}", segment.name), problem);
            let bytes = segment.read(throttle)?;
            // Compaction may have deleted the start of the log. So for the first segment, take the batch number from
            // its name, and the running hash (`chain`) of the earlier batches from its header.
            let is_position_unset = position == Position::default();
            if is_position_unset {
                let header = format::decode_header(hash_key, *cluster_id, &bytes);
                let header = header.map_err(|problem| damaged(0, problem.to_string()))?;
                position = Position {
                    last_batch: segment.first_batch.saturating_sub(1),
                    chain: header.chain,
                    oldest_needed_batch: 0,
                };
            }
            // The replay cannot be interrupted, so keep the visitor's first error and skip the remaining changes.
            let mut visited = Ok(());
            let replayed = replay::replay(hash_key, &bytes, &mut position, |key, value| {
                if visited.is_ok() {
                    visited = visit_change(key, value);
                }
            });
            replayed.map_err(|problem| damaged(problem.offset, problem.description))?;
            visited?;
        }
        // Every batch of a snapshot was synced, so an unreadable last batch is corruption too.
        if position.last_batch == self.last_batch {
            return Ok(());
        }
        let problem = format!("batch {} is the last that can be read, not {}", position.last_batch, self.last_batch);
        Err(StoreError::damaged("the log", problem))
    }
}

impl Snapshot for LogSnapshot {
    fn batch(&self) -> u64 {
        self.last_batch
    }

    fn visit(&mut self, throttle: &mut Throttle<'_>, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        // First pass: map the hash of each live key to the sequence number of its last put. The log's own keyed hash
        // function is reused for this: `identity.key` is its secret, and `Chain` is its 16-byte result.
        let mut last_puts: HashMap<Chain, u64> = HashMap::new();
        let mut sequence = 0;
        self.replay(throttle, &mut |key, value| {
            sequence += 1;
            let key_hash = self.identity.key.hash([key]);
            match value {
                Some(_) => last_puts.insert(key_hash, sequence),
                None => last_puts.remove(&key_hash),
            };
            Ok(())
        })?;

        // Second pass: visit those puts.
        let mut sequence = 0;
        self.replay(throttle, &mut |key, value| {
            sequence += 1;
            let Some(value) = value else { return Ok(()) };
            let is_last_put = last_puts.get(&self.identity.key.hash([key])) == Some(&sequence);
            if is_last_put { visit(key, value) } else { Ok(()) }
        })
    }
}
