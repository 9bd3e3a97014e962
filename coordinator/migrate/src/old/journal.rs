//! Verifies the write-ahead journals of the old store, and distinguishes a torn tail from damage.
//!
//! A torn tail is a last batch that a crash left partly written. It was never acknowledged, so it can be dropped. Any
//! other unreadable batch is damage, and fails the migration.
//!
//! The storage engine, fjall, discards everything after the first unreadable batch, and does not checksum sequence
//! numbers. Relying on it would turn a flipped bit into silently lost outcomes. So this file parses the journals, each
//! a series of batches in this format, with little-endian integers:
//!
//! ```text
//! START_TAG, item count (u32), sequence number (u64), items, END_TAG, XXH3 of the items (u64), TRAILER
//! ```

use std::{
    ffi::OsString,
    fs, io,
    path::{Path, PathBuf},
};

use ratified_coordinator::spi::store::StoreError;
use xxhash_rust::xxh3::xxh3_64;

use super::decode_batch_number;
use crate::files::file_error;

const EXTENSION: &str = "jnl";
const START_TAG: u8 = 1;
/// An item that writes or deletes a key.
const ITEM_TAG: u8 = 2;
const END_TAG: u8 = 3;
/// An item that clears a keyspace.
const CLEAR_TAG: u8 = 4;
const TRAILER: &[u8; 4] = b"FJL\x03";
/// The valid types of an item: a value, a tombstone and a weak tombstone.
const VALUE_TYPES: [u8; 3] = [0, 1, 2];
/// The unit that a disk writes atomically, in bytes.
const SECTOR_BYTES: usize = 512;
/// A larger gap between consecutive sequence numbers means corruption.
const MAX_SEQUENCE_GAP: u64 = 1 << 32;

/// Returns the name of each journal and its length without a torn tail.
pub(super) fn valid_lengths(engine: &Path) -> Result<Vec<(OsString, u64)>, StoreError> {
    let mut order = BatchOrder::default();
    let mut lengths = Vec::new();
    for path in list_journals(engine)? {
        let bytes = read_without_padding(&path).map_err(file_error("read", &path))?;
        let mut valid_length = 0;
        while let Some(batch) = read_batch(&bytes, valid_length) {
            order.advance(&batch).map_err(|problem| damaged(&path, valid_length, problem))?;
            valid_length = batch.end_offset;
        }
        if is_tail_damaged(&bytes, valid_length, order.last_sequence) {
            return Err(damaged(&path, valid_length, "a completely written record is corrupt"));
        }
        let name = path.file_name().unwrap_or_default().to_owned();
        lengths.push((name, valid_length as u64));
    }
    Ok(lengths)
}

/// Returns whether the unreadable bytes from `tail_offset` on are damage, rather than a torn tail or nothing at all.
fn is_tail_damaged(journal: &[u8], tail_offset: usize, last_sequence: Option<u64>) -> bool {
    let tail = journal.get(tail_offset..).unwrap_or_default();
    // Without a trailer, the write of the last batch never finished.
    let Some(batch_end) = find_batch_end(tail, last_sequence) else { return false };
    // A crash tears only the last batch. That batch can have its trailer if the disk wrote sectors out of order.
    let is_last_batch = batch_end == tail.len();
    let is_torn = is_last_batch && has_unwritten_sector(journal, tail_offset);
    !is_torn
}

fn list_journals(dir: &Path) -> Result<Vec<PathBuf>, StoreError> {
    let mut journals = Vec::new();
    for entry in fs::read_dir(dir).map_err(file_error("list", dir))? {
        let path = entry.map_err(file_error("list", dir))?.path();
        if path.extension().is_some_and(|extension| extension == EXTENSION) {
            let stem = path.file_stem().and_then(|stem| stem.to_str());
            let number = stem.and_then(|stem| stem.parse::<u64>().ok());
            let number = number.ok_or_else(|| damaged(&path, 0, "the journal name is not a number"))?;
            journals.push((number, path));
        }
    }
    journals.sort();
    Ok(journals.into_iter().map(|(_, path)| path).collect())
}

fn damaged(path: &Path, offset: usize, problem: impl Into<String>) -> StoreError {
    StoreError::damaged(format!("{} at byte {offset}", path.display()), problem)
}

/// Reads a journal without its preallocated zeros.
fn read_without_padding(path: &Path) -> io::Result<Vec<u8>> {
    const ZEROS: [u8; 4096] = [0; 4096];
    let mut bytes = fs::read(path)?;
    // Drop whole blocks of zeros first, which is faster than checking each byte.
    let zero_blocks = bytes.rchunks(ZEROS.len()).take_while(|block| ZEROS.starts_with(block));
    let padding = zero_blocks.map(<[u8]>::len).sum();
    bytes.truncate(bytes.len().saturating_sub(padding));
    let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    bytes.truncate(end);
    Ok(bytes)
}

/// A batch that parsed and has a valid checksum.
struct JournalBatch {
    /// fjall's sequence number.
    sequence: u64,
    /// The coordinator's own batch number, if an item of the batch stores it.
    batch_number: Option<u64>,
    end_offset: usize,
}

/// Checks the order of batches across all journals. Each field is `None` until a batch has supplied it.
#[derive(Default)]
struct BatchOrder {
    last_sequence: Option<u64>,
    last_batch_number: Option<u64>,
}

impl BatchOrder {
    /// Records the next batch. Its sequence number must increase, and its batch number must increase by exactly one.
    fn advance(&mut self, batch: &JournalBatch) -> Result<(), String> {
        if let Some(previous) = self.last_sequence {
            let gap = batch.sequence.saturating_sub(previous);
            if gap == 0 || gap > MAX_SEQUENCE_GAP {
                return Err(format!("sequence number {} follows {previous}", batch.sequence));
            }
        }
        if let (Some(previous), Some(number)) = (self.last_batch_number, batch.batch_number)
            && previous.checked_add(1) != Some(number)
        {
            return Err(format!("batch {number} follows batch {previous}"));
        }
        self.last_sequence = Some(batch.sequence);
        self.last_batch_number = batch.batch_number.or(self.last_batch_number);
        Ok(())
    }
}

/// Parses the batch at `offset`, or returns `None` if it is incomplete or invalid. Every field is validated, because
/// fjall panics on some invalid values.
fn read_batch(bytes: &[u8], offset: usize) -> Option<JournalBatch> {
    let mut cursor = Cursor { bytes, offset };
    if cursor.byte()? != START_TAG {
        return None;
    }
    let item_count = cursor.u32()?;
    let sequence = cursor.u64()?;
    let items_start = cursor.offset;
    let mut batch_number = None;
    for _ in 0..item_count {
        match cursor.byte()? {
            ITEM_TAG => batch_number = read_item(&mut cursor)?.or(batch_number),
            CLEAR_TAG => {
                let _keyspace = cursor.u64()?;
            }
            _ => return None,
        }
    }
    let items_end = cursor.offset;
    if cursor.byte()? != END_TAG {
        return None;
    }
    let checksum = cursor.u64()?;
    let is_intact = cursor.take(TRAILER.len())? == TRAILER && xxh3_64(bytes.get(items_start..items_end)?) == checksum;
    is_intact.then_some(JournalBatch { sequence, batch_number, end_offset: cursor.offset })
}

/// Parses an item after its tag, or returns `None` if it is invalid. The inner value is the coordinator's batch number,
/// if this item stores it.
fn read_item(cursor: &mut Cursor<'_>) -> Option<Option<u64>> {
    let value_type = cursor.byte()?;
    let compression = cursor.byte()?;
    let _keyspace = cursor.u64()?;
    let key_bytes = usize::from(cursor.u16()?);
    let uncompressed_bytes = cursor.u32()?;
    let value_bytes = cursor.u32()?;
    // The old release did not compress journals, so the two lengths of the value are equal.
    if !VALUE_TYPES.contains(&value_type) || compression != 0 || uncompressed_bytes != value_bytes {
        return None;
    }
    let key = cursor.take(key_bytes)?;
    let value = cursor.take(usize::try_from(value_bytes).ok()?)?;
    Some(decode_batch_number(key, value))
}

/// Returns the offset after the first trailer in `tail` that ends a batch. A value can contain the same bytes, so a
/// trailer counts only if the end of the journal or a plausible next batch follows it.
fn find_batch_end(tail: &[u8], last_sequence: Option<u64>) -> Option<usize> {
    let is_batch_start = |offset: usize| {
        let mut cursor = Cursor { bytes: tail, offset };
        let has_tag_and_count = cursor.byte() == Some(START_TAG) && cursor.u32().is_some();
        let gap = cursor.u64().map(|sequence| sequence.wrapping_sub(last_sequence.unwrap_or_default()));
        has_tag_and_count && gap.is_some_and(|gap| (1..=MAX_SEQUENCE_GAP).contains(&gap))
    };
    let trailers = tail.windows(TRAILER.len()).enumerate().filter(|(_, window)| window == TRAILER);
    let mut trailer_ends = trailers.map(|(offset, _)| offset + TRAILER.len());
    trailer_ends.find(|end| *end == tail.len() || is_batch_start(*end))
}

/// Returns whether a sector from `offset` on is all zeros, as after a power cut during an out-of-order write.
fn has_unwritten_sector(bytes: &[u8], offset: usize) -> bool {
    // The first sector can start with the previous batch, so only the part from `offset` on counts.
    let partial_sector = bytes.get(offset..offset.next_multiple_of(SECTOR_BYTES)).unwrap_or_default();
    if !partial_sector.is_empty() && partial_sector.iter().all(|byte| *byte == 0) {
        return true;
    }
    let mut whole_sectors = bytes.chunks_exact(SECTOR_BYTES).skip(offset.div_ceil(SECTOR_BYTES));
    whole_sectors.any(|sector| sector == [0; SECTOR_BYTES])
}

/// Reads little-endian values from a byte slice. Each method returns `None` if too few bytes remain.
struct Cursor<'a> {
    bytes: &'a [u8],
    offset: usize,
}

impl<'a> Cursor<'a> {
    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let end = self.offset.checked_add(count)?;
        let taken = self.bytes.get(self.offset..end)?;
        self.offset = end;
        Some(taken)
    }

    fn chunk<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    fn byte(&mut self) -> Option<u8> {
        self.chunk::<1>().map(|[byte]| byte)
    }

    fn u16(&mut self) -> Option<u16> {
        self.chunk().map(u16::from_le_bytes)
    }

    fn u32(&mut self) -> Option<u32> {
        self.chunk().map(u32::from_le_bytes)
    }

    fn u64(&mut self) -> Option<u64> {
        self.chunk().map(u64::from_le_bytes)
    }
}
