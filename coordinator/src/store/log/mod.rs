//! The embedded store: a log of batches in a local directory.
//!
//! # Files
//!
//! The data directory has mode 0700 and its files 0600. The process works through an open directory descriptor, so a copy that
//! replaces the directory is never modified.
//!
//! | File | Purpose |
//! |---|---|
//! | `STORE` | Format, cluster id and a 16-byte secret key. Written once |
//! | `LOCK` | Locked while a process uses the directory |
//! | `MARK` | Last synced batch. Written at most every `mark_interval_ms` and not synced, so it can only lag |
//! | `log/<first batch>.seg` | Segments |
//! | `log/next`, `log/copy`, `STORE.unfinished` | Temporary files |
//! | `MOVED`, `IMPORTING`, `unfinished-migration/` | Prevent serving after a move, or during a move or migration |
//! | `lost+found/`, the archive of `ratifyd-migrate` | Ignored |
//!
//! # Segments and batches
//!
//! Segments start at 1 MiB and double up to `log_segment_bytes`. An oversized batch gets its own segment. A background thread
//! zero-fills and syncs the next segment in advance, so writing a batch changes no metadata and opens no file. A segment gets an
//! end record only after its successor is durable, which makes a missing last segment detectable.
//!
//! A batch is aligned to 512 bytes, and costs one write and one `fdatasync`. It carries a 128-bit SipHash-2-4 under the store's
//! key, chained to the previous batch. A payload, or a batch from another store or position, therefore cannot pass as valid.
//!
//! # Recovery
//!
//! Recovery changes nothing until it has read everything:
//!
//! 1. It rejects a non-empty directory without a store, a missing file or segment, and an unknown file in `log/`.
//! 2. It replays the segments in order. An unreadable batch is a torn tail only if it is in the last segment and no valid batch
//!    follows. Anything else is damage. A log that ends before `MARK` is rejected. An unreadable `MARK` causes a warning.
//! 3. It copies the valid part of the last segment to a new, synced file, so no served state exists only in the page cache.
//!
//! # A full disk
//!
//! A full disk or descriptor table is detected when the next segment is allocated. New clients and transactions then get 429
//! `OVERLOADED`, while decisions use the rest of the current segment. Allocation is retried every second. If the segment fills
//! first, the process exits with code 3.

pub mod chain;
pub mod format;
#[doc(hidden)]
pub mod legacy;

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
    directory::{LOG, MARK},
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

/// Lengths are written in 32 bits; the bytes are those of the largest body that can be configured.
const BATCH_LIMITS: BatchLimits = BatchLimits { changes: u32::MAX as usize, bytes: 1 << 30 };
/// The first segment of a store; each next one is twice as long, up to what is configured, so that a small store is small.
const FIRST_SEGMENT_BYTES: u64 = 1 << 20;

/// Where and how the embedded store keeps its data.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct EmbeddedOptions {
    /// The data directory. It is created if necessary.
    pub data_dir: PathBuf,
    /// Minimum time between writes of the `MARK` file.
    pub mark_interval: Duration,
    /// The longest segment, in bytes.
    pub segment_bytes: u64,
    /// Ignored.
    #[deprecated(since = "0.2.0", note = "the store has no cache; remove this setting")]
    pub cache_bytes: u64,
    /// The name that a store gets which is made; `None`: one is drawn.
    pub(crate) cluster_id: Option<Uuid>,
}

impl EmbeddedOptions {
    /// The defaults, in this directory.
    #[allow(deprecated, reason = "the ignored field needs a value")]
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        let mark_interval = Duration::from_millis(100);
        Self {
            data_dir: data_dir.into(),
            mark_interval,
            segment_bytes: 64 * 1024 * 1024,
            cache_bytes: 32 * 1024 * 1024,
            cluster_id: None,
        }
    }
}

/// A store in a directory of the local file system.
pub struct EmbeddedStore {
    options: EmbeddedOptions,
    status: Arc<StoreStatus>,
    log: Option<Log>,
    // Declared last: the directory is free only when everything else is closed.
    locked_dir: LockedDir,
}

/// A log that was loaded.
struct Log {
    /// Where the segments are: one is begun without a descriptor more.
    dir: Arc<Dir>,
    identity: Identity,
    max_segment_bytes: u64,
    current: Segment,
    /// The segments before the current one, oldest first.
    closed: Vec<ClosedSegment>,
    preallocator: Preallocator,
    mark_writer: MarkWriter,
    /// The last batch that was written, and the chain behind it.
    last_batch: u64,
    chain: Chain,
    oldest_needed_batch: u64,
    last_synced: Option<u64>,
    /// Whether what was written last was synced.
    is_synced: bool,
    /// Of one batch, used again.
    buffer: Vec<u8>,
}

/// A segment that is not written to any more.
#[derive(Debug, Clone)]
struct ClosedSegment {
    first_batch: u64,
    /// How many of its bytes are in use.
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
    /// [`StoreError::Moved`] if its store was moved, is being moved or needs migration, or an I/O error.
    pub fn open(options: EmbeddedOptions) -> Result<Self, StoreError> {
        let store = Self::lock(options)?;
        migration::reject_moved_or_importing(&store.options.data_dir)?;
        Ok(store)
    }

    /// The same, whatever notice is there.
    fn lock(options: EmbeddedOptions) -> Result<Self, StoreError> {
        let dir = &options.data_dir;
        legacy::ensure_migrated(dir)?;
        directory::reject_foreign_files(dir)?;
        files::create_dir(dir).map_err(file_error("create the data directory", dir))?;
        let held = LockedDir::acquire(dir)?;
        Ok(Self { options, status: Arc::default(), log: None, locked_dir: held })
    }

    fn loaded(&mut self, action: &'static str) -> Result<&mut Log, StoreError> {
        self.log.as_mut().ok_or_else(|| StoreError::rejected(action, "the store was not loaded"))
    }
}

impl Log {
    fn key(&self) -> &Key {
        &self.identity.key
    }

    /// The first batch of the segment that holds this one.
    fn segment_of(&self, batch: u64) -> u64 {
        let closed = self.closed.iter().map(|segment| segment.first_batch);
        closed
            .chain([self.current.first_batch])
            .take_while(|first| *first <= batch)
            .last()
            .unwrap_or(self.oldest_needed_batch)
    }

    fn append(&mut self, batch: &Batch) -> Result<(), StoreError> {
        if self.last_batch.checked_add(1) != Some(batch.number) {
            let problem = format!("batch {} does not follow batch {}", batch.number, self.last_batch);
            return Err(StoreError::rejected("write", problem));
        }
        let bytes = format::encoded_bytes(batch);
        if self.current.free_bytes() < (bytes + SECTOR) as u64 {
            self.begin_segment(batch.number, bytes)?;
        }
        self.oldest_needed_batch =
            batch.rewritten_since.map_or(self.oldest_needed_batch, |since| self.segment_of(since));
        let place = BatchPosition { number: batch.number, oldest: self.oldest_needed_batch, before: self.chain };
        let mut buffer = std::mem::take(&mut self.buffer);
        self.chain = format::encode_batch(self.key(), &place, &batch.changes, &mut buffer);
        self.current.append(&buffer).map_err(|e| StoreError::indeterminate("write", e))?;
        self.buffer = buffer;
        (self.last_batch, self.is_synced) = (batch.number, false);
        Ok(())
    }

    /// Ends the current segment and takes the one that was made ahead, or makes one that this batch fits into.
    fn begin_segment(&mut self, first: u64, batch_bytes: usize) -> Result<(), StoreError> {
        let least = segment::min_bytes_for(batch_bytes);
        let next = self.dir.path_of(preallocator::NEXT);
        let mut ready = self.preallocator.take().map_err(file_error("allocate", &next))?;
        if ready.bytes < least {
            let made = self.dir.create(preallocator::NEXT).and_then(|file| segment::allocate(file, least, || false));
            ready.file = made.map_err(file_error("allocate", &next))?;
            ready.bytes = least;
        }
        let name = segment::file_name(first);
        let header =
            SegmentHeader { cluster_id: self.identity.cluster_id, first, bytes: ready.bytes, chain: self.chain };
        let block = format::encode_header(self.key(), &header);
        let mut begun = Segment { first_batch: first, bytes: ready.bytes, write_offset: 0, file: ready.file };
        let failed = |e: io::Error| StoreError::indeterminate("beginning a segment", e);
        begun.append(&block).and_then(|()| begun.file.sync_data()).map_err(failed)?;
        self.dir.rename(preallocator::NEXT, &name).map_err(failed)?;
        self.dir.sync().map_err(failed)?;
        // Only now: an end without a successor means that one is missing.
        let place = BatchPosition { number: first, oldest: self.oldest_needed_batch, before: self.chain };
        let mut end = Vec::new();
        format::encode_end(self.key(), &place, &mut end);
        self.current.append(&end).and_then(|()| self.current.file.sync_data()).map_err(failed)?;
        let ended = std::mem::replace(&mut self.current, begun);
        self.closed.push(ClosedSegment { first_batch: ended.first_batch, used_bytes: ended.write_offset });
        self.preallocator.request(next_segment_bytes(self.current.bytes, self.max_segment_bytes));
        Ok(())
    }

    fn sync(&mut self) -> Result<(), StoreError> {
        self.current.sync().map_err(|e| StoreError::indeterminate("sync", e))?;
        (self.last_synced, self.is_synced) = (Some(self.last_batch), true);
        // The mark only ever lags, so that failing to write it loses nothing.
        if let Err(e) = self.mark_writer.write_if_due(self.last_batch) {
            tracing::warn!(error = %e, "cannot write the MARK file; check the disk");
        }
        self.remove_old();
        Ok(())
    }

    /// Gives up what the last synced batch says is not needed.
    fn remove_old(&mut self) {
        let count = self.closed.iter().take_while(|segment| segment.first_batch < self.oldest_needed_batch).count();
        if count > 0 {
            self.preallocator.remove_segments(
                self.closed.drain(..count).map(|segment| segment::file_name(segment.first_batch)).collect(),
            );
        }
    }

    /// Tells how long the log is; what is closed goes with the next round.
    fn report_size(&self, status: &StoreStatus) {
        let closed = self.closed.iter().map(|segment| segment.used_bytes).sum::<u64>();
        status.set_log_bytes(closed.saturating_add(self.current.write_offset), closed);
    }
}

/// How long the segment behind one of this length is.
fn next_segment_bytes(bytes: u64, max_bytes: u64) -> u64 {
    bytes.saturating_mul(2).clamp(FIRST_SEGMENT_BYTES.min(max_bytes), max_bytes.max(HEADER_BLOCK as u64))
}

impl Drop for Log {
    fn drop(&mut self) {
        if let Some(batch) = self.last_synced
            && let Err(e) = self.mark_writer.write_now(batch)
        {
            tracing::warn!(error = %e, "cannot write the MARK file; check the disk");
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
        self.status.set_slack_bytes(self.options.segment_bytes);
        self.log = Some(log);
        Ok(())
    }

    // Nobody else can hold the directory's lock, so that the claim needs no comparing.
    fn write(&mut self, _claim: Claim, batch: Batch) -> Result<(), StoreError> {
        self.loaded("write")?.append(&batch)
    }

    fn freeze(&mut self) -> Result<Box<dyn Snapshot>, StoreError> {
        Ok(Box::new(self.loaded("a backup")?.snapshot()?))
    }

    fn sync(&mut self) -> Result<(), StoreError> {
        let status = self.status.clone();
        let log = self.loaded("sync")?;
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
