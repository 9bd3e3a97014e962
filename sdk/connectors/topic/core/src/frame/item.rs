//! The items that a frame holds, and the positions that address them. These types define stored bytes.
//!
//! A frame's writer is of one of two kinds:
//!
//! - A *client* writes transactions, like a `transactional.id` in Kafka. It stores each as chunks of messages
//!   ([`Data`]), a prepare record ([`Prepared`]), and a commit or abort marker ([`TxnMarker`]). Each process that takes
//!   the client over gets a higher *epoch*, which fences the earlier ones.
//! - A *named consumer* records its progress, so that its unread messages are kept when old frames are deleted.

use std::fmt;

use bytes::Bytes;
use ratified_protocol::{Epoch, Outcome, TxnId};
use serde::{Deserialize, Serialize};

use super::Damaged;
use crate::lane_state::LaneState;

/// The position of a frame, from 1. Positions ascend across lanes, are never reused and may skip numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Position(u64);

impl Position {
    /// Creates a position from its number. 0 is before every frame.
    pub const fn new(number: u64) -> Self {
        Self(number)
    }

    /// Returns the position as a number.
    pub const fn as_u64(self) -> u64 {
        self.0
    }

    /// Returns the following position. The log may skip it, so it need not ever hold a frame.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The location of an item in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Place {
    /// The position of the item's frame.
    pub at: Position,
    /// The item's zero-based index in that frame.
    pub item: u32,
}

/// A topic message.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Message {
    /// An optional key.
    pub key: Option<Bytes>,
    /// Headers, in order.
    pub headers: Vec<(String, Bytes)>,
    /// The message body.
    pub payload: Bytes,
}

impl Message {
    /// Creates a message with no key and no headers.
    pub fn new(payload: impl Into<Bytes>) -> Self {
        Self { key: None, headers: Vec::new(), payload: payload.into() }
    }

    /// Sets the key.
    #[must_use]
    pub fn with_key(mut self, key: impl Into<Bytes>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// Adds a header.
    #[must_use]
    pub fn with_header(mut self, name: impl Into<String>, value: impl Into<Bytes>) -> Self {
        self.headers.push((name.into(), value.into()));
        self
    }
}

/// A chunk of a transaction's messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Data {
    /// The transaction.
    pub txn_id: TxnId,
    /// The writer's epoch.
    pub epoch: Epoch,
    /// The chunk's zero-based index in its transaction.
    pub index: u32,
    /// The messages.
    pub messages: Vec<Message>,
}

impl Data {
    /// Fails unless this chunk, in the frame at `at`, has the `expected` index. The message calls a chunk a part.
    pub(crate) fn check_index(&self, expected: u32, at: Position) -> Result<(), Damaged> {
        let Self { txn_id, index, .. } = self;
        let missing = || Damaged::new(format!("part {expected} of {txn_id} is missing: there is part {index}")).at(at);
        if *index == expected { Ok(()) } else { Err(missing()) }
    }
}

/// A prepare record: it lists the frames that hold a transaction's chunks. Readers never deliver an unlisted chunk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prepared {
    /// The transaction.
    pub txn_id: TxnId,
    /// The number of chunks.
    pub chunks: u32,
    /// The total number of messages in the chunks.
    pub messages: u64,
    /// The earlier frames that hold chunks, delta-encoded: `[300, 1]` means positions 300 and 301. The record's own
    /// frame is implied.
    pub frames: Vec<u64>,
}

impl Prepared {
    /// Returns the positions of the transaction's frames in ascending order. The last is `record_at`, the position of
    /// this record. Returns `None` if the positions do not ascend, which means that the record is damaged. Unlike the
    /// field `frames`, the result has absolute positions.
    pub fn frames(&self, record_at: Position) -> Option<Vec<Position>> {
        let mut at = 0_u64;
        let mut frames = Vec::with_capacity(self.frames.len() + 1);
        for distance in &self.frames {
            at = at.checked_add(*distance)?;
            if *distance == 0 || at >= record_at.as_u64() {
                return None;
            }
            frames.push(Position::new(at));
        }
        frames.push(record_at);
        Some(frames)
    }
}

/// A commit or abort marker. Only the first marker after a transaction's data takes effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnMarker {
    /// The transaction.
    pub txn_id: TxnId,
    /// Commit or abort.
    pub outcome: Outcome,
    /// The location of the transaction's prepare record, or `None` if it was not prepared.
    pub prepared: Option<Place>,
    /// The position of its first frame, or `None` if it had written nothing.
    pub first: Option<Position>,
}

impl TxnMarker {
    /// Returns the location of the prepare record. Fails if there is none: no writer produces such a commit marker.
    pub(crate) fn prepare_record_position(&self) -> Result<Place, Damaged> {
        let not_prepared = || Damaged::new(format!("{} was committed without having been prepared", self.txn_id));
        self.prepared.ok_or_else(not_prepared)
    }
}

/// One item of a frame.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Item {
    /// A chunk of a transaction's messages.
    Data(Data),
    /// A prepare record, which follows a transaction's last chunk.
    Prepared(Prepared),
    /// A commit or abort marker.
    End(TxnMarker),
    /// Messages without a transaction.
    Plain(Vec<Message>),
    /// A fence: writers with an older epoch may write no more messages. The value's low 52 bits are the epoch. Its high
    /// bits count the resets of the fence, which let epochs start again at 1 under another coordinator.
    Fence(Epoch),
    /// A snapshot of the lane's state before this frame. It is always the frame's first item.
    Snapshot(LaneState),
    /// A named consumer's progress: it has read everything before this position.
    Progress(Position),
    /// Unregisters a named consumer, so that its unread messages are no longer kept.
    Unregister,
}
