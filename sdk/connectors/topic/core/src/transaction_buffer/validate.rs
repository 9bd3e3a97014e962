//! Validates each request against the view and the frame that is being filled, and returns an `Action` for `mod.rs`.
//!
//! A stale view is safe for a request that appends: the append fails if the lane has a frame that the view lacks, and
//! the request is then validated again. A request such as `List` appends nothing, so it first waits for a *refresh*,
//! which reads the missing frames.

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

/// The buffer's next action for a request. After the last three, the request stays queued and is validated again.
pub(crate) enum Action {
    Respond(LaneResponse),
    /// Add this item, which has this effect on the lane, to the next frame.
    Append(EncodedItem, StateChange),
    /// Start the next frame with a snapshot: an item that stores this state of the lane.
    AppendSnapshot(Box<LaneState>),
    /// Append the frame that is being filled first, because the result may depend on it.
    WaitForNextFrame,
    Refresh,
    /// Search the lane for the transaction's marker, from this position on.
    SearchMarker(Position),
}

pub(crate) struct Validator<'a> {
    pub(crate) lane: &'a LaneView,
    pub(crate) limits: &'a Limits,
    pub(crate) next_frame: &'a NextFrame,
    /// The sequence number of the newest refresh that has completed.
    pub(crate) last_completed_refresh: u64,
    /// The end of the log at the last refresh: no frame was at or after this position.
    pub(crate) log_end: Position,
}

impl Validator<'_> {
    pub(crate) fn validate(&self, queued: &QueuedRequest) -> Action {
        match &queued.request {
            // These requests depend on the stored epoch, which a fence in the next frame raises or resets.
            LaneRequest::Fence(_) | LaneRequest::CheckFence(_) | LaneRequest::Begin(..)
                if self.next_frame.has_fence() =>
            {
                Action::WaitForNextFrame
            }
            LaneRequest::Fence(epoch) => self.fence(queued, *epoch),
            LaneRequest::CheckFence(epoch) => match self.check_fence(*epoch) {
                Ok(()) => Action::Respond(LaneResponse::Done),
                Err(rejection) => reject(rejection),
            },
            LaneRequest::ResetFence => self.reset_fence(queued),
            LaneRequest::Begin(txn_id, epoch) => self.begin(txn_id, *epoch),
            LaneRequest::Data(chunk) => self.data(chunk),
            LaneRequest::Prepare { txn_id, epoch, chunks, messages } => {
                self.prepare(*txn_id, *epoch, *chunks, *messages)
            }
            LaneRequest::Commit(txn_id, staged) => self.commit(queued, txn_id, staged),
            LaneRequest::Abort(txn_id) => self.abort(*txn_id),
            LaneRequest::List => self.list(queued),
            LaneRequest::Plain(batch) => Action::Append(batch.encoded.clone(), StateChange::Plain),
            LaneRequest::RecordProgress(position) => append(&Item::Progress(*position)),
            LaneRequest::Unregister => append(&Item::Unregister),
            LaneRequest::Trim(below) => self.trim(queued, *below),
        }
    }

    /// Returns whether the view may be older than the request: no refresh that started after the request has completed.
    const fn needs_refresh(&self, queued: &QueuedRequest) -> bool {
        self.last_completed_refresh <= queued.refreshes_at_submit
    }

    /// Returns the append or refresh that must come first, or `None` if the view has everything before the request.
    fn update_view_first(&self, queued: &QueuedRequest) -> Option<Action> {
        if !self.next_frame.is_empty() {
            return Some(Action::WaitForNextFrame);
        }
        self.needs_refresh(queued).then_some(Action::Refresh)
    }

    /// Stores the epoch of the client's newest process, so that older processes are rejected.
    fn fence(&self, queued: &QueuedRequest, epoch: Epoch) -> Action {
        if self.lane.state.owner() < epoch {
            return append(&Item::Fence(self.lane.state.fence_for_owner(epoch)));
        }
        // The stored epoch is already high enough, unless another process has reset it since the view was read.
        if self.needs_refresh(queued) { Action::Refresh } else { Action::Respond(LaneResponse::Done) }
    }

    /// Rejects a writer whose epoch is older than that of the client's newest process, its *owner*.
    fn check_fence(&self, epoch: Epoch) -> Result<(), Rejection> {
        let owner = self.lane.state.owner();
        if owner > epoch { Err(Rejection::Fenced(owner)) } else { Ok(()) }
    }

    /// Clears the owner's epoch, so that a client can move to a coordinator whose epochs start again at 1.
    fn reset_fence(&self, queued: &QueuedRequest) -> Action {
        if let Some(action) = self.update_view_first(queued) {
            return action;
        }
        let state = &self.lane.state;
        if state.owner() < Epoch::FIRST {
            return Action::Respond(LaneResponse::Done);
        }
        // The stored fence may only increase, so a reset increments a counter in its high bits (`lane_state.rs`).
        match state.fence_after_reset() {
            Some(fence) => append(&Item::Fence(fence)),
            // The stored count of resets is exhausted, so the old fence stays.
            None => reject(Rejection::Fenced(state.owner())),
        }
    }

    /// A begin appends nothing. It makes the transaction *open* in memory, so that this buffer accepts its messages.
    fn begin(&self, txn_id: &TxnId, epoch: Epoch) -> Action {
        if let Err(rejection) = self.check_fence(epoch) {
            return reject(rejection);
        }
        // A transaction that already has messages, or a commit or abort marker, cannot begin again.
        if self.lane.is_known(txn_id) || self.next_frame.data_counts(txn_id).is_some() {
            return reject(Rejection::Closed);
        }
        if self.lane.txn_count() >= self.limits.max_ongoing {
            return reject(Rejection::Full(self.lane.txn_count()));
        }
        Action::Respond(LaneResponse::Done)
    }

    /// Validates a chunk of messages. From its first chunk until its marker, a transaction is *ongoing* in the log.
    ///
    /// A transaction that was ended, prepared or fenced accepts no more chunks. For example, a chunk after the abort
    /// marker would make the transaction ongoing again, and no second marker would ever end it.
    fn data(&self, chunk: &Chunk) -> Action {
        let txn_id = &chunk.txn_id;
        if self.next_frame.is_closed_for(txn_id) {
            return Action::WaitForNextFrame;
        }
        if let Err(rejection) = self.check_fence(chunk.epoch) {
            return reject(rejection);
        }
        // The chunk must directly follow the transaction's chunks in the log and those in the next frame (`batched`).
        let batched = self.next_frame.data_counts(txn_id);
        let Some(open_txn) = self.lane.open_txn(txn_id) else { return reject(Rejection::Closed) };
        let expected_index = open_txn.chunks.saturating_add(batched.unwrap_or_default().chunks);
        if chunk.index != expected_index {
            return reject(Rejection::Closed);
        }
        // The transaction's *prepare record* will list all of its frames, and must fit in one item.
        if !open_txn.has_capacity_for_frame(self.limits) {
            return reject(Rejection::TooManyFrames);
        }
        // The first chunk makes the transaction ongoing, and all ongoing transactions must fit in one snapshot.
        let ongoing = self.lane.state.ongoing();
        let is_first_chunk = batched.is_none() && !ongoing.contains_key(txn_id);
        if is_first_chunk && ongoing.len() + self.next_frame.txn_count() >= self.limits.max_ongoing {
            return reject(Rejection::Full(ongoing.len()));
        }
        Action::Append(chunk.encoded.clone(), StateChange::Data(*txn_id, chunk.epoch))
    }

    /// An incomplete transaction is never prepared: all `chunks` and `messages` must be in the log or the next frame.
    fn prepare(&self, txn_id: TxnId, epoch: Epoch, chunks: u32, messages: u64) -> Action {
        if self.next_frame.is_closed_for(&txn_id) {
            return Action::WaitForNextFrame;
        }
        if let Err(rejection) = self.check_fence(epoch) {
            return reject(rejection);
        }
        let Some(open_txn) = self.lane.open_txn(&txn_id) else { return reject(Rejection::Closed) };
        let batched = self.next_frame.data_counts(&txn_id).unwrap_or_default();
        let is_complete = chunks == open_txn.chunks.saturating_add(batched.chunks)
            && messages == open_txn.messages.saturating_add(batched.messages);
        if !is_complete {
            return reject(Rejection::Closed);
        }
        if chunks == 0 {
            return Action::Respond(LaneResponse::Prepared(None));
        }
        append(&Item::Prepared(Prepared { txn_id, chunks, messages, frames: open_txn.frame_distances.clone() }))
    }

    /// `staged` is the location of the prepare record, as the prepare returned it.
    fn commit(&self, queued: &QueuedRequest, txn_id: &TxnId, staged: &StagedAt) -> Action {
        if self.next_frame.is_closed_for(txn_id) {
            return Action::WaitForNextFrame;
        }
        if let Some(txn) = self.lane.state.ongoing().get(txn_id) {
            if txn.prepared == Some(staged.prepared) {
                return append(&Item::End(TxnMarker {
                    txn_id: *txn_id,
                    outcome: Outcome::Committed,
                    prepared: txn.prepared,
                    first: Some(txn.first),
                }));
            }
            // The view has no prepare record at `staged`. Unless it extends to that position, it may just be stale.
            if self.lane.head_position().unwrap_or_default() >= staged.prepared.at {
                return reject(Rejection::StagedElsewhere);
            }
        }
        self.resolve_commit(queued, txn_id, staged)
    }

    /// The view does not show the transaction as prepared. It has already ended, or is lost, or the view is stale.
    fn resolve_commit(&self, queued: &QueuedRequest, txn_id: &TxnId, staged: &StagedAt) -> Action {
        match self.lane.recent_outcome(txn_id) {
            Some(Outcome::Committed) => return Action::Respond(LaneResponse::CommittedBefore),
            Some(Outcome::Aborted) => return reject(Rejection::Aborted),
            None => {}
        }
        let prepared_at = staged.prepared.at;
        // The prepare record is in the trimmed (removed) beginning of the log. A trim keeps all ongoing transactions,
        // so this transaction already had its marker. The coordinator decides only once, and this request is a commit,
        // so that marker was a commit marker.
        if prepared_at < self.lane.state.trimmed_below() {
            return Action::Respond(LaneResponse::CommittedBefore);
        }
        // The remaining cases need a view that is newer than the request. `head` is its newest frame.
        if let Some(action) = self.update_view_first(queued) {
            return action;
        }
        let head = self.lane.head_position().unwrap_or_default();
        if head < prepared_at {
            // The log's end is never stale, but the lane's last frame may come from a lagging replica. If the whole log
            // ends before the prepare record, that record is lost. Otherwise a later read may still return it.
            return if self.log_end <= prepared_at { reject(Rejection::Lost) } else { Action::Refresh };
        }
        // The view extends to where the prepare record should be, yet the transaction is not ongoing. It may have ended
        // too long ago to be in memory, so search the lane from there for its marker (`marker_search.rs`).
        match queued.searched_to {
            None => Action::SearchMarker(prepared_at),
            Some(searched_to) if searched_to < head => Action::SearchMarker(searched_to.next()),
            // The search found no marker, so the transaction seems lost. But the reads may have come from a lagging
            // replica. To rule that out, append a snapshot, which changes no state: the append succeeds only if the
            // view includes the lane's last frame. If it succeeds, `complete_append` in `mod.rs` responds with `Lost`.
            // If it conflicts, the request is validated again.
            Some(_) => Action::AppendSnapshot(Box::new(self.lane.state.clone())),
        }
    }

    /// Validates an abort. Appends the marker even if the lane has no messages of the transaction, because its writer
    /// may have sent a first chunk that has not arrived yet. The marker changes the lane's last frame, so that chunk's
    /// conditional append fails. The writer then reads the marker, and rejects the chunk.
    fn abort(&self, txn_id: TxnId) -> Action {
        if self.next_frame.is_closed_for(&txn_id) || self.next_frame.data_counts(&txn_id).is_some() {
            return Action::WaitForNextFrame;
        }
        // The transaction has already ended, and only its first marker counts.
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

    fn list(&self, queued: &QueuedRequest) -> Action {
        if let Some(action) = self.update_view_first(queued) {
            return action;
        }
        Action::Respond(LaneResponse::Staged(self.lane.state.ongoing().keys().copied().collect()))
    }

    /// Validates a *trim*, the deletion of the log's frames before `below`, and records it in a snapshot.
    ///
    /// Every lane appends such a snapshot before the frames are deleted, so a trim never empties a lane. That matters
    /// because a lane's first append is conditional on the lane being empty. If a trim emptied the lane, a delayed copy
    /// of that append would succeed a second time.
    fn trim(&self, queued: &QueuedRequest, below: Position) -> Action {
        if !self.next_frame.is_empty() {
            return Action::WaitForNextFrame;
        }
        // The snapshot must come after all trimmed frames, so the trim may not reach beyond the end of the log.
        if below > self.log_end {
            if self.needs_refresh(queued) {
                return Action::Refresh;
            }
            return reject(Rejection::NeededFrom(self.log_end));
        }
        // An ongoing transaction, or the lane's consumer, may still need an earlier frame.
        if let Some(needed) = self.lane.state.needed_from()
            && needed < below
        {
            return reject(Rejection::NeededFrom(needed));
        }
        if self.lane.state.trimmed_below() >= below {
            return Action::Respond(LaneResponse::Trimmable(self.lane.last_snapshot.unwrap_or_default()));
        }
        Action::AppendSnapshot(Box::new(self.lane.state.with_trimmed_below(below)))
    }
}

fn append(item: &Item) -> Action {
    Action::Append(item.encode(), item.into())
}

const fn reject(rejection: Rejection) -> Action {
    Action::Respond(LaneResponse::Rejected(rejection))
}
