//! What a writer knows of its lane, and of what it writes there.

use std::collections::{BTreeMap, VecDeque};

use ratified_protocol::{Outcome, TxnId};

use super::{
    limits::Limits,
    request::{Settled, StagedAt},
};
use crate::{
    frame::{Frame, FrameId, Place, Position},
    lane_state::{Fact, LaneState},
};

/// How many outcomes are remembered, so that a repeated commit need not look for them in the log.
const MAX_ENDS: usize = 10_000;
/// What a distance takes in a list of frames, at most.
const DISTANCE_BYTES: usize = 10;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Lane {
    pub(crate) state: LaneState,
    /// The newest frame that was read.
    pub(crate) last: Option<(Position, FrameId)>,
    pub(crate) checkpoint: Option<Position>,
    /// Since the checkpoint.
    items: u64,
    bytes: u64,
    ends: Ends,
    /// What was aborted before anything of it was here: its writer may only now begin.
    forestalled: Ends,
    /// What was begun here and takes messages.
    writing: BTreeMap<TxnId, Writing>,
}

/// A transaction that takes messages, as far as it stands in the log.
#[derive(Debug, Clone, Default)]
pub(crate) struct Writing {
    pub(crate) chunks: u32,
    pub(crate) messages: u64,
    /// Distances between its frames.
    pub(crate) frames: Vec<u64>,
    newest: Position,
    listed_bytes: usize,
}

impl Writing {
    fn wrote(&mut self, at: Position, messages: u64) {
        self.chunks = self.chunks.saturating_add(1);
        self.messages = self.messages.saturating_add(messages);
        if at > self.newest {
            let distance = at.as_u64() - self.newest.as_u64();
            self.listed_bytes += distance.ilog2() as usize / 7 + 1;
            self.frames.push(distance);
            self.newest = at;
        }
    }

    /// Whether one frame more can still be listed.
    pub(crate) const fn takes_a_frame(&self, limits: &Limits) -> bool {
        self.listed_bytes + 2 * DISTANCE_BYTES + super::chunk::ITEM_BYTES <= limits.max_item_bytes
    }
}

impl Lane {
    pub(crate) fn last(&self) -> Option<Position> {
        self.last.map(|(at, _)| at)
    }

    /// Takes the next frame of the lane, written by anybody. The first one may hold what was before it.
    pub(crate) fn read(&mut self, at: Position, frame: &Frame, bytes: usize) {
        if self.last.is_none() {
            self.state = frame.leading_checkpoint().cloned().unwrap_or_default();
            self.checkpoint = frame.checkpoint;
        }
        let facts: Vec<Fact> = frame.items.iter().map(Fact::from).collect();
        self.take(at, frame.id, bytes, &facts);
    }

    pub(crate) fn take(&mut self, at: Position, id: FrameId, bytes: usize, facts: &[Fact]) {
        self.last = Some((at, id));
        self.bytes = self.bytes.saturating_add(bytes as u64);
        for (fact, item) in facts.iter().zip(0..) {
            self.items = self.items.saturating_add(1);
            let ended = self.state.fold(Place { at, item }, *fact);
            match fact {
                Fact::Checkpoint(_) => (self.checkpoint, self.items, self.bytes) = (Some(at), 0, 0),
                Fact::End(txn_id, outcome) => {
                    self.writing.remove(txn_id);
                    if ended.is_none() {
                        self.forestalled.extend([(*txn_id, *outcome)]);
                    }
                }
                _ => {}
            }
            self.ends.extend(ended);
        }
    }

    pub(crate) const fn is_checkpoint_due(&self, limits: &Limits) -> bool {
        self.items >= limits.checkpoint_items || self.bytes >= limits.checkpoint_bytes
    }

    /// How a transaction ended, if that is remembered.
    pub(crate) fn end_of(&self, txn_id: &TxnId) -> Option<Outcome> {
        self.ends.by_id.get(txn_id).copied()
    }

    /// Whether it is known to have an outcome, or messages.
    pub(crate) fn knows(&self, txn_id: &TxnId) -> bool {
        self.state.ongoing().contains_key(txn_id)
            || self.ends.by_id.contains_key(txn_id)
            || self.forestalled.by_id.contains_key(txn_id)
    }

    pub(crate) fn begin(&mut self, txn_id: TxnId) {
        self.writing.insert(txn_id, Writing::default());
    }

    pub(crate) fn writing(&self, txn_id: &TxnId) -> Option<&Writing> {
        self.writing.get(txn_id)
    }

    /// How many transactions there are, written or not.
    pub(crate) fn taken(&self) -> usize {
        self.writing.len().max(self.state.ongoing().len())
    }

    /// It takes no more messages.
    pub(crate) fn close(&mut self, txn_id: &TxnId) {
        self.writing.remove(txn_id);
    }

    pub(crate) fn wrote(&mut self, txn_id: &TxnId, at: Position, messages: u64) {
        if let Some(writing) = self.writing.get_mut(txn_id) {
            writing.wrote(at, messages);
        }
    }

    /// It was prepared by a frame that was taken just now.
    pub(crate) fn prepared(&mut self, txn_id: &TxnId) -> Settled {
        self.writing.remove(txn_id);
        let txn = self.state.ongoing().get(txn_id);
        Settled::Prepared(txn.and_then(|txn| Some(StagedAt { first: txn.first, prepared: txn.prepared? })))
    }
}

/// The newest outcomes.
#[derive(Debug, Default)]
struct Ends {
    by_id: BTreeMap<TxnId, Outcome>,
    oldest: VecDeque<TxnId>,
}

impl Extend<(TxnId, Outcome)> for Ends {
    fn extend<T: IntoIterator<Item = (TxnId, Outcome)>>(&mut self, ends: T) {
        for (txn_id, outcome) in ends {
            if self.by_id.insert(txn_id, outcome).is_none() {
                self.oldest.push_back(txn_id);
            }
            if self.oldest.len() > MAX_ENDS {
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
        let (mut lane, frame) = (Lane::default(), crate::frame::tests::id(1));
        for number in 0..=MAX_ENDS {
            let at = Position::new(number as u64 + 1);
            lane.take(at, frame, 1, &[Fact::Data(id(number), Epoch::FIRST), Fact::End(id(number), Outcome::Committed)]);
        }
        assert_eq!((lane.end_of(&id(0)), lane.end_of(&id(1))), (None, Some(Outcome::Committed)));
        // One that ended nothing changes nothing.
        lane.take(Position::new(20_000), frame, 1, &[Fact::End(id(1), Outcome::Aborted)]);
        assert_eq!(lane.end_of(&id(1)), Some(Outcome::Committed));
    }

    #[test]
    fn frames_are_listed_once_each_as_distances() {
        let mut writing = Writing::default();
        for (at, messages) in [(300, 1), (300, 2), (301, 4)] {
            writing.wrote(Position::new(at), messages);
        }
        assert_eq!((writing.chunks, writing.messages, writing.frames, writing.listed_bytes), (3, 7, vec![300, 1], 3));
    }

    #[test]
    fn as_many_frames_are_taken_as_can_be_listed() {
        let limits = Limits::of_log(Limits::MIN_LOG_FRAME_BYTES);
        let mut writing = Writing::default();
        let mut at = 0;
        while writing.takes_a_frame(&limits) {
            at += 1;
            writing.wrote(Position::new(at), 1);
        }
        let prepared = crate::frame::Prepared {
            txn_id: id(1),
            chunks: writing.chunks,
            messages: writing.messages,
            frames: writing.frames,
        };
        let bytes = crate::frame::Item::Prepared(prepared).encode().len();
        assert!((24_000..=limits.max_item_bytes).contains(&bytes), "{bytes}");
    }
}
