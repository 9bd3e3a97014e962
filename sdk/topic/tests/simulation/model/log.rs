//! A log with replicas that are behind.

use bytes::Bytes;
use ratified_topic::{LaneName, Position};

use crate::rng::Rng;

pub(crate) struct StoredFrame {
    pub(crate) at: Position,
    pub(crate) lane: LaneName,
    pub(crate) bytes: Bytes,
}

#[derive(Default)]
pub(crate) struct Log {
    /// All there ever was.
    pub(crate) frames: Vec<StoredFrame>,
    /// Below this it was trimmed.
    pub(crate) first: Position,
    /// Appends that nobody waits for any more.
    pub(crate) delayed_appends: Vec<(LaneName, Option<Position>, Bytes)>,
}

impl Log {
    pub(crate) fn end(&self) -> Position {
        self.frames.last().map_or(Position::new(1), |frame| frame.at.next())
    }

    fn retained(&self) -> impl DoubleEndedIterator<Item = &StoredFrame> {
        self.frames.iter().filter(|frame| frame.at >= self.first)
    }

    pub(crate) fn last(&self, lane: &LaneName, horizon: Position) -> Option<(Position, Bytes)> {
        let of_lane = |frame: &&StoredFrame| frame.lane == *lane && frame.at < horizon;
        self.retained().rev().find(of_lane).map(|frame| (frame.at, frame.bytes.clone()))
    }

    pub(crate) fn append(&mut self, lane: &LaneName, after: Option<Position>, bytes: &Bytes) -> Option<Position> {
        if self.last(lane, self.end()).map(|(at, _)| at) != after {
            return None;
        }
        Some(self.append_unconditionally(lane, bytes))
    }

    pub(crate) fn append_unconditionally(&mut self, lane: &LaneName, bytes: &Bytes) -> Position {
        // Numbers may be left out.
        let at = Position::new(self.end().as_u64() + u64::from(bytes.len().is_multiple_of(5)));
        self.frames.push(StoredFrame { at, lane: lane.clone(), bytes: bytes.clone() });
        at
    }

    pub(crate) fn read(&self, from: Position, horizon: Position, most: usize) -> Vec<(Position, LaneName, Bytes)> {
        let wanted = self.retained().filter(|frame| frame.at >= from && frame.at < horizon).take(most);
        wanted.map(|frame| (frame.at, frame.lane.clone(), frame.bytes.clone())).collect()
    }

    pub(crate) fn read_lane(&self, lane: &LaneName, from: Position, horizon: Position) -> Vec<(Position, Bytes)> {
        let wanted = self.retained().filter(|frame| frame.lane == *lane && frame.at >= from && frame.at < horizon);
        wanted.take(3).map(|frame| (frame.at, frame.bytes.clone())).collect()
    }

    pub(crate) fn get(&self, at: Position, horizon: Position) -> Option<Bytes> {
        self.retained().find(|frame| frame.at == at && at < horizon).map(|frame| frame.bytes.clone())
    }

    /// Up to where a replica sees the log.
    pub(crate) fn draw_replica_end(&self, rng: &mut Rng, is_calm: bool) -> Position {
        let behind = if !is_calm && rng.chance_per_mille(250) { rng.below(12) as u64 } else { 0 };
        Position::new(self.end().as_u64().saturating_sub(behind))
    }

    pub(crate) fn lanes(&self) -> Vec<LaneName> {
        let mut lanes: Vec<_> = self.retained().map(|frame| frame.lane.clone()).collect();
        lanes.sort();
        lanes.dedup();
        lanes
    }
}
