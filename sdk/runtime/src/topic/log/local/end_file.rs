//! Where a log begins and ends: a few bytes, written in place.
//!
//! ```text
//! END   first u64  active u64  end u64  CRC-32 u32    (big-endian)
//! ```

use std::{fs::File, io, os::unix::fs::FileExt as _};

const BYTES: usize = 28;
const CHECKED_BYTES: usize = 24;
/// A read may meet a write: then the checksum is wrong, once.
const MAX_READS: usize = 100;

/// Offsets in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct LogOffsets {
    /// Where the first file begins.
    pub(super) first_base: u64,
    /// Where the file begins that is appended to.
    pub(super) active_base: u64,
    /// Everything before was synced; nobody reads beyond.
    pub(super) synced_end: u64,
}

impl LogOffsets {
    pub(super) fn write(self, file: &File) -> io::Result<()> {
        let mut bytes = [0; BYTES];
        let numbers = [self.first_base, self.active_base, self.synced_end].into_iter().flat_map(u64::to_be_bytes);
        bytes.iter_mut().zip(numbers).for_each(|(place, byte)| *place = byte);
        if let Some((checked, checksum)) = bytes.split_last_chunk_mut::<4>() {
            *checksum = crc32fast::hash(checked).to_be_bytes();
        }
        file.write_all_at(&bytes, 0)
    }

    /// `None`: it is damaged.
    pub(super) fn read(file: &File) -> io::Result<Option<Self>> {
        let mut bytes = [0; BYTES];
        for _ in 0..MAX_READS {
            match file.read_exact_at(&mut bytes, 0) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
                read => read?,
            }
            if let Some(end) = Self::decode(&bytes) {
                return Ok(Some(end));
            }
            std::thread::yield_now();
        }
        Ok(None)
    }

    fn decode(bytes: &[u8; BYTES]) -> Option<Self> {
        let (numbers, checksum) = bytes.split_at_checked(CHECKED_BYTES)?;
        let mut eights = numbers.as_chunks::<8>().0.iter().map(|eight| u64::from_be_bytes(*eight));
        let end = Self { first_base: eights.next()?, active_base: eights.next()?, synced_end: eights.next()? };
        let is_whole = crc32fast::hash(numbers).to_be_bytes() == checksum;
        (is_whole && end.first_base <= end.active_base && end.active_base <= end.synced_end).then_some(end)
    }
}
