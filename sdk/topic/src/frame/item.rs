//! What a frame holds.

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
    /// A position from its number; 0 is before every frame.
    pub const fn new(number: u64) -> Self {
        Self(number)
    }

    /// The position as a number.
    pub const fn as_u64(self) -> u64 {
        self.0
    }

    /// The next number, whether or not a frame will ever stand there.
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

/// The position of an item: its frame and its zero-based index there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Place {
    /// The frame.
    pub at: Position,
    /// The item.
    pub item: u32,
}

/// A topic message.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Message {
    /// An optional key.
    pub key: Option<Bytes>,
    /// Headers, in order.
    pub headers: Vec<(String, Bytes)>,
    /// The message itself.
    pub payload: Bytes,
}

impl Message {
    /// A message without key and headers.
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

/// A part of a transaction's messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Data {
    /// The transaction.
    pub txn_id: TxnId,
    /// The epoch that wrote it.
    pub epoch: Epoch,
    /// The zero-based index of the part.
    pub index: u32,
    /// The messages.
    pub messages: Vec<Message>,
}

/// Lists a transaction's parts. Unlisted data is never delivered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prepared {
    /// The transaction.
    pub txn_id: TxnId,
    /// How many parts there are.
    pub chunks: u32,
    /// How many messages they have together.
    pub messages: u64,
    /// The earlier frames with parts, each as its distance from the one before, the first from 0. Parts in the same frame as
    /// this belong to it, too.
    pub frames: Vec<u64>,
}

impl Prepared {
    /// The frames that hold the parts of a transaction that was prepared at `own`, in ascending order. `None` if the list is
    /// not ascending, which no writer makes.
    pub fn frames(&self, own: Position) -> Option<Vec<Position>> {
        let mut at = 0_u64;
        let mut frames = Vec::with_capacity(self.frames.len() + 1);
        for distance in &self.frames {
            at = at.checked_add(*distance).filter(|next| *next > at && *next < own.as_u64())?;
            frames.push(Position::new(at));
        }
        frames.push(own);
        Some(frames)
    }
}

/// The outcome of a transaction. Only the first that follows its data counts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnMarker {
    /// The transaction.
    pub txn_id: TxnId,
    /// Commit or abort.
    pub outcome: Outcome,
    /// Where it was prepared, if it was.
    pub prepared: Option<Place>,
    /// Its first frame, if it has any.
    pub first: Option<Position>,
}

impl TxnMarker {
    /// Where the list of a committed transaction is.
    ///
    /// # Errors
    /// It was committed without having been prepared, which no writer does.
    pub(crate) fn prepare_record_position(&self) -> Result<Place, Damaged> {
        let nowhere = || Damaged::new(format!("{} was committed without having been prepared", self.txn_id));
        self.prepared.ok_or_else(nowhere)
    }
}

/// One item of a frame.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Item {
    /// A part of a transaction.
    Data(Data),
    /// The end of its data.
    Prepared(Prepared),
    /// Its outcome.
    End(TxnMarker),
    /// Messages without a transaction.
    Plain(Vec<Message>),
    /// Older owners write no more.
    Fence(Epoch),
    /// The lane's state before this frame. Always the first item.
    Checkpoint(LaneState),
    /// A consumer has read everything before this position.
    Seen(Position),
    /// The consumer was unregistered.
    Gone,
}
