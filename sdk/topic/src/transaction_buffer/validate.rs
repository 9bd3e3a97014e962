//! What may be appended: every rule of a lane, by what was read of it.

use ratified_protocol::{Epoch, Outcome, TxnId};

use super::{
    chunk::Chunk,
    lane_view::LaneView,
    limits::Limits,
    next_frame::{NextFrame, QueuedRequest},
    request::{LaneRequest, LaneResponse, Rejection, StagedAt},
};
use crate::{
    frame::{EncodedItem, Item, Position, Prepared, TxnMarker},
    lane_state::{LaneState, StateChange},
};

/// What is to be done about something that was asked for.
pub(crate) enum Action {
    /// Nothing has to be written.
    Respond(LaneResponse),
    /// This is appended.
    Append(EncodedItem, StateChange),
    /// This begins the next frame.
    AppendSnapshot(Box<LaneState>),
    /// The frame as it is goes first.
    WaitForNextFrame,
    /// The lane must be looked at anew.
    Refresh,
    /// The lane must be searched for the outcome, from this position.
    SearchMarker(Position),
}

/// By what is decided.
pub(crate) struct Validator<'a> {
    pub(crate) lane: &'a LaneView,
    pub(crate) limits: &'a Limits,
    pub(crate) next_frame: &'a NextFrame,
    /// The number of the newest look at the lane that is complete.
    pub(crate) last_completed_refresh: u64,
    /// The log has no frame from here on.
    pub(crate) log_end: Position,
}

impl Validator<'_> {
    pub(crate) fn validate(&self, asked: &QueuedRequest) -> Action {
        match &asked.request {
            LaneRequest::Fence(epoch) if self.lane.state.owner() >= *epoch => Action::Respond(LaneResponse::Done),
            LaneRequest::Fence(epoch) => append(&Item::Fence(self.lane.state.fence_for_owner(*epoch))),
            LaneRequest::CheckFence(epoch) => self.fenced(*epoch).map_or(Action::Respond(LaneResponse::Done), reject),
            LaneRequest::ResetFence => self.reset_fence(asked),
            LaneRequest::Begin(txn_id, epoch) => Action::Respond(self.begin(txn_id, *epoch)),
            LaneRequest::Data(chunk) => self.data(chunk),
            LaneRequest::Prepare { txn_id, epoch, chunks, messages } => {
                self.prepare(*txn_id, *epoch, (*chunks, *messages))
            }
            LaneRequest::Commit(txn_id, staged) => self.commit(asked, txn_id, staged),
            LaneRequest::Abort(txn_id) => self.abort(*txn_id),
            LaneRequest::List if !self.next_frame.is_empty() => Action::WaitForNextFrame,
            LaneRequest::List if self.last_completed_refresh <= asked.refreshes_at_submit => Action::Refresh,
            LaneRequest::List => {
                Action::Respond(LaneResponse::Staged(self.lane.state.ongoing().keys().copied().collect()))
            }
            LaneRequest::Plain(batch) => Action::Append(batch.encoded.clone(), StateChange::Plain),
            LaneRequest::Seen(position) => append(&Item::Seen(*position)),
            LaneRequest::Gone => append(&Item::Gone),
            LaneRequest::Trim(below) => self.trim(asked, *below),
        }
    }

    fn begin(&self, txn_id: &TxnId, epoch: Epoch) -> LaneResponse {
        if let Some(refusal) = self.fenced(epoch) {
            return LaneResponse::Refused(refusal);
        }
        if self.lane.is_known(txn_id) || self.next_frame.data_counts(txn_id).is_some() {
            return LaneResponse::Refused(Rejection::Closed);
        }
        if self.lane.txn_count() >= self.limits.max_ongoing {
            return LaneResponse::Refused(Rejection::Full(self.lane.txn_count()));
        }
        LaneResponse::Done
    }

    fn fenced(&self, epoch: Epoch) -> Option<Rejection> {
        let owner = self.lane.state.owner();
        (owner > epoch).then_some(Rejection::Fenced(owner))
    }

    fn reset_fence(&self, asked: &QueuedRequest) -> Action {
        let state = &self.lane.state;
        if !self.next_frame.is_empty() {
            Action::WaitForNextFrame
        } else if self.last_completed_refresh <= asked.refreshes_at_submit {
            Action::Refresh
        } else if state.owner() < Epoch::FIRST {
            Action::Respond(LaneResponse::Done)
        } else {
            state
                .fence_after_reset()
                .map_or(reject(Rejection::Fenced(state.owner())), |fence| append(&Item::Fence(fence)))
        }
    }

    /// What was ended, prepared or fenced takes no more: nobody would end it again.
    fn data(&self, chunk: &Chunk) -> Action {
        let txn_id = &chunk.txn_id;
        if self.next_frame.is_closed_for(txn_id) {
            return Action::WaitForNextFrame;
        }
        if let Some(refusal) = self.fenced(chunk.epoch) {
            return reject(refusal);
        }
        let drafted = self.next_frame.data_counts(txn_id);
        let Some(writing) = self.lane.open_txn(txn_id) else { return reject(Rejection::Closed) };
        if chunk.index != writing.chunks.saturating_add(drafted.unwrap_or_default().0) {
            return reject(Rejection::Closed);
        }
        if !writing.has_capacity_for_frame(self.limits) {
            return reject(Rejection::TooManyFrames);
        }
        let ongoing = self.lane.state.ongoing();
        let is_new = drafted.is_none() && !ongoing.contains_key(txn_id);
        if is_new && ongoing.len() + self.next_frame.txn_count() >= self.limits.max_ongoing {
            return reject(Rejection::Full(ongoing.len()));
        }
        Action::Append(chunk.encoded.clone(), StateChange::Data(*txn_id, chunk.epoch))
    }

    /// Only what stands in the log whole is prepared.
    fn prepare(&self, txn_id: TxnId, epoch: Epoch, made: (u32, u64)) -> Action {
        if self.next_frame.is_closed_for(&txn_id) {
            return Action::WaitForNextFrame;
        }
        if let Some(refusal) = self.fenced(epoch) {
            return reject(refusal);
        }
        let Some(writing) = self.lane.open_txn(&txn_id) else { return reject(Rejection::Closed) };
        let (chunks, messages) = self.next_frame.data_counts(&txn_id).unwrap_or_default();
        if made != (writing.chunks.saturating_add(chunks), writing.messages.saturating_add(messages)) {
            return reject(Rejection::Closed);
        }
        let (chunks, messages) = made;
        if chunks == 0 {
            return Action::Respond(LaneResponse::Prepared(None));
        }
        append(&Item::Prepared(Prepared { txn_id, chunks, messages, frames: writing.frame_distances.clone() }))
    }

    /// A transaction that is not ongoing was committed before, if that can be read; else it is lost. That nothing is there to
    /// read is believed only once something could be appended behind it.
    fn commit(&self, asked: &QueuedRequest, txn_id: &TxnId, staged: &StagedAt) -> Action {
        if self.next_frame.is_closed_for(txn_id) {
            return Action::WaitForNextFrame;
        }
        let last = self.lane.head_position().unwrap_or_default();
        if let Some(txn) = self.lane.state.ongoing().get(txn_id) {
            if txn.prepared == Some(staged.prepared) {
                return append(&Item::End(TxnMarker {
                    txn_id: *txn_id,
                    outcome: Outcome::Committed,
                    prepared: txn.prepared,
                    first: Some(txn.first),
                }));
            }
            if last >= staged.prepared.at {
                return reject(Rejection::StagedElsewhere);
            }
        }
        match self.lane.recent_outcome(txn_id) {
            Some(Outcome::Committed) => return Action::Respond(LaneResponse::CommittedBefore),
            Some(Outcome::Aborted) => return reject(Rejection::Aborted),
            None => {}
        }
        if staged.prepared.at < self.lane.state.trimmed_below() {
            return Action::Respond(LaneResponse::CommittedBefore);
        }
        if !self.next_frame.is_empty() {
            return Action::WaitForNextFrame;
        }
        if self.last_completed_refresh <= asked.refreshes_at_submit {
            return Action::Refresh;
        }
        if last < staged.prepared.at {
            return if self.log_end <= staged.prepared.at { reject(Rejection::Lost) } else { Action::Refresh };
        }
        match asked.searched_to {
            Some(scanned) if scanned >= last => Action::AppendSnapshot(Box::new(self.lane.state.clone())),
            Some(scanned) => Action::SearchMarker(scanned.next()),
            None => Action::SearchMarker(staged.prepared.at),
        }
    }

    /// Also when nothing is here: messages may be on their way, and must find that they come too late.
    fn abort(&self, txn_id: TxnId) -> Action {
        if self.next_frame.is_closed_for(&txn_id) || self.next_frame.data_counts(&txn_id).is_some() {
            return Action::WaitForNextFrame;
        }
        if self.lane.recent_outcome(&txn_id).is_some() {
            return Action::Respond(LaneResponse::Done);
        }
        let txn = self.lane.state.ongoing().get(&txn_id);
        append(&Item::End(TxnMarker {
            txn_id,
            outcome: Outcome::Aborted,
            prepared: txn.and_then(|txn| txn.prepared),
            first: txn.map(|txn| txn.first),
        }))
    }

    /// Every lane says before a trim that it knows of it. So none is cut whole: an empty lane would take what a dead writer sent.
    fn trim(&self, asked: &QueuedRequest, below: Position) -> Action {
        if !self.next_frame.is_empty() {
            return Action::WaitForNextFrame;
        }
        // What says that it was trimmed must stand behind all that was.
        if below > self.log_end {
            return if self.last_completed_refresh <= asked.refreshes_at_submit {
                Action::Refresh
            } else {
                reject(Rejection::NeededFrom(self.log_end))
            };
        }
        match self.lane.state.needed_from() {
            Some(needed) if needed < below => reject(Rejection::NeededFrom(needed)),
            _ if self.lane.state.trimmed_below() >= below => {
                Action::Respond(LaneResponse::Trimmable(self.lane.last_snapshot.unwrap_or_default()))
            }
            _ => Action::AppendSnapshot(Box::new(self.lane.state.with_trimmed_below(below))),
        }
    }
}

fn append(item: &Item) -> Action {
    Action::Append(item.encode(), item.into())
}

const fn reject(refusal: Rejection) -> Action {
    Action::Respond(LaneResponse::Refused(refusal))
}
