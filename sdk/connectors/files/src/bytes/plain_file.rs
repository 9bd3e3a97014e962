//! An open file that notices when bytes it has returned change on disk.

use std::{
    fs::{self, File, Metadata},
    io::{self, BufRead as _, BufReader, Read, Seek as _, SeekFrom},
    ops::Range,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::{Duration, Instant, SystemTime},
};

pub(crate) const CHUNK_BYTES: usize = 64 * 1024;
/// A long pass over a file logs its progress at this interval.
pub(crate) const PROGRESS_BYTES: u64 = 1 << 30;
/// Up to this length, an append triggers a full check, as far as the [`Allowance`] permits.
const SMALL_FILE_BYTES: u64 = 1024 * 1024;
/// The rate at which a small file may be reread, and for how long that allowance accumulates.
const REREAD_BYTES_PER_SECOND: f64 = 16e6;
const REREAD_BURST: Duration = Duration::from_secs(2);
/// Every append to a larger file checks at least this many of the bytes read last.
const TAIL_BYTES: u64 = 4096;
/// The pause between full checks of a large growing file, as a multiple of their duration.
pub(crate) const PAUSE_FACTOR: u32 = 20;
/// Two writes this close together may get the same timestamp.
const CLOCK_TICK: Duration = Duration::from_millis(20);

pub(super) fn for_each_chunk(reader: impl Read, mut visit: impl FnMut(&[u8])) -> io::Result<()> {
    let mut reader = BufReader::with_capacity(CHUNK_BYTES, reader);
    while let chunk @ [_, ..] = reader.fill_buf()? {
        let length = chunk.len();
        visit(chunk);
        reader.consume(length);
    }
    Ok(())
}

/// The metadata by which a change to a file is noticed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) length: u64,
    pub(crate) modified: Option<SystemTime>,
    inode: (u64, u64),
    /// Unlike `modified`, `cp -p` and `rsync` cannot preserve this.
    changed: (i64, i64),
}

impl Stamp {
    pub(crate) fn of(metadata: &Metadata) -> Self {
        let inode = (metadata.dev(), metadata.ino());
        let changed = (metadata.ctime(), metadata.ctime_nsec());
        Self { length: metadata.len(), modified: metadata.modified().ok(), inode, changed }
    }

    pub(crate) fn inode(&self) -> u64 {
        self.inode.1
    }

    /// Whether this is the same file as before, and longer.
    pub(crate) fn extends(&self, before: &Self) -> bool {
        self.inode == before.inode && self.length > before.length
    }

    /// The distance of the last write from now. The clock of a file server may be ahead.
    pub(crate) fn age(&self) -> Duration {
        self.modified.map_or(Duration::MAX, |at| at.elapsed().unwrap_or_else(|ahead| ahead.duration()))
    }

    /// The length and times, which unlike device numbers survive a remount.
    pub(crate) fn to_bytes(self) -> Vec<u8> {
        let modified = self.modified.and_then(|at| at.duration_since(SystemTime::UNIX_EPOCH).ok()).unwrap_or_default();
        [self.length, modified.as_nanos() as u64, self.changed.0 as u64, self.changed.1 as u64]
            .map(u64::to_le_bytes)
            .concat()
    }

    fn is_recent(&self) -> bool {
        self.modified.and_then(|at| at.elapsed().ok()).is_some_and(|age| age < CLOCK_TICK)
    }
}

/// The length and checksum of the start of the file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Prefix {
    pub(crate) length: u64,
    pub(crate) crc32: u32,
}

impl Prefix {
    pub(crate) fn extend(&mut self, bytes: &[u8]) {
        let mut hasher = crc32fast::Hasher::new_with_initial(self.crc32);
        hasher.update(bytes);
        *self = Self { length: self.length + bytes.len() as u64, crc32: hasher.finalize() };
    }
}

/// Limits the rereading of a small file. At a thousand appends a second, that would occupy a core.
#[derive(Debug)]
struct Allowance {
    /// When the rereads so far would have ended at the permitted rate.
    paid_at: Instant,
}

impl Allowance {
    fn take(&mut self, now: Instant, bytes: u64) -> bool {
        let is_allowed = bytes <= SMALL_FILE_BYTES && self.paid_at <= now + REREAD_BURST;
        if is_allowed {
            self.paid_at = self.paid_at.max(now) + Duration::from_secs_f64(bytes as f64 / REREAD_BYTES_PER_SECOND);
        }
        is_allowed
    }
}

#[derive(Debug)]
pub(crate) struct WatchedFile {
    path: PathBuf,
    file: File,
    /// As of the last check.
    pub(super) stamp: Stamp,
    opened_length: u64,
    /// Everything read so far.
    seen: Prefix,
    /// The quick check rereads only the bytes after this prefix.
    quick_check_from: Prefix,
    /// Becomes `quick_check_from` once [`TAIL_BYTES`] follow this prefix.
    next_quick_check_from: Prefix,
    /// The file has changed since the last full check, or was so recent that another write may keep its timestamp.
    needs_full_check: bool,
    next_full_check: Instant,
    allowance: Allowance,
}

impl WatchedFile {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let stamp = Stamp::of(&file.metadata()?);
        Ok(Self {
            path: path.to_owned(),
            file,
            stamp,
            opened_length: stamp.length,
            seen: Prefix::default(),
            quick_check_from: Prefix::default(),
            next_quick_check_from: Prefix::default(),
            needs_full_check: stamp.is_recent(),
            next_full_check: Instant::now(),
            allowance: Allowance { paid_at: Instant::now() },
        })
    }

    /// Whether the file has grown since it was opened. Waits until its last write is `settle` old.
    pub(crate) fn has_grown(&self, settle: Duration) -> io::Result<bool> {
        if self.stamp.length > self.opened_length {
            return Ok(true);
        }
        std::thread::sleep(settle.saturating_sub(self.stamp.age()));
        Ok(fs::metadata(&self.path)?.len() > self.opened_length)
    }

    /// Appends up to `length` bytes to `buffer`. They can be trusted once [`Self::is_intact`] has returned true.
    pub(crate) fn read(&mut self, offset: u64, length: usize, buffer: &mut Vec<u8>) -> io::Result<usize> {
        if self.seen.length - self.next_quick_check_from.length >= TAIL_BYTES {
            self.quick_check_from = self.next_quick_check_from;
            self.next_quick_check_from = self.seen;
        }
        let start = buffer.len();
        buffer.reserve(length);
        self.file.seek(SeekFrom::Start(offset))?;
        let read = (&self.file).take(length as u64).read_to_end(buffer)?;
        let known = usize::try_from(self.seen.length.saturating_sub(offset)).unwrap_or(usize::MAX);
        self.seen.extend(buffer.get(start.saturating_add(known)..).unwrap_or_default());
        Ok(read)
    }

    pub(crate) fn scan(&self, range: Range<u64>, visit: impl FnMut(&[u8])) -> io::Result<()> {
        (&self.file).seek(SeekFrom::Start(range.start))?;
        for_each_chunk((&self.file).take(range.end - range.start), visit)
    }

    /// Whether the path still starts with the bytes read. Costs one `stat` if the file has not changed.
    ///
    /// Rereading a large log at every append would take quadratic time, so that is rate-limited unless `is_final`.
    pub(crate) fn is_intact(&mut self, is_final: bool) -> io::Result<bool> {
        let metadata = fs::metadata(&self.path)?;
        let before = self.stamp;
        let now = Stamp::of(&metadata);
        if !metadata.is_file() || now.length < before.length {
            return Ok(false);
        }
        if now.inode != before.inode {
            self.file = File::open(&self.path)?;
        }
        self.stamp = now;
        self.needs_full_check |= now != before;
        let may_wait = now == before || now.extends(&before);
        let started = Instant::now();
        let is_due = is_final || !may_wait || started >= self.next_full_check;
        let checks_all = self.needs_full_check && (is_due || self.allowance.take(started, now.length));
        if !checks_all {
            return Ok(now == before || self.matches_from(self.quick_check_from)?);
        }
        self.needs_full_check = now.is_recent();
        let matches = self.matches_from(Prefix::default())?;
        self.next_full_check = Instant::now() + started.elapsed() * PAUSE_FACTOR;
        Ok(matches)
    }

    fn matches_from(&self, mut prefix: Prefix) -> io::Result<bool> {
        self.scan(prefix.length..self.seen.length, |chunk| prefix.extend(chunk))?;
        Ok(prefix == self.seen)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_file_is_reread_at_every_append_unless_appends_are_very_frequent() {
        let rereads = |bytes: u64, gap_ms: u64| {
            let start = Instant::now();
            let mut allowance = Allowance { paid_at: start };
            (0..1000).filter(|append| allowance.take(start + Duration::from_millis(append * gap_ms), bytes)).count()
        };
        assert_eq!([rereads(10_000, 1), rereads(1_000_000, 100)], [1000, 1000]);
        assert_eq!([rereads(1_000_000, 1), rereads(2_000_000, 1000)], [48, 0]);
    }
}
