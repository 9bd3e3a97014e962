//! Searches the lane for a transaction's marker, when a commit is repeated and its outcome is no longer in memory.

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
    pub(super) fn search_for_marker(&mut self, frames: &[(Position, Bytes)]) -> Result<Resume, Damaged> {
        let Some(QueuedRequest { request: LaneRequest::Commit(txn_id, _), .. }) = self.queue.front() else {
            self.phase = Phase::Ready;
            return Ok(Resume::Now);
        };
        let txn_id = *txn_id;
        let Some((newest, _)) = frames.last() else {
            self.phase = Phase::Stale;
            return Ok(Resume::Later);
        };
        let newest = *newest;
        let outcome = find_outcome(frames, &txn_id)?;
        self.phase = if outcome.is_some() || Some(newest) >= self.lane.head_position() {
            Phase::Ready
        } else {
            Phase::SearchingMarker(newest.next())
        };
        match outcome {
            Some(outcome) => {
                let settled = match outcome {
                    Outcome::Committed => LaneResponse::CommittedBefore,
                    Outcome::Aborted => LaneResponse::Refused(Rejection::Aborted),
                };
                self.responses.extend(self.queue.pop_front().map(|asked| (asked.id, settled)));
            }
            None => {
                if let Some(asked) = self.queue.front_mut() {
                    asked.searched_to = Some(newest);
                }
            }
        }
        Ok(Resume::Now)
    }
}

/// The first outcome of a transaction in these frames.
fn find_outcome(frames: &[(Position, Bytes)], txn_id: &TxnId) -> Result<Option<Outcome>, Damaged> {
    for (at, bytes) in frames {
        let frame = Frame::decode(bytes).map_err(|damaged| damaged.at(*at))?;
        let outcome = frame.items.iter().find_map(|item| match item {
            Item::End(end) if end.txn_id == *txn_id => Some(end.outcome),
            _ => None,
        });
        if outcome.is_some() {
            return Ok(outcome);
        }
    }
    Ok(None)
}
