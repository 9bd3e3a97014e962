//! The next frame, while it is filled.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ratified_protocol::TxnId;

use super::{
    lane_view::LaneView,
    request::{LaneRequest, RequestId},
};
use crate::{
    frame::{EncodedItem, FrameId, FrameWriter, Item, Position},
    lane_state::{LaneState, StateChange},
};

/// Something that was asked for and is not settled.
#[derive(Debug)]
pub(crate) struct QueuedRequest {
    pub(crate) id: RequestId,
    pub(crate) request: LaneRequest,
    /// How often the writer had begun to look at the lane by then.
    pub(crate) refreshes_at_submit: u64,
    /// No outcome of the transaction stands in the lane up to here.
    pub(crate) searched_to: Option<Position>,
}

/// A frame on its way, and whom it is for.
#[derive(Debug)]
pub(crate) struct InFlightFrame {
    pub(crate) id: FrameId,
    /// The last frame that its writer had read.
    pub(crate) after: Option<Position>,
    pub(crate) bytes: Bytes,
    pub(crate) changes: Vec<StateChange>,
    pub(crate) requests: Vec<QueuedRequest>,
    /// An answer was lost: it may have landed whatever is said later.
    pub(crate) may_be_appended: bool,
}

/// See the module. What is decided about an item holds for the state before the frame: what touches a transaction that was ended,
/// or a client that was fenced, in the same frame, waits for the next one.
pub(crate) struct NextFrame {
    id: FrameId,
    after: Option<Position>,
    out: FrameWriter,
    max_bytes: usize,
    changes: Vec<StateChange>,
    requests: Vec<QueuedRequest>,
    data_counts: BTreeMap<TxnId, (u32, u64)>,
    closed: BTreeSet<TxnId>,
    is_closed: bool,
}

impl NextFrame {
    /// A frame behind the last one of this lane.
    pub(crate) fn new(id: FrameId, lane: &LaneView, max_bytes: usize) -> Self {
        let after = lane.head_position();
        Self {
            id,
            after,
            out: FrameWriter::new(id, after, lane.last_snapshot),
            max_bytes,
            changes: Vec::new(),
            requests: Vec::new(),
            data_counts: BTreeMap::new(),
            closed: BTreeSet::new(),
            is_closed: false,
        }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.out.item_count() == 0
    }

    /// Whether nothing more may be decided about this transaction, or at all, by the state before the frame.
    pub(crate) fn is_closed_for(&self, txn_id: &TxnId) -> bool {
        self.is_closed || self.closed.contains(txn_id)
    }

    /// Chunks and messages of this transaction that are in the frame.
    pub(crate) fn data_counts(&self, txn_id: &TxnId) -> Option<(u32, u64)> {
        self.data_counts.get(txn_id).copied()
    }

    /// Transactions with messages in the frame.
    pub(crate) fn txn_count(&self) -> usize {
        self.data_counts.len()
    }

    pub(crate) const fn has_capacity_for(&self, item: &EncodedItem) -> bool {
        self.out.len() + item.len() <= self.max_bytes
    }

    /// Begins the frame with what is known.
    pub(crate) fn push_snapshot(&mut self, state: &LaneState) {
        self.push_item(&Item::Checkpoint(state.clone()).encode(), StateChange::Snapshot(state.trimmed_below()));
    }

    pub(crate) fn push_item(&mut self, item: &EncodedItem, fact: StateChange) {
        match fact {
            StateChange::Prepared(txn_id) | StateChange::Marker(txn_id, _) => drop(self.closed.insert(txn_id)),
            StateChange::Fence(_) => self.is_closed = true,
            StateChange::Data(..) | StateChange::Snapshot(_) | StateChange::Consumed(_) | StateChange::Plain => {}
        }
        self.out.push(item);
        self.changes.push(fact);
    }

    /// Whom what was put is for.
    pub(crate) fn add_request(&mut self, asked: QueuedRequest) {
        if let LaneRequest::Data(chunk) = &asked.request {
            let (chunks, messages) = self.data_counts.entry(chunk.txn_id).or_default();
            *chunks = chunks.saturating_add(1);
            *messages = messages.saturating_add(chunk.message_count);
        }
        self.requests.push(asked);
    }

    pub(crate) fn finish(self) -> InFlightFrame {
        let Self { id, after, out, changes: facts, requests: asked, .. } = self;
        InFlightFrame { id, after, bytes: out.finish(), changes: facts, requests: asked, may_be_appended: false }
    }
}
