//! The next frame, while it is filled.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ratified_protocol::TxnId;

use super::{
    lane_view::Lane,
    request::{Intent, Ticket},
};
use crate::{
    frame::{Encoded, FrameId, FrameWriter, Item, Position},
    lane_state::{Fact, LaneState},
};

/// Something that was asked for and is not settled.
#[derive(Debug)]
pub(crate) struct Asked {
    pub(crate) ticket: Ticket,
    pub(crate) intent: Intent,
    /// How often the writer had begun to look at the lane by then.
    pub(crate) looks: u64,
    /// No outcome of the transaction stands in the lane up to here.
    pub(crate) scanned_to: Option<Position>,
}

/// A frame on its way, and whom it is for.
#[derive(Debug)]
pub(crate) struct Sent {
    pub(crate) id: FrameId,
    /// The last frame that its writer had read.
    pub(crate) after: Option<Position>,
    pub(crate) bytes: Bytes,
    pub(crate) facts: Vec<Fact>,
    pub(crate) asked: Vec<Asked>,
    /// An answer was lost: it may have landed whatever is said later.
    pub(crate) may_have_landed: bool,
}

/// See the module. What is decided about an item holds for the state before the frame: what touches a transaction that was ended,
/// or a client that was fenced, in the same frame, waits for the next one.
pub(crate) struct Draft {
    id: FrameId,
    after: Option<Position>,
    out: FrameWriter,
    max_bytes: usize,
    facts: Vec<Fact>,
    asked: Vec<Asked>,
    parts: BTreeMap<TxnId, (u32, u64)>,
    closed: BTreeSet<TxnId>,
    is_closed: bool,
}

impl Draft {
    /// A frame behind the last one of this lane.
    pub(crate) fn new(id: FrameId, lane: &Lane, max_bytes: usize) -> Self {
        let after = lane.last();
        Self {
            id,
            after,
            out: FrameWriter::new(id, after, lane.checkpoint),
            max_bytes,
            facts: Vec::new(),
            asked: Vec::new(),
            parts: BTreeMap::new(),
            closed: BTreeSet::new(),
            is_closed: false,
        }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.out.items() == 0
    }

    /// Whether nothing more may be decided about this transaction, or at all, by the state before the frame.
    pub(crate) fn is_closed_for(&self, txn_id: &TxnId) -> bool {
        self.is_closed || self.closed.contains(txn_id)
    }

    /// Chunks and messages of this transaction that are in the frame.
    pub(crate) fn parts(&self, txn_id: &TxnId) -> Option<(u32, u64)> {
        self.parts.get(txn_id).copied()
    }

    /// Transactions with messages in the frame.
    pub(crate) fn transactions(&self) -> usize {
        self.parts.len()
    }

    pub(crate) const fn takes(&self, item: &Encoded) -> bool {
        self.out.len() + item.len() <= self.max_bytes
    }

    /// Begins the frame with what is known.
    pub(crate) fn checkpoint(&mut self, state: &LaneState) {
        self.put(&Item::Checkpoint(state.clone()).encode(), Fact::Checkpoint(state.trimmed_below()));
    }

    pub(crate) fn put(&mut self, item: &Encoded, fact: Fact) {
        match fact {
            Fact::Prepared(txn_id) | Fact::End(txn_id, _) => drop(self.closed.insert(txn_id)),
            Fact::Fence(_) => self.is_closed = true,
            Fact::Data(..) | Fact::Checkpoint(_) | Fact::Consumed(_) | Fact::Plain => {}
        }
        self.out.push(item);
        self.facts.push(fact);
    }

    /// Whom what was put is for.
    pub(crate) fn note(&mut self, asked: Asked) {
        if let Intent::Data(chunk) = &asked.intent {
            let (chunks, messages) = self.parts.entry(chunk.txn_id).or_default();
            *chunks = chunks.saturating_add(1);
            *messages = messages.saturating_add(chunk.messages);
        }
        self.asked.push(asked);
    }

    pub(crate) fn finish(self) -> Sent {
        let Self { id, after, out, facts, asked, .. } = self;
        Sent { id, after, bytes: out.finish(), facts, asked, may_have_landed: false }
    }
}
