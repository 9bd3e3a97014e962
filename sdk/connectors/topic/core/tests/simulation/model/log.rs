//! The simulated log of a topic: it has conditional appends, and its reads may come from a lagging replica.
//!
//! The log stores *frames* (batches of items). The frames of one client or consumer form its *lane*. Every read takes a
//! `replica_end`, and sees only the frames before that position.

use bytes::Bytes;
use ratified_topic_core::{LaneName, Position};

use crate::rng::Rng;

pub(crate) struct StoredFrame {
    pub(crate) at: Position,
    pub(crate) lane: LaneName,
    pub(crate) bytes: Bytes,
}

/// An append that is still on its way to the log, although its writer has stopped waiting for the response.
pub(crate) struct DelayedAppend {
    pub(crate) lane: LaneName,
    /// The expected position of the lane's last frame.
    pub(crate) after: Option<Position>,
    pub(crate) frame: Bytes,
}

#[derive(Default)]
pub(crate) struct Log {
    /// Every frame that was ever appended. Deleting old frames only raises `first`, so that the checks still see them.
    pub(crate) frames: Vec<StoredFrame>,
    /// The start of the log. Reads do not return earlier frames.
    pub(crate) first: Position,
    pub(crate) delayed_appends: Vec<DelayedAppend>,
}

impl Log {
    pub(crate) fn end(&self) -> Position {
        self.frames.last().map_or(Position::new(1), |frame| frame.at.next())
    }

    fn retained(&self) -> impl DoubleEndedIterator<Item = &StoredFrame> {
        self.frames.iter().filter(|frame| frame.at >= self.first)
    }

    /// Returns the lane's last frame, as the replica sees it.
    pub(crate) fn last(&self, lane: &LaneName, replica_end: Position) -> Option<(Position, Bytes)> {
        let is_visible_in_lane = |frame: &&StoredFrame| frame.lane == *lane && frame.at < replica_end;
        self.retained().rev().find(is_visible_in_lane).map(|frame| (frame.at, frame.bytes.clone()))
    }

    /// Appends a frame if the lane's last frame is at `after`. Returns its position, or `None` for a conflict.
    pub(crate) fn append(&mut self, lane: &LaneName, after: Option<Position>, bytes: &Bytes) -> Option<Position> {
        if self.last(lane, self.end()).map(|(at, _)| at) != after {
            return None;
        }
        Some(self.append_unconditionally(lane, bytes))
    }

    pub(crate) fn append_unconditionally(&mut self, lane: &LaneName, bytes: &Bytes) -> Position {
        // A real log may skip positions. This one does so for about one frame in five, with the frame's length as an
        // arbitrary but deterministic choice.
        let skips_position = bytes.len().is_multiple_of(5);
        let at = if skips_position { self.end().next() } else { self.end() };
        self.frames.push(StoredFrame { at, lane: lane.clone(), bytes: bytes.clone() });
        at
    }

    pub(crate) fn read(
        &self,
        from: Position,
        replica_end: Position,
        max_frames: usize,
    ) -> Vec<(Position, LaneName, Bytes)> {
        let visible = self.retained().filter(|frame| frame.at >= from && frame.at < replica_end).take(max_frames);
        visible.map(|frame| (frame.at, frame.lane.clone(), frame.bytes.clone())).collect()
    }

    /// Returns at most three frames of the lane, so that a replay needs several reads.
    pub(crate) fn read_lane(&self, lane: &LaneName, from: Position, replica_end: Position) -> Vec<(Position, Bytes)> {
        let visible = self.retained().filter(|frame| frame.lane == *lane && frame.at >= from && frame.at < replica_end);
        visible.take(3).map(|frame| (frame.at, frame.bytes.clone())).collect()
    }

    pub(crate) fn get(&self, at: Position, replica_end: Position) -> Option<Bytes> {
        self.retained().find(|frame| frame.at == at && at < replica_end).map(|frame| frame.bytes.clone())
    }

    /// Draws the end of the log as a replica sees it. With faults, the replica may lag by up to 11 positions.
    pub(crate) fn draw_replica_end(&self, rng: &mut Rng, is_fault_free: bool) -> Position {
        let lag = if !is_fault_free && rng.chance_per_mille(250) { rng.below(12) as u64 } else { 0 };
        Position::new(self.end().as_u64().saturating_sub(lag))
    }

    pub(crate) fn lanes(&self) -> Vec<LaneName> {
        let mut lanes: Vec<_> = self.retained().map(|frame| frame.lane.clone()).collect();
        lanes.sort();
        lanes.dedup();
        lanes
    }
}
