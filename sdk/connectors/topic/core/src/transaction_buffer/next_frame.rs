//! Collects requests into the next frame. The buffer appends one frame at a time, and a request has three stages:
//!
//! 1. It waits as a [`QueuedRequest`], until the buffer validates it against its cached state of the lane.
//! 2. It adds one item to the [`NextFrame`]. For a transaction, that is a chunk of messages, a *prepare record* that
//!    lists the frames with its chunks, or a commit or abort *marker*.
//! 3. It waits in the [`InFlightFrame`], until the buffer knows whether the log has appended that frame.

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

#[derive(Debug)]
pub(crate) struct QueuedRequest {
    pub(crate) id: RequestId,
    pub(crate) request: LaneRequest,
    /// The number of refreshes that had started when this request arrived. A request that needs current state, such as
    /// a listing, waits until a refresh with a higher number has completed.
    pub(crate) refreshes_at_submit: u64,
    /// Used only by a commit of a transaction that the cached state lacks. The transaction may have been committed long
    /// ago, so the buffer searches the log for its marker (`marker_search.rs`). This is the last frame that the search
    /// has read without finding the marker, or `None` if it has read no frame.
    pub(crate) searched_to: Option<Position>,
}

/// A finished frame whose append is not confirmed yet, and the requests that wait for it.
#[derive(Debug)]
pub(crate) struct InFlightFrame {
    pub(crate) id: FrameId,
    /// The condition of the append: the lane's last frame when this one was built. `None` if the lane was empty.
    pub(crate) after: Option<Position>,
    pub(crate) bytes: Bytes,
    /// The effect of each item, so that the buffer can apply the frame without decoding it.
    pub(crate) changes: Vec<StateChange>,
    pub(crate) requests: Vec<QueuedRequest>,
    /// An attempt to append this frame got no response, and may still succeed. So if the log rejects a retry, the
    /// buffer must not report the requests as unwritten.
    pub(crate) may_be_appended: bool,
}

/// Requests are validated against the lane's state *before* this frame, so some must wait for the following frame. For
/// example, a second commit of a transaction would not see the first one's marker here, and would add another.
/// `closed_txns` and `has_fence` detect such cases.
pub(crate) struct NextFrame {
    id: FrameId,
    after: Option<Position>,
    writer: FrameWriter,
    max_bytes: usize,
    changes: Vec<StateChange>,
    requests: Vec<QueuedRequest>,
    /// The chunks in this frame, by transaction. Validation adds them to the chunks that are already in the log.
    data_counts: BTreeMap<TxnId, DataCounts>,
    /// The transactions that this frame prepares or ends. Their further chunks, prepares and markers must wait.
    closed_txns: BTreeSet<TxnId>,
    /// The frame holds a *fence*: an item with the epoch of the writer's newest process. Once it is appended, requests
    /// with an older epoch must be rejected. The cached state lacks the fence until then, so other fences and the
    /// requests of all transactions wait for the following frame.
    has_fence: bool,
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DataCounts {
    pub(crate) chunks: u32,
    pub(crate) messages: u64,
}

impl NextFrame {
    pub(crate) fn new(id: FrameId, lane: &LaneView, max_bytes: usize) -> Self {
        let after = lane.head_position();
        Self {
            id,
            after,
            writer: FrameWriter::new(id, after, lane.last_snapshot),
            max_bytes,
            changes: Vec::new(),
            requests: Vec::new(),
            data_counts: BTreeMap::new(),
            closed_txns: BTreeSet::new(),
            has_fence: false,
        }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.writer.item_count() == 0
    }

    pub(crate) const fn has_fence(&self) -> bool {
        self.has_fence
    }

    pub(crate) fn is_closed_for(&self, txn_id: &TxnId) -> bool {
        self.has_fence || self.closed_txns.contains(txn_id)
    }

    pub(crate) fn data_counts(&self, txn_id: &TxnId) -> Option<DataCounts> {
        self.data_counts.get(txn_id).copied()
    }

    pub(crate) fn txn_count(&self) -> usize {
        self.data_counts.len()
    }

    pub(crate) const fn has_capacity_for(&self, item: &EncodedItem) -> bool {
        self.writer.len() + item.len() <= self.max_bytes
    }

    /// The frame must be empty, because a snapshot is always the first item.
    pub(crate) fn push_snapshot(&mut self, state: &LaneState) {
        self.push_item(&Item::Snapshot(state.clone()).encode(), StateChange::Snapshot(state.trimmed_below()));
    }

    pub(crate) fn push_item(&mut self, item: &EncodedItem, change: StateChange) {
        match change {
            StateChange::Prepared(txn_id) | StateChange::Marker(txn_id, _) => {
                self.closed_txns.insert(txn_id);
            }
            StateChange::Fence(_) => self.has_fence = true,
            StateChange::Data(..) | StateChange::Snapshot(_) | StateChange::Consumed(_) | StateChange::Plain => {}
        }
        self.writer.push(item);
        self.changes.push(change);
    }

    /// Attaches the request whose item was just pushed. It gets its response when the frame is appended.
    pub(crate) fn add_request(&mut self, queued: QueuedRequest) {
        if let LaneRequest::Data(chunk) = &queued.request {
            let counts = self.data_counts.entry(chunk.txn_id).or_default();
            counts.chunks = counts.chunks.saturating_add(1);
            counts.messages = counts.messages.saturating_add(chunk.message_count);
        }
        self.requests.push(queued);
    }

    pub(crate) fn finish(self) -> InFlightFrame {
        let Self { id, after, writer, changes, requests, .. } = self;
        InFlightFrame { id, after, bytes: writer.finish(), changes, requests, may_be_appended: false }
    }
}
