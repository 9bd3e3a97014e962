//! The `MARK` file, which records the number of a batch (an atomic write to the log) that is known to have been synced.
//!
//! The file is overwritten after the log is synced, and is not synced itself. It can therefore lag the log, but never
//! lead it. A log that ends before the marked batch has lost acknowledged data.

use std::{
    fs::File,
    io::{self, Read, Seek, SeekFrom, Write},
    path::Path,
    time::{Duration, Instant},
};

const MAGIC: &[u8; 4] = b"RMK1";
/// The size of the file: the magic number, the batch number (little-endian), and a CRC-32 of both.
const LENGTH: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mark {
    /// The file is missing or empty.
    Absent,
    /// The file is corrupt, or cannot be read.
    Unreadable,
    /// The batch with this number has been synced.
    Batch(u64),
}

pub(super) fn read(path: &Path) -> Mark {
    let mut bytes = Vec::new();
    // Read one extra byte, so that a longer file is detected as corrupt.
    match File::open(path).and_then(|file| file.take(LENGTH as u64 + 1).read_to_end(&mut bytes)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Mark::Absent,
        Err(_) => Mark::Unreadable,
        Ok(0) => Mark::Absent,
        Ok(_) => decode(&bytes).map_or(Mark::Unreadable, Mark::Batch),
    }
}

fn encode(batch: u64) -> [u8; LENGTH] {
    let mut bytes = [0; LENGTH];
    let (head, checksum) = bytes.split_at_mut(12);
    let (magic, number) = head.split_at_mut(4);
    magic.copy_from_slice(MAGIC);
    number.copy_from_slice(&batch.to_le_bytes());
    checksum.copy_from_slice(&crc32fast::hash(head).to_le_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Option<u64> {
    let (head, checksum) = bytes.split_first_chunk::<12>()?;
    let number = head.strip_prefix(MAGIC)?;
    let is_intact = checksum == crc32fast::hash(head).to_le_bytes();
    if is_intact { number.try_into().ok().map(u64::from_le_bytes) } else { None }
}

#[derive(Debug)]
pub(super) struct MarkWriter {
    file: File,
    interval: Duration,
    last_write: Option<Instant>,
}

impl MarkWriter {
    pub(super) const fn new(file: File, interval: Duration) -> Self {
        Self { file, interval, last_write: None }
    }

    /// Records that `batch` has been synced, unless the previous write was less than an interval ago.
    pub(super) fn write_if_due(&mut self, batch: u64) -> io::Result<()> {
        let now = Instant::now();
        if self.last_write.is_some_and(|last_write| now.duration_since(last_write) < self.interval) {
            return Ok(());
        }
        self.write_now(batch)?;
        self.last_write = Some(now);
        Ok(())
    }

    pub(super) fn write_now(&mut self, batch: u64) -> io::Result<()> {
        self.file.seek(SeekFrom::Start(0))?;
        self.file.write_all(&encode(batch))
    }
}

#[cfg(test)]
mod tests {
    use super::{super::files, *};

    #[test]
    fn a_mark_is_sixteen_checksummed_bytes() {
        let bytes = encode(0x0102);
        assert_eq!(bytes[..12], *b"RMK1\x02\x01\0\0\0\0\0\0");
        assert_eq!(decode(&bytes), Some(0x0102));
        for offset in 0..bytes.len() {
            let mut corrupted = bytes;
            corrupted[offset] ^= 1;
            assert_eq!(decode(&corrupted), None, "byte {offset}");
        }
        assert_eq!(decode(&bytes[..15]), None);
    }

    #[test]
    fn mark_is_overwritten_at_most_once_per_interval() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("MARK");
        assert_eq!(read(&path), Mark::Absent);
        let mut writer = MarkWriter::new(files::create(&path).unwrap(), Duration::from_secs(3600));
        writer.write_if_due(7).unwrap();
        writer.write_if_due(8).unwrap();
        assert_eq!(read(&path), Mark::Batch(7));
        writer.write_now(9).unwrap();
        assert_eq!(read(&path), Mark::Batch(9));
        std::fs::write(&path, b"RMK1").unwrap();
        assert_eq!(read(&path), Mark::Unreadable);
    }
}
