//! The embedded store: an append-only log in a local directory, split into segment files. Each entry of the log is a
//! numbered *batch*, a set of puts and deletions that is written atomically.
//!
//! # Files
//!
//! The data directory has mode 0700 and its files 0600. The process works through an open directory descriptor, so it
//! never modifies a copy that replaces the directory.
//!
//! | File | Purpose |
//! |---|---|
//! | `STORE` | Format, the store's UUID (`cluster_id`) and a 16-byte secret key. Written once |
//! | `LOCK` | Locked while a process uses the directory |
//! | `MARK` | Last synced batch. Written at most every `mark_interval_ms` and not synced, so it can only lag |
//! | `log/<first batch>.seg` | Segments |
//! | `log/next`, `log/copy`, `STORE.unfinished` | Temporary files |
//! | `MOVED`, `IMPORTING`, `unfinished-migration/` | Prevent serving after or during a migration |
//! | `lost+found/`, the archive of `ratifyd-migrate` | Ignored |
//!
//! # Segments and batches
//!
//! Segments start at 1 MiB and double up to `log_segment_bytes`. An oversized batch gets its own segment. A background
//! thread zero-fills and syncs the next segment in advance, so writing a batch changes no metadata and opens no file. A
//! full segment is closed with an *end record*, but only after its successor is durable. An end record without a
//! successor therefore reveals a missing segment.
//!
//! A batch is aligned to 512 bytes, and costs one write and one `fdatasync`. It carries a 128-bit SipHash-2-4 under the
//! store's key, chained to the previous batch. A payload, or a batch from another store or position, therefore cannot
//! pass as valid.
//!
//! The store's caller compacts the log by copying live records into new batches. The store then deletes the older
//! segments.
//!
//! # Recovery
//!
//! Recovery changes nothing until it has read everything:
//!
//! 1. It rejects a non-empty directory without a store, a missing file or segment, and an unknown file in `log/`.
//! 2. It replays the segments in order. An unreadable batch is a *torn tail*, left by a write that a crash interrupted,
//!    only if it is in the last segment and no valid batch follows. Anything else is corruption.
//! 3. It rejects a log that ends before the batch in `MARK`. An unreadable `MARK` causes only a warning.
//! 4. It copies the valid part of the last segment to a new, synced file, so that no served state exists only in the
//!    page cache.
//!
//! # A full disk
//!
//! A full disk or descriptor table is detected when the next segment is allocated. New clients and transactions then
//! get 429 `OVERLOADED`, while commits and aborts use the rest of the current segment. Allocation is retried every
//! second. If the segment fills first, the process exits with code 3.

// This file appends, syncs and rolls segments. The other files:
//
//   Recovery   load.rs, replay.rs, replay_map.rs
//   Segments   segment.rs, preallocator.rs, format.rs, chain.rs
//   Directory  directory.rs, locked_dir.rs, files.rs, identity.rs (`STORE`), mark.rs (`MARK`)
//   Tools      snapshot.rs and offline.rs for backups; migration.rs and legacy.rs for migrations

pub(crate) mod chain;
pub(crate) mod format;
pub(crate) mod legacy;

mod directory;
mod files;
mod identity;
mod load;
mod locked_dir;
mod mark;
mod migration;
mod offline;
mod preallocator;
mod replay;
mod replay_map;
mod segment;
mod snapshot;

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use uuid::Uuid;

use self::{
    chain::{Chain, Key},
    directory::{FIRST_SEGMENT_BYTES, LOG, MARK, NEXT},
    files::file_error,
    format::{BatchPosition, HEADER_BLOCK, SECTOR, SegmentHeader},
    identity::Identity,
    locked_dir::{Dir, LockedDir},
    mark::MarkWriter,
    preallocator::Preallocator,
    segment::Segment,
};
pub(crate) use self::{
    directory::list_data_dir,
    migration::{MigrationNotice, TargetState},
};
use super::{Batch, BatchLimits, Claim, Snapshot, Store, StoreError, StoreStatus, Visit};

/// The format stores the number of changes in 32 bits. The byte limit is the largest configurable request body.
const BATCH_LIMITS: BatchLimits = BatchLimits { changes: u32::MAX as usize, bytes: 1 << 30 };

/// Where and how the embedded store keeps its data.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct EmbeddedOptions {
    /// The data directory. It is created if necessary.
    pub data_dir: PathBuf,
    /// Minimum time between writes of the `MARK` file.
    pub mark_interval: Duration,
    /// The maximum size of a segment, in bytes.
    pub segment_bytes: u64,
    /// The ID to use if the store is created. With `None`, it gets a random one.
    pub(crate) cluster_id: Option<Uuid>,
}

impl EmbeddedOptions {
    /// Returns the default options for a data directory.
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        let mark_interval = Duration::from_millis(100);
        Self { data_dir: data_dir.into(), mark_interval, segment_bytes: 64 * 1024 * 1024, cluster_id: None }
    }
}

/// A store in a directory of the local file system.
pub struct EmbeddedStore {
    options: EmbeddedOptions,
    status: Arc<StoreStatus>,
    /// `None` until the store is loaded.
    log: Option<Log>,
    // Declared last, so that the lock is released only after the log has closed its files.
    locked_dir: LockedDir,
}

struct Log {
    /// The segment directory. It stays open, so that rolling a segment needs no new file descriptor.
    dir: Arc<Dir>,
    identity: Identity,
    max_segment_bytes: u64,
    current: Segment,
    /// The segments before the current one, oldest first.
    closed: Vec<ClosedSegment>,
    preallocator: Preallocator,
    mark_writer: MarkWriter,
    /// The last batch that was written. It may not be synced yet.
    last_batch: u64,
    /// The chained hash of all batches up to `last_batch`.
    chain: Chain,
    /// The first batch of the oldest segment that recovery needs. Compaction has made earlier segments obsolete.
    oldest_needed_batch: u64,
    /// The last batch that this process has synced, if any.
    last_synced: Option<u64>,
    /// Whether `last_batch` is durable.
    is_synced: bool,
    buffer: Vec<u8>,
}

/// A segment that receives no more batches.
#[derive(Debug, Clone)]
struct ClosedSegment {
    first_batch: u64,
    /// The size of the segment without its unused, zero-filled part.
    used_bytes: u64,
}

impl std::fmt::Debug for EmbeddedStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EmbeddedStore").field("options", &self.options).finish_non_exhaustive()
    }
}

impl EmbeddedStore {
    /// Locks the directory without reading the store.
    ///
    /// # Errors
    /// [`StoreError::Locked`] if it is in use, [`StoreError::Foreign`] if it holds unrelated files,
    /// [`StoreError::Moved`] if its store was migrated elsewhere, is being imported or has a legacy format, or an
    /// I/O error.
    pub fn open(options: EmbeddedOptions) -> Result<Self, StoreError> {
        let store = Self::lock(options)?;
        migration::reject_moved_or_importing(&store.options.data_dir)?;
        Ok(store)
    }

    /// Locks the directory, even if it has a `MOVED` or `IMPORTING` notice.
    fn lock(options: EmbeddedOptions) -> Result<Self, StoreError> {
        let dir = &options.data_dir;
        legacy::ensure_migrated(dir)?;
        directory::reject_foreign_files(dir)?;
        files::create_dir(dir).map_err(file_error("create the data directory", dir))?;
        let locked_dir = LockedDir::acquire(dir)?;
        Ok(Self { options, status: Arc::default(), log: None, locked_dir })
    }

    fn loaded_log(&mut self, action: &'static str) -> Result<&mut Log, StoreError> {
        self.log.as_mut().ok_or_else(|| StoreError::rejected(action, "the store was not loaded"))
    }
}

impl Log {
    fn key(&self) -> &Key {
        &self.identity.key
    }

    /// Returns the first batch of the segment that contains `batch`.
    fn segment_of(&self, batch: u64) -> u64 {
        let first_batches = self.closed.iter().map(|segment| segment.first_batch).chain([self.current.first_batch]);
        first_batches.take_while(|first| *first <= batch).last().unwrap_or(self.oldest_needed_batch)
    }

    /// Writes a batch without syncing it. Rolls to a new segment first if the batch does not fit.
    fn append(&mut self, batch: &Batch) -> Result<(), StoreError> {
        if self.last_batch.checked_add(1) != Some(batch.number) {
            let problem = format!("batch {} does not follow batch {}", batch.number, self.last_batch);
            return Err(StoreError::rejected("write", problem));
        }
        let batch_bytes = format::encoded_bytes(batch);
        // One sector stays free for the segment's end record.
        if self.current.free_bytes() < (batch_bytes + SECTOR) as u64 {
            self.roll_segment(batch.number, batch_bytes)?;
        }
        // This batch completes a compaction: the batches from `since` on contain every live record.
        if let Some(since) = batch.rewritten_since {
            self.oldest_needed_batch = self.segment_of(since);
        }
        let position = BatchPosition { number: batch.number, oldest: self.oldest_needed_batch, before: self.chain };
        let mut buffer = std::mem::take(&mut self.buffer);
        self.chain = format::encode_batch(self.key(), &position, &batch.changes, &mut buffer);
        self.current.append(&buffer).map_err(|error| StoreError::indeterminate("write", error))?;
        self.buffer = buffer;
        self.last_batch = batch.number;
        self.is_synced = false;
        Ok(())
    }

    /// Starts a new segment with space for a first batch of `batch_bytes`, and closes the current one.
    fn roll_segment(&mut self, first_batch: u64, batch_bytes: usize) -> Result<(), StoreError> {
        // 1. Take the preallocated file. Replace it with a larger one if the batch does not fit.
        let min_bytes = segment::min_bytes_for(batch_bytes);
        let next_path = self.dir.path_of(NEXT);
        let mut next = self.preallocator.take().map_err(file_error("allocate", &next_path))?;
        if next.bytes < min_bytes {
            // `|| false` means that the allocation is never cancelled.
            let larger = self.dir.create(NEXT).and_then(|file| segment::allocate(file, min_bytes, || false));
            next.file = larger.map_err(file_error("allocate", &next_path))?;
            next.bytes = min_bytes;
        }

        // 2. Make its header durable, and then its name.
        let name = segment::file_name(first_batch);
        let cluster_id = self.identity.cluster_id;
        let header = SegmentHeader { cluster_id, first: first_batch, bytes: next.bytes, chain: self.chain };
        let header_block = format::encode_header(self.key(), &header);
        let mut new_segment = Segment { first_batch, bytes: next.bytes, write_offset: 0, file: next.file };
        let indeterminate = |error: io::Error| StoreError::indeterminate("beginning a segment", error);
        new_segment.append(&header_block).map_err(indeterminate)?;
        new_segment.file.sync_data().map_err(indeterminate)?;
        self.dir.rename(NEXT, &name).map_err(indeterminate)?;
        self.dir.sync().map_err(indeterminate)?;

        // 3. Close the old segment. This comes last, because recovery takes an end record without a successor to mean
        //    that a segment is missing.
        let position = BatchPosition { number: first_batch, oldest: self.oldest_needed_batch, before: self.chain };
        let mut end_record = Vec::new();
        format::encode_end(self.key(), &position, &mut end_record);
        self.current.append(&end_record).map_err(indeterminate)?;
        self.current.file.sync_data().map_err(indeterminate)?;

        let old_segment = std::mem::replace(&mut self.current, new_segment);
        self.closed.push(ClosedSegment { first_batch: old_segment.first_batch, used_bytes: old_segment.write_offset });
        self.preallocator.request(next_segment_bytes(self.current.bytes, self.max_segment_bytes));
        Ok(())
    }

    fn sync(&mut self) -> Result<(), StoreError> {
        self.current.sync().map_err(|error| StoreError::indeterminate("sync", error))?;
        self.last_synced = Some(self.last_batch);
        self.is_synced = true;
        // `MARK` is allowed to lag, so a failure to write it loses no data.
        if let Err(error) = self.mark_writer.write_if_due(self.last_batch) {
            tracing::warn!(%error, "cannot write the MARK file; check the disk");
        }
        self.remove_obsolete_segments();
        Ok(())
    }

    /// Schedules the deletion of the segments before `oldest_needed_batch`. Call it only after a sync: until then,
    /// the compacted copies of their records may not be durable.
    fn remove_obsolete_segments(&mut self) {
        let count = self.closed.iter().take_while(|segment| segment.first_batch < self.oldest_needed_batch).count();
        if count > 0 {
            let names = self.closed.drain(..count).map(|segment| segment::file_name(segment.first_batch)).collect();
            self.preallocator.remove_segments(names);
        }
    }

    /// Publishes the size of the log, and that of the closed segments, which the next compaction would free.
    fn report_size(&self, status: &StoreStatus) {
        let closed_bytes = self.closed.iter().map(|segment| segment.used_bytes).sum::<u64>();
        status.set_log_bytes(closed_bytes.saturating_add(self.current.write_offset), closed_bytes);
    }
}

/// Returns the size of the segment that follows one of `current_bytes`: twice as large, up to `max_bytes`.
fn next_segment_bytes(current_bytes: u64, max_bytes: u64) -> u64 {
    current_bytes.saturating_mul(2).clamp(FIRST_SEGMENT_BYTES.min(max_bytes), max_bytes.max(HEADER_BLOCK as u64))
}

/// Writes `MARK` one last time, so that it is exact after a clean shutdown.
impl Drop for Log {
    fn drop(&mut self) {
        if let Some(batch) = self.last_synced
            && let Err(error) = self.mark_writer.write_now(batch)
        {
            tracing::warn!(%error, "cannot write the MARK file; check the disk");
        }
    }
}

impl Store for EmbeddedStore {
    fn limits(&self) -> BatchLimits {
        BATCH_LIMITS
    }

    fn status(&self) -> Arc<StoreStatus> {
        self.status.clone()
    }

    fn cluster_id(&self) -> Option<Uuid> {
        self.log.as_ref().map(|log| log.identity.cluster_id)
    }

    fn load(&mut self, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let log = load::load(&self.options, &self.locked_dir, self.status.clone(), visit)?;
        log.report_size(&self.status);
        // The slack is the extra space that the log may use before it is compacted: one segment.
        self.status.set_slack_bytes(self.options.segment_bytes);
        self.log = Some(log);
        Ok(())
    }

    // The directory's lock excludes other writers, so there is no need to check the fencing token (the claim).
    fn write(&mut self, _claim: Claim, batch: Batch) -> Result<(), StoreError> {
        self.loaded_log("write")?.append(&batch)
    }

    // Takes a snapshot for a backup.
    fn freeze(&mut self) -> Result<Box<dyn Snapshot>, StoreError> {
        Ok(Box::new(self.loaded_log("a backup")?.snapshot()?))
    }

    fn sync(&mut self) -> Result<(), StoreError> {
        let status = self.status.clone();
        let log = self.loaded_log("sync")?;
        log.sync()?;
        log.report_size(&status);
        Ok(())
    }
}

#[cfg(test)]
mod corruption_tests;
#[cfg(test)]
mod segment_tests;
#[cfg(test)]
mod snapshot_tests;
#[cfg(test)]
mod tests;
