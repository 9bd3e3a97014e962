//! Finds the *trim point*: the position before which a log's frames can be removed.
//!
//! 1. Start with the position from which the caller wants to keep messages.
//! 2. Propose the trim point to each lane. A lane that still needs earlier frames rejects it, and the trim proposes a
//!    lower point. A lane that accepts it records it in a *snapshot*, an item that stores the lane's state.
//! 3. Read the commit markers (`Item::End`) that some consumer has not read yet. By default, a consumer fetches a
//!    transaction's messages only when it reaches the marker. For example, a consumer at position 7 still needs
//!    messages at 5 if their marker is at 9. So lower the trim point to the first frame of each such transaction.

use std::collections::VecDeque;

use bytes::Bytes;
use ratified_protocol::Outcome;

use crate::{
    frame::{Damaged, Frame, Item, Position},
    lane_name::LaneName,
    transaction_buffer::{LaneRequest, LaneResponse, Rejection},
};

/// Computes how far a log may be trimmed.
///
/// A trim keeps the frames that the caller, a named consumer or an ongoing transaction needs. It also keeps the
/// messages of committed transactions whose markers are still unread.
#[derive(Debug)]
pub struct Trim {
    /// The lanes that have not accepted the trim yet. Consumers come first, because their progress determines which
    /// markers are unread.
    pending_lanes: VecDeque<LaneName>,
    /// Frames before this position can be removed, as far as is known. It only decreases.
    trim_point: Position,
    /// The next position to scan for unread commit markers.
    scan_from: Position,
    /// The last position to scan: the newest snapshot that records the trim. A lane accepts the trim only if none of
    /// its ongoing transactions began before the trim point. A later marker therefore belongs to a transaction that
    /// begins at or after the trim point.
    scan_through: Position,
}

/// The next step of a [`Trim`], for the caller to execute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TrimStep {
    /// Send this request to the lane, and pass the response to [`Trim::handle_response`].
    Send(LaneName, LaneRequest),
    /// Read consecutive frames of all lanes from this position on, and pass them to [`Trim::read`].
    Read(Position),
    /// The computation is complete. Frames before this position may be removed.
    Done(Position),
}

impl Trim {
    /// Starts a trim that keeps the messages delivered from `keep_from` on. `lanes` must be all lanes of the log.
    pub fn new(lanes: impl IntoIterator<Item = LaneName>, keep_from: Position) -> Self {
        let (consumers, clients): (Vec<_>, Vec<_>) =
            lanes.into_iter().partition(|lane| matches!(lane, LaneName::Consumer(_)));
        let pending_lanes = consumers.into_iter().chain(clients).collect();
        Self { pending_lanes, trim_point: keep_from, scan_from: keep_from, scan_through: Position::default() }
    }

    /// Returns the next step.
    pub fn step(&self) -> TrimStep {
        match self.pending_lanes.front() {
            Some(lane) => TrimStep::Send(lane.clone(), LaneRequest::Trim(self.trim_point)),
            None if self.scan_from <= self.scan_through => TrimStep::Read(self.scan_from),
            None => TrimStep::Done(self.trim_point),
        }
    }

    /// Handles a lane's response to [`TrimStep::Send`]. The caller handles responses other than `Trimmable` and
    /// `NeededFrom`.
    pub fn handle_response(&mut self, response: &LaneResponse) {
        match response {
            // The lane stays in the queue, so the next step proposes the lower point to it.
            LaneResponse::Rejected(Rejection::NeededFrom(needed)) => {
                self.trim_point = self.trim_point.min(*needed);
                // A consumer has read only up to `needed`, so the markers from there on are unread.
                if matches!(self.pending_lanes.front(), Some(LaneName::Consumer(_))) {
                    self.scan_from = self.scan_from.min(*needed);
                }
            }
            LaneResponse::Trimmable(snapshot_at) => {
                self.scan_through = self.scan_through.max(*snapshot_at);
                self.pending_lanes.pop_front();
            }
            _ => {}
        }
    }

    /// Takes the frames that [`TrimStep::Read`] requested, and lowers the trim point to keep each transaction that they
    /// commit.
    ///
    /// # Errors
    /// A frame is damaged.
    pub fn read(&mut self, frames: &[(Position, LaneName, Bytes)]) -> Result<(), Damaged> {
        for (at, _, bytes) in frames {
            let frame = Frame::decode(bytes).map_err(|damaged| damaged.at(*at))?;
            for item in &frame.items {
                if let Item::End(marker) = item
                    && marker.outcome == Outcome::Committed
                    && let Some(first_frame) = marker.first
                {
                    self.trim_point = self.trim_point.min(first_frame);
                }
            }
            self.scan_from = at.next();
        }
        Ok(())
    }
}
