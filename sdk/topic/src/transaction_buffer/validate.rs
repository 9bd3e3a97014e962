//! What may be appended: every rule of a lane, by what was read of it.

use ratified_protocol::{Epoch, Outcome, TxnId};

use super::{
    chunk::Chunk,
    lane_view::Lane,
    limits::Limits,
    next_frame::{Asked, Draft},
    request::{Intent, Refusal, Settled, StagedAt},
};
use crate::{
    frame::{Encoded, End, Item, Position, Prepared},
    lane_state::{Fact, LaneState},
};

/// What is to be done about something that was asked for.
pub(crate) enum Verdict {
    /// Nothing has to be written.
    Settle(Settled),
    /// This is appended.
    Put(Encoded, Fact),
    /// This begins the next frame.
    Checkpoint(Box<LaneState>),
    /// The frame as it is goes first.
    Wait,
    /// The lane must be looked at anew.
    Look,
    /// The lane must be searched for the outcome, from this position.
    Search(Position),
}

/// By what is decided.
pub(crate) struct Judge<'a> {
    pub(crate) lane: &'a Lane,
    pub(crate) limits: &'a Limits,
    pub(crate) draft: &'a Draft,
    /// The number of the newest look at the lane that is complete.
    pub(crate) looked: u64,
    /// The log has no frame from here on.
    pub(crate) next: Position,
}

impl Judge<'_> {
    pub(crate) fn judge(&self, asked: &Asked) -> Verdict {
        match &asked.intent {
            Intent::Fence(epoch) if self.lane.state.owner() >= *epoch => Verdict::Settle(Settled::Done),
            Intent::Fence(epoch) => put(&Item::Fence(self.lane.state.fence_for(*epoch))),
            Intent::CheckFence(epoch) => self.fenced(*epoch).map_or(Verdict::Settle(Settled::Done), refuse),
            Intent::ResetFence => self.reset_fence(asked),
            Intent::Begin(txn_id, epoch) => Verdict::Settle(self.begin(txn_id, *epoch)),
            Intent::Data(chunk) => self.data(chunk),
            Intent::Prepare { txn_id, epoch, chunks, messages } => self.prepare(*txn_id, *epoch, (*chunks, *messages)),
            Intent::Commit(txn_id, staged) => self.commit(asked, txn_id, staged),
            Intent::Abort(txn_id) => self.abort(*txn_id),
            Intent::List if !self.draft.is_empty() => Verdict::Wait,
            Intent::List if self.looked <= asked.looks => Verdict::Look,
            Intent::List => Verdict::Settle(Settled::Staged(self.lane.state.ongoing().keys().copied().collect())),
            Intent::Plain(batch) => Verdict::Put(batch.encoded.clone(), Fact::Plain),
            Intent::Seen(position) => put(&Item::Seen(*position)),
            Intent::Gone => put(&Item::Gone),
            Intent::Trim(below) => self.trim(asked, *below),
        }
    }

    fn begin(&self, txn_id: &TxnId, epoch: Epoch) -> Settled {
        if let Some(refusal) = self.fenced(epoch) {
            return Settled::Refused(refusal);
        }
        if self.lane.knows(txn_id) || self.draft.parts(txn_id).is_some() {
            return Settled::Refused(Refusal::Closed);
        }
        if self.lane.taken() >= self.limits.max_ongoing {
            return Settled::Refused(Refusal::Full(self.lane.taken()));
        }
        Settled::Done
    }

    fn fenced(&self, epoch: Epoch) -> Option<Refusal> {
        let owner = self.lane.state.owner();
        (owner > epoch).then_some(Refusal::Fenced(owner))
    }

    fn reset_fence(&self, asked: &Asked) -> Verdict {
        let state = &self.lane.state;
        if !self.draft.is_empty() {
            Verdict::Wait
        } else if self.looked <= asked.looks {
            Verdict::Look
        } else if state.owner() < Epoch::FIRST {
            Verdict::Settle(Settled::Done)
        } else {
            state.reset_fence().map_or(refuse(Refusal::Fenced(state.owner())), |fence| put(&Item::Fence(fence)))
        }
    }

    /// What was ended, prepared or fenced takes no more: nobody would end it again.
    fn data(&self, chunk: &Chunk) -> Verdict {
        let txn_id = &chunk.txn_id;
        if self.draft.is_closed_for(txn_id) {
            return Verdict::Wait;
        }
        if let Some(refusal) = self.fenced(chunk.epoch) {
            return refuse(refusal);
        }
        let drafted = self.draft.parts(txn_id);
        let Some(writing) = self.lane.writing(txn_id) else { return refuse(Refusal::Closed) };
        if chunk.index != writing.chunks.saturating_add(drafted.unwrap_or_default().0) {
            return refuse(Refusal::Closed);
        }
        if !writing.takes_a_frame(self.limits) {
            return refuse(Refusal::TooManyFrames);
        }
        let ongoing = self.lane.state.ongoing();
        let is_new = drafted.is_none() && !ongoing.contains_key(txn_id);
        if is_new && ongoing.len() + self.draft.transactions() >= self.limits.max_ongoing {
            return refuse(Refusal::Full(ongoing.len()));
        }
        Verdict::Put(chunk.encoded.clone(), Fact::Data(*txn_id, chunk.epoch))
    }

    /// Only what stands in the log whole is prepared.
    fn prepare(&self, txn_id: TxnId, epoch: Epoch, made: (u32, u64)) -> Verdict {
        if self.draft.is_closed_for(&txn_id) {
            return Verdict::Wait;
        }
        if let Some(refusal) = self.fenced(epoch) {
            return refuse(refusal);
        }
        let Some(writing) = self.lane.writing(&txn_id) else { return refuse(Refusal::Closed) };
        let (chunks, messages) = self.draft.parts(&txn_id).unwrap_or_default();
        if made != (writing.chunks.saturating_add(chunks), writing.messages.saturating_add(messages)) {
            return refuse(Refusal::Closed);
        }
        let (chunks, messages) = made;
        if chunks == 0 {
            return Verdict::Settle(Settled::Prepared(None));
        }
        put(&Item::Prepared(Prepared { txn_id, chunks, messages, frames: writing.frames.clone() }))
    }

    /// A transaction that is not ongoing was committed before, if that can be read; else it is lost. That nothing is there to
    /// read is believed only once something could be appended behind it.
    fn commit(&self, asked: &Asked, txn_id: &TxnId, staged: &StagedAt) -> Verdict {
        if self.draft.is_closed_for(txn_id) {
            return Verdict::Wait;
        }
        let last = self.lane.last().unwrap_or_default();
        if let Some(txn) = self.lane.state.ongoing().get(txn_id) {
            if txn.prepared == Some(staged.prepared) {
                return put(&Item::End(End {
                    txn_id: *txn_id,
                    outcome: Outcome::Committed,
                    prepared: txn.prepared,
                    first: Some(txn.first),
                }));
            }
            if last >= staged.prepared.at {
                return refuse(Refusal::StagedElsewhere);
            }
        }
        match self.lane.end_of(txn_id) {
            Some(Outcome::Committed) => return Verdict::Settle(Settled::CommittedBefore),
            Some(Outcome::Aborted) => return refuse(Refusal::Aborted),
            None => {}
        }
        if staged.prepared.at < self.lane.state.trimmed_below() {
            return Verdict::Settle(Settled::CommittedBefore);
        }
        if !self.draft.is_empty() {
            return Verdict::Wait;
        }
        if self.looked <= asked.looks {
            return Verdict::Look;
        }
        if last < staged.prepared.at {
            return if self.next <= staged.prepared.at { refuse(Refusal::Lost) } else { Verdict::Look };
        }
        match asked.scanned_to {
            Some(scanned) if scanned >= last => Verdict::Checkpoint(Box::new(self.lane.state.clone())),
            Some(scanned) => Verdict::Search(scanned.next()),
            None => Verdict::Search(staged.prepared.at),
        }
    }

    /// Also when nothing is here: messages may be on their way, and must find that they come too late.
    fn abort(&self, txn_id: TxnId) -> Verdict {
        if self.draft.is_closed_for(&txn_id) || self.draft.parts(&txn_id).is_some() {
            return Verdict::Wait;
        }
        if self.lane.end_of(&txn_id).is_some() {
            return Verdict::Settle(Settled::Done);
        }
        let txn = self.lane.state.ongoing().get(&txn_id);
        put(&Item::End(End {
            txn_id,
            outcome: Outcome::Aborted,
            prepared: txn.and_then(|txn| txn.prepared),
            first: txn.map(|txn| txn.first),
        }))
    }

    /// Every lane says before a trim that it knows of it. So none is cut whole: an empty lane would take what a dead writer sent.
    fn trim(&self, asked: &Asked, below: Position) -> Verdict {
        if !self.draft.is_empty() {
            return Verdict::Wait;
        }
        // What says that it was trimmed must stand behind all that was.
        if below > self.next {
            return if self.looked <= asked.looks { Verdict::Look } else { refuse(Refusal::NeededFrom(self.next)) };
        }
        match self.lane.state.needed_from() {
            Some(needed) if needed < below => refuse(Refusal::NeededFrom(needed)),
            _ if self.lane.state.trimmed_below() >= below => {
                Verdict::Settle(Settled::Trimmable(self.lane.checkpoint.unwrap_or_default()))
            }
            _ => Verdict::Checkpoint(Box::new(self.lane.state.trimmed(below))),
        }
    }
}

fn put(item: &Item) -> Verdict {
    Verdict::Put(item.encode(), item.into())
}

const fn refuse(refusal: Refusal) -> Verdict {
    Verdict::Settle(Settled::Refused(refusal))
}
