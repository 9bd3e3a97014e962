//! The file `END`, which publishes where a local log begins and ends. A writer overwrites it in place after each synced
//! append. Readers take no lock, and rely on its checksum.
//!
//! ```text
//! END   first_base u64  active_base u64  synced_end u64  CRC-32 u32    (big-endian)
//! ```

use std::{fs::File, io, os::unix::fs::FileExt as _};

const FILE_BYTES: usize = 28;
/// The bytes that the checksum covers.
const CHECKED_BYTES: usize = 24;
/// How often a read is attempted before a wrong checksum counts as damage. A read that overlaps a write also sees one.
const MAX_READS: usize = 100;

/// Byte offsets in the log, counted across all of its segment files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct LogOffsets {
    /// The start of the first segment that was not trimmed.
    pub(super) first_base: u64,
    /// The start of the active segment, which receives the appends.
    pub(super) active_base: u64,
    /// All bytes before this offset are synced. Readers never read beyond it.
    pub(super) synced_end: u64,
}

impl LogOffsets {
    /// Overwrites the file, without syncing it.
    pub(super) fn write(self, file: &File) -> io::Result<()> {
        let mut bytes = [0; FILE_BYTES];
        let encoded = [self.first_base, self.active_base, self.synced_end].into_iter().flat_map(u64::to_be_bytes);
        for (slot, byte) in bytes.iter_mut().zip(encoded) {
            *slot = byte;
        }
        if let Some((checked, checksum)) = bytes.split_last_chunk_mut::<4>() {
            *checksum = crc32fast::hash(checked).to_be_bytes();
        }
        file.write_all_at(&bytes, 0)
    }

    /// Reads the file. Returns `None` if it is damaged.
    pub(super) fn read(file: &File) -> io::Result<Option<Self>> {
        let mut bytes = [0; FILE_BYTES];
        for _ in 0..MAX_READS {
            match file.read_exact_at(&mut bytes, 0) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
                read => read?,
            }
            if let Some(offsets) = Self::decode(&bytes) {
                return Ok(Some(offsets));
            }
            std::thread::yield_now();
        }
        Ok(None)
    }

    fn decode(bytes: &[u8; FILE_BYTES]) -> Option<Self> {
        let (checked, checksum) = bytes.split_at_checked(CHECKED_BYTES)?;
        let mut fields = checked.as_chunks::<8>().0.iter().map(|field| u64::from_be_bytes(*field));
        let offsets = Self { first_base: fields.next()?, active_base: fields.next()?, synced_end: fields.next()? };
        let is_intact = crc32fast::hash(checked).to_be_bytes() == checksum;
        let is_ordered = offsets.first_base <= offsets.active_base && offsets.active_base <= offsets.synced_end;
        (is_intact && is_ordered).then_some(offsets)
    }
}
