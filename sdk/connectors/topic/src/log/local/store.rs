//! The blocking file operations of a local log, which several processes may have open at once.
//!
//! A frame's position is the offset of its record's end.
//!
//! A process that changes the log holds an exclusive lock on the file `LOCK`. It syncs each record, and only then
//! publishes the new end in the file `END`. Readers take no file lock, and never read beyond that end.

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
use ratified_runtime::{
    SinkError,
    author::sync_dir,
    spi::{FailedSync, FileError, at, check_local},
};
use ratified_topic_core::{LaneName, Position};
use uuid::Uuid;

use super::{
    directory::{check_format, create_empty_log, damaged_error},
    end_file::LogOffsets,
    lane_heads::{self, LaneHeads},
    record, reserve,
    segment::{Segment, list_base_offsets, segment_path},
};
use crate::log::{AppendError, Bounds, ReadFrame};

const READ_BYTES: usize = 1024 * 1024;
/// An append takes milliseconds. A process that holds the lock this long is suspended, or its disk hangs.
const LOCK_TIMEOUT: Duration = Duration::from_secs(20);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(1);

pub(super) struct Store {
    dir: PathBuf,
    id: String,
    segment_bytes: u64,
    lock_file: File,
    end_file: File,
    /// Once a sync has failed, this store rejects all appends.
    failed_sync: FailedSync,
    view: Mutex<LogView>,
}

/// The state of the log as this process last read it. Other processes may have appended or trimmed since.
#[derive(Default)]
struct LogView {
    offsets: LogOffsets,
    /// The *head* of each lane: the position of its last frame.
    heads: LaneHeads,
}

/// Holds the exclusive file lock until it is dropped, or the process dies.
struct FileLock<'a>(&'a File);

impl<'a> FileLock<'a> {
    fn acquire(lock: &'a File, path: &Path) -> Result<Self, FileError> {
        let started = Instant::now();
        loop {
            match lock.try_lock() {
                Ok(()) => return Ok(Self(lock)),
                Err(TryLockError::WouldBlock) if started.elapsed() < LOCK_TIMEOUT => thread::sleep(LOCK_POLL_INTERVAL),
                Err(TryLockError::WouldBlock) => {
                    let reason = "another process holds the lock; check for a suspended process";
                    return Err(at("lock", path)(io::Error::new(io::ErrorKind::TimedOut, reason)));
                }
                Err(TryLockError::Error(error)) => return Err(at("lock", path)(error)),
            }
        }
    }
}

impl Drop for FileLock<'_> {
    fn drop(&mut self) {
        // If this fails, closing the file releases the lock.
        let _ = self.0.unlock();
    }
}

pub(super) fn open_or_create(path: &Path) -> Result<File, FileError> {
    OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path).map_err(at("open", path))
}

fn has_foreign_entries(dir: &Path) -> Result<bool, FileError> {
    // A job that was running when the directory was deleted may have recreated `.claims`, its ownership records.
    let is_allowed = |entry: fs::DirEntry| ["lost+found", ".claims"].iter().any(|name| entry.file_name() == *name);
    Ok(fs::read_dir(dir).map_err(at("list", dir))?.any(|entry| !entry.is_ok_and(is_allowed)))
}

impl Store {
    /// Opens or creates the log, and recovers the records that a crash has left after its published end.
    pub(super) fn open(dir: &Path, segment_bytes: u64) -> Result<Self, SinkError> {
        // `check_local` rejects a URL in place of a directory.
        check_local(dir).map_err(at("create", dir)).map_err(SinkError::unusable)?;
        fs::create_dir_all(dir).map_err(at("create", dir))?;
        check_format(dir)?;
        let lock_path = dir.join("LOCK");
        // Do not create a topic among unrelated files. A topic creates `LOCK` first, so files without `LOCK` are
        // unrelated. Check for it twice, because another process may create the topic during the listing.
        if !lock_path.exists() && has_foreign_entries(dir)? && !lock_path.exists() {
            return Err(SinkError::rejected(format!("{} is not a topic; use an empty directory", dir.display())));
        }
        let lock_file = open_or_create(&lock_path)?;
        let locked = FileLock::acquire(&lock_file, &lock_path)?;
        let id_path = dir.join("ID");
        let id = match fs::read_to_string(&id_path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => create_empty_log(dir, &id_path)?,
            id => id.map_err(at("read", &id_path))?.trim_end().to_owned(),
        };
        if Uuid::try_parse(&id).is_err() {
            return Err(damaged_error(&id_path, "it holds no id"));
        }
        let end_path = dir.join("END");
        let end_file = OpenOptions::new().read(true).write(true).open(&end_path).map_err(at("open", &end_path))?;
        // A log with only one segment has nothing that a trim could delete, and so needs no reserve of disk space.
        if list_base_offsets(dir)?.len() > 1 {
            reserve::fill(dir, segment_bytes);
        }
        drop(locked);
        let store = Self {
            dir: dir.to_owned(),
            id,
            segment_bytes,
            lock_file,
            end_file,
            failed_sync: FailedSync::default(),
            view: Mutex::default(),
        };
        // The first scan can be long, so it runs without the file lock.
        store.refresh(&mut store.view())?;
        // `END` is not synced with each append, so after a power failure it can lie before records that were synced and
        // read. To their readers the log would seem restored from a backup. `open_active_segment` finds those records,
        // and moves `END` past them.
        let locked = FileLock::acquire(&store.lock_file, &lock_path)?;
        store.refresh(&mut store.view())?;
        store.open_active_segment(&mut store.view())?;
        drop(locked);
        Ok(store)
    }

    pub(super) fn id(&self) -> &str {
        &self.id
    }

    fn view(&self) -> MutexGuard<'_, LogView> {
        self.view.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn refreshed_view(&self) -> Result<MutexGuard<'_, LogView>, SinkError> {
        let mut view = self.view();
        self.refresh(&mut view)?;
        Ok(view)
    }

    /// Reads the offsets from `END`. Fails if that file is no longer the one that this store opened.
    fn read_offsets(&self) -> Result<LogOffsets, SinkError> {
        let path = self.dir.join("END");
        let opened_inode = self.end_file.metadata().map_err(at("stat", &path))?.ino();
        let current_inode = match fs::metadata(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            metadata => Some(metadata.map_err(at("stat", &path))?.ino()),
        };
        if current_inode != Some(opened_inode) {
            return Err(SinkError::lost(format!("topic {} was deleted or recreated while open", self.dir.display())));
        }
        LogOffsets::read(&self.end_file)
            .map_err(at("read", &path))?
            .ok_or_else(|| damaged_error(&path, "its checksum is wrong"))
    }

    /// Opens the segment that contains this offset. Returns `None` if it was trimmed, and an error if its file was
    /// deleted or truncated in another way.
    fn open_segment(&self, offset: u64, offsets: LogOffsets) -> Result<Option<Segment>, SinkError> {
        let Some(segment) = Segment::open_containing(&self.dir, offset, offsets)? else {
            // Read `END` again, because the trim may be newer than `offsets`.
            if offset < self.read_offsets()?.first_base {
                return Ok(None);
            }
            return Err(damaged_error(&self.dir, &format!("offset {offset} is in no file")));
        };
        let length = segment.file.metadata().map_err(at("stat", &segment.path))?.len();
        let expected = segment.end - segment.base;
        if length < expected {
            let reason = format!("it has {length} bytes, not {expected}, or the next file is missing");
            return Err(damaged_error(&segment.path, &reason));
        }
        Ok(Some(segment))
    }

    /// Brings the view up to date with the appends and trims of other processes.
    fn refresh(&self, view: &mut LogView) -> Result<(), SinkError> {
        let offsets = self.read_offsets()?;
        if offsets.synced_end < view.offsets.synced_end {
            return Err(SinkError::lost(format!(
                "topic {} was restored: its end moved back from {} to {}",
                self.dir.display(),
                view.offsets.synced_end,
                offsets.synced_end
            )));
        }
        let mut from = view.offsets.synced_end;
        if view.offsets == LogOffsets::default() {
            // This is the first scan. Each new segment gets a `.heads` file with the lanes' heads at its start, so only
            // the active segment needs scanning. If that file is missing or damaged, scan the whole log.
            let stored_heads = lane_heads::read(&segment_path(&self.dir, offsets.active_base).with_extension("heads"));
            from = if stored_heads.is_some() { offsets.active_base } else { offsets.first_base };
            view.heads = stored_heads.unwrap_or_default();
        }
        while from < offsets.synced_end {
            // Another process may have trimmed records that this one has not read.
            from = from.max(offsets.first_base);
            let segment = self.open_segment(from, offsets)?;
            let segment = segment.ok_or_else(|| damaged_error(&segment_path(&self.dir, from), "it is missing"))?;
            let records = segment.read_records(from, READ_BYTES)?;
            let Some((last_end, _)) = records.last() else {
                return Err(damaged_error(&segment.path, &format!("no record begins at {}", from - segment.base)));
            };
            from = *last_end;
            view.heads.extend(records.into_iter().map(|(end, record)| (record.lane, Position::new(end))));
        }
        // A lane whose last frame was trimmed is empty.
        view.heads.retain(|_, head| head.as_u64() > offsets.first_base);
        view.offsets = offsets;
        Ok(())
    }

    /// Appends a frame if the lane's last frame is at `after`, or if the lane is empty and `after` is `None`.
    ///
    /// A temporary failure may mean a full disk. A trim could free space, but must first append the consumers' progress
    /// and the lanes' snapshots. For those frames only, this shrinks a filler file (`reserve.rs`) and retries once.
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
        if frame.len() > record::MAX_FRAME_BYTES {
            let reason = format!("a frame of {} bytes is longer than {}", frame.len(), record::MAX_FRAME_BYTES);
            return Err(AppendError::Failed(SinkError::rejected(reason)));
        }
        self.failed_sync.check().map_err(AppendError::Failed)?;
        let mut view = self.view();
        let _locked = FileLock::acquire(&self.lock_file, &self.dir.join("LOCK"))
            .map_err(|error| AppendError::Failed(SinkError::determinate(error)))?;
        self.refresh(&mut view).map_err(AppendError::Failed)?;
        // This may recover records and move the lane's head, so it comes before the check of the condition.
        let (mut file, mut path) = self.open_active_segment(&mut view).map_err(AppendError::Failed)?;
        if view.heads.get(lane).copied() != after {
            return Err(AppendError::Conflict);
        }
        if view.offsets.synced_end - view.offsets.active_base >= self.segment_bytes {
            (file, path) = self.roll_segment(&mut view).map_err(AppendError::Failed)?;
        }
        let record = record::encode(lane, frame, after);
        let written = file.write_all_at(&record, view.offsets.synced_end - view.offsets.active_base);
        // A failed write is a definite failure: a partial record is invalid, and the next append replaces it.
        written.map_err(|error| AppendError::Failed(SinkError::determinate(at("write to", &path)(error))))?;
        // From here on the record is complete, and a later recovery may keep it. A failure leaves the result unknown.
        self.sync(&file, &path).map_err(AppendError::Unknown)?;
        let offsets = LogOffsets { synced_end: view.offsets.synced_end + record.len() as u64, ..view.offsets };
        self.publish_offsets(offsets).map_err(AppendError::Unknown)?;
        let position = Position::new(offsets.synced_end);
        view.offsets = offsets;
        view.heads.insert(lane.clone(), position);
        Ok(position)
    }

    /// Opens the active segment for appending, and recovers its tail. The caller must hold the file lock.
    ///
    /// A process that died, or whose sync failed, may have left bytes after the published end. Complete records among
    /// them become part of the log, and the rest is truncated.
    fn open_active_segment(&self, view: &mut LogView) -> Result<(File, PathBuf), SinkError> {
        let LogOffsets { active_base, synced_end, .. } = view.offsets;
        let path = segment_path(&self.dir, active_base);
        let file = OpenOptions::new().read(true).write(true).open(&path).map_err(at("open", &path))?;
        let length = file.metadata().map_err(at("stat", &path))?.len();
        let published_length = synced_end - active_base;
        if length < published_length {
            return Err(damaged_error(&path, &format!("it has {length} bytes, not {published_length}")));
        }
        if length == published_length {
            return Ok((file, path));
        }
        let segment = Segment { base: active_base, end: active_base + length, file, path };
        let mut valid_end = synced_end;
        // The view changes only after every write has succeeded, so that a retry starts from the same state.
        let mut heads = view.heads.clone();
        loop {
            let records = segment.read_records(valid_end, READ_BYTES)?;
            let Some((last_end, _)) = records.last() else { break };
            // Write each record again, in case its writer's sync failed. The kernel then treats the pages as clean, so
            // another sync alone would not make them durable.
            for (record_end, record) in &records {
                // `after` is the lane's previous head, which each record stores, so the encoding gives the same bytes.
                let after = heads.insert(record.lane.clone(), Position::new(*record_end));
                let bytes = record::encode(&record.lane, &record.frame, after);
                let file_offset = record_end - active_base - record.encoded_len as u64;
                segment.file.write_all_at(&bytes, file_offset).map_err(at("write to", &segment.path))?;
            }
            valid_end = *last_end;
        }
        segment.file.set_len(valid_end - active_base).map_err(at("truncate", &segment.path))?;
        self.sync(&segment.file, &segment.path)?;
        let offsets = LogOffsets { synced_end: valid_end, ..view.offsets };
        self.publish_offsets(offsets)?;
        *view = LogView { offsets, heads };
        Ok((segment.file, segment.path))
    }

    /// Starts a new active segment at the end of the log. The caller must hold the file lock.
    fn roll_segment(&self, view: &mut LogView) -> Result<(File, PathBuf), SinkError> {
        let offsets = LogOffsets { active_base: view.offsets.synced_end, ..view.offsets };
        let path = segment_path(&self.dir, offsets.active_base);
        let heads_path = path.with_extension("heads");
        lane_heads::write(&heads_path, &view.heads).map_err(at("write", &heads_path))?;
        let file = open_or_create(&path)?;
        sync_dir(&self.dir)?;
        self.publish_offsets(offsets)?;
        // Crash recovery scans only the segment that `END` names as active. If a power failure reverted `END` to the
        // old segment, the records in the new one would be lost. So sync `END` before the first append.
        self.sync(&self.end_file, &self.dir.join("END"))?;
        reserve::fill(&self.dir, self.segment_bytes);
        view.offsets = offsets;
        Ok((file, path))
    }

    /// Writes `END`, which makes the offsets visible to all processes. Does not sync it.
    fn publish_offsets(&self, offsets: LogOffsets) -> Result<(), SinkError> {
        offsets.write(&self.end_file).map_err(at("write", &self.dir.join("END")))?;
        Ok(())
    }

    fn sync(&self, file: &File, path: &Path) -> Result<(), SinkError> {
        file.sync_data().or_else(|error| self.failed_sync.note(at("sync", path)(error)))
    }

    pub(super) fn last(&self, lane: &LaneName) -> Result<Option<(Position, Bytes)>, SinkError> {
        let Some(head) = self.refreshed_view()?.heads.get(lane).copied() else { return Ok(None) };
        Ok(self.get(head)?.map(|frame| (head, frame)))
    }

    /// Reads the frame whose record ends at this position. Returns `None` if it was trimmed or is not published yet.
    pub(super) fn get(&self, position: Position) -> Result<Option<Bytes>, SinkError> {
        let offsets = self.read_offsets()?;
        let record_end = position.as_u64();
        if record_end <= offsets.first_base || record_end > offsets.synced_end {
            return Ok(None);
        }
        let Some(segment) = self.open_segment(record_end - 1, offsets)? else { return Ok(None) };
        match segment.read_record_ending_at(record_end)? {
            Some((_, record)) => Ok(Some(record.frame)),
            None => Err(damaged_error(&segment.path, &format!("no record ends at {}", record_end - segment.base))),
        }
    }

    /// Reads consecutive frames of all lanes, from one segment.
    pub(super) fn read(&self, from: Position, max_bytes: usize) -> Result<Vec<ReadFrame>, SinkError> {
        let offsets = self.read_offsets()?;
        // A position is the offset of a record's end, so the byte before it belongs to that record.
        let mut offset = from.as_u64().saturating_sub(1).max(offsets.first_base);
        if offset >= offsets.synced_end {
            return Ok(Vec::new());
        }
        let Some(segment) = self.open_segment(offset, offsets)? else { return Ok(Vec::new()) };
        // A sequential reader passes the previous frame's position plus one. `offset` is then the end of the previous
        // record, which is the start of the next. For any other `from`, search for the start.
        if segment.read_record(offset)?.is_none() {
            offset = self.find_record_start(&segment, from.as_u64())?;
        }
        let records = segment.read_records(offset, max_bytes)?;
        Ok(records.into_iter().map(|(end, record)| (Position::new(end), record.lane, record.frame)).collect())
    }

    /// Returns the start offset of the first record that ends at or after `from`.
    fn find_record_start(&self, segment: &Segment, from: u64) -> Result<u64, SinkError> {
        if from <= segment.end
            && let Some((start, _)) = segment.read_record_ending_at(from)?
        {
            return Ok(start);
        }
        // Otherwise `from` is inside a record, and only a scan of the segment finds the boundary.
        let mut offset = segment.base;
        loop {
            let records = segment.read_records(offset, READ_BYTES)?;
            let Some((last_end, _)) = records.last() else {
                return Err(damaged_error(&segment.path, &format!("no record begins at {}", offset - segment.base)));
            };
            let found = records.iter().find(|(end, _)| *end >= from);
            if let Some((end, record)) = found {
                return Ok(end - record.encoded_len as u64);
            }
            offset = *last_end;
        }
    }

    /// Reads the frames of one lane. Each record points to the lane's previous one, so this follows those pointers back
    /// from the head, and never reads the records of other lanes.
    pub(super) fn read_lane(
        &self,
        lane: &LaneName,
        from: Position,
        max_bytes: usize,
    ) -> Result<Vec<ReadFrame>, SinkError> {
        let view = self.refreshed_view()?;
        let mut cursor = view.heads.get(lane).copied();
        let offsets = view.offsets;
        drop(view);
        let mut positions = Vec::new();
        let mut segment: Option<Segment> = None;
        while let Some(position) = cursor.filter(|at| *at >= from && at.as_u64() > offsets.first_base) {
            positions.push(position);
            let offset = position.as_u64() - 1;
            if segment.as_ref().is_none_or(|segment| offset < segment.base) {
                segment = self.open_segment(offset, offsets)?;
            }
            let Some(segment) = &segment else { break };
            let Some((_, previous)) = segment.read_trailer(position.as_u64())? else {
                return Err(damaged_error(&segment.path, &format!("no record ends at {offset}")));
            };
            cursor = previous;
        }
        let mut frames = Vec::new();
        let mut total_bytes = 0;
        for position in positions.into_iter().rev() {
            // The frame may have been trimmed meanwhile. The later ones may still exist.
            let Some(frame) = self.get(position)? else { continue };
            total_bytes += frame.len();
            if total_bytes > max_bytes && !frames.is_empty() {
                break;
            }
            frames.push((position, lane.clone(), frame));
        }
        Ok(frames)
    }

    pub(super) fn lanes(&self) -> Result<Vec<LaneName>, SinkError> {
        Ok(self.refreshed_view()?.heads.keys().cloned().collect())
    }

    /// Returns the range of positions. A position is a record's end, so it is always greater than its segment's base.
    pub(super) fn bounds(&self) -> Result<Bounds, SinkError> {
        let offsets = self.read_offsets()?;
        Ok(Bounds { first: Position::new(offsets.first_base + 1), next: Position::new(offsets.synced_end + 1) })
    }

    /// Deletes the segments whose frames all lie before `below`, but never the active segment.
    pub(super) fn trim(&self, below: Position) -> Result<(), SinkError> {
        let mut view = self.view();
        let _locked = FileLock::acquire(&self.lock_file, &self.dir.join("LOCK"))?;
        self.refresh(&mut view)?;
        let bases = list_base_offsets(&self.dir)?;
        // Find the first segment to keep. A segment ends at the next one's base, which is also the position of its last
        // frame. It is needed if that frame is not before `below`, or if it is the active segment.
        let mut segments = bases.iter().zip(bases.iter().skip(1));
        let is_needed = |end: u64| end >= below.as_u64() || end > view.offsets.active_base;
        let first_needed = segments.find(|(_, end)| is_needed(**end)).map(|(base, _)| *base);
        let first_base = first_needed.unwrap_or(view.offsets.active_base).max(view.offsets.first_base);
        // Sync the new start before deleting any file. Otherwise a missing file would be reported as damage.
        if first_base > view.offsets.first_base {
            view.offsets.first_base = first_base;
            self.publish_offsets(view.offsets)?;
            self.sync(&self.end_file, &self.dir.join("END"))?;
            view.heads.retain(|_, head| head.as_u64() > first_base);
        }
        for base in bases.into_iter().filter(|base| *base < first_base) {
            let path = segment_path(&self.dir, base);
            let _ = fs::remove_file(path.with_extension("heads"));
            fs::remove_file(&path).map_err(at("remove", &path))?;
            reserve::fill(&self.dir, self.segment_bytes);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn append_succeeds_after_a_failed_recovery_of_the_tail() {
        let dir = tempfile::tempdir().unwrap();
        let lane = LaneName::Client("a".parse().unwrap());
        let mut store = Store::open(dir.path(), 1 << 20).unwrap();
        // Another process has died between its write and its update of `END`.
        let unpublished = record::encode(&lane, b"first", None);
        fs::write(segment_path(dir.path(), 0), &unpublished).unwrap();
        let head = Position::new(unpublished.len() as u64);

        // An append first recovers that record. With a read-only `END`, the recovery fails at its last step.
        let read_only = File::open(dir.path().join("END")).unwrap();
        let writable = std::mem::replace(&mut store.end_file, read_only);
        assert!(store.try_append(&lane, Some(head), b"second").is_err());
        // The retry must recover the record again, and leave its bytes unchanged. If the failed attempt had already
        // moved the lane's head, the record would be rewritten with itself as its predecessor.
        store.end_file = writable;
        assert!(store.try_append(&lane, Some(head), b"second").is_ok());
        assert_eq!(fs::read(segment_path(dir.path(), 0)).unwrap()[..unpublished.len()], unpublished[..]);
    }
}
