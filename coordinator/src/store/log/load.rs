//! From a data directory to a log that may be written to.
//!
//! Nothing is changed before all of it was read and taken. Then a synced copy of the last segment, without its torn tail,
//! takes its place: what may only be in the page cache must not be acted on, and after a failed sync pages
//! may look clean (KAFKA-21349). The segments before it were synced before it was begun.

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
    directory,
    directory::{COPY, DirContents, STORE},
    files,
    files::file_error,
    format,
    format::{HEADER_BLOCK, SegmentHeader},
    identity::{FIRST_BATCH, Identity},
    mark,
    mark::MarkWriter,
    next_segment_bytes,
    preallocator::NEXT,
    replay,
    replay::{Corruption, Position, SegmentEnd},
    replay_map::ReplayMap,
    segment,
};
use crate::store::{StoreError, StoreStatus, Visit};

/// Reads a store back, or makes one in an empty directory.
pub(super) fn load(
    options: &EmbeddedOptions,
    held: &LockedDir,
    status: Arc<StoreStatus>,
    visit: &mut Visit<'_>,
) -> Result<Log, StoreError> {
    let dir = &options.data_dir;
    let (identity, segments) = match directory::inspect(dir)? {
        DirContents::Store(identity, segments) => (identity, segments),
        DirContents::Empty => make(options)?,
    };
    let log = held.root().open_dir(LOG).map_err(file_error("open", &dir.join(LOG)))?;
    let (mut read, last) = Read::of(dir, identity, &segments)?;
    let (visited, copied) = thread::scope(|scope| {
        // Taking the records takes as long as copying the segment.
        let copying = last.has_room_beside(&log).then(|| scope.spawn(|| last.copy(&log)));
        let visited = read.visit(visit);
        let copied = copying.map(|thread| thread.join().unwrap_or_else(|panicked| resume_unwind(panicked)));
        (visited, copied)
    });
    if let Err(refused) = visited.and_then(|()| held.check_not_replaced()) {
        let _ = log.remove(COPY);
        return Err(refused);
    }
    if last.end.is_torn {
        let (segment, at) = (last.path.display(), last.end.offset);
        tracing::warn!(%segment, at, "discarding a torn tail that was never acknowledged");
    }
    let current = last.settle(&log, copied)?;
    let data_dir = dir.canonicalize().map_err(file_error("resolve", dir))?;
    data_dir.parent().map_or(Ok(()), files::sync_dir)?;
    files::sync_dir(dir)?;
    let mark = held.root().open_or_create(MARK).map_err(file_error("open", &held.root().path_of(MARK)))?;
    read.into_log(options, log, current, MarkWriter::new(mark, options.mark_interval), status)
}

/// Reads a store that nobody serves, and changes nothing.
pub(super) fn read_only(dir: &Path, visit: &mut Visit<'_>) -> Result<(), StoreError> {
    let DirContents::Store(identity, segments) = directory::inspect(dir)? else {
        return Err(StoreError::damaged(dir.display().to_string(), "no store found; check the path"));
    };
    Read::of(dir, identity, &segments)?.0.visit(visit)
}

/// Where a segment is read to, and how much of it at most.
struct Room {
    bytes: Vec<u8>,
    most: u64,
}

impl Room {
    /// Room for all that a segment was made with, and a byte that tells if it has more. Who made the file longer must not make
    /// the start read until there is no memory.
    fn of(identity: &Identity, path: &Path) -> io::Result<Self> {
        let (mut file, mut block) = (File::open(path)?, Vec::with_capacity(HEADER_BLOCK));
        file.by_ref().take(HEADER_BLOCK as u64).read_to_end(&mut block)?;
        let header = format::decode_header(&identity.key, identity.cluster_id, &block);
        // Without a header it is refused.
        let most = header.map_or(HEADER_BLOCK as u64, |header| header.bytes.saturating_add(1));
        let mut bytes = Vec::new();
        bytes.try_reserve_exact(usize::try_from(most.min(file.metadata()?.len())).map_err(io::Error::other)?)?;
        Ok(Self { bytes, most })
    }

    fn fill(mut self, path: &Path) -> io::Result<Vec<u8>> {
        File::open(path)?.take(self.most).read_to_end(&mut self.bytes)?;
        Ok(self.bytes)
    }
}

/// Makes a store. `STORE` comes last: what an interrupted start leaves is none yet.
fn make(options: &EmbeddedOptions) -> Result<(Identity, Vec<(u64, PathBuf)>), StoreError> {
    let (drawn, log) = (Identity::random(), options.data_dir.join(LOG));
    let identity = Identity { cluster_id: options.cluster_id.unwrap_or(drawn.cluster_id), ..drawn };
    files::create_dir(&log).map_err(file_error("create", &log))?;
    let (next, first) = (log.join(NEXT), log.join(segment::file_name(FIRST_BATCH)));
    let bytes = FIRST_SEGMENT_BYTES.min(options.segment_bytes);
    let made = files::create(&next).and_then(|file| segment::allocate(file, bytes, || false));
    let file = made.map_err(file_error("allocate", &next))?;
    let header = SegmentHeader { cluster_id: identity.cluster_id, first: FIRST_BATCH, bytes, chain: Chain::default() };
    let block = format::encode_header(&identity.key, &header);
    file.write_all_at(&block, 0).and_then(|()| file.sync_data()).map_err(file_error("write", &next))?;
    fs::rename(&next, &first).map_err(file_error("rename to", &first))?;
    files::sync_dir(&log)?;
    files::write_atomically(&options.data_dir.join(STORE), &identity.encode())?;
    let data_dir = options.data_dir.display();
    tracing::info!(%data_dir, store = %identity.cluster_id, "created a new, empty store");
    Ok((identity, vec![(FIRST_BATCH, first)]))
}

fn check_mark(marked: mark::Mark, stored: u64) -> Result<(), StoreError> {
    match marked {
        mark::Mark::Batch(marked) if stored < marked => Err(StoreError::Missing { stored, marked }),
        mark::Mark::Unreadable => {
            tracing::warn!("cannot read the MARK file; skipping the check for a truncated log");
            Ok(())
        }
        mark::Mark::Absent | mark::Mark::Batch(_) => Ok(()),
    }
}

/// What was read so far.
struct Read {
    identity: Identity,
    position: Position,
    closed: Vec<ClosedSegment>,
    map: ReplayMap,
}

/// The last segment, which is written on.
struct Last {
    path: PathBuf,
    header: SegmentHeader,
    bytes: Vec<u8>,
    end: SegmentEnd,
}

impl Read {
    /// Replays the segments of a store, and changes nothing.
    fn of(dir: &Path, identity: Identity, segments: &[(u64, PathBuf)]) -> Result<(Self, Last), StoreError> {
        let mut read = Self { identity, position: Position::default(), closed: Vec::new(), map: ReplayMap::default() };
        let last = read.segments(segments)?;
        check_mark(mark::read(&dir.join(MARK)), read.position.last_batch)?;
        Ok((read, last))
    }

    /// Gives everything out, in the order of keys.
    fn visit(&mut self, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        mem::take(&mut self.map).into_entries().try_for_each(|held| visit(held.key(), held.value()))
    }

    fn segments(&mut self, segments: &[(u64, PathBuf)]) -> Result<Last, StoreError> {
        let (mut last, identity) = (None, self.identity);
        thread::scope(|scope| {
            // The next one is read from the disk while this one is replayed; into room that this thread makes and gives back, since
            // an allocator keeps what another has left.
            let (to_read, asked) = mpsc::channel::<(&Path, io::Result<Room>)>();
            let (to_replay, read) = mpsc::channel();
            scope.spawn(move || {
                asked.iter().all(|(path, room)| to_replay.send(room.and_then(|room| room.fill(path))).is_ok())
            });
            let ask = |at: usize| {
                segments.get(at).is_none_or(|(_, path)| to_read.send((path, Room::of(&identity, path))).is_ok())
            };
            ask(0);
            for (at, ((first, path), bytes)) in segments.iter().zip(read).enumerate() {
                ask(at + 1);
                let bytes = bytes.map_err(file_error("read", path))?;
                last = Some(self.segment(last.take(), path, *first, bytes)?);
            }
            Ok::<_, StoreError>(())
        })?;
        let last = last.ok_or_else(|| StoreError::damaged(LOG, "no segments found"))?;
        self.is_complete(segments, last)
    }

    /// Takes a segment behind the one before it.
    fn segment(&mut self, before: Option<Last>, path: &Path, first: u64, bytes: Vec<u8>) -> Result<Last, StoreError> {
        let header = self.header(path, first, &bytes)?;
        if let Some(before) = before {
            self.follows(&before, path, &header)?;
            self.closed.push(ClosedSegment { first_batch: before.header.first, used_bytes: before.end.offset as u64 });
        } else {
            self.position.last_batch = first.saturating_sub(1);
            self.position.chain = header.chain;
        }
        let end = self.replay(&bytes).map_err(|problem| damaged(path, problem.offset, problem.description))?;
        Ok(Last { path: path.to_owned(), header, bytes, end })
    }

    fn replay(&mut self, bytes: &[u8]) -> Result<SegmentEnd, Corruption> {
        let Self { identity, position, map, .. } = self;
        map.apply(|apply| replay::replay(&identity.key, bytes, position, apply))
    }

    fn header(&self, path: &Path, first: u64, bytes: &[u8]) -> Result<SegmentHeader, StoreError> {
        let header = format::decode_header(&self.identity.key, self.identity.cluster_id, bytes);
        let header = header.map_err(|problem| damaged(path, 0, problem.to_string()))?;
        if header.first != first {
            return Err(damaged(path, 0, format!("the segment of this name begins with batch {}", header.first)));
        }
        let problem = match (bytes.len() as u64).cmp(&header.bytes) {
            Ordering::Equal => return Ok(header),
            Ordering::Less => format!("the file has {} bytes but was created with {}", bytes.len(), header.bytes),
            Ordering::Greater => format!("the file has more than the {} bytes it was created with", header.bytes),
        };
        Err(damaged(path, bytes.len(), problem))
    }

    /// Whether a segment continues the one before it. That one has no end if a start or a crash came between.
    fn follows(&self, before: &Last, path: &Path, header: &SegmentHeader) -> Result<(), StoreError> {
        let expected = self.position.last_batch.saturating_add(1);
        if header.first == expected && header.chain == self.position.chain {
            return Ok(());
        }
        let at = before.end.offset;
        if !before.end.is_closed {
            let problem = format!("batch {expected} cannot be read, but {} follows", path.display());
            return Err(damaged(&before.path, at, problem));
        }
        if header.first == expected {
            return Err(damaged(path, 0, "the segment does not continue the one before it"));
        }
        Err(missing(path, expected))
    }

    fn is_complete(&self, segments: &[(u64, PathBuf)], last: Last) -> Result<Last, StoreError> {
        if last.end.is_closed {
            return Err(missing(&last.path, self.position.last_batch.saturating_add(1)));
        }
        let oldest = self.position.oldest_needed_batch.max(FIRST_BATCH);
        match segments.first() {
            Some((first, path)) if *first > oldest => Err(missing(path, oldest)),
            _ => Ok(last),
        }
    }

    fn into_log(
        self,
        options: &EmbeddedOptions,
        dir: Dir,
        current: Segment,
        marker: MarkWriter,
        status: Arc<StoreStatus>,
    ) -> Result<Log, StoreError> {
        let (dir, max_segment_bytes) = (Arc::new(dir), options.segment_bytes);
        let ahead = Preallocator::start(dir.clone(), status, next_segment_bytes(current.bytes, max_segment_bytes));
        let ahead = ahead.map_err(file_error("start the thread that allocates segments in", &options.data_dir))?;
        Ok(Log {
            dir,
            identity: self.identity,
            max_segment_bytes,
            current,
            closed: self.closed,
            preallocator: ahead,
            mark_writer: marker,
            last_batch: self.position.last_batch,
            chain: self.position.chain,
            oldest_needed_batch: self.position.oldest_needed_batch.max(FIRST_BATCH),
            last_synced: None,
            is_synced: true,
            buffer: Vec::new(),
        })
    }
}

impl Last {
    /// Whether the disk takes a copy for sure while everything is still there that an earlier process has left.
    fn has_room_beside(&self, log: &Dir) -> bool {
        log.free_bytes().is_ok_and(|free| free / 2 > self.header.bytes)
    }

    /// Makes a synced copy of what is valid.
    fn copy(&self, log: &Dir) -> io::Result<File> {
        let valid = self.bytes.get(..self.end.offset).unwrap_or_default();
        segment::copy(log.create(COPY)?, valid, self.header.bytes)
    }

    /// Puts the copy in the place of the segment; it is made now if it is not there.
    fn settle(&self, log: &Dir, copied: Option<io::Result<File>>) -> Result<Segment, StoreError> {
        let name = segment::file_name(self.header.first);
        // Made by an earlier process, of which nobody knows how far; its room may be needed.
        log.remove(NEXT).map_err(file_error("remove", &log.path_of(NEXT)))?;
        let file = copied.unwrap_or_else(|| self.copy(log)).map_err(file_error("write", &log.path_of(COPY)))?;
        log.rename(COPY, &name).map_err(file_error("rename to", &log.path_of(&name)))?;
        log.sync().map_err(file_error("sync", &log.path_of("")))?;
        Ok(Segment {
            first_batch: self.header.first,
            bytes: self.header.bytes,
            write_offset: self.end.offset as u64,
            file,
        })
    }
}

fn missing(near: &Path, first: u64) -> StoreError {
    let path = near.with_file_name(segment::file_name(first));
    StoreError::damaged(
        path.display().to_string(),
        "the segment is missing; copy it from an intact copy of this store, or restore a backup",
    )
}

fn damaged(path: &Path, at: usize, problem: impl Into<String>) -> StoreError {
    StoreError::damaged(format!("{} at byte {at}", path.display()), problem)
}
