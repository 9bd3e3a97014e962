//! Finds out whether a repeated commit has already been applied, by searching the log for the transaction's marker.
//!
//! A commit is repeated if its sender crashed or lost the response, and must not append a second marker (`Item::End`).
//! The buffer remembers only recent outcomes, so for an older transaction it must search the lane.
//!
//! `validate.rs` starts the search at the frame that prepared the transaction, because the marker cannot come before
//! it. The commit request stays at the front of the buffer's queue meanwhile. If the search reaches the lane's last
//! frame without finding a marker, `validate.rs` handles the request again, and decides whether the transaction is
//! lost.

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
            // Either the read came from a lagging replica, or the frames were trimmed. A refresh shows which.
            self.phase = Phase::Stale;
            return Ok(Resume::Later);
        };
        match find_outcome(frames, &txn_id)? {
            Some(outcome) => {
                self.phase = Phase::Ready;
                let response = match outcome {
                    Outcome::Committed => LaneResponse::CommittedBefore,
                    Outcome::Aborted => LaneResponse::Rejected(Rejection::Aborted),
                };
                if let Some(commit) = self.queue.pop_front() {
                    self.responses.push((commit.id, response));
                }
            }
            None => {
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
