//! Batches validated requests into the next frame, the unit that the log appends atomically.
//!
//! A request starts as a [`QueuedRequest`]. Once it is validated, its item joins the [`NextFrame`]. The finished frame
//! is an [`InFlightFrame`] until the buffer knows whether the log has appended it to the lane (the frames of one client
//! or named consumer).
//!
//! The items are a transaction's *chunks* of messages, its *prepare record*, its commit or abort *marker*, a *fence*
//! that rejects writers with an older epoch, and a *snapshot* of the lane's state (`Item::Checkpoint`). The buffer
//! validates requests against its cached *view* of the lane, and a *refresh* updates that view from the log.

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

/// A submitted request that has no response yet.
#[derive(Debug)]
pub(crate) struct QueuedRequest {
    pub(crate) id: RequestId,
    pub(crate) request: LaneRequest,
    /// The number of refreshes of the lane that had started when the request was submitted. Only a later refresh gives
    /// a view that is newer than the request.
    pub(crate) refreshes_at_submit: u64,
    /// For a repeated commit: the search for its marker has found none up to and including this position.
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
    /// An attempt got no response. That attempt may succeed even if the log rejects a retry.
    pub(crate) may_be_appended: bool,
}

/// The frame that is being filled.
///
/// Requests are validated against the lane's state *before* this frame. So once the frame prepares or ends a
/// transaction, any further chunk, prepare or marker of that transaction waits for the following frame. After a fence,
/// those of every transaction wait.
pub(crate) struct NextFrame {
    id: FrameId,
    after: Option<Position>,
    writer: FrameWriter,
    max_bytes: usize,
    changes: Vec<StateChange>,
    requests: Vec<QueuedRequest>,
    data_counts: BTreeMap<TxnId, DataCounts>,
    /// The transactions that this frame prepares or ends.
    closed_txns: BTreeSet<TxnId>,
    has_fence: bool,
}

/// How much data of one transaction a frame holds.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DataCounts {
    pub(crate) chunks: u32,
    pub(crate) messages: u64,
}

impl NextFrame {
    /// Starts an empty frame that follows the lane's last known frame.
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

    /// Returns whether this transaction's requests must wait for the following frame.
    pub(crate) fn is_closed_for(&self, txn_id: &TxnId) -> bool {
        self.has_fence || self.closed_txns.contains(txn_id)
    }

    /// Returns how much of this transaction's data the frame holds, or `None` if it holds none.
    pub(crate) fn data_counts(&self, txn_id: &TxnId) -> Option<DataCounts> {
        self.data_counts.get(txn_id).copied()
    }

    /// Returns the number of transactions with messages in the frame.
    pub(crate) fn txn_count(&self) -> usize {
        self.data_counts.len()
    }

    pub(crate) const fn has_capacity_for(&self, item: &EncodedItem) -> bool {
        self.writer.len() + item.len() <= self.max_bytes
    }

    /// Adds a snapshot of the lane's state. The frame must be empty, because a snapshot is always the first item.
    pub(crate) fn push_snapshot(&mut self, state: &LaneState) {
        self.push_item(&Item::Checkpoint(state.clone()).encode(), StateChange::Snapshot(state.trimmed_below()));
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
