//! What a lane comes to, frame by frame: the transaction buffer of Pulsar PR 8719.

use std::collections::BTreeMap;

use ratified_protocol::{Epoch, Outcome, TxnId};
use serde::{Deserialize, Serialize};

use crate::frame::{Frame, Item, Place, Position};

/// A stored fence only ever rises. Its bits above these count the resets, so that epochs can start again at 1.
const EPOCH_MASK: u64 = (1 << 52) - 1;

/// A transaction that has messages in the lane and no outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ongoing {
    /// The writer's epoch.
    pub epoch: Epoch,
    /// Its first frame: the log is needed from there on.
    pub first: Position,
    /// Where it was prepared, if it was.
    pub prepared: Option<Place>,
}

/// How far a named consumer is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Consumed {
    /// No progress is recorded, as in a client's lane.
    #[default]
    Nothing,
    /// Everything before this position.
    UpTo(Position),
    /// The consumer was unregistered.
    Gone,
}

/// The state of a lane. Checkpoints store it, so that loading a lane need not read all of it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LaneState {
    ongoing: BTreeMap<TxnId, Ongoing>,
    fence: u64,
    trimmed_below: Position,
    consumed: Consumed,
}

/// What an item does to a lane.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StateChange {
    Data(TxnId, Epoch),
    Prepared(TxnId),
    Marker(TxnId, Outcome),
    Fence(Epoch),
    /// Trimmed below this position.
    Snapshot(Position),
    Consumed(Consumed),
    Plain,
}

impl From<&Item> for StateChange {
    fn from(item: &Item) -> Self {
        match item {
            Item::Data(data) => Self::Data(data.txn_id, data.epoch),
            Item::Prepared(prepared) => Self::Prepared(prepared.txn_id),
            Item::End(end) => Self::Marker(end.txn_id, end.outcome),
            Item::Plain(_) => Self::Plain,
            Item::Fence(epoch) => Self::Fence(*epoch),
            Item::Checkpoint(state) => Self::Snapshot(state.trimmed_below),
            Item::Seen(position) => Self::Consumed(Consumed::UpTo(*position)),
            Item::Gone => Self::Consumed(Consumed::Gone),
        }
    }
}

impl LaneState {
    /// The state of a client's lane whose frames before `below` were trimmed, with all of their transactions ended.
    pub fn after_trim(below: Position, fence: Epoch) -> Self {
        Self { fence: fence.as_u64(), trimmed_below: below, ..Self::default() }
    }

    /// The transactions without outcome.
    pub const fn ongoing(&self) -> &BTreeMap<TxnId, Ongoing> {
        &self.ongoing
    }

    /// The fence as it is stored: the [owner's epoch](Self::owner) and the number of resets.
    pub const fn fence(&self) -> Epoch {
        Epoch::new(self.fence)
    }

    /// Writers with a smaller epoch are fenced.
    pub const fn owner(&self) -> Epoch {
        Epoch::new(self.fence & EPOCH_MASK)
    }

    /// The fence to store for a new owner.
    pub(crate) fn fence_for_owner(&self, owner: Epoch) -> Epoch {
        Epoch::new(self.fence & !EPOCH_MASK | owner.as_u64().min(EPOCH_MASK))
    }

    /// The fence to store so that every epoch may write again. `None` if the resets are exhausted.
    pub(crate) fn fence_after_reset(&self) -> Option<Epoch> {
        (self.fence | EPOCH_MASK).checked_add(1).map(Epoch::new)
    }

    /// Frames before this position may be gone. Of a transaction that was prepared there and is not ongoing the outcome was
    /// applied.
    pub const fn trimmed_below(&self) -> Position {
        self.trimmed_below
    }

    /// How far the consumer is, in a consumer's lane.
    pub const fn consumed(&self) -> Consumed {
        self.consumed
    }

    /// The first frame that the lane still needs.
    pub fn needed_from(&self) -> Option<Position> {
        let consumed = match self.consumed {
            Consumed::UpTo(position) => Some(position),
            Consumed::Nothing | Consumed::Gone => None,
        };
        self.ongoing.values().map(|txn| txn.first).chain(consumed).min()
    }

    /// The same state, trimmed below this position.
    pub(crate) fn with_trimmed_below(&self, below: Position) -> Self {
        Self { trimmed_below: self.trimmed_below.max(below), ..self.clone() }
    }

    /// Applies the lane's next frame.
    pub fn apply_frame(&mut self, at: Position, frame: &Frame) {
        for (item, number) in frame.items.iter().zip(0..) {
            self.apply_change(Place { at, item: number }, item.into());
        }
    }

    /// Takes the next item. The outcome that it is, if it ended a transaction: only the first that follows its data does.
    pub(crate) fn apply_change(&mut self, place: Place, fact: StateChange) -> Option<(TxnId, Outcome)> {
        match fact {
            StateChange::Data(txn_id, epoch) => {
                self.ongoing.entry(txn_id).or_insert(Ongoing { epoch, first: place.at, prepared: None });
            }
            StateChange::Prepared(txn_id) => {
                if let Some(txn) = self.ongoing.get_mut(&txn_id) {
                    txn.prepared.get_or_insert(place);
                }
            }
            StateChange::Marker(txn_id, outcome) => return self.ongoing.remove(&txn_id).map(|_| (txn_id, outcome)),
            StateChange::Fence(epoch) => self.fence = self.fence.max(epoch.as_u64()),
            StateChange::Snapshot(trimmed_below) => self.trimmed_below = self.trimmed_below.max(trimmed_below),
            StateChange::Consumed(consumed) => self.consumed = consumed,
            StateChange::Plain => {}
        }
        None
    }
}
