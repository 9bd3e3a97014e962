//! The stored format of a frame: a batch of items that is appended to the log atomically.
//!
//! The frames of one writer form its *lane*. A writer is a client, which writes transactions like a Kafka
//! `transactional.id`, or a named consumer, which records how far it has read. Occasionally a frame begins with a
//! *snapshot* of the lane's state (`Item::Snapshot`), so that recovery need not replay the whole lane.
//!
//! ```text
//! frame   version u8 = 1  writer [u8; 16]  counter u64  after u64  checkpoint u64  items u32  item*  CRC-32 u32
//! item    kind u8  body (postcard)
//! ```
//!
//! - The frame's integers are big-endian.
//! - `writer` and `counter` identify the frame, so that its writer can find it after a lost response.
//! - `after` is the position of the lane's previous frame, or 0 if there is none.
//! - `checkpoint` (`previous_snapshot`) is the position of the lane's newest earlier snapshot, or 0 if there is none.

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
/// The size of the fields before the first item. The last of them is the 4-byte item count.
const HEADER_BYTES: usize = 45;
const ITEM_COUNT_OFFSET: usize = 41;
const CHECKSUM_BYTES: usize = 4;
pub(crate) const FRAME_OVERHEAD_BYTES: usize = HEADER_BYTES + CHECKSUM_BYTES;

// The stored `kind` byte of each item.
const DATA: u8 = 1;
const PREPARED: u8 = 2;
const MARKER: u8 = 3;
const PLAIN: u8 = 4;
const FENCE: u8 = 5;
const SNAPSHOT: u8 = 6;
const PROGRESS: u8 = 7;
const UNREGISTER: u8 = 8;

/// The log is damaged or was written by a newer release. The caller must stop.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{why}")]
pub struct Damaged {
    why: String,
    is_rollback: bool,
}

impl Damaged {
    /// Creates an error with this description.
    pub fn new(why: impl Into<String>) -> Self {
        Self { why: why.into(), is_rollback: false }
    }

    pub(crate) fn rollback(at: Position) -> Self {
        let why = format!("the frame read at {at} is missing: the log was rolled back or lost acknowledged writes");
        Self { why, is_rollback: true }
    }

    /// Returns whether the log was rolled back to an earlier state.
    pub const fn is_rollback(&self) -> bool {
        self.is_rollback
    }

    /// Adds the position of the damaged frame to the description.
    #[must_use]
    pub fn at(self, position: Position) -> Self {
        Self { why: format!("the frame at {position} is damaged: {}", self.why), ..self }
    }
}

/// The unique id of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FrameId {
    /// A random id, chosen by each writer of a lane.
    pub writer: Uuid,
    /// The sequence number of the frame among that writer's frames.
    pub counter: u64,
}

/// A decoded frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// The frame's unique id.
    pub id: FrameId,
    /// The position of the lane's previous frame, or `None` for its first frame.
    pub after: Option<Position>,
    /// The position of the lane's newest snapshot before this frame, if there is one.
    pub previous_snapshot: Option<Position>,
    /// The items. A valid frame has at least one.
    pub items: Vec<Item>,
}

impl Frame {
    /// Decodes a frame and verifies its checksum.
    ///
    /// # Errors
    /// The frame is damaged, or has an unsupported version.
    pub fn decode(bytes: &[u8]) -> Result<Self, Damaged> {
        let Some((body, checksum)) = bytes.split_last_chunk::<CHECKSUM_BYTES>() else {
            return Err(Damaged::new("it is too short"));
        };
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
        let after = decode_position(take(&mut rest)?);
        let previous_snapshot = decode_position(take(&mut rest)?);
        let count = u32::from_be_bytes(take(&mut rest)?);
        let mut items = Vec::new();
        for _ in 0..count {
            items.push(Item::decode(&mut rest)?);
        }
        if items.is_empty() || !rest.is_empty() {
            return Err(Damaged::new(format!("{} bytes remain after {count} items", rest.len())));
        }
        Ok(Self { id: FrameId { writer, counter }, after, previous_snapshot, items })
    }

    /// Returns whether these bytes are an intact frame of any version.
    pub fn has_checksum(bytes: &[u8]) -> bool {
        let Some((body, checksum)) = bytes.split_last_chunk::<CHECKSUM_BYTES>() else { return false };
        bytes.len() > FRAME_OVERHEAD_BYTES && crc32fast::hash(body) == u32::from_be_bytes(*checksum)
    }

    /// Returns the snapshot that the frame begins with, if it has one.
    pub fn leading_snapshot(&self) -> Option<&LaneState> {
        match self.items.first() {
            Some(Item::Snapshot(state)) => Some(state),
            _ => None,
        }
    }

    /// For a frame of a named consumer's lane, returns the consumer's progress after this frame. Each such frame
    /// records the progress, so no earlier frame is needed.
    pub fn consumed(&self) -> Consumed {
        let newest = self.items.iter().rev().find_map(|item| match item {
            Item::Snapshot(state) => Some(state.consumed()),
            Item::Progress(position) => Some(Consumed::UpTo(*position)),
            Item::Unregister => Some(Consumed::Unregistered),
            _ => None,
        });
        newest.unwrap_or_default()
    }

    /// Encodes the frame without validating it.
    pub fn encode(&self) -> Bytes {
        let mut writer = FrameWriter::new(self.id, self.after, self.previous_snapshot);
        for item in &self.items {
            writer.push(&item.encode());
        }
        writer.finish()
    }
}

fn decode_position(bytes: [u8; 8]) -> Option<Position> {
    match u64::from_be_bytes(bytes) {
        0 => None,
        number => Some(Position::new(number)),
    }
}

fn take<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N], Damaged> {
    let (taken, remaining) = rest.split_first_chunk::<N>().ok_or_else(|| Damaged::new("it is truncated"))?;
    *rest = remaining;
    Ok(*taken)
}

#[derive(Debug)]
pub(crate) struct FrameWriter {
    bytes: Vec<u8>,
    item_count: u32,
}

impl FrameWriter {
    pub(crate) fn new(id: FrameId, after: Option<Position>, last_snapshot: Option<Position>) -> Self {
        let mut bytes = Vec::with_capacity(FRAME_OVERHEAD_BYTES);
        bytes.push(VERSION);
        bytes.extend_from_slice(id.writer.as_bytes());
        bytes.extend_from_slice(&id.counter.to_be_bytes());
        for position in [after, last_snapshot] {
            bytes.extend_from_slice(&position.map_or(0, Position::as_u64).to_be_bytes());
        }
        // `finish` fills in the item count.
        bytes.extend_from_slice(&[0; 4]);
        Self { bytes, item_count: 0 }
    }

    /// Returns the size that the frame would have if it were finished now.
    pub(crate) const fn len(&self) -> usize {
        self.bytes.len() + CHECKSUM_BYTES
    }

    pub(crate) const fn item_count(&self) -> u32 {
        self.item_count
    }

    pub(crate) fn push(&mut self, item: &EncodedItem) {
        self.bytes.extend_from_slice(&item.0);
        self.item_count += 1;
    }

    pub(crate) fn finish(mut self) -> Bytes {
        if let Some(count) = self.bytes.get_mut(ITEM_COUNT_OFFSET..HEADER_BYTES) {
            count.copy_from_slice(&self.item_count.to_be_bytes());
        }
        let checksum = crc32fast::hash(&self.bytes);
        self.bytes.extend_from_slice(&checksum.to_be_bytes());
        self.bytes.into()
    }
}

/// An item in its stored form: the kind byte and the body.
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
            Self::Data(data) => encode_item(DATA, data),
            Self::Prepared(prepared) => encode_item(PREPARED, prepared),
            Self::End(marker) => encode_item(MARKER, marker),
            Self::Plain(messages) => encode_item(PLAIN, messages),
            Self::Fence(epoch) => encode_item(FENCE, epoch),
            Self::Snapshot(state) => encode_item(SNAPSHOT, state),
            Self::Progress(position) => encode_item(PROGRESS, position),
            Self::Unregister => encode_item(UNREGISTER, &()),
        }
    }

    fn decode(rest: &mut &[u8]) -> Result<Self, Damaged> {
        let [kind] = take(rest)?;
        Ok(match kind {
            DATA => Self::Data(decode_body(rest)?),
            PREPARED => Self::Prepared(decode_body(rest)?),
            MARKER => Self::End(decode_body(rest)?),
            PLAIN => Self::Plain(decode_body(rest)?),
            FENCE => Self::Fence(decode_body(rest)?),
            SNAPSHOT => Self::Snapshot(decode_body(rest)?),
            PROGRESS => Self::Progress(decode_body(rest)?),
            UNREGISTER => Self::Unregister,
            _ => {
                return Err(Damaged::new(format!("items of kind {kind} are not supported; upgrade Ratified")));
            }
        })
    }
}

fn encode_item(kind: u8, value: &impl Serialize) -> EncodedItem {
    // Postcard fails only on a sequence of unknown length, and no item contains one.
    EncodedItem(postcard::to_extend(value, vec![kind]).unwrap_or_default().into())
}

fn decode_body<T: DeserializeOwned>(rest: &mut &[u8]) -> Result<T, Damaged> {
    let (body, remaining) = postcard::take_from_bytes(rest).map_err(|error| Damaged::new(error.to_string()))?;
    *rest = remaining;
    Ok(body)
}
