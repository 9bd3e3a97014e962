//! Detects a log that was restored or recreated under the same id, even after it has grown again.

use std::{collections::BTreeMap, time::Duration};

use ratified_topic::Position;
use serde::{Deserialize, Serialize};

use crate::{
    error::SinkError,
    topic::log::{Bounds, Log, ReadFrame},
};

const MAX_ANCHORS: usize = 100_000;
/// A replica can serve a frame just before its leader counts it.
const RECHECK_AFTER: Duration = Duration::from_secs(1);

/// A frame that was read. Frames contain a random writer id, so another history has another checksum at this position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Anchor {
    at: Position,
    checksum: u32,
}

fn checksum(frame: &[u8]) -> u32 {
    frame.last_chunk().copied().map_or(0, u32::from_be_bytes)
}

impl Anchor {
    pub(super) async fn check_within_bounds(self, log: &dyn Log, bounds: Bounds) -> Result<(), SinkError> {
        if self.at < bounds.next {
            return Ok(());
        }
        tokio::time::sleep(RECHECK_AFTER).await;
        if self.at < log.bounds().await?.next { Ok(()) } else { Err(SinkError::lost(rollback_message(self.at))) }
    }

    pub(super) async fn check_checksum(self, log: &dyn Log, bounds: Bounds) -> Result<(), SinkError> {
        if self.at < bounds.first {
            return Ok(());
        }
        match log.get(self.at).await? {
            Some(frame) if checksum(&frame) == self.checksum => Ok(()),
            Some(_) => Err(SinkError::lost(rollback_message(self.at))),
            None => Err(SinkError::determinate(format!("the frame at {} is not readable yet", self.at))),
        }
    }
}

pub(super) fn rollback_message(at: Position) -> String {
    format!("the topic no longer contains the data read at position {at}: it was restored or recreated")
}

/// The frames read at and after a reader's cursor.
#[derive(Debug, Default)]
pub(super) struct Anchors(BTreeMap<Position, u32>);

impl Anchors {
    pub(super) fn starting_with(anchor: Option<Anchor>) -> Self {
        Self(anchor.iter().map(|anchor| (anchor.at, anchor.checksum)).collect())
    }

    pub(super) fn add(&mut self, cursor: Position, frames: &[ReadFrame]) {
        if let Some(oldest) = self.newest_at_or_before(cursor) {
            self.0 = self.0.split_off(&oldest.at);
        }
        for (at, _, frame) in frames {
            if self.0.len() >= MAX_ANCHORS {
                self.0.pop_last();
            }
            self.0.insert(*at, checksum(frame));
        }
    }

    pub(super) fn newest_at_or_before(&self, last: Position) -> Option<Anchor> {
        self.0.range(..=last).next_back().map(|(at, checksum)| Anchor { at: *at, checksum: *checksum })
    }

    pub(super) fn newest(&self) -> Option<Anchor> {
        self.newest_at_or_before(Position::new(u64::MAX))
    }
}
