//! Frames: what is appended to a log at once.
//!
//! ```text
//! frame   version u8 = 1  writer [u8; 16]  counter u64  after u64  checkpoint u64  items u32  item*  CRC-32 u32   (big-endian)
//! item    kind u8  body (postcard)
//! ```
//!
//! `writer` and `counter` identify a frame, so that a writer can find it after a lost response. `after` is the position of the
//! lane's previous frame and `checkpoint` that of its newest earlier checkpoint; 0 means none.

mod item;
#[cfg(test)]
pub(crate) mod tests;

use bytes::Bytes;
pub use item::{Data, Item, Message, Place, Position, Prepared, TxnMarker};
use serde::{Serialize, de::DeserializeOwned};
use thiserror::Error;
use uuid::Uuid;

use crate::lane_state::{Consumed, LaneState};

const VERSION: u8 = 1;
const HEADER_BYTES: usize = 45;
const ITEMS_AT: usize = 41;
const CHECKSUM_BYTES: usize = 4;
/// What a frame has beside its items.
pub(crate) const FRAME_OVERHEAD_BYTES: usize = HEADER_BYTES + CHECKSUM_BYTES;

const DATA: u8 = 1;
const PREPARED: u8 = 2;
const END: u8 = 3;
const PLAIN: u8 = 4;
const FENCE: u8 = 5;
const SNAPSHOT: u8 = 6;
const SEEN: u8 = 7;
const GONE: u8 = 8;

/// The log is damaged or was written by a newer release. The caller must stop.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{why}")]
pub struct Damaged {
    why: String,
    is_rollback: bool,
}

impl Damaged {
    /// Damage of this kind.
    pub fn new(why: impl Into<String>) -> Self {
        Self { why: why.into(), is_rollback: false }
    }

    /// The log is intact, but lacks a frame that it once had.
    pub(crate) fn rollback(at: Position) -> Self {
        let why = format!("the frame read at {at} is missing: the log was rolled back or lost acknowledged writes");
        Self { why, is_rollback: true }
    }

    /// Whether the log has returned to an earlier state.
    pub const fn is_rollback(&self) -> bool {
        self.is_rollback
    }

    /// The same, with its place.
    #[must_use]
    pub fn at(self, position: Position) -> Self {
        Self { why: format!("the frame at {position} is damaged: {}", self.why), ..self }
    }
}

/// The unique id of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FrameId {
    /// Drawn at random by each writer of a lane.
    pub writer: Uuid,
    /// Ascending for a writer.
    pub counter: u64,
}

/// A frame that was read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// Its name.
    pub id: FrameId,
    /// The lane's frame before this one.
    pub after: Option<Position>,
    /// The lane's newest checkpoint before this frame.
    pub checkpoint: Option<Position>,
    /// At least one.
    pub items: Vec<Item>,
}

impl Frame {
    /// Reads a frame.
    ///
    /// # Errors
    /// It is damaged, or of another version.
    pub fn decode(bytes: &[u8]) -> Result<Self, Damaged> {
        let whole = bytes.split_last_chunk::<CHECKSUM_BYTES>();
        let (body, checksum) = whole.ok_or_else(|| Damaged::new("it is too short"))?;
        if crc32fast::hash(body) != u32::from_be_bytes(*checksum) {
            return Err(Damaged::new("its checksum is wrong"));
        }
        let mut rest = body;
        let [version] = take(&mut rest)?;
        if version != VERSION {
            return Err(Damaged::new(format!("version {version} is not supported; upgrade Ratified")));
        }
        let writer = Uuid::from_bytes(take(&mut rest)?);
        let counter = u64::from_be_bytes(take(&mut rest)?);
        let after = position(take(&mut rest)?);
        let checkpoint = position(take(&mut rest)?);
        let count = u32::from_be_bytes(take(&mut rest)?);
        let mut items = Vec::new();
        for _ in 0..count {
            items.push(Item::decode(&mut rest)?);
        }
        if items.is_empty() || !rest.is_empty() {
            return Err(Damaged::new(format!("{} bytes remain after {count} items", rest.len())));
        }
        Ok(Self { id: FrameId { writer, counter }, after, checkpoint, items })
    }

    /// Whether these bytes are an intact frame of any version.
    pub fn has_checksum(bytes: &[u8]) -> bool {
        let parts = bytes.split_last_chunk::<CHECKSUM_BYTES>().filter(|_| bytes.len() > FRAME_OVERHEAD_BYTES);
        parts.is_some_and(|(body, checksum)| crc32fast::hash(body) == u32::from_be_bytes(*checksum))
    }

    /// The state that the frame begins with.
    pub fn leading_snapshot(&self) -> Option<&LaneState> {
        match self.items.first() {
            Some(Item::Checkpoint(state)) => Some(state),
            _ => None,
        }
    }

    /// The consumer's progress, which every frame of its lane records.
    pub fn consumed(&self) -> Consumed {
        let told = self.items.iter().rev().find_map(|item| match item {
            Item::Checkpoint(state) => Some(state.consumed()),
            Item::Seen(position) => Some(Consumed::UpTo(*position)),
            Item::Gone => Some(Consumed::Gone),
            _ => None,
        });
        told.unwrap_or_default()
    }

    /// Writes a frame as it is.
    pub fn encode(&self) -> Bytes {
        let mut out = FrameWriter::new(self.id, self.after, self.checkpoint);
        self.items.iter().for_each(|item| out.push(&item.encode()));
        out.finish()
    }
}

fn position(bytes: [u8; 8]) -> Option<Position> {
    Some(Position::new(u64::from_be_bytes(bytes))).filter(|at| *at > Position::default())
}

fn take<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N], Damaged> {
    let (taken, behind) = rest.split_first_chunk::<N>().ok_or_else(|| Damaged::new("it is truncated"))?;
    *rest = behind;
    Ok(*taken)
}

/// Puts encoded items together.
#[derive(Debug)]
pub(crate) struct FrameWriter {
    bytes: Vec<u8>,
    item_count: u32,
}

impl FrameWriter {
    pub(crate) fn new(id: FrameId, after: Option<Position>, checkpoint: Option<Position>) -> Self {
        let mut bytes = Vec::with_capacity(FRAME_OVERHEAD_BYTES);
        bytes.push(VERSION);
        bytes.extend_from_slice(id.writer.as_bytes());
        bytes.extend_from_slice(&id.counter.to_be_bytes());
        for position in [after, checkpoint] {
            bytes.extend_from_slice(&position.map_or(0, Position::as_u64).to_be_bytes());
        }
        bytes.extend_from_slice(&[0; 4]);
        Self { bytes, item_count: 0 }
    }

    /// How long the frame is with what was pushed so far.
    pub(crate) const fn len(&self) -> usize {
        self.bytes.len() + CHECKSUM_BYTES
    }

    /// The number that the next item gets.
    pub(crate) const fn item_count(&self) -> u32 {
        self.item_count
    }

    pub(crate) fn push(&mut self, item: &EncodedItem) {
        self.bytes.extend_from_slice(&item.0);
        self.item_count += 1;
    }

    pub(crate) fn finish(mut self) -> Bytes {
        if let Some(count) = self.bytes.get_mut(ITEMS_AT..HEADER_BYTES) {
            count.copy_from_slice(&self.item_count.to_be_bytes());
        }
        let checksum = crc32fast::hash(&self.bytes);
        self.bytes.extend_from_slice(&checksum.to_be_bytes());
        self.bytes.into()
    }
}

/// An item as it stands in a frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EncodedItem(Bytes);

impl EncodedItem {
    pub(crate) const fn len(&self) -> usize {
        self.0.len()
    }
}

impl Item {
    pub(crate) fn encode(&self) -> EncodedItem {
        match self {
            Self::Data(data) => encode(DATA, data),
            Self::Prepared(prepared) => encode(PREPARED, prepared),
            Self::End(end) => encode(END, end),
            Self::Plain(messages) => encode(PLAIN, messages),
            Self::Fence(epoch) => encode(FENCE, epoch),
            Self::Checkpoint(state) => encode(SNAPSHOT, state),
            Self::Seen(position) => encode(SEEN, position),
            Self::Gone => encode(GONE, &()),
        }
    }

    fn decode(rest: &mut &[u8]) -> Result<Self, Damaged> {
        let [kind] = take(rest)?;
        Ok(match kind {
            DATA => Self::Data(body(rest)?),
            PREPARED => Self::Prepared(body(rest)?),
            END => Self::End(body(rest)?),
            PLAIN => Self::Plain(body(rest)?),
            FENCE => Self::Fence(body(rest)?),
            SNAPSHOT => Self::Checkpoint(body(rest)?),
            SEEN => Self::Seen(body(rest)?),
            GONE => Self::Gone,
            _ => {
                return Err(Damaged::new(format!("items of kind {kind} are not supported; upgrade Ratified")));
            }
        })
    }
}

fn encode(kind: u8, what: &impl Serialize) -> EncodedItem {
    // Only sequences of unknown length cannot be written, and no item has one.
    EncodedItem(postcard::to_extend(what, vec![kind]).unwrap_or_default().into())
}

fn body<T: DeserializeOwned>(rest: &mut &[u8]) -> Result<T, Damaged> {
    let (body, behind) = postcard::take_from_bytes(rest).map_err(|error| Damaged::new(error.to_string()))?;
    *rest = behind;
    Ok(body)
}

// Names of earlier releases.
#[cfg_attr(not(released_paths), doc(hidden))]
pub use self::TxnMarker as End;
