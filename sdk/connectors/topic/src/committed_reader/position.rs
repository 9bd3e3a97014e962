//! The position that a topic reader stores with each commit: its cursor, and the facts that validate it.

use ratified_runtime::author::Version;
use ratified_topic_core::{Cursor, Gaps, Order, Position};
use serde::{Deserialize, Serialize};

use super::anchor::Anchor;

/// A position between two messages of a topic.
#[derive(Debug, Clone, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TopicPosition {
    #[serde(default)]
    pub(super) version: Version<1>,
    pub(super) log_id: String,
    /// Whether the reader delivers in commit order or in log order. The cursor is valid only in the order that produced
    /// it.
    #[serde(default)]
    pub(super) order: Order,
    /// Everything before this frame was delivered.
    pub(super) at: Position,
    /// The number of that frame's items that were delivered.
    pub(super) item: u32,
    /// The number of messages that were delivered from the next item.
    pub(super) skip: u64,
    /// The checksum of a frame that was read, by which the reader detects a restored log.
    #[serde(default)]
    pub(super) anchor: Option<Anchor>,
    /// The ranges to skip: old frames that were trimmed (deleted) before the reader began, and the losses that an
    /// operator accepted.
    #[serde(default)]
    pub(super) gaps: Gaps,
}

/// Ignores the anchor, which depends on how far the reader had read ahead.
impl PartialEq for TopicPosition {
    fn eq(&self, other: &Self) -> bool {
        self.log_id == other.log_id
            && self.order == other.order
            && self.cursor() == other.cursor()
            && self.gaps == other.gaps
    }
}

impl TopicPosition {
    /// Returns the first log position that this reader needs. Pass it to [`Topic::trim`](crate::Topic::trim).
    pub const fn at(&self) -> Position {
        self.at
    }

    /// Returns the position at the start of a log that begins at `first`.
    pub(super) fn at_log_start(log_id: &str, order: Order, first: Position) -> Self {
        let log_id = log_id.to_owned();
        let gaps = Gaps::below(first);
        Self { version: Version, log_id, order, at: first, item: 0, skip: 0, anchor: None, gaps }
    }

    /// Moves the position to the start of the frame at `at`. It keeps its gaps, and drops its anchor.
    pub(super) fn moved_to(self, at: Position) -> Self {
        Self { at, item: 0, skip: 0, anchor: None, ..self }
    }

    pub(super) const fn cursor(&self) -> Cursor {
        Cursor { at: self.at, item: self.item, skip: self.skip }
    }
}
