//! A log with replicas that are behind.

use bytes::Bytes;
use ratified_topic::{LaneName, Position};

use crate::rng::Rng;

pub(crate) struct Stored {
    pub(crate) at: Position,
    pub(crate) lane: LaneName,
    pub(crate) bytes: Bytes,
}

#[derive(Default)]
pub(crate) struct Log {
    /// All there ever was.
    pub(crate) frames: Vec<Stored>,
    /// Below this it was trimmed.
    pub(crate) first: Position,
    /// Appends that nobody waits for any more.
    pub(crate) late: Vec<(LaneName, Option<Position>, Bytes)>,
}

impl Log {
    pub(crate) fn next(&self) -> Position {
        self.frames.last().map_or(Position::new(1), |frame| frame.at.next())
    }

    fn there(&self) -> impl DoubleEndedIterator<Item = &Stored> {
        self.frames.iter().filter(|frame| frame.at >= self.first)
    }

    pub(crate) fn last(&self, lane: &LaneName, horizon: Position) -> Option<(Position, Bytes)> {
        let of_lane = |frame: &&Stored| frame.lane == *lane && frame.at < horizon;
        self.there().rev().find(of_lane).map(|frame| (frame.at, frame.bytes.clone()))
    }

    pub(crate) fn append(&mut self, lane: &LaneName, after: Option<Position>, bytes: &Bytes) -> Option<Position> {
        if self.last(lane, self.next()).map(|(at, _)| at) != after {
            return None;
        }
        Some(self.put(lane, bytes))
    }

    pub(crate) fn put(&mut self, lane: &LaneName, bytes: &Bytes) -> Position {
        // Numbers may be left out.
        let at = Position::new(self.next().as_u64() + u64::from(bytes.len().is_multiple_of(5)));
        self.frames.push(Stored { at, lane: lane.clone(), bytes: bytes.clone() });
        at
    }

    pub(crate) fn read(&self, from: Position, horizon: Position, most: usize) -> Vec<(Position, LaneName, Bytes)> {
        let wanted = self.there().filter(|frame| frame.at >= from && frame.at < horizon).take(most);
        wanted.map(|frame| (frame.at, frame.lane.clone(), frame.bytes.clone())).collect()
    }

    pub(crate) fn read_lane(&self, lane: &LaneName, from: Position, horizon: Position) -> Vec<(Position, Bytes)> {
        let wanted = self.there().filter(|frame| frame.lane == *lane && frame.at >= from && frame.at < horizon);
        wanted.take(3).map(|frame| (frame.at, frame.bytes.clone())).collect()
    }

    pub(crate) fn get(&self, at: Position, horizon: Position) -> Option<Bytes> {
        self.there().find(|frame| frame.at == at && at < horizon).map(|frame| frame.bytes.clone())
    }

    /// Up to where a replica sees the log.
    pub(crate) fn horizon(&self, rng: &mut Rng, is_calm: bool) -> Position {
        let behind = if !is_calm && rng.happens(250) { rng.below(12) as u64 } else { 0 };
        Position::new(self.next().as_u64().saturating_sub(behind))
    }

    pub(crate) fn lanes(&self) -> Vec<LaneName> {
        let mut lanes: Vec<_> = self.there().map(|frame| frame.lane.clone()).collect();
        lanes.sort();
        lanes.dedup();
        lanes
    }
}
