//! The view: the buffer's cached state of its lane, up to the newest frame that it has read or appended. It follows a
//! transaction through these steps:
//!
//! 1. A writer begins the transaction through this buffer. It is now *open*, which is recorded only in memory.
//! 2. The buffer appends *chunks* of its messages. From the first chunk on it is also *ongoing*, which every process
//!    can see in the log.
//! 3. The buffer appends a *prepare record*, which lists the frames with the chunks. The transaction is no longer open.
//! 4. Any process appends a commit or abort *marker*. The transaction is no longer ongoing, and the view remembers its
//!    outcome for a while.

use std::collections::{BTreeMap, VecDeque};

use ratified_protocol::{Outcome, TxnId};

use super::{
    chunk::ITEM_OVERHEAD_BYTES,
    limits::Limits,
    request::{LaneResponse, StagedAt},
};
use crate::{
    frame::{Frame, FrameId, Place, Position},
    lane_state::{LaneState, StateChange},
};

/// The number of outcomes kept in memory, so that a repeated commit rarely has to search the log for its marker.
const MAX_RECENT_OUTCOMES: usize = 10_000;
/// The maximum size of one entry in a prepare record's list of frames: a `u64` as a varint.
const MAX_DISTANCE_BYTES: usize = 10;

#[derive(Debug, Default)]
pub(crate) struct LaneView {
    pub(crate) state: LaneState,
    /// The newest frame that the view includes, or `None` if it includes none.
    pub(crate) head: Option<(Position, FrameId)>,
    pub(crate) last_snapshot: Option<Position>,
    items_since_snapshot: u64,
    bytes_since_snapshot: u64,
    recent_outcomes: RecentOutcomes,
    /// Transactions that got a marker while they were not ongoing. Typically another process aborted one before its
    /// first chunk. Its slow writer may still send `Begin`, which must be rejected: the transaction would otherwise
    /// become ongoing after its abort. Only the ids in this map are used, not the outcomes.
    aborted_before_data: RecentOutcomes,
    open_txns: BTreeMap<TxnId, OpenTxn>,
}

/// The chunks that an open transaction has appended so far. Its prepare record is built from this.
#[derive(Debug, Clone, Default)]
pub(crate) struct OpenTxn {
    pub(crate) chunks: u32,
    pub(crate) messages: u64,
    /// The positions of its frames, each as the distance from the previous one. Frames at 300 and 301 are `[300, 1]`.
    pub(crate) frame_distances: Vec<u64>,
    last_frame: Position,
    /// The encoded size of `frame_distances`.
    listed_bytes: usize,
}

impl OpenTxn {
    fn record_chunk(&mut self, at: Position, messages: u64) {
        self.chunks = self.chunks.saturating_add(1);
        self.messages = self.messages.saturating_add(messages);
        if at > self.last_frame {
            let distance = at.as_u64() - self.last_frame.as_u64();
            // A varint stores 7 bits per byte.
            self.listed_bytes += distance.ilog2() as usize / 7 + 1;
            self.frame_distances.push(distance);
            self.last_frame = at;
        }
    }

    pub(crate) const fn has_capacity_for_frame(&self, limits: &Limits) -> bool {
        // Leave space for two more entries of the maximum size, and for the record's other fields.
        self.listed_bytes + 2 * MAX_DISTANCE_BYTES + ITEM_OVERHEAD_BYTES <= limits.max_item_bytes
    }
}

impl LaneView {
    pub(crate) fn head_position(&self) -> Option<Position> {
        self.head.map(|(at, _)| at)
    }

    /// Applies the lane's next frame, as read from the log. An empty view first loads the frame's snapshot, if any.
    pub(crate) fn apply_frame(&mut self, at: Position, frame: &Frame, frame_bytes: usize) {
        if self.head.is_none() {
            self.state = frame.leading_snapshot().cloned().unwrap_or_default();
            self.last_snapshot = frame.previous_snapshot;
        }
        let changes: Vec<StateChange> = frame.items.iter().map(StateChange::from).collect();
        self.apply_changes(at, frame.id, frame_bytes, &changes);
    }

    /// Applies the lane's next frame, given as the effect of each of its items.
    pub(crate) fn apply_changes(&mut self, at: Position, id: FrameId, frame_bytes: usize, changes: &[StateChange]) {
        self.head = Some((at, id));
        self.bytes_since_snapshot = self.bytes_since_snapshot.saturating_add(frame_bytes as u64);
        for (change, index) in changes.iter().zip(0..) {
            self.items_since_snapshot = self.items_since_snapshot.saturating_add(1);
            let was_ongoing = self.state.apply_change(Place { at, item: index }, *change).is_some();
            match change {
                StateChange::Snapshot(_) => {
                    self.last_snapshot = Some(at);
                    self.items_since_snapshot = 0;
                    self.bytes_since_snapshot = 0;
                }
                StateChange::Marker(txn_id, outcome) => {
                    self.open_txns.remove(txn_id);
                    let outcomes = if was_ongoing { &mut self.recent_outcomes } else { &mut self.aborted_before_data };
                    outcomes.insert(*txn_id, *outcome);
                }
                _ => {}
            }
        }
    }

    pub(crate) const fn is_snapshot_due(&self, limits: &Limits) -> bool {
        self.items_since_snapshot >= limits.snapshot_items || self.bytes_since_snapshot >= limits.snapshot_bytes
    }

    /// Returns how a transaction ended, or `None` if it has not ended or its outcome is not in memory.
    pub(crate) fn recent_outcome(&self, txn_id: &TxnId) -> Option<Outcome> {
        self.recent_outcomes.by_id.get(txn_id).copied()
    }

    pub(crate) fn is_known(&self, txn_id: &TxnId) -> bool {
        self.state.ongoing().contains_key(txn_id)
            || self.recent_outcomes.by_id.contains_key(txn_id)
            || self.aborted_before_data.by_id.contains_key(txn_id)
    }

    pub(crate) fn begin_txn(&mut self, txn_id: TxnId) {
        self.open_txns.insert(txn_id, OpenTxn::default());
    }

    pub(crate) fn open_txn(&self, txn_id: &TxnId) -> Option<&OpenTxn> {
        self.open_txns.get(txn_id)
    }

    /// Returns the count that limits new transactions: the larger of the numbers of open and of ongoing ones. An open
    /// transaction becomes ongoing only with its first chunk.
    pub(crate) fn txn_count(&self) -> usize {
        self.open_txns.len().max(self.state.ongoing().len())
    }

    /// Closes a transaction, so that its further chunks and its prepare are rejected.
    pub(crate) fn close_txn(&mut self, txn_id: &TxnId) {
        self.open_txns.remove(txn_id);
    }

    pub(crate) fn record_chunk(&mut self, txn_id: &TxnId, at: Position, messages: u64) {
        if let Some(open_txn) = self.open_txns.get_mut(txn_id) {
            open_txn.record_chunk(at, messages);
        }
    }

    /// Closes a transaction whose prepare record was just applied, and returns the response to its `Prepare` request.
    pub(crate) fn finish_prepare(&mut self, txn_id: &TxnId) -> LaneResponse {
        self.open_txns.remove(txn_id);
        let txn = self.state.ongoing().get(txn_id);
        // `StagedAt` locates the first frame and the prepare record, so that any process can commit the transaction.
        LaneResponse::Prepared(txn.and_then(|txn| Some(StagedAt { first: txn.first, prepared: txn.prepared? })))
    }
}

#[derive(Debug, Default)]
struct RecentOutcomes {
    by_id: BTreeMap<TxnId, Outcome>,
    eviction_order: VecDeque<TxnId>,
}

impl RecentOutcomes {
    fn insert(&mut self, txn_id: TxnId, outcome: Outcome) {
        let is_new = self.by_id.insert(txn_id, outcome).is_none();
        if is_new {
            self.eviction_order.push_back(txn_id);
        }
        if self.eviction_order.len() > MAX_RECENT_OUTCOMES
            && let Some(oldest) = self.eviction_order.pop_front()
        {
            self.by_id.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use ratified_protocol::Epoch;

    use super::*;

    fn id(number: usize) -> TxnId {
        format!("0190f2c4-7a61-7c3e-9d0a-{number:012x}").parse().unwrap()
    }

    #[test]
    fn oldest_outcome_is_evicted_at_the_limit() {
        let mut lane = LaneView::default();
        let frame = crate::frame::tests::frame_id(1);
        // Commit one transaction more than the limit. Each gets a frame with one chunk and a commit marker, whose size
        // is given as 1 byte. Only the outcome of the oldest, number 0, must be forgotten.
        for number in 0..=MAX_RECENT_OUTCOMES {
            let at = Position::new(number as u64 + 1);
            lane.apply_changes(
                at,
                frame,
                1,
                &[StateChange::Data(id(number), Epoch::FIRST), StateChange::Marker(id(number), Outcome::Committed)],
            );
        }
        assert_eq!((lane.recent_outcome(&id(0)), lane.recent_outcome(&id(1))), (None, Some(Outcome::Committed)));
        // A second marker does not change the outcome.
        lane.apply_changes(Position::new(20_000), frame, 1, &[StateChange::Marker(id(1), Outcome::Aborted)]);
        assert_eq!(lane.recent_outcome(&id(1)), Some(Outcome::Committed));
    }

    #[test]
    fn each_frame_is_listed_once_as_a_distance() {
        let mut open_txn = OpenTxn::default();
        // Three chunks in two frames, with 7 messages in all. As varints, the distance 300 takes two bytes, and 1 takes
        // one.
        for (at, messages) in [(300, 1), (300, 2), (301, 4)] {
            open_txn.record_chunk(Position::new(at), messages);
        }
        assert_eq!(
            (open_txn.chunks, open_txn.messages, open_txn.frame_distances, open_txn.listed_bytes),
            (3, 7, vec![300, 1], 3)
        );
    }

    #[test]
    fn transaction_accepts_frames_until_its_prepare_record_is_full() {
        let limits = Limits::of_log(Limits::MIN_LOG_FRAME_BYTES);
        let mut open_txn = OpenTxn::default();
        let mut at = 0;
        // Add one-chunk frames for as long as the transaction accepts them, and then encode its prepare record.
        while open_txn.has_capacity_for_frame(&limits) {
            at += 1;
            open_txn.record_chunk(Position::new(at), 1);
        }
        let prepared = crate::frame::Prepared {
            txn_id: id(1),
            chunks: open_txn.chunks,
            messages: open_txn.messages,
            frames: open_txn.frame_distances,
        };
        let bytes = crate::frame::Item::Prepared(prepared).encode().len();
        // The record nearly fills an item, whose limit is 24,576 bytes here.
        assert!((24_000..=limits.max_item_bytes).contains(&bytes), "{bytes}");
    }
}
