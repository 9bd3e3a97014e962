//! Recovery: reads a data directory at startup, and returns a log that is open for appending.
//!
//! The log consists of numbered *batches* (atomic writes) in segment files. Each batch has a hash that is chained to
//! the previous batch. A full segment ends with an *end record*, which says that another segment follows.
//!
//! 1. Inspect the directory. If it is empty, create a store.
//! 2. Replay all segments into a map, and check that none is missing. Also check that the log reaches the batch that
//!    the `MARK` file records as synced.
//! 3. Pass the records to the caller, which may reject them. Up to here, no file of an existing store has changed.
//! 4. Replace the last segment with a synced copy. The copy omits a *torn tail*: a batch that a crash left incomplete.
//!
//! Step 4 is needed because the last segment may be partly in the page cache only, and the coordinator must not serve
//! such data. Syncing it in place is not enough: after a failed sync, unwritten pages may be marked as clean
//! (KAFKA-21349). Each earlier segment was synced before its successor was started.

use std::{
    cmp::Ordering,
    fs::{self, File},
    io::{self, Read as _},
    mem,
    os::unix::fs::FileExt,
    panic::resume_unwind,
    path::{Path, PathBuf},
    sync::{Arc, mpsc},
    thread,
};

use super::{
    ClosedSegment, Dir, EmbeddedOptions, FIRST_SEGMENT_BYTES, LOG, LockedDir, Log, MARK, Preallocator, Segment,
    chain::Chain,
    directory::{self, COPY, DirContents, NEXT, STORE},
    files::{self, file_error},
    format::{self, HEADER_BLOCK, SegmentHeader},
    identity::{FIRST_BATCH, Identity},
    mark::{self, Mark, MarkWriter},
    next_segment_bytes,
    replay::{self, Corruption, Position, SegmentEnd},
    replay_map::ReplayMap,
    segment,
};
use crate::store::{StoreError, StoreStatus, Visit};

/// Recovers a store, or creates one in an empty directory. Passes every record to `visit`, in key order.
pub(super) fn load(
    options: &EmbeddedOptions,
    locked_dir: &LockedDir,
    status: Arc<StoreStatus>,
    visit: &mut Visit<'_>,
) -> Result<Log, StoreError> {
    let dir = &options.data_dir;
    let (identity, segments) = match directory::inspect(dir)? {
        DirContents::Store(identity, segments) => (identity, segments),
        DirContents::Empty => create_store(options)?,
    };
    let root = locked_dir.root();
    let log_dir = root.open_dir(LOG).map_err(file_error("open", &dir.join(LOG)))?;
    let (mut replayed, last) = ReplayedLog::read(dir, identity, &segments)?;

    // Steps 3 and 4 take about equally long. If the disk has space, a second thread therefore writes step 4's copy
    // early, under a temporary name, while this thread visits the records. Otherwise `early_copy` is `None`.
    let (visited, early_copy) = thread::scope(|scope| {
        let copier = last.has_space_for_early_copy(&log_dir).then(|| scope.spawn(|| last.write_copy(&log_dir)));
        let visited = replayed.visit_records(visit);
        let early_copy = copier.map(|thread| thread.join().unwrap_or_else(|panicked| resume_unwind(panicked)));
        (visited, early_copy)
    });
    if let Err(error) = visited.and_then(|()| locked_dir.check_not_replaced()) {
        // A rejected store is left as it was found.
        let _ = log_dir.remove(COPY);
        return Err(error);
    }

    if last.end.is_torn {
        let segment = last.path.display();
        tracing::warn!(%segment, at = last.end.offset, "discarding a torn tail that was never acknowledged");
    }
    let current = last.replace_with_copy(&log_dir, early_copy)?;

    // The data directory and its files may have been created or copied without a sync of their directory entries.
    let data_dir = dir.canonicalize().map_err(file_error("resolve", dir))?;
    if let Some(parent) = data_dir.parent() {
        files::sync_dir(parent)?;
    }
    files::sync_dir(dir)?;

    let mark_file = root.open_or_create(MARK).map_err(file_error("open", &root.path_of(MARK)))?;
    let mark_writer = MarkWriter::new(mark_file, options.mark_interval);
    replayed.into_log(options, log_dir, current, mark_writer, status)
}

/// Passes every record to `visit`, in key order, without modifying the directory. No coordinator may be using it.
pub(super) fn read_only(dir: &Path, visit: &mut Visit<'_>) -> Result<(), StoreError> {
    let DirContents::Store(identity, segments) = directory::inspect(dir)? else {
        return Err(StoreError::damaged(dir.display().to_string(), "no store found; check the path"));
    };
    let (mut replayed, _last) = ReplayedLog::read(dir, identity, &segments)?;
    replayed.visit_records(visit)
}

struct SegmentBuffer {
    bytes: Vec<u8>,
    read_limit: u64,
}

impl SegmentBuffer {
    /// Reserves memory for a segment.
    ///
    /// The limit is the size in the segment's header, plus one byte to detect a longer file. Without that limit, a file
    /// that was extended by accident could exhaust the memory.
    fn allocate(identity: &Identity, path: &Path) -> io::Result<Self> {
        let mut file = File::open(path)?;
        let mut header_block = Vec::with_capacity(HEADER_BLOCK);
        file.by_ref().take(HEADER_BLOCK as u64).read_to_end(&mut header_block)?;
        let read_limit = match format::decode_header(&identity.key, identity.cluster_id, &header_block) {
            Ok(header) => header.bytes.saturating_add(1),
            // The replay will reject the segment, and needs only the header block for that.
            Err(_) => HEADER_BLOCK as u64,
        };
        let capacity = usize::try_from(read_limit.min(file.metadata()?.len())).map_err(io::Error::other)?;
        let mut bytes = Vec::new();
        bytes.try_reserve_exact(capacity)?;
        Ok(Self { bytes, read_limit })
    }

    fn fill(mut self, path: &Path) -> io::Result<Vec<u8>> {
        File::open(path)?.take(self.read_limit).read_to_end(&mut self.bytes)?;
        Ok(self.bytes)
    }
}

/// Creates an empty store. Returns its identity, and the first batch and the path of its only segment.
///
/// `STORE` is written last, so that the directory still counts as empty after an interrupted attempt.
fn create_store(options: &EmbeddedOptions) -> Result<(Identity, Vec<(u64, PathBuf)>), StoreError> {
    let mut identity = Identity::random();
    // `cluster_id` is the store's UUID. A migration into this directory keeps that of its source.
    if let Some(cluster_id) = options.cluster_id {
        identity.cluster_id = cluster_id;
    }
    let log_dir = options.data_dir.join(LOG);
    files::create_dir(&log_dir).map_err(file_error("create", &log_dir))?;

    let next_path = log_dir.join(NEXT);
    let segment_path = log_dir.join(segment::file_name(FIRST_BATCH));
    let bytes = FIRST_SEGMENT_BYTES.min(options.segment_bytes);
    // `|| false` means that the allocation is never cancelled.
    let allocated = files::create(&next_path).and_then(|file| segment::allocate(file, bytes, || false));
    let file = allocated.map_err(file_error("allocate", &next_path))?;
    let header = SegmentHeader { cluster_id: identity.cluster_id, first: FIRST_BATCH, bytes, chain: Chain::default() };
    let header_block = format::encode_header(&identity.key, &header);
    file.write_all_at(&header_block, 0).and_then(|()| file.sync_data()).map_err(file_error("write", &next_path))?;
    fs::rename(&next_path, &segment_path).map_err(file_error("rename to", &segment_path))?;
    files::sync_dir(&log_dir)?;

    files::write_atomically(&options.data_dir.join(STORE), &identity.encode())?;
    let data_dir = options.data_dir.display();
    tracing::info!(%data_dir, store = %identity.cluster_id, "created a new, empty store");
    Ok((identity, vec![(FIRST_BATCH, segment_path)]))
}

/// Rejects a log whose last batch, `stored`, is older than the batch that `MARK` records as synced.
fn check_mark(mark: Mark, stored: u64) -> Result<(), StoreError> {
    match mark {
        Mark::Batch(marked) if stored < marked => Err(StoreError::Missing { stored, marked }),
        Mark::Unreadable => {
            tracing::warn!("cannot read the MARK file; skipping the check for a truncated log");
            Ok(())
        }
        Mark::Absent | Mark::Batch(_) => Ok(()),
    }
}

struct ReplayedLog {
    identity: Identity,
    position: Position,
    /// All replayed segments except the latest one.
    closed: Vec<ClosedSegment>,
    records: ReplayMap,
}

/// The segment that was replayed most recently. The last one of the log becomes the segment to append to.
struct ReplayedSegment {
    path: PathBuf,
    header: SegmentHeader,
    bytes: Vec<u8>,
    end: SegmentEnd,
}

impl ReplayedLog {
    /// Replays and checks a whole log without modifying it. Also returns its last segment.
    ///
    /// `segments` has the first batch and the path of each segment, oldest first.
    fn read(
        dir: &Path,
        identity: Identity,
        segments: &[(u64, PathBuf)],
    ) -> Result<(Self, ReplayedSegment), StoreError> {
        let mut log =
            Self { identity, position: Position::default(), closed: Vec::new(), records: ReplayMap::default() };
        let last = log.replay_segments(segments)?;
        log.check_complete(segments, &last)?;
        check_mark(mark::read(&dir.join(MARK)), log.position.last_batch)?;
        Ok((log, last))
    }

    /// Passes every record to `visit`, in key order, and frees it.
    fn visit_records(&mut self, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        mem::take(&mut self.records).into_entries().try_for_each(|entry| visit(entry.key(), entry.value()))
    }

    /// Replays the segments in order, and returns the last one.
    ///
    /// A second thread reads the next segment from disk while this thread replays the current one. This thread both
    /// allocates and frees the buffers, because an allocator retains memory that another thread allocated.
    fn replay_segments(&mut self, segments: &[(u64, PathBuf)]) -> Result<ReplayedSegment, StoreError> {
        let identity = self.identity;
        let mut latest: Option<ReplayedSegment> = None;
        thread::scope(|scope| {
            let (request_sender, requests) = mpsc::channel::<(&Path, io::Result<SegmentBuffer>)>();
            let (content_sender, contents) = mpsc::channel();
            scope.spawn(move || {
                for (path, buffer) in requests {
                    let content = buffer.and_then(|buffer| buffer.fill(path));
                    if content_sender.send(content).is_err() {
                        break;
                    }
                }
            });
            let prefetch = |index: usize| {
                if let Some((_, path)) = segments.get(index) {
                    // The reading thread runs until this thread drops its ends of the channels.
                    let _ = request_sender.send((path.as_path(), SegmentBuffer::allocate(&identity, path)));
                }
            };
            // Stay one segment ahead. `contents` yields the segments' bytes in the order in which they were requested.
            prefetch(0);
            for (index, ((first_batch, path), content)) in segments.iter().zip(contents).enumerate() {
                // Only the last segment's contents are needed later. Free the others before the next allocation.
                if let Some(previous) = &mut latest {
                    previous.bytes = Vec::new();
                }
                prefetch(index + 1);
                let bytes = content.map_err(file_error("read", path))?;
                latest = Some(self.replay_segment(latest.take(), path, *first_batch, bytes)?);
            }
            Ok::<_, StoreError>(())
        })?;
        latest.ok_or_else(|| StoreError::damaged(LOG, "no segments found"))
    }

    /// Checks that a segment continues `previous`, and replays it.
    fn replay_segment(
        &mut self,
        previous: Option<ReplayedSegment>,
        path: &Path,
        first_batch: u64,
        bytes: Vec<u8>,
    ) -> Result<ReplayedSegment, StoreError> {
        let header = self.check_header(path, first_batch, &bytes)?;
        if let Some(previous) = previous {
            self.check_continues(&previous, path, &header)?;
            let used_bytes = previous.end.offset as u64;
            self.closed.push(ClosedSegment { first_batch: previous.header.first, used_bytes });
        } else {
            // Compaction may have deleted the start of the log, so begin at the position in the oldest header.
            self.position.last_batch = first_batch.saturating_sub(1);
            self.position.chain = header.chain;
        }
        let end = self.replay_batches(&bytes).map_err(|problem| damaged(path, problem.offset, problem.description))?;
        Ok(ReplayedSegment { path: path.to_owned(), header, bytes, end })
    }

    fn replay_batches(&mut self, bytes: &[u8]) -> Result<SegmentEnd, Corruption> {
        let Self { identity, position, records, .. } = self;
        records.apply(|apply| replay::replay(&identity.key, bytes, position, apply))
    }

    /// Decodes a segment's header, and checks it against the file's size and the `first_batch` in the file's name.
    fn check_header(&self, path: &Path, first_batch: u64, bytes: &[u8]) -> Result<SegmentHeader, StoreError> {
        let header = format::decode_header(&self.identity.key, self.identity.cluster_id, bytes);
        let header = header.map_err(|problem| damaged(path, 0, problem.to_string()))?;
        if header.first != first_batch {
            return Err(damaged(path, 0, format!("the segment of this name begins with batch {}", header.first)));
        }
        let problem = match (bytes.len() as u64).cmp(&header.bytes) {
            Ordering::Equal => return Ok(header),
            Ordering::Less => format!("the file has {} bytes but was created with {}", bytes.len(), header.bytes),
            Ordering::Greater => format!("the file has more than the {} bytes it was created with", header.bytes),
        };
        Err(damaged(path, bytes.len(), problem))
    }

    /// Checks that a segment starts with the batch number and the chained hash at which `previous` ended.
    ///
    /// `previous` need not have an end record: the process may have stopped after it created the successor.
    fn check_continues(
        &self,
        previous: &ReplayedSegment,
        path: &Path,
        header: &SegmentHeader,
    ) -> Result<(), StoreError> {
        let expected = self.position.last_batch.saturating_add(1);
        if header.first == expected && header.chain == self.position.chain {
            return Ok(());
        }
        // There is a break. Without an end record, the previous segment is damaged. With one, this segment is either
        // the wrong one or comes after a missing one.
        if !previous.end.is_closed {
            let problem = format!("batch {expected} cannot be read, but {} follows", path.display());
            return Err(damaged(&previous.path, previous.end.offset, problem));
        }
        if header.first == expected {
            return Err(damaged(path, 0, "the segment does not continue the one before it"));
        }
        Err(missing_segment(path, expected))
    }

    /// Checks that no segment is missing at either end of the log.
    fn check_complete(&self, segments: &[(u64, PathBuf)], last: &ReplayedSegment) -> Result<(), StoreError> {
        // A segment gets its end record only after its successor is durable.
        if last.end.is_closed {
            return Err(missing_segment(&last.path, self.position.last_batch.saturating_add(1)));
        }
        let oldest_needed = self.position.oldest_needed_batch.max(FIRST_BATCH);
        match segments.first() {
            Some((first_batch, path)) if *first_batch > oldest_needed => Err(missing_segment(path, oldest_needed)),
            _ => Ok(()),
        }
    }

    /// Starts the preallocator, and returns a log that appends to `current`.
    fn into_log(
        self,
        options: &EmbeddedOptions,
        log_dir: Dir,
        current: Segment,
        mark_writer: MarkWriter,
        status: Arc<StoreStatus>,
    ) -> Result<Log, StoreError> {
        let dir = Arc::new(log_dir);
        let max_segment_bytes = options.segment_bytes;
        let next_bytes = next_segment_bytes(current.bytes, max_segment_bytes);
        let preallocator = Preallocator::start(dir.clone(), status, next_bytes)
            .map_err(file_error("start the thread that allocates segments in", &options.data_dir))?;
        Ok(Log {
            dir,
            identity: self.identity,
            max_segment_bytes,
            current,
            closed: self.closed,
            preallocator,
            mark_writer,
            last_batch: self.position.last_batch,
            chain: self.position.chain,
            oldest_needed_batch: self.position.oldest_needed_batch.max(FIRST_BATCH),
            last_synced: None,
            is_synced: true,
            buffer: Vec::new(),
        })
    }
}

impl ReplayedSegment {
    /// Returns whether a copy fits on the disk with a wide margin, before the previous process's files are deleted.
    fn has_space_for_early_copy(&self, log_dir: &Dir) -> bool {
        log_dir.free_bytes().is_ok_and(|free| free / 2 > self.header.bytes)
    }

    /// Writes and syncs a copy of the segment that has zeros after the last valid batch.
    fn write_copy(&self, log_dir: &Dir) -> io::Result<File> {
        let valid = self.bytes.get(..self.end.offset).unwrap_or_default();
        segment::copy(log_dir.create(COPY)?, valid, self.header.bytes)
    }

    /// Durably replaces the segment with its copy. Writes the copy first, unless there is an `early_copy`.
    fn replace_with_copy(&self, log_dir: &Dir, early_copy: Option<io::Result<File>>) -> Result<Segment, StoreError> {
        let name = segment::file_name(self.header.first);
        // The previous process's preallocated segment may be incomplete, and the copy may need its space.
        log_dir.remove(NEXT).map_err(file_error("remove", &log_dir.path_of(NEXT)))?;
        let copy = early_copy.unwrap_or_else(|| self.write_copy(log_dir));
        let file = copy.map_err(file_error("write", &log_dir.path_of(COPY)))?;
        log_dir.rename(COPY, &name).map_err(file_error("rename to", &log_dir.path_of(&name)))?;
        log_dir.sync().map_err(file_error("sync", &log_dir.path_of("")))?;
        Ok(Segment {
            first_batch: self.header.first,
            bytes: self.header.bytes,
            write_offset: self.end.offset as u64,
            file,
        })
    }
}

/// Returns the error for the missing segment that starts with `first_batch`. `sibling` is the path of any segment.
fn missing_segment(sibling: &Path, first_batch: u64) -> StoreError {
    let path = sibling.with_file_name(segment::file_name(first_batch));
    StoreError::damaged(
        path.display().to_string(),
        "the segment is missing; copy it from an intact copy of this store, or restore a backup",
    )
}

fn damaged(path: &Path, offset: usize, problem: impl Into<String>) -> StoreError {
    StoreError::damaged(format!("{} at byte {offset}", path.display()), problem)
}
