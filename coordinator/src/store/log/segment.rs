//! One segment file of the write-ahead log. It holds a header and then numbered batches of changes.
//!
//! A segment is zero-filled to its full size before it is used. Writing a batch therefore changes no file metadata, and
//! a full disk is detected at allocation instead of in the middle of a batch.

use std::{
    fs::File,
    io,
    os::unix::fs::{FileExt, MetadataExt},
    path::Path,
};

use super::format::HEADER_BLOCK;

/// Allocation zero-fills and syncs this much at a time, so that concurrent syncs do not wait for a whole segment.
const CHUNK_BYTES: usize = 4 << 20;
const NAME_DIGITS: usize = 20;
const EXTENSION: &str = "seg";

/// Returns the file name of the segment that starts with `first_batch`.
pub(super) fn file_name(first_batch: u64) -> String {
    format!("{first_batch:0NAME_DIGITS$}.{EXTENSION}")
}

/// Returns the first batch of a segment, or `None` if `name` is not exactly what [`file_name`] produces.
pub(super) fn parse_name(name: &Path) -> Option<u64> {
    let first_batch = name.to_str()?.strip_suffix(EXTENSION)?.strip_suffix('.')?.parse().ok()?;
    (name == Path::new(&file_name(first_batch))).then_some(first_batch)
}

/// The segment that batches are appended to.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) first_batch: u64,
    /// The allocated size of the file.
    pub(super) bytes: u64,
    /// The offset of the next batch.
    pub(super) write_offset: u64,
    pub(super) file: File,
}

impl Segment {
    pub(super) fn free_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.write_offset)
    }

    /// Appends `bytes` with one write. They are durable only after a sync.
    pub(super) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, self.write_offset)?;
        self.write_offset = self.write_offset.saturating_add(bytes.len() as u64);
        Ok(())
    }

    /// Makes the appended bytes durable. Fails if the file has been deleted: writes and syncs to a deleted file
    /// succeed, but the data is lost.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.file.sync_data()?;
        if is_linked(&self.file)? {
            return Ok(());
        }
        Err(io::Error::new(io::ErrorKind::NotFound, "the segment was removed while it was in use"))
    }
}

/// Returns whether an open file still has a directory entry.
///
/// This uses `statx` to query only the link count. A plain `fstat` also reads the modification time. The kernel must
/// then record a new time at the next write, which adds a metadata write.
#[cfg(target_os = "linux")]
fn is_linked(file: &File) -> io::Result<bool> {
    use rustix::fs::{AtFlags, StatxFlags, statx};

    match statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::NLINK) {
        Ok(stat) => Ok(stat.stx_nlink > 0),
        // Old kernels lack `statx`, and some containers forbid it.
        Err(_) => Ok(file.metadata()?.nlink() > 0),
    }
}

#[cfg(not(target_os = "linux"))]
fn is_linked(file: &File) -> io::Result<bool> {
    Ok(file.metadata()?.nlink() > 0)
}

/// Fills an empty file with zeros and syncs it. The caller must sync the directory to make its name durable.
///
/// Fails if `is_cancelled` returns `true`, which is checked before each chunk.
pub(super) fn allocate(file: File, bytes: u64, is_cancelled: impl Fn() -> bool) -> io::Result<File> {
    let zeros = zero_chunk(bytes);
    let mut offset = 0;
    while offset < bytes {
        if is_cancelled() {
            return Err(io::Error::new(io::ErrorKind::Interrupted, "the store is closed"));
        }
        offset = write_zeros(&file, &zeros, offset, bytes)?;
        file.sync_data()?;
    }
    file.sync_all()?;
    Ok(file)
}

/// Copies `valid`, the intact start of a segment, to an empty file. Then pads the file with zeros to `bytes`, and syncs
/// it. The caller must sync the directory.
///
/// One sync is enough here: this runs during recovery, when there are no concurrent writes to delay.
pub(super) fn copy(file: File, valid: &[u8], bytes: u64) -> io::Result<File> {
    file.write_all_at(valid, 0)?;
    let zeros = zero_chunk(bytes);
    let mut offset = valid.len() as u64;
    while offset < bytes {
        offset = write_zeros(&file, &zeros, offset, bytes)?;
    }
    file.sync_data()?;
    Ok(file)
}

fn zero_chunk(bytes: u64) -> Vec<u8> {
    vec![0; CHUNK_BYTES.min(usize::try_from(bytes).unwrap_or(CHUNK_BYTES))]
}

/// Writes one chunk of zeros at `offset`, but not beyond `end`. Returns the offset after them.
fn write_zeros(file: &File, zeros: &[u8], offset: u64, end: u64) -> io::Result<u64> {
    let length = usize::try_from(end.saturating_sub(offset)).unwrap_or(usize::MAX).min(zeros.len());
    file.write_all_at(zeros.get(..length).unwrap_or_default(), offset)?;
    Ok(offset.saturating_add(length as u64))
}

/// Returns the size of the smallest segment that holds the header, a batch of `batch_bytes`, and the one-sector record
/// that closes a segment.
pub(super) fn min_bytes_for(batch_bytes: usize) -> u64 {
    (HEADER_BLOCK as u64).saturating_add(batch_bytes as u64).saturating_add(super::format::SECTOR as u64)
}

#[cfg(test)]
mod tests {
    use super::{super::files, *};

    #[test]
    fn only_the_padded_number_of_the_first_batch_is_a_segment_name() {
        assert_eq!(file_name(17), "00000000000000000017.seg");
        assert_eq!(parse_name(Path::new("00000000000000000017.seg")), Some(17));
        assert_eq!(parse_name(Path::new("18446744073709551615.seg")), Some(u64::MAX));
        for other in ["17.seg", "00000000000000000017", "00000000000000000017.seg~", "+0000000000000000017.seg", "next"]
        {
            assert_eq!(parse_name(Path::new(other)), None, "{other}");
        }
    }

    #[test]
    fn allocation_zero_fills_an_existing_file_and_can_be_cancelled() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("next");
        std::fs::write(&path, vec![1; 10_000]).unwrap();
        allocate(files::create(&path).unwrap(), 9_000, || false).unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), vec![0; 9_000]);
        assert!(allocate(files::create(&path).unwrap(), 9_000, || true).is_err());
    }

    #[test]
    fn copy_pads_the_valid_bytes_with_zeros_to_the_full_size() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("copy");
        for valid in [0, 4_096, 9_000] {
            copy(files::create(&path).unwrap(), &vec![7; valid], 9_000).unwrap();
            assert_eq!(std::fs::read(&path).unwrap(), [vec![7; valid], vec![0; 9_000 - valid]].concat());
        }
    }

    #[test]
    fn sync_returns_the_error_of_fdatasync() {
        // `/dev/null` accepts every write, but cannot be synced.
        let file = File::options().write(true).open("/dev/null").unwrap();
        let mut segment = Segment { first_batch: 1, bytes: 512, write_offset: 0, file };
        segment.append(&[7; 512]).unwrap();
        assert_eq!(segment.sync().unwrap_err().kind(), io::ErrorKind::InvalidInput);
    }

    #[test]
    fn sync_fails_if_the_segment_was_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("segment");
        let mut segment = Segment { first_batch: 1, bytes: 512, write_offset: 0, file: files::create(&path).unwrap() };
        segment.append(&[7; 512]).unwrap();
        segment.sync().unwrap();
        std::fs::remove_file(&path).unwrap();
        assert_eq!(segment.sync().unwrap_err().to_string(), "the segment was removed while it was in use");
    }
}
