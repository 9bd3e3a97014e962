//! The files of a log, shared by processes: who appends holds the lock, who reads believes `END`. Blocks.

use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io,
    os::unix::fs::{FileExt as _, MetadataExt as _},
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use ratified_topic::{LaneName, Position};
use uuid::Uuid;

use super::{
    directory::{check_format, create_empty_log, damaged_error},
    end_file::LogOffsets,
    lane_heads::{self, LaneHeads},
    record, reserve,
    segment::{Segment, list_base_offsets, segment_path},
};
use crate::{
    connector::author::{FailedSync, FileError, at, check_local, sync_dir},
    error::SinkError,
    topic::log::{AppendError, Bounds, ReadFrame},
};

/// How much is read at once to find out what others have appended.
const READ_BYTES: usize = 1024 * 1024;
/// An append takes milliseconds; who holds the lock longer is stopped, or waits for a disk that hangs.
const MAX_LOCK_WAIT: Duration = Duration::from_secs(20);
const LOCK_WAIT: Duration = Duration::from_millis(1);

pub(super) struct Store {
    dir: PathBuf,
    id: String,
    segment_bytes: u64,
    lock: File,
    end: File,
    failed: FailedSync,
    known: Mutex<Known>,
}

/// What this process has read of the log.
#[derive(Default)]
struct Known {
    end: LogOffsets,
    heads: LaneHeads,
}

/// Ends with whoever holds it, and with its process.
struct Locked<'a>(&'a File);

impl<'a> Locked<'a> {
    fn take(lock: &'a File, path: &Path) -> Result<Self, FileError> {
        let since = Instant::now();
        loop {
            match lock.try_lock() {
                Ok(()) => return Ok(Self(lock)),
                Err(TryLockError::WouldBlock) if since.elapsed() < MAX_LOCK_WAIT => thread::sleep(LOCK_WAIT),
                Err(TryLockError::WouldBlock) => {
                    let held = "another process holds the lock; check for a suspended process";
                    return Err(at("lock", path)(io::Error::new(io::ErrorKind::TimedOut, held)));
                }
                Err(TryLockError::Error(error)) => return Err(at("lock", path)(error)),
            }
        }
    }
}

impl Drop for Locked<'_> {
    fn drop(&mut self) {
        // It ends with the file at the latest.
        let _ = self.0.unlock();
    }
}

pub(super) fn open_or_create(path: &Path) -> Result<File, FileError> {
    OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path).map_err(at("open", path))
}

impl Store {
    pub(super) fn open(dir: &Path, segment_bytes: u64) -> Result<Self, SinkError> {
        check_local(dir).map_err(at("create", dir)).map_err(SinkError::unusable)?;
        fs::create_dir_all(dir).map_err(at("create", dir))?;
        check_format(dir)?;
        let lock_path = dir.join("LOCK");
        let is_new = |path: &Path| !path.exists();
        // A job that was running when the directory was deleted may have written a claim since.
        let is_own = |entry: fs::DirEntry| ["lost+found", ".claims"].iter().any(|name| entry.file_name() == *name);
        let is_foreign = |entry: io::Result<fs::DirEntry>| !entry.is_ok_and(is_own);
        // Another process may make the topic just now.
        if is_new(&lock_path) && fs::read_dir(dir).map_err(at("list", dir))?.any(is_foreign) && is_new(&lock_path) {
            return Err(SinkError::rejected(format!("{} is not a topic; use an empty directory", dir.display())));
        }
        let lock = open_or_create(&lock_path)?;
        let locked = Locked::take(&lock, &lock_path)?;
        let id_path = dir.join("ID");
        let id = match fs::read_to_string(&id_path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => create_empty_log(dir, &id_path)?,
            id => id.map_err(at("read", &id_path))?.trim_end().to_owned(),
        };
        if Uuid::try_parse(&id).is_err() {
            return Err(damaged_error(&id_path, "it holds no id"));
        }
        let end_path = dir.join("END");
        let end = OpenOptions::new().read(true).write(true).open(&end_path).map_err(at("open", &end_path))?;
        if list_base_offsets(dir)?.len() > 1 {
            reserve::fill(dir, segment_bytes);
        }
        drop(locked);
        let known = Mutex::default();
        let store = Self { dir: dir.to_owned(), id, segment_bytes, lock, end, failed: FailedSync::default(), known };
        store.refresh(&mut store.known())?;
        // `END` is not synced with each append. After a power failure it can lag, which would look like a restored log.
        let locked = Locked::take(&store.lock, &lock_path)?;
        store.refresh(&mut store.known())?;
        store.active(&mut store.known())?;
        drop(locked);
        Ok(store)
    }

    pub(super) fn id(&self) -> &str {
        &self.id
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn read_end(&self) -> Result<LogOffsets, SinkError> {
        let path = self.dir.join("END");
        let opened = self.end.metadata().map_err(at("stat", &path))?.ino();
        let current = match fs::metadata(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            current => Some(current.map_err(at("stat", &path))?.ino()),
        };
        if current != Some(opened) {
            return Err(SinkError::lost(format!("topic {} was deleted or recreated while open", self.dir.display())));
        }
        LogOffsets::read(&self.end)
            .map_err(at("read", &path))?
            .ok_or_else(|| damaged_error(&path, "its checksum is wrong"))
    }

    /// The segment with this offset. `None` if it was trimmed; an error if it was removed or truncated otherwise.
    fn segment(&self, offset: u64, end: LogOffsets) -> Result<Option<Segment>, SinkError> {
        let Some(segment) = Segment::open_containing(&self.dir, offset, end)? else {
            let is_trimmed = offset < self.read_end()?.first_base;
            return if is_trimmed {
                Ok(None)
            } else {
                Err(damaged_error(&self.dir, &format!("offset {offset} is in no file")))
            };
        };
        let (length, expected) =
            (segment.file.metadata().map_err(at("stat", &segment.path))?.len(), segment.end - segment.base);
        if length < expected {
            return Err(damaged_error(
                &segment.path,
                &format!("it has {length} bytes, not {expected}, or the next file is missing"),
            ));
        }
        Ok(Some(segment))
    }

    /// Reads what others have appended.
    fn refresh(&self, known: &mut Known) -> Result<(), SinkError> {
        let end = self.read_end()?;
        if end.synced_end < known.end.synced_end {
            let (dir, was, is) = (self.dir.display(), known.end.synced_end, end.synced_end);
            return Err(SinkError::lost(format!("topic {dir} was restored: its end moved back from {was} to {is}")));
        }
        let mut from = known.end.synced_end;
        if known.end == LogOffsets::default() {
            // What was before the last file stands beside it; if not, all of it is read.
            let kept = lane_heads::read(&segment_path(&self.dir, end.active_base).with_extension("heads"));
            from = if kept.is_some() { end.active_base } else { end.first_base };
            known.heads = kept.unwrap_or_default();
        }
        while from < end.synced_end {
            // Another process has trimmed what was not read here.
            from = from.max(end.first_base);
            let segment = self.segment(from, end)?;
            let segment = segment.ok_or_else(|| damaged_error(&segment_path(&self.dir, from), "it is missing"))?;
            let records = segment.read_records(from, READ_BYTES)?;
            let Some((last, _)) = records.last() else {
                return Err(damaged_error(&segment.path, &format!("no record begins at {}", from - segment.base)));
            };
            from = *last;
            known.heads.extend(records.into_iter().map(|(end, record)| (record.lane, Position::new(end))));
        }
        known.heads.retain(|_, at| at.as_u64() > end.first_base);
        known.end = end;
        Ok(())
    }

    pub(super) fn append(
        &self,
        lane: &LaneName,
        after: Option<Position>,
        frame: &[u8],
    ) -> Result<Position, AppendError> {
        match self.try_append(lane, after, frame) {
            Err(AppendError::Failed(SinkError::Retry { .. }))
                if reserve::release_for(&self.dir, self.segment_bytes, frame) =>
            {
                self.try_append(lane, after, frame)
            }
            appended => appended,
        }
    }

    fn try_append(&self, lane: &LaneName, after: Option<Position>, frame: &[u8]) -> Result<Position, AppendError> {
        let failed = |error: SinkError| AppendError::Failed(error);
        if frame.len() > record::MAX_FRAME_BYTES {
            let told = format!("a frame of {} bytes is longer than {}", frame.len(), record::MAX_FRAME_BYTES);
            return Err(failed(SinkError::rejected(told)));
        }
        self.failed.check().map_err(failed)?;
        let mut known = self.known();
        let _locked =
            Locked::take(&self.lock, &self.dir.join("LOCK")).map_err(|error| failed(SinkError::determinate(error)))?;
        self.refresh(&mut known).map_err(failed)?;
        let (mut file, mut file_path) = self.active(&mut known).map_err(failed)?;
        if known.heads.get(lane).copied() != after {
            return Err(AppendError::Conflict);
        }
        if known.end.synced_end - known.end.active_base >= self.segment_bytes {
            (file, file_path) = self.roll(&mut known).map_err(failed)?;
        }
        let record = record::encode(lane, frame, after);
        let written = file.write_all_at(&record, known.end.synced_end - known.end.active_base);
        // What was written in part is no record, and the next one stands in its place.
        written.map_err(|error| failed(SinkError::determinate(at("write to", &file_path)(error))))?;
        self.sync(&file, &file_path).map_err(AppendError::Unknown)?;
        let end = LogOffsets { synced_end: known.end.synced_end + record.len() as u64, ..known.end };
        self.tell_end(end).map_err(AppendError::Unknown)?;
        let at = Position::new(end.synced_end);
        known.end = end;
        known.heads.insert(lane.clone(), at);
        Ok(at)
    }

    /// The file that is appended to. A process that died, or whose sync failed, may have left something behind the end: what is whole
    /// is written again, since nobody knows whether it was synced, and then counts.
    fn active(&self, known: &mut Known) -> Result<(File, PathBuf), SinkError> {
        let LogOffsets { active_base: active, synced_end: end, .. } = known.end;
        let path = segment_path(&self.dir, active);
        let file = OpenOptions::new().read(true).write(true).open(&path).map_err(at("open", &path))?;
        let length = file.metadata().map_err(at("stat", &path))?.len();
        if length < end - active {
            return Err(damaged_error(&path, &format!("it has {length} bytes, not {}", end - active)));
        }
        if length > end - active {
            let segment = Segment { base: active, end: active + length, file, path };
            let mut whole = end;
            loop {
                let records = segment.read_records(whole, READ_BYTES)?;
                let Some((last, _)) = records.last() else { break };
                for (record_end, record) in &records {
                    let after = known.heads.insert(record.lane.clone(), Position::new(*record_end));
                    let bytes = record::encode(&record.lane, &record.frame, after);
                    let offset = record_end - active - record.encoded_len as u64;
                    segment.file.write_all_at(&bytes, offset).map_err(at("write to", &segment.path))?;
                }
                whole = *last;
            }
            segment.file.set_len(whole - active).map_err(at("truncate", &segment.path))?;
            self.sync(&segment.file, &segment.path)?;
            known.end.synced_end = whole;
            self.tell_end(known.end)?;
            return Ok((segment.file, segment.path));
        }
        Ok((file, path))
    }

    /// Begins a new file.
    fn roll(&self, known: &mut Known) -> Result<(File, PathBuf), SinkError> {
        let end = LogOffsets { active_base: known.end.synced_end, ..known.end };
        let path = segment_path(&self.dir, end.active_base);
        let heads = path.with_extension("heads");
        lane_heads::write(&heads, &known.heads).map_err(at("write", &heads))?;
        let file = open_or_create(&path)?;
        sync_dir(&self.dir)?;
        self.tell_end(end)?;
        // It is never older than the file that is appended to.
        self.sync(&self.end, &self.dir.join("END"))?;
        reserve::fill(&self.dir, self.segment_bytes);
        known.end = end;
        Ok((file, path))
    }

    fn tell_end(&self, end: LogOffsets) -> Result<(), SinkError> {
        end.write(&self.end).map_err(at("write", &self.dir.join("END")))?;
        Ok(())
    }

    fn sync(&self, file: &File, path: &Path) -> Result<(), SinkError> {
        file.sync_data().or_else(|error| self.failed.note(at("sync", path)(error)))
    }

    pub(super) fn last(&self, lane: &LaneName) -> Result<Option<(Position, Bytes)>, SinkError> {
        let head = {
            let mut known = self.known();
            self.refresh(&mut known)?;
            known.heads.get(lane).copied()
        };
        let Some(head) = head else { return Ok(None) };
        Ok(self.get(head)?.map(|frame| (head, frame)))
    }

    pub(super) fn get(&self, position: Position) -> Result<Option<Bytes>, SinkError> {
        let end = self.read_end()?;
        if position.as_u64() <= end.first_base || position.as_u64() > end.synced_end {
            return Ok(None);
        }
        let Some(segment) = self.segment(position.as_u64() - 1, end)? else { return Ok(None) };
        let length = segment.read_trailer(position.as_u64())?.map(|(length, _)| length as u64);
        let start =
            length.and_then(|length| position.as_u64().checked_sub(length)).filter(|start| *start >= segment.base);
        let record = match start {
            Some(start) => segment.read_record(start)?,
            None => None,
        };
        match record {
            Some(record) => Ok(Some(record.frame)),
            None => {
                Err(damaged_error(&segment.path, &format!("no record ends at {}", position.as_u64() - segment.base)))
            }
        }
    }

    pub(super) fn read(&self, from: Position, max_bytes: usize) -> Result<Vec<ReadFrame>, SinkError> {
        let end = self.read_end()?;
        let mut offset = from.as_u64().saturating_sub(1).max(end.first_base);
        if offset >= end.synced_end {
            return Ok(Vec::new());
        }
        let Some(segment) = self.segment(offset, end)? else { return Ok(Vec::new()) };
        // A position is followed by the next record; what is neither a position nor follows one is looked for.
        if segment.read_record(offset)?.is_none() {
            offset = self.boundary(&segment, from.as_u64())?;
        }
        let records = segment.read_records(offset, max_bytes)?;
        Ok(records.into_iter().map(|(end, record)| (Position::new(end), record.lane, record.frame)).collect())
    }

    /// Where the first record begins that ends at `from` or behind it.
    fn boundary(&self, segment: &Segment, from: u64) -> Result<u64, SinkError> {
        let length = if from <= segment.end { segment.read_trailer(from)? } else { None };
        let start =
            length.and_then(|(length, _)| from.checked_sub(length as u64)).filter(|start| *start >= segment.base);
        if let Some(start) = start
            && segment.read_record(start)?.is_some()
        {
            return Ok(start);
        }
        let mut offset = segment.base;
        loop {
            let records = segment.read_records(offset, READ_BYTES)?;
            let Some((last, _)) = records.last() else {
                return Err(damaged_error(&segment.path, &format!("no record begins at {}", offset - segment.base)));
            };
            let found = records.iter().find(|(end, _)| *end >= from);
            if let Some((end, record)) = found {
                return Ok(end - record.encoded_len as u64);
            }
            offset = *last;
        }
    }

    /// Each record names the one before it in its lane: a lane is read without what is between.
    pub(super) fn read_lane(
        &self,
        lane: &LaneName,
        from: Position,
        max_bytes: usize,
    ) -> Result<Vec<ReadFrame>, SinkError> {
        let (mut next, end) = {
            let mut known = self.known();
            self.refresh(&mut known)?;
            (known.heads.get(lane).copied(), known.end)
        };
        let mut positions = Vec::new();
        let mut segment: Option<Segment> = None;
        while let Some(at) = next.filter(|at| *at >= from && at.as_u64() > end.first_base) {
            positions.push(at);
            let offset = at.as_u64() - 1;
            if segment.as_ref().is_none_or(|segment| offset < segment.base) {
                segment = self.segment(offset, end)?;
            }
            let Some(segment) = &segment else { break };
            let trailer = segment.read_trailer(at.as_u64())?;
            next = trailer.ok_or_else(|| damaged_error(&segment.path, &format!("no record ends at {offset}")))?.1;
        }
        let (mut frames, mut bytes) = (Vec::new(), 0);
        for at in positions.into_iter().rev() {
            // Trimmed meanwhile: what is behind it may be all there is.
            let Some(frame) = self.get(at)? else { continue };
            bytes += frame.len();
            if bytes > max_bytes && !frames.is_empty() {
                break;
            }
            frames.push((at, lane.clone(), frame));
        }
        Ok(frames)
    }

    pub(super) fn lanes(&self) -> Result<Vec<LaneName>, SinkError> {
        let mut known = self.known();
        self.refresh(&mut known)?;
        Ok(known.heads.keys().cloned().collect())
    }

    pub(super) fn bounds(&self) -> Result<Bounds, SinkError> {
        let end = self.read_end()?;
        Ok(Bounds { first: Position::new(end.first_base + 1), next: Position::new(end.synced_end + 1) })
    }

    /// Removes files of which nothing is needed; never the one that is appended to.
    pub(super) fn trim(&self, below: Position) -> Result<(), SinkError> {
        let mut known = self.known();
        let _locked = Locked::take(&self.lock, &self.dir.join("LOCK"))?;
        self.refresh(&mut known)?;
        let bases = list_base_offsets(&self.dir)?;
        let is_needed = |next: u64| next >= below.as_u64() || next > known.end.active_base;
        let first = bases.iter().zip(bases.iter().skip(1)).find(|(_, next)| is_needed(**next)).map(|(base, _)| *base);
        let first = first.unwrap_or(known.end.active_base).max(known.end.first_base);
        if first > known.end.first_base {
            known.end.first_base = first;
            self.tell_end(known.end)?;
            self.sync(&self.end, &self.dir.join("END"))?;
            known.heads.retain(|_, at| at.as_u64() > first);
        }
        for base in bases.into_iter().filter(|base| *base < first) {
            let path = segment_path(&self.dir, base);
            let _ = fs::remove_file(path.with_extension("heads"));
            fs::remove_file(&path).map_err(at("remove", &path))?;
            reserve::fill(&self.dir, self.segment_bytes);
        }
        Ok(())
    }
}
