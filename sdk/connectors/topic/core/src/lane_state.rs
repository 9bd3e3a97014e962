//! The durable state of a lane, which results from applying its items in order, and which a snapshot stores. The
//! tracking of ongoing transactions follows Pulsar's transaction buffer (Pulsar PR 8719).

use std::collections::BTreeMap;

use ratified_protocol::{Epoch, Outcome, TxnId};
use serde::{Deserialize, Serialize};

use crate::frame::{Frame, Item, Place, Position};

/// The low 52 bits of a *packed fence*, which hold an epoch.
///
/// A lane stores the epoch of the client's newest process, its *owner*, and rejects processes with a lower epoch, as
/// Kafka fences producers. If the client moves to another coordinator, its epochs start again at 1, so this fence must
/// be reset. But the stored value may only increase. It therefore packs two numbers: `resets << 52 | epoch`. For
/// example, epoch 1 after one reset is greater than epoch 7 before it.
///
/// A packed fence also has the type `Epoch`, so each use below says whether it is a packed fence or a plain epoch.
const EPOCH_MASK: u64 = (1 << 52) - 1;

/// A transaction that has messages in the lane, and no commit or abort marker yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ongoing {
    /// The plain epoch of the process that wrote the transaction.
    pub epoch: Epoch,
    /// The position of the transaction's first frame. A trim must keep the log from there on.
    pub first: Position,
    /// The location of its *prepare record*, the item that lists its frames. `None` if it is not prepared yet.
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
    Unregistered,
}

/// The state of a lane (the frames of one client or named consumer), as a snapshot stores it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LaneState {
    ongoing: BTreeMap<TxnId, Ongoing>,
    /// The packed fence: `resets << 52 | epoch`.
    fence: u64,
    /// The *trim point*: frames before this position may have been deleted.
    trimmed_below: Position,
    consumed: Consumed,
}

/// The effect of one item on a lane's state: the item without its payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StateChange {
    /// A chunk of a transaction's messages, with the plain epoch of its writer.
    Data(TxnId, Epoch),
    Prepared(TxnId),
    /// A transaction's commit or abort marker.
    Marker(TxnId, Outcome),
    /// A new value for the packed fence.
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
            Item::Snapshot(state) => Self::Snapshot(state.trimmed_below),
            Item::Progress(position) => Self::Consumed(Consumed::UpTo(*position)),
            Item::Unregister => Self::Consumed(Consumed::Unregistered),
        }
    }
}

impl LaneState {
    /// Returns the state of a client's lane that was trimmed below `below` and has no ongoing transaction. `fence` is a
    /// packed fence, as `fence()` returns it.
    pub fn after_trim(below: Position, fence: Epoch) -> Self {
        Self { fence: fence.as_u64(), trimmed_below: below, ..Self::default() }
    }

    /// Returns the transactions that have messages in the lane and no marker.
    pub const fn ongoing(&self) -> &BTreeMap<TxnId, Ongoing> {
        &self.ongoing
    }

    /// Returns the packed fence: the number of resets in the high 12 bits, and the owner's epoch in the low 52. Use it
    /// to store the fence, and use [`owner`](Self::owner) to compare epochs.
    pub const fn fence(&self) -> Epoch {
        Epoch::new(self.fence)
    }

    /// Returns the plain epoch of the client's newest process, or 0 if none has fenced since the last reset. Writers
    /// with a lower epoch are rejected.
    pub const fn owner(&self) -> Epoch {
        Epoch::new(self.fence & EPOCH_MASK)
    }

    /// Returns the packed fence for a new owner, whose plain epoch is `owner`. The number of resets stays the same.
    pub(crate) fn fence_for_owner(&self, owner: Epoch) -> Epoch {
        let reset_bits = self.fence & !EPOCH_MASK;
        Epoch::new(reset_bits | owner.as_u64().min(EPOCH_MASK))
    }

    /// Returns the packed fence with one more reset and epoch 0, which lets every epoch write, unless it overflows.
    pub(crate) fn fence_after_reset(&self) -> Option<Epoch> {
        // Setting all epoch bits and adding 1 clears them, and carries into the count of resets.
        (self.fence | EPOCH_MASK).checked_add(1).map(Epoch::new)
    }

    /// This lets the lane recognise a repeated commit whose marker was deleted. A trim never passes an ongoing
    /// transaction, so one that was prepared before the trim point must already have had its marker.
    pub(crate) const fn trimmed_below(&self) -> Position {
        self.trimmed_below
    }

    /// Returns the consumer's progress. Only a consumer's lane records any.
    pub const fn consumed(&self) -> Consumed {
        self.consumed
    }

    /// Returns the first position that a trim must keep for this lane, if any: the first frame of a client's oldest
    /// ongoing transaction, or a consumer's first unread position.
    pub fn needed_from(&self) -> Option<Position> {
        let consumed = match self.consumed {
            Consumed::UpTo(position) => Some(position),
            Consumed::Nothing | Consumed::Unregistered => None,
        };
        self.ongoing.values().map(|txn| txn.first).chain(consumed).min()
    }

    pub(crate) fn with_trimmed_below(&self, below: Position) -> Self {
        Self { trimmed_below: self.trimmed_below.max(below), ..self.clone() }
    }

    /// Applies the lane's next frame, which is at position `at`.
    pub fn apply_frame(&mut self, at: Position, frame: &Frame) {
        for (item, index) in frame.items.iter().zip(0..) {
            self.apply_change(Place { at, item: index }, item.into());
        }
    }

    /// Applies the lane's next item. Returns the outcome if the item is the first marker after a transaction's data.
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
            // A snapshot repeats the state that the earlier items gave. Only its trim point can be new.
            StateChange::Snapshot(trimmed_below) => self.trimmed_below = self.trimmed_below.max(trimmed_below),
            StateChange::Consumed(consumed) => self.consumed = consumed,
            StateChange::Plain => {}
        }
        None
    }
}
