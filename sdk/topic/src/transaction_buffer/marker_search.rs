//! Finds out whether a repeated commit has already been applied, by searching the log for the transaction's marker.
//!
//! A commit is repeated if its sender crashed or lost the response. The transaction buffer remembers only recent
//! outcomes. For an older transaction, it reads its client's *frames* (atomic batches of items) and looks for the
//! commit or abort marker, `Item::End`.
//!
//! `validate.rs` starts the search at the transaction's prepare record, because the marker can only come after that.
//! The commit request stays at the front of the queue meanwhile. If the search reaches the client's last frame (the
//! *head* of its *lane*) without finding a marker, `validate.rs` handles the request again.

use bytes::Bytes;
use ratified_protocol::{Outcome, TxnId};

use super::{
    Buffer, Phase,
    log_command::Resume,
    next_frame::QueuedRequest,
    request::{LaneRequest, LaneResponse, Rejection},
};
use crate::frame::{Damaged, Frame, Item, Position};

impl Buffer {
    /// Searches the frames of one read. Responds to the commit if they hold its marker, and otherwise records how far
    /// the search has come.
    pub(super) fn search_for_marker(&mut self, frames: &[(Position, Bytes)]) -> Result<Resume, Damaged> {
        // The commit that started the search is at the front of the queue. `Phase::Ready` ends the search.
        let Some(QueuedRequest { request: LaneRequest::Commit(txn_id, _), .. }) = self.queue.front() else {
            self.phase = Phase::Ready;
            return Ok(Resume::Now);
        };
        let txn_id = *txn_id;
        let Some(&(last_read, _)) = frames.last() else {
            // The replica lags, or these frames were removed from the beginning of the log. In `Phase::Stale` the
            // buffer reads the log's bounds again, which detects a removal.
            self.phase = Phase::Stale;
            return Ok(Resume::Later);
        };
        match find_outcome(frames, &txn_id)? {
            Some(outcome) => {
                self.phase = Phase::Ready;
                let response = match outcome {
                    Outcome::Committed => LaneResponse::CommittedBefore,
                    Outcome::Aborted => LaneResponse::Refused(Rejection::Aborted),
                };
                if let Some(commit) = self.queue.pop_front() {
                    self.responses.push((commit.id, response));
                }
            }
            None => {
                // These frames have no marker. Continue after them, unless they include the lane's last frame.
                let reached_head = Some(last_read) >= self.lane.head_position();
                self.phase = if reached_head { Phase::Ready } else { Phase::SearchingMarker(last_read.next()) };
                if let Some(commit) = self.queue.front_mut() {
                    commit.searched_to = Some(last_read);
                }
            }
        }
        Ok(Resume::Now)
    }
}

/// Returns the outcome of the transaction's first marker in these frames, if there is one.
fn find_outcome(frames: &[(Position, Bytes)], txn_id: &TxnId) -> Result<Option<Outcome>, Damaged> {
    for (at, bytes) in frames {
        let frame = Frame::decode(bytes).map_err(|damaged| damaged.at(*at))?;
        let outcome = frame.items.iter().find_map(|item| match item {
            Item::End(marker) if marker.txn_id == *txn_id => Some(marker.outcome),
            _ => None,
        });
        if outcome.is_some() {
            return Ok(outcome);
        }
    }
    Ok(None)
}
