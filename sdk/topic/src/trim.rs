//! What nobody needs any more.

use std::collections::VecDeque;

use bytes::Bytes;
use ratified_protocol::Outcome;

use crate::{
    frame::{Damaged, Frame, Item, Position},
    lane_name::LaneName,
    transaction_buffer::{LaneRequest, LaneResponse, Rejection},
};

/// Finds out how far a log may be trimmed: by the least of what transactions without outcome, named consumers and the caller need,
/// and of the messages of transactions that were committed and not yet read.
#[derive(Debug)]
pub struct Trim {
    /// Consumers first: what they have not read needs what stands before it.
    lanes: VecDeque<LaneName>,
    below: Position,
    /// Outcomes from here on are not read yet.
    unread: Position,
    /// Outcomes behind this belong to transactions that begin behind `below`.
    until: Position,
}

/// What is to be done next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TrimStep {
    /// Send this request to the lane, and pass the result to [`Trim::handle_response`].
    Ask(LaneName, LaneRequest),
    /// Frames of all lanes are needed from this position on, ascending and without leaving one out.
    Read(Position),
    /// Frames before this position may be removed.
    Cut(Position),
}

impl Trim {
    /// A trim over all of a log's lanes that keeps messages delivered from `keep_from` on.
    pub fn new(lanes: impl IntoIterator<Item = LaneName>, keep_from: Position) -> Self {
        let (consumers, clients): (Vec<_>, Vec<_>) =
            lanes.into_iter().partition(|lane| matches!(lane, LaneName::Consumer(_)));
        let lanes = consumers.into_iter().chain(clients).collect();
        Self { lanes, below: keep_from, unread: keep_from, until: Position::default() }
    }

    /// What is to be done next.
    pub fn step(&self) -> TrimStep {
        match self.lanes.front() {
            Some(lane) => TrimStep::Ask(lane.clone(), LaneRequest::Trim(self.below)),
            None if self.unread <= self.until => TrimStep::Read(self.unread),
            None => TrimStep::Cut(self.below),
        }
    }

    /// Supplies a lane's response. The caller handles results other than `Trimmable` and `NeededFrom`.
    pub fn handle_response(&mut self, settled: &LaneResponse) {
        match settled {
            LaneResponse::Refused(Rejection::NeededFrom(needed)) => {
                self.below = self.below.min(*needed);
                if matches!(self.lanes.front(), Some(LaneName::Consumer(_))) {
                    self.unread = self.unread.min(*needed);
                }
            }
            LaneResponse::Trimmable(at) => {
                self.until = self.until.max(*at);
                self.lanes.pop_front();
            }
            _ => {}
        }
    }

    /// Takes frames that were read.
    ///
    /// # Errors
    /// One is damaged.
    pub fn read(&mut self, frames: &[(Position, LaneName, Bytes)]) -> Result<(), Damaged> {
        for (at, _, bytes) in frames {
            let frame = Frame::decode(bytes).map_err(|damaged| damaged.at(*at))?;
            for item in &frame.items {
                if let Item::End(end) = item
                    && end.outcome == Outcome::Committed
                {
                    self.below = end.first.map_or(self.below, |first| first.min(self.below));
                }
            }
            self.unread = at.next();
        }
        Ok(())
    }
}
