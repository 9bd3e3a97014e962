//! The binary format of a log segment: a header block, and then batches. This module does no I/O.
//!
//! A *batch* is a set of puts and deletions that is written atomically. Once the next segment exists, a segment is
//! closed with an empty batch, its *end record*.
//!
//! Two hashes under the store's secret key protect the data. A *check* covers the header fields before it and, in a
//! batch, the changes. The *chain* is a running hash of the checks of all batches so far; see [`chain`](super::chain).
//! The type `Chain` holds either hash, and `Key` is the secret key.
//!
//! All numbers are little-endian.
//!
//! # The header block
//!
//! It takes 4,096 bytes, of which 72 are used.
//!
//! | Bytes | Field |
//! |---|---|
//! | 4 | `RSEG` |
//! | 4 | Version |
//! | 16 | The store's UUID (`cluster_id`) |
//! | 8 | Number of the first batch |
//! | 8 | Size of the segment |
//! | 16 | Chain before the first batch |
//! | 16 | Check |
//!
//! # A batch
//!
//! It starts at a multiple of 512 bytes, with a header of 72 bytes.
//!
//! | Bytes | Field |
//! |---|---|
//! | 4 | `RBAT` |
//! | 2 | Version |
//! | 2 | Kind: 0 for changes, 1 for the segment's end record |
//! | 8 | Length, including this header |
//! | 8 | Batch number |
//! | 8 | First batch of the oldest segment that is still needed |
//! | 4 | Number of changes |
//! | 4 | Zero |
//! | 16 | Check |
//! | 16 | Chain, including this batch |
//!
//! Each change follows as the key's length (4 bytes), the value's length (4 bytes), the key and the value. A value
//! length of `u32::MAX` marks a deletion.

use uuid::Uuid;

use super::chain::{CHAIN_BYTES, Chain, Key};
use crate::store::{Batch, Change};

/// The number of bytes that a disk writes atomically. Every batch starts at a multiple of it.
pub const SECTOR: usize = 512;
/// The size of a segment's header block, in bytes.
pub const HEADER_BLOCK: usize = 4096;

const SEGMENT_MAGIC: &[u8; 4] = b"RSEG";
const SEGMENT_VERSION: u32 = 1;
/// The length of the segment header's fields before its check.
const SEGMENT_HASHED_BYTES: usize = 56;
const BATCH_MAGIC: &[u8; 4] = b"RBAT";
const BATCH_VERSION: u16 = 1;
/// The length of the batch header's fields before its check.
const BATCH_HASHED_BYTES: usize = 40;
const BATCH_HEADER_BYTES: usize = BATCH_HASHED_BYTES + 2 * CHAIN_BYTES;
const CHANGE_HEADER_BYTES: usize = 8;
/// The value length that marks a deletion.
const DELETION: u32 = u32::MAX;

/// The fields of a segment's header block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentHeader {
    /// The ID of the store that the segment belongs to.
    pub cluster_id: Uuid,
    /// The number of the segment's first batch, which may not be written yet.
    pub first: u64,
    /// The size of the segment's file, in bytes.
    pub bytes: u64,
    /// The chained hash of all batches before this segment.
    pub chain: Chain,
}

/// The reason why a header block is rejected.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum HeaderProblem {
    /// The segment belongs to the store with this ID.
    Foreign(Uuid),
    /// The segment has this unknown version.
    Version(u32),
    /// The block is truncated, or its magic number or hash is wrong.
    Damaged,
}

impl std::fmt::Display for HeaderProblem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Foreign(cluster_id) => write!(f, "the segment belongs to store {cluster_id}"),
            Self::Version(version) => {
                write!(f, "unknown segment version {version}; upgrade ratifyd")
            }
            Self::Damaged => f.write_str("the segment header is corrupt"),
        }
    }
}

/// Encodes the header block of a segment.
pub fn encode_header(key: &Key, header: &SegmentHeader) -> Vec<u8> {
    let mut block = Vec::with_capacity(HEADER_BLOCK);
    block.extend_from_slice(SEGMENT_MAGIC);
    block.extend_from_slice(&SEGMENT_VERSION.to_le_bytes());
    block.extend_from_slice(header.cluster_id.as_bytes());
    block.extend_from_slice(&header.first.to_le_bytes());
    block.extend_from_slice(&header.bytes.to_le_bytes());
    block.extend_from_slice(header.chain.as_bytes());
    let check = key.hash([&block]);
    block.extend_from_slice(check.as_bytes());
    block.resize(HEADER_BLOCK, 0);
    block
}

/// Decodes the header at the start of `block`, and checks that the segment belongs to the store `cluster_id`.
///
/// # Errors
/// See [`HeaderProblem`]. The caller must reject the segment.
pub fn decode_header(key: &Key, cluster_id: Uuid, block: &[u8]) -> Result<SegmentHeader, HeaderProblem> {
    let unverified = UnverifiedHeader::parse(block).ok_or(HeaderProblem::Damaged)?;
    // A segment of another version or store fails the hash too, so look for those more specific problems first.
    if unverified.version != SEGMENT_VERSION {
        return Err(HeaderProblem::Version(unverified.version));
    }
    if unverified.header.cluster_id != cluster_id {
        return Err(HeaderProblem::Foreign(unverified.header.cluster_id));
    }
    if key.hash([unverified.hashed_bytes]) != unverified.check {
        return Err(HeaderProblem::Damaged);
    }
    Ok(unverified.header)
}

struct UnverifiedHeader<'a> {
    version: u32,
    header: SegmentHeader,
    check: Chain,
    /// The bytes that `check` covers.
    hashed_bytes: &'a [u8],
}

impl<'a> UnverifiedHeader<'a> {
    /// Returns `None` if the block is too short or has the wrong magic number.
    fn parse(block: &'a [u8]) -> Option<Self> {
        let mut cursor = Cursor { bytes: block };
        if &cursor.chunk::<4>()? != SEGMENT_MAGIC {
            return None;
        }
        let version = cursor.u32()?;
        let cluster_id = Uuid::from_bytes(cursor.chunk()?);
        let first = cursor.u64()?;
        let bytes = cursor.u64()?;
        let chain = Chain::new(cursor.chunk()?);
        let check = Chain::new(cursor.chunk()?);
        let header = SegmentHeader { cluster_id, first, bytes, chain };
        Some(Self { version, header, check, hashed_bytes: block.get(..SEGMENT_HASHED_BYTES)? })
    }
}

/// The kind of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// An ordinary batch of puts and deletions.
    Changes,
    /// The end record of a segment. It has the number of the next segment's first batch, and does not advance the
    /// chain.
    EndOfSegment,
}

/// The position of a batch in the log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BatchPosition {
    /// The batch's number.
    pub number: u64,
    /// The first batch of the oldest segment that is still needed once this batch is durable.
    pub oldest: u64,
    /// The chained hash of all earlier batches.
    pub before: Chain,
}

/// Returns the size of a batch in a segment, including its padding.
pub fn encoded_bytes(batch: &Batch) -> usize {
    (BATCH_HEADER_BYTES + batch.changes.len() * CHANGE_HEADER_BYTES + batch.bytes()).next_multiple_of(SECTOR)
}

/// Replaces the contents of `out` with an encoded batch, and returns the new chained hash.
///
/// The caller must keep the batch below 4 GiB.
pub fn encode_batch(key: &Key, position: &BatchPosition, changes: &[Change], out: &mut Vec<u8>) -> Chain {
    encode(key, Kind::Changes, position, changes, out)
}

/// Replaces the contents of `out` with a segment's end record. `position` is that of the next segment's first batch.
pub fn encode_end(key: &Key, position: &BatchPosition, out: &mut Vec<u8>) {
    encode(key, Kind::EndOfSegment, position, &[], out);
}

fn encode(key: &Key, kind: Kind, position: &BatchPosition, changes: &[Change], out: &mut Vec<u8>) -> Chain {
    out.clear();
    // Reserve space for the header, whose length and hash depend on the changes.
    out.extend_from_slice(&[0; BATCH_HEADER_BYTES]);
    for Change { key, value } in changes {
        let value_bytes = value.as_deref().map_or(DELETION, length_field);
        out.extend_from_slice(&length_field(key).to_le_bytes());
        out.extend_from_slice(&value_bytes.to_le_bytes());
        out.extend_from_slice(key);
        out.extend_from_slice(value.as_deref().unwrap_or_default());
    }
    let mut header = Vec::with_capacity(BATCH_HEADER_BYTES);
    header.extend_from_slice(BATCH_MAGIC);
    header.extend_from_slice(&BATCH_VERSION.to_le_bytes());
    header.extend_from_slice(&u16::from(kind == Kind::EndOfSegment).to_le_bytes());
    header.extend_from_slice(&(out.len() as u64).to_le_bytes());
    header.extend_from_slice(&position.number.to_le_bytes());
    header.extend_from_slice(&position.oldest.to_le_bytes());
    header.extend_from_slice(&u32::try_from(changes.len()).unwrap_or(u32::MAX).to_le_bytes());
    header.extend_from_slice(&[0; 4]);
    let check = key.hash([header.as_slice(), out.get(BATCH_HEADER_BYTES..).unwrap_or_default()]);
    let chain = key.chain(position.before, check);
    header.extend_from_slice(check.as_bytes());
    header.extend_from_slice(chain.as_bytes());
    for (reserved, byte) in out.iter_mut().zip(header) {
        *reserved = byte;
    }
    out.resize(out.len().next_multiple_of(SECTOR), 0);
    chain
}

fn length_field(bytes: &[u8]) -> u32 {
    u32::try_from(bytes.len()).unwrap_or(DELETION - 1)
}

/// A decoded batch. It is complete, and its hash is valid under the store's key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchRead<'a> {
    /// The kind of the batch.
    pub kind: Kind,
    /// The batch's number.
    pub number: u64,
    /// The first batch of the oldest segment that is still needed.
    pub oldest: u64,
    /// The keyed hash of this batch alone.
    pub check: Chain,
    /// The stored chained hash, including this batch. The caller must verify it against the previous batch.
    pub chain: Chain,
    /// The size of the batch in the segment, including its padding.
    pub bytes: usize,
    change_count: u32,
    /// The encoded changes.
    body: &'a [u8],
}

impl<'a> BatchRead<'a> {
    /// Returns each key with its new value, or with `None` for a deletion.
    pub fn changes(&self) -> impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)> + use<'a> {
        let mut cursor = Cursor { bytes: self.body };
        (0..self.change_count).map_while(move |_| cursor.change())
    }
}

/// Decodes the batch at the start of `bytes`. Returns `None` unless it is complete and its hash is valid under `key`.
pub fn read_batch<'a>(key: &Key, bytes: &'a [u8]) -> Option<BatchRead<'a>> {
    let mut cursor = Cursor { bytes };
    if &cursor.chunk::<4>()? != BATCH_MAGIC || cursor.u16()? != BATCH_VERSION {
        return None;
    }
    let kind = match cursor.u16()? {
        0 => Kind::Changes,
        1 => Kind::EndOfSegment,
        _ => return None,
    };
    let length = usize::try_from(cursor.u64()?).ok()?;
    let number = cursor.u64()?;
    let oldest = cursor.u64()?;
    let change_count = cursor.u32()?;
    let _reserved = cursor.u32()?;
    let check = Chain::new(cursor.chunk()?);
    let chain = Chain::new(cursor.chunk()?);
    let body = bytes.get(BATCH_HEADER_BYTES..length)?;
    if key.hash([bytes.get(..BATCH_HASHED_BYTES)?, body]) != check {
        return None;
    }
    let padded_length = length.checked_next_multiple_of(SECTOR)?;
    let batch = BatchRead { kind, number, oldest, check, chain, bytes: padded_length, change_count, body };

    // The body must consist of exactly the announced number of changes.
    let mut parsed_count = 0;
    let mut parsed_bytes = 0;
    for (key, value) in batch.changes() {
        parsed_count += 1;
        parsed_bytes += CHANGE_HEADER_BYTES + key.len() + value.map_or(0, <[u8]>::len);
    }
    (parsed_bytes == body.len() && parsed_count == change_count).then_some(batch)
}

/// Reads fields from the front of a slice. Each method returns `None` if too few bytes remain.
struct Cursor<'a> {
    bytes: &'a [u8],
}

impl<'a> Cursor<'a> {
    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.bytes.split_at_checked(count)?;
        self.bytes = rest;
        Some(taken)
    }

    fn chunk<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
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

    /// Reads a key and its new value, which is `None` for a deletion.
    fn change(&mut self) -> Option<(&'a [u8], Option<&'a [u8]>)> {
        let key_bytes = self.u32()?;
        let value_bytes = self.u32()?;
        let key = self.take(usize::try_from(key_bytes).ok()?)?;
        let value = match value_bytes {
            DELETION => None,
            bytes => Some(self.take(usize::try_from(bytes).ok()?)?),
        };
        Some((key, value))
    }
}

#[cfg(test)]
#[path = "format_tests.rs"]
mod tests;
