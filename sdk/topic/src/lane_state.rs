//! The durable state of one writer in a topic's log.
//!
//! Each writer appends *frames* (atomic batches of items), which form its *lane*. Applying the lane's items in order
//! gives this state, and a *snapshot* item stores it. The state has four parts:
//!
//! - The ongoing transactions, as in Pulsar's transaction buffer (Pulsar PR 8719). A transaction is written as chunks
//!   of messages (`Data`), a *prepare record* that lists their frames, and a commit or abort *marker*, which ends it.
//! - The *fence*, which rejects writers with an older epoch, like a Kafka producer epoch. The process with the newest
//!   epoch is the *owner*. The fence is *reset* when the writer moves to another coordinator, whose epochs start at 1.
//! - The *trim point*, before which frames may have been removed from the log.
//! - If the writer is a named consumer, how far it has read.

use std::collections::BTreeMap;

use ratified_protocol::{Epoch, Outcome, TxnId};
use serde::{Deserialize, Serialize};

use crate::frame::{Frame, Item, Place, Position};

/// The bits of a stored fence that hold the owner's epoch. The higher bits count the resets of the fence. The stored
/// value therefore only increases, even when a reset lets epochs start again at 1.
const EPOCH_MASK: u64 = (1 << 52) - 1;

/// A transaction that has messages in the lane, and no commit or abort marker yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ongoing {
    /// The writer's epoch.
    pub epoch: Epoch,
    /// The position of the transaction's first frame. A trim must keep the log from there on.
    pub first: Position,
    /// The location of its prepare record, or `None` if it is not prepared yet.
    pub prepared: Option<Place>,
}

/// The recorded progress of a named consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Consumed {
    /// No progress is recorded, as in a client's lane.
    #[default]
    Nothing,
    /// The consumer has read everything before this position.
    UpTo(Position),
    /// The consumer was unregistered.
    Gone,
}

/// The state of a lane. Snapshots store it, so that recovery need not replay the whole lane.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LaneState {
    ongoing: BTreeMap<TxnId, Ongoing>,
    /// Two numbers in one: the count of resets in the high 12 bits, and the owner's epoch in the low 52 bits. Some
    /// methods wrap this whole value in an `Epoch`, because that is how a fence item stores it.
    fence: u64,
    trimmed_below: Position,
    consumed: Consumed,
}

/// The effect of one item on a lane's state: the item without its payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StateChange {
    Data(TxnId, Epoch),
    Prepared(TxnId),
    Marker(TxnId, Outcome),
    Fence(Epoch),
    /// A snapshot, with its trim point.
    Snapshot(Position),
    Consumed(Consumed),
    /// Messages without a transaction, which change nothing.
    Plain,
}

impl From<&Item> for StateChange {
    fn from(item: &Item) -> Self {
        match item {
            Item::Data(data) => Self::Data(data.txn_id, data.epoch),
            Item::Prepared(prepared) => Self::Prepared(prepared.txn_id),
            Item::End(marker) => Self::Marker(marker.txn_id, marker.outcome),
            Item::Plain(_) => Self::Plain,
            Item::Fence(epoch) => Self::Fence(*epoch),
            Item::Checkpoint(state) => Self::Snapshot(state.trimmed_below),
            Item::Seen(position) => Self::Consumed(Consumed::UpTo(*position)),
            Item::Gone => Self::Consumed(Consumed::Gone),
        }
    }
}

impl LaneState {
    /// Returns the state of a client's lane that was trimmed below `below` and has no ongoing transaction.
    pub fn after_trim(below: Position, fence: Epoch) -> Self {
        Self { fence: fence.as_u64(), trimmed_below: below, ..Self::default() }
    }

    /// Returns the transactions that have messages in the lane and no marker.
    pub const fn ongoing(&self) -> &BTreeMap<TxnId, Ongoing> {
        &self.ongoing
    }

    /// Returns the fence in its stored form, which combines the [owner's epoch](Self::owner) and the number of resets.
    pub const fn fence(&self) -> Epoch {
        Epoch::new(self.fence)
    }

    /// Returns the epoch of the client's current owner. Writers with a smaller epoch are fenced.
    pub const fn owner(&self) -> Epoch {
        Epoch::new(self.fence & EPOCH_MASK)
    }

    /// Returns the fence to store for a new owner. It keeps the number of resets.
    pub(crate) fn fence_for_owner(&self, owner: Epoch) -> Epoch {
        let reset_bits = self.fence & !EPOCH_MASK;
        Epoch::new(reset_bits | owner.as_u64().min(EPOCH_MASK))
    }

    /// Returns the fence that lets every epoch write again: one more reset, and epoch 0. Returns `None` if the number
    /// of resets would overflow.
    pub(crate) fn fence_after_reset(&self) -> Option<Epoch> {
        // Setting all epoch bits and adding 1 clears them, and carries into the count of resets.
        (self.fence | EPOCH_MASK).checked_add(1).map(Epoch::new)
    }

    /// Returns the trim point: frames before it may have been removed. If a transaction was prepared before this point
    /// and is not ongoing, its marker was written, because a trim never removes the frames of an ongoing transaction.
    pub const fn trimmed_below(&self) -> Position {
        self.trimmed_below
    }

    /// Returns the consumer's progress. Only a consumer's lane records any.
    pub const fn consumed(&self) -> Consumed {
        self.consumed
    }

    /// Returns the first position that an ongoing transaction or the consumer still needs, or `None` if none is needed.
    pub fn needed_from(&self) -> Option<Position> {
        let consumed = match self.consumed {
            Consumed::UpTo(position) => Some(position),
            Consumed::Nothing | Consumed::Gone => None,
        };
        self.ongoing.values().map(|txn| txn.first).chain(consumed).min()
    }

    /// Returns a copy whose trim point is at least `below`.
    pub(crate) fn with_trimmed_below(&self, below: Position) -> Self {
        Self { trimmed_below: self.trimmed_below.max(below), ..self.clone() }
    }

    /// Applies the lane's next frame.
    pub fn apply_frame(&mut self, at: Position, frame: &Frame) {
        for (item, index) in frame.items.iter().zip(0..) {
            self.apply_change(Place { at, item: index }, item.into());
        }
    }

    /// Applies the lane's next item, which is at `place`.
    ///
    /// Returns the transaction and its outcome if the item ended an ongoing transaction. Only the first marker after a
    /// transaction's data does so.
    pub(crate) fn apply_change(&mut self, place: Place, change: StateChange) -> Option<(TxnId, Outcome)> {
        match change {
            StateChange::Data(txn_id, epoch) => {
                self.ongoing.entry(txn_id).or_insert(Ongoing { epoch, first: place.at, prepared: None });
            }
            StateChange::Prepared(txn_id) => {
                if let Some(txn) = self.ongoing.get_mut(&txn_id) {
                    txn.prepared.get_or_insert(place);
                }
            }
            StateChange::Marker(txn_id, outcome) => {
                let was_ongoing = self.ongoing.remove(&txn_id).is_some();
                return was_ongoing.then_some((txn_id, outcome));
            }
            StateChange::Fence(epoch) => self.fence = self.fence.max(epoch.as_u64()),
            StateChange::Snapshot(trimmed_below) => self.trimmed_below = self.trimmed_below.max(trimmed_below),
            StateChange::Consumed(consumed) => self.consumed = consumed,
            StateChange::Plain => {}
        }
        None
    }
}
