//! What a writer knows of its lane, and of what it writes there.

use std::collections::{BTreeMap, VecDeque};

use ratified_protocol::{Outcome, TxnId};

use super::{
    limits::Limits,
    request::{LaneResponse, StagedAt},
};
use crate::{
    frame::{Frame, FrameId, Place, Position},
    lane_state::{LaneState, StateChange},
};

/// How many outcomes are remembered, so that a repeated commit need not look for them in the log.
const MAX_RECENT_OUTCOMES: usize = 10_000;
/// What a distance takes in a list of frames, at most.
const DISTANCE_BYTES: usize = 10;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct LaneView {
    pub(crate) state: LaneState,
    /// The newest frame that was read.
    pub(crate) head: Option<(Position, FrameId)>,
    pub(crate) last_snapshot: Option<Position>,
    /// Since the checkpoint.
    items_since_snapshot: u64,
    bytes_since_snapshot: u64,
    recent_outcomes: RecentOutcomes,
    /// What was aborted before anything of it was here: its writer may only now begin.
    aborted_before_data: RecentOutcomes,
    /// What was begun here and takes messages.
    open_txns: BTreeMap<TxnId, OpenTxn>,
}

/// A transaction that takes messages, as far as it stands in the log.
#[derive(Debug, Clone, Default)]
pub(crate) struct OpenTxn {
    pub(crate) chunks: u32,
    pub(crate) messages: u64,
    /// Distances between its frames.
    pub(crate) frame_distances: Vec<u64>,
    newest: Position,
    listed_bytes: usize,
}

impl OpenTxn {
    fn record_chunk(&mut self, at: Position, messages: u64) {
        self.chunks = self.chunks.saturating_add(1);
        self.messages = self.messages.saturating_add(messages);
        if at > self.newest {
            let distance = at.as_u64() - self.newest.as_u64();
            self.listed_bytes += distance.ilog2() as usize / 7 + 1;
            self.frame_distances.push(distance);
            self.newest = at;
        }
    }

    /// Whether one frame more can still be listed.
    pub(crate) const fn has_capacity_for_frame(&self, limits: &Limits) -> bool {
        self.listed_bytes + 2 * DISTANCE_BYTES + super::chunk::ITEM_OVERHEAD_BYTES <= limits.max_item_bytes
    }
}

impl LaneView {
    pub(crate) fn head_position(&self) -> Option<Position> {
        self.head.map(|(at, _)| at)
    }

    /// Takes the next frame of the lane, written by anybody. The first one may hold what was before it.
    pub(crate) fn apply_frame(&mut self, at: Position, frame: &Frame, bytes: usize) {
        if self.head.is_none() {
            self.state = frame.leading_snapshot().cloned().unwrap_or_default();
            self.last_snapshot = frame.checkpoint;
        }
        let facts: Vec<StateChange> = frame.items.iter().map(StateChange::from).collect();
        self.apply_changes(at, frame.id, bytes, &facts);
    }

    pub(crate) fn apply_changes(&mut self, at: Position, id: FrameId, bytes: usize, facts: &[StateChange]) {
        self.head = Some((at, id));
        self.bytes_since_snapshot = self.bytes_since_snapshot.saturating_add(bytes as u64);
        for (fact, item) in facts.iter().zip(0..) {
            self.items_since_snapshot = self.items_since_snapshot.saturating_add(1);
            let ended = self.state.apply_change(Place { at, item }, *fact);
            match fact {
                StateChange::Snapshot(_) => {
                    (self.last_snapshot, self.items_since_snapshot, self.bytes_since_snapshot) = (Some(at), 0, 0)
                }
                StateChange::Marker(txn_id, outcome) => {
                    self.open_txns.remove(txn_id);
                    if ended.is_none() {
                        self.aborted_before_data.extend([(*txn_id, *outcome)]);
                    }
                }
                _ => {}
            }
            self.recent_outcomes.extend(ended);
        }
    }

    pub(crate) const fn is_snapshot_due(&self, limits: &Limits) -> bool {
        self.items_since_snapshot >= limits.checkpoint_items || self.bytes_since_snapshot >= limits.checkpoint_bytes
    }

    /// How a transaction ended, if that is remembered.
    pub(crate) fn recent_outcome(&self, txn_id: &TxnId) -> Option<Outcome> {
        self.recent_outcomes.by_id.get(txn_id).copied()
    }

    /// Whether it is known to have an outcome, or messages.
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

    /// How many transactions there are, written or not.
    pub(crate) fn txn_count(&self) -> usize {
        self.open_txns.len().max(self.state.ongoing().len())
    }

    /// It takes no more messages.
    pub(crate) fn close_txn(&mut self, txn_id: &TxnId) {
        self.open_txns.remove(txn_id);
    }

    pub(crate) fn record_chunk(&mut self, txn_id: &TxnId, at: Position, messages: u64) {
        if let Some(writing) = self.open_txns.get_mut(txn_id) {
            writing.record_chunk(at, messages);
        }
    }

    /// It was prepared by a frame that was taken just now.
    pub(crate) fn finish_prepare(&mut self, txn_id: &TxnId) -> LaneResponse {
        self.open_txns.remove(txn_id);
        let txn = self.state.ongoing().get(txn_id);
        LaneResponse::Prepared(txn.and_then(|txn| Some(StagedAt { first: txn.first, prepared: txn.prepared? })))
    }
}

/// The newest outcomes.
#[derive(Debug, Default)]
struct RecentOutcomes {
    by_id: BTreeMap<TxnId, Outcome>,
    oldest: VecDeque<TxnId>,
}

impl Extend<(TxnId, Outcome)> for RecentOutcomes {
    fn extend<T: IntoIterator<Item = (TxnId, Outcome)>>(&mut self, ends: T) {
        for (txn_id, outcome) in ends {
            if self.by_id.insert(txn_id, outcome).is_none() {
                self.oldest.push_back(txn_id);
            }
            if self.oldest.len() > MAX_RECENT_OUTCOMES {
                self.oldest.pop_front().and_then(|oldest| self.by_id.remove(&oldest));
            }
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
    fn the_newest_outcomes_are_remembered_up_to_the_bound() {
        let (mut lane, frame) = (LaneView::default(), crate::frame::tests::id(1));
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
        // One that ended nothing changes nothing.
        lane.apply_changes(Position::new(20_000), frame, 1, &[StateChange::Marker(id(1), Outcome::Aborted)]);
        assert_eq!(lane.recent_outcome(&id(1)), Some(Outcome::Committed));
    }

    #[test]
    fn frames_are_listed_once_each_as_distances() {
        let mut writing = OpenTxn::default();
        for (at, messages) in [(300, 1), (300, 2), (301, 4)] {
            writing.record_chunk(Position::new(at), messages);
        }
        assert_eq!(
            (writing.chunks, writing.messages, writing.frame_distances, writing.listed_bytes),
            (3, 7, vec![300, 1], 3)
        );
    }

    #[test]
    fn as_many_frames_are_taken_as_can_be_listed() {
        let limits = Limits::of_log(Limits::MIN_LOG_FRAME_BYTES);
        let mut writing = OpenTxn::default();
        let mut at = 0;
        while writing.has_capacity_for_frame(&limits) {
            at += 1;
            writing.record_chunk(Position::new(at), 1);
        }
        let prepared = crate::frame::Prepared {
            txn_id: id(1),
            chunks: writing.chunks,
            messages: writing.messages,
            frames: writing.frame_distances,
        };
        let bytes = crate::frame::Item::Prepared(prepared).encode().len();
        assert!((24_000..=limits.max_item_bytes).contains(&bytes), "{bytes}");
    }
}
