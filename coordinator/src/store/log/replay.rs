//! Replays the batches of one log segment, for recovery and for backups.
//!
//! Each batch must have the next number, and must continue the *hash chain*: a running hash over the checksums
//! (`check`) of all batches so far, keyed with the store's secret `key`. A segment that has a successor is closed by an
//! *end record*, which is an empty batch.
//!
//! Unreadable bytes are either corruption or a *torn tail*: a last batch that a crash left incomplete. At most one
//! batch is in flight at a crash, and its sectors reach the disk in any order. So unreadable bytes are a torn tail only
//! if no valid batch follows them. The caller must also check that they are in the last segment, and that the torn
//! batch was never acknowledged.

use super::{
    chain::{Chain, Key},
    format::{self, BatchRead, HEADER_BLOCK, Kind, SECTOR},
};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Position {
    /// The last batch that was replayed.
    pub(super) last_batch: u64,
    /// The chained hash of all batches up to `last_batch`.
    pub(super) chain: Chain,
    /// The first batch of the oldest segment that is still needed, as recorded in `last_batch`.
    pub(super) oldest_needed_batch: u64,
}

/// How the batches of a segment end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SegmentEnd {
    /// The byte offset after the last valid batch.
    pub(super) offset: usize,
    /// Whether an end record follows, which means that the segment must have a successor.
    pub(super) is_closed: bool,
    /// Whether non-zero bytes follow that are not a valid batch.
    pub(super) is_torn: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Corruption {
    /// The byte offset in the segment.
    pub(super) offset: usize,
    pub(super) description: String,
}

/// Passes each change in a segment to `apply`, in order, and advances `position`. A value of `None` is a deletion.
/// Fails if a valid batch is out of sequence, or follows an unreadable one.
pub(super) fn replay<'a>(
    key: &Key,
    bytes: &'a [u8],
    position: &mut Position,
    mut apply: impl FnMut(&'a [u8], Option<&'a [u8]>),
) -> Result<SegmentEnd, Corruption> {
    let mut offset = HEADER_BLOCK;
    while let Some(batch) = format::read_batch(key, bytes.get(offset..).unwrap_or_default()) {
        let expected = position.last_batch.saturating_add(1);
        if batch.number != expected || key.chain(position.chain, batch.check) != batch.chain {
            let found = describe(&batch);
            let description = format!("{found} lies where batch {expected} is expected");
            return Err(Corruption { offset, description });
        }
        if batch.kind == Kind::EndOfSegment {
            return Ok(SegmentEnd { offset, is_closed: true, is_torn: false });
        }
        for (record_key, value) in batch.changes() {
            apply(record_key, value);
        }
        *position = Position { last_batch: batch.number, chain: batch.chain, oldest_needed_batch: batch.oldest };
        offset = offset.saturating_add(batch.bytes);
    }
    // No batch can be read at `offset`. Segments are zero-filled, so zeros are unused space. Any other bytes are a torn
    // tail, unless a valid batch follows, which proves corruption.
    let is_torn = has_nonzero_byte(bytes.get(offset..).unwrap_or_default());
    match find_later_batch(key, bytes, offset, position.last_batch) {
        Some((later_offset, later)) => {
            let lost = position.last_batch.saturating_add(1);
            let description =
                format!("batch {lost} cannot be read, but {} follows at byte {later_offset}", describe(&later));
            Err(Corruption { offset, description })
        }
        None => Ok(SegmentEnd { offset, is_closed: false, is_torn }),
    }
}

fn has_nonzero_byte(bytes: &[u8]) -> bool {
    // Most of a segment may be zeros. ORing a whole sector is much faster than testing each byte.
    bytes.chunks(SECTOR).any(|sector| sector.iter().fold(0, |bits, byte| bits | byte) != 0)
}

fn describe(batch: &BatchRead<'_>) -> String {
    match batch.kind {
        Kind::Changes => format!("batch {}", batch.number),
        Kind::EndOfSegment => format!("the end of the segment before batch {}", batch.number),
    }
}

/// Searches the sectors after `unreadable_offset` for a valid batch that is newer than `last_batch`. Returns the batch
/// with its offset.
fn find_later_batch<'a>(
    key: &Key,
    bytes: &'a [u8],
    unreadable_offset: usize,
    last_batch: u64,
) -> Option<(usize, BatchRead<'a>)> {
    let offsets = (unreadable_offset..bytes.len()).step_by(SECTOR).skip(1);
    let mut batches = offsets.filter_map(|offset| Some((offset, format::read_batch(key, bytes.get(offset..)?)?)));
    batches.find(|(_, batch)| batch.number > last_batch)
}
