//! Lets a topic reader detect that its log was restored or recreated under the same id, even if it has grown again.
//!
//! The log is a sequence of frames (atomically appended batches). The reader remembers the position and checksum of a
//! frame that it has read, called an *anchor*. Before it trusts new frames, it checks that the log still has that
//! frame.
//!
//! The reader also stores an anchor with its *cursor*, the position up to which it has delivered messages. That anchor
//! must not lie after the cursor. The reader fetches frames ahead of the cursor, so `Anchors` keeps their checksums
//! until the cursor reaches them.

use std::{collections::BTreeMap, time::Duration};

use ratified_topic::Position;
use serde::{Deserialize, Serialize};

use crate::{
    error::SinkError,
    topic::log::{Bounds, Log, ReadFrame},
};

const MAX_ANCHORS: usize = 100_000;
/// The delay before the bounds are checked again. A replica can serve a frame just before its leader includes it in the
/// bounds, which would briefly look like a log that has shrunk.
const RECHECK_AFTER: Duration = Duration::from_secs(1);

/// A frame that was read. Frames contain a random writer id, so a frame that replaces it has another checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Anchor {
    at: Position,
    checksum: u32,
}

/// Returns the CRC-32 with which every frame ends.
fn checksum(frame: &[u8]) -> u32 {
    frame.last_chunk().copied().map_or(0, u32::from_be_bytes)
}

impl Anchor {
    /// Fails if the log ends before this frame, and still does after [`RECHECK_AFTER`]. `bounds.next` is the position
    /// after the log's last frame.
    pub(super) async fn check_within_bounds(self, log: &dyn Log, bounds: Bounds) -> Result<(), SinkError> {
        if self.at < bounds.next {
            return Ok(());
        }
        tokio::time::sleep(RECHECK_AFTER).await;
        if self.at < log.bounds().await?.next { Ok(()) } else { Err(SinkError::lost(rollback_message(self.at))) }
    }

    /// Fails if the log has another frame at this position. A frame before `bounds.first` was trimmed (deleted as old
    /// data), so it cannot be checked, and passes.
    pub(super) async fn check_checksum(self, log: &dyn Log, bounds: Bounds) -> Result<(), SinkError> {
        if self.at < bounds.first {
            return Ok(());
        }
        match log.get(self.at).await? {
            Some(frame) if checksum(&frame) == self.checksum => Ok(()),
            Some(_) => Err(SinkError::lost(rollback_message(self.at))),
            // A replica may lag, so this error is temporary.
            None => Err(SinkError::determinate(format!("the frame at {} is not readable yet", self.at))),
        }
    }
}

pub(super) fn rollback_message(at: Position) -> String {
    format!("the topic no longer contains the data read at position {at}: it was restored or recreated")
}

/// The checksums of the frames that were read, from the last one at or before the reader's cursor onwards.
#[derive(Debug, Default)]
pub(super) struct Anchors(BTreeMap<Position, u32>);

impl Anchors {
    pub(super) fn starting_with(anchor: Option<Anchor>) -> Self {
        Self(anchor.iter().map(|anchor| (anchor.at, anchor.checksum)).collect())
    }

    /// Drops the anchors that the cursor no longer needs, and adds one for each frame.
    pub(super) fn add(&mut self, cursor: Position, frames: &[ReadFrame]) {
        if let Some(oldest) = self.newest_at_or_before(cursor) {
            self.0 = self.0.split_off(&oldest.at);
        }
        for (at, _, frame) in frames {
            // When full, replace the newest anchor. The older ones are needed as the cursor reaches them.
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
