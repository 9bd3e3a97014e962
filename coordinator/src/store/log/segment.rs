//! One segment as a file: allocated in full and zeroed before it is used, so that writing to it changes no metadata.

use std::{
    fs::File,
    io,
    os::unix::fs::{FileExt, MetadataExt},
    path::Path,
};

use super::format::HEADER_BLOCK;

/// Zeroed and synced at once: what others write meanwhile does not wait behind all of a segment.
const STRIDE: usize = 4 << 20;
const NAME_DIGITS: usize = 20;
const EXTENSION: &str = "seg";

/// The name of the segment that begins with this batch.
pub(super) fn file_name(first: u64) -> String {
    format!("{first:0NAME_DIGITS$}.{EXTENSION}")
}

/// The first batch of the segment of this name, if it is one.
pub(super) fn parse_name(name: &Path) -> Option<u64> {
    let first = name.to_str()?.strip_suffix(EXTENSION)?.strip_suffix('.')?.parse().ok()?;
    (name == Path::new(&file_name(first))).then_some(first)
}

/// A segment that is written to.
#[derive(Debug)]
pub(super) struct Segment {
    /// Its first batch.
    pub(super) first_batch: u64,
    /// How long it is.
    pub(super) bytes: u64,
    /// Where the next batch goes.
    pub(super) write_offset: u64,
    /// The file.
    pub(super) file: File,
}

impl Segment {
    /// How much it still takes.
    pub(super) fn free_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.write_offset)
    }

    /// Writes at the end, by one call; durable only after a sync.
    pub(super) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, self.write_offset)?;
        self.write_offset = self.write_offset.saturating_add(bytes.len() as u64);
        Ok(())
    }

    /// Makes durable what was written. A file that was removed while it is in use takes everything, and keeps nothing.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.file.sync_data()?;
        if has_name(&self.file)? {
            return Ok(());
        }
        Err(io::Error::new(io::ErrorKind::NotFound, "the segment was removed while it was in use"))
    }
}

/// Whether a file has a name still. Nothing else is asked for: once somebody has asked when a file was changed, the next write
/// must note a new time, and so write the file's metadata, too.
#[cfg(target_os = "linux")]
fn has_name(file: &File) -> io::Result<bool> {
    use rustix::fs::{AtFlags, StatxFlags, statx};

    match statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::NLINK) {
        Ok(found) => Ok(found.stx_nlink > 0),
        // Not known to an old kernel, or forbidden in a container.
        Err(_) => Ok(file.metadata()?.nlink() > 0),
    }
}

#[cfg(not(target_os = "linux"))]
fn has_name(file: &File) -> io::Result<bool> {
    Ok(file.metadata()?.nlink() > 0)
}

/// Makes an empty file one of this many zeros, durable but for its name. Gives up between two strides when it is told to.
pub(super) fn allocate(file: File, bytes: u64, give_up: impl Fn() -> bool) -> io::Result<File> {
    let (zeros, mut at) = (stride_of_zeros(bytes), 0);
    while at < bytes {
        if give_up() {
            return Err(io::Error::new(io::ErrorKind::Interrupted, "the store is closed"));
        }
        at = write_zeros(&file, &zeros, at, bytes)?;
        file.sync_data()?;
    }
    file.sync_all()?;
    Ok(file)
}

/// Makes an empty file one of this many bytes: these, and zeros behind them. It is durable but for its name, by one sync:
/// nobody writes yet who would have to wait for it.
pub(super) fn copy(file: File, valid: &[u8], bytes: u64) -> io::Result<File> {
    file.write_all_at(valid, 0)?;
    let (zeros, mut at) = (stride_of_zeros(bytes), valid.len() as u64);
    while at < bytes {
        at = write_zeros(&file, &zeros, at, bytes)?;
    }
    file.sync_data()?;
    Ok(file)
}

fn stride_of_zeros(bytes: u64) -> Vec<u8> {
    vec![0; STRIDE.min(usize::try_from(bytes).unwrap_or(STRIDE))]
}

/// Writes zeros from a place on, as many as there are but not beyond `end`; gives the place behind them.
fn write_zeros(file: &File, zeros: &[u8], at: u64, end: u64) -> io::Result<u64> {
    let left = usize::try_from(end.saturating_sub(at)).unwrap_or(usize::MAX).min(zeros.len());
    file.write_all_at(zeros.get(..left).unwrap_or_default(), at)?;
    Ok(at.saturating_add(left as u64))
}

/// The least length of a segment that has room for a batch of this length, and for its own end.
pub(super) fn min_bytes_for(batch_bytes: usize) -> u64 {
    (HEADER_BLOCK as u64).saturating_add(batch_bytes as u64).saturating_add(super::format::SECTOR as u64)
}

#[cfg(test)]
mod tests {
    use super::{super::files, *};

    #[test]
    fn a_segment_is_named_after_its_first_batch_and_nothing_else_is_a_name() {
        assert_eq!(file_name(17), "00000000000000000017.seg");
        assert_eq!(parse_name(Path::new("00000000000000000017.seg")), Some(17));
        assert_eq!(parse_name(Path::new("18446744073709551615.seg")), Some(u64::MAX));
        for other in ["17.seg", "00000000000000000017", "00000000000000000017.seg~", "+0000000000000000017.seg", "next"]
        {
            assert_eq!(parse_name(Path::new(other)), None, "{other}");
        }
    }

    #[test]
    fn a_segment_is_all_zeros_whatever_had_its_name() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("next");
        std::fs::write(&path, vec![1; 10_000]).unwrap();
        allocate(files::create(&path).unwrap(), 9_000, || false).unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), vec![0; 9_000]);
        assert!(allocate(files::create(&path).unwrap(), 9_000, || true).is_err());
    }

    #[test]
    fn a_copy_is_as_long_as_it_is_to_be_with_zeros_behind_what_is_valid() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("copy");
        for valid in [0, 4_096, 9_000] {
            copy(files::create(&path).unwrap(), &vec![7; valid], 9_000).unwrap();
            assert_eq!(std::fs::read(&path).unwrap(), [vec![7; valid], vec![0; 9_000 - valid]].concat());
        }
    }

    #[test]
    fn what_the_disk_does_not_confirm_is_not_durable() {
        // It takes everything that is written to it, and cannot be synced.
        let file = File::options().write(true).open("/dev/null").unwrap();
        let mut segment = Segment { first_batch: 1, bytes: 512, write_offset: 0, file };
        segment.append(&[7; 512]).unwrap();
        assert_eq!(segment.sync().unwrap_err().kind(), io::ErrorKind::InvalidInput);
    }

    #[test]
    fn what_is_written_to_a_file_without_a_name_is_not_durable() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("segment");
        let mut segment = Segment { first_batch: 1, bytes: 512, write_offset: 0, file: files::create(&path).unwrap() };
        segment.append(&[7; 512]).unwrap();
        segment.sync().unwrap();
        std::fs::remove_file(&path).unwrap();
        assert_eq!(segment.sync().unwrap_err().to_string(), "the segment was removed while it was in use");
    }
}
