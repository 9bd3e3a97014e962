//! Lets a topic reader detect that its log was restored from a backup, or recreated under the same id.
//!
//! Suppose that a reader has read frames 1 to 10, the log is restored to frame 7, and writers then append 8 to 12. The
//! log looks merely longer, and the reader would miss the new frames 8 to 10. So it remembers the position and checksum
//! of frame 10, an *anchor*, and checks that the log still has that frame before it trusts later ones.

use std::{collections::BTreeMap, time::Duration};

use ratified_runtime::SinkError;
use ratified_topic_core::Position;
use serde::{Deserialize, Serialize};

use crate::log::{Bounds, Log, ReadFrame};

const MAX_ANCHORS: usize = 100_000;
/// The delay before the log's bounds are fetched again. A replica can serve a frame just before its leader includes it
/// in the bounds. The log then briefly seems to end before a frame that was read, as if it had been restored.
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
    /// Fails if the log ends before this frame, and still does after [`RECHECK_AFTER`].
    pub(super) async fn check_within_bounds(self, log: &dyn Log, bounds: Bounds) -> Result<(), SinkError> {
        if self.at < bounds.next {
            return Ok(());
        }
        tokio::time::sleep(RECHECK_AFTER).await;
        if self.at < log.bounds().await?.next { Ok(()) } else { Err(SinkError::lost(rollback_message(self.at))) }
    }

    /// Fails if the log has another frame at this position. A trimmed frame cannot be checked, and passes.
    pub(super) async fn check_checksum(self, log: &dyn Log, bounds: Bounds) -> Result<(), SinkError> {
        if self.at < bounds.first {
            return Ok(());
        }
        match log.get(self.at).await? {
            Some(frame) if checksum(&frame) == self.checksum => Ok(()),
            Some(_) => Err(SinkError::lost(rollback_message(self.at))),
            // The position is within the bounds, so the replica that responded may lag. The caller retries.
            None => Err(SinkError::determinate(format!("the frame at {} is not readable yet", self.at))),
        }
    }
}

pub(super) fn rollback_message(at: Position) -> String {
    format!("the topic no longer contains the data read at position {at}: it was restored or recreated")
}

/// The reader stores an anchor with its *cursor*, the position up to which it has delivered messages. That anchor must
/// not lie after the cursor, because a restore that loses only later frames is no loss to this reader. The reader
/// fetches ahead of the cursor, so this keeps an anchor for each frame until the cursor has passed it.
#[derive(Debug, Default)]
pub(super) struct Anchors(BTreeMap<Position, u32>);

impl Anchors {
    pub(super) fn starting_with(anchor: Option<Anchor>) -> Self {
        Self(anchor.iter().map(|anchor| (anchor.at, anchor.checksum)).collect())
    }

    /// Drops the anchors that precede the newest one at or before `cursor`, and adds one for each frame.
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
