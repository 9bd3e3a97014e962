//! The position that a topic reader stores with each commit.

use ratified_topic::{Cursor, Gaps, Order, Position};
use serde::{Deserialize, Serialize};

use super::anchor::Anchor;
use crate::connector::author::Version;

/// A position between two messages of a topic.
#[derive(Debug, Clone, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TopicPosition {
    #[serde(default)]
    pub(super) version: Version<1>,
    pub(super) log_id: String,
    /// A place in one order says nothing of what was told in the other.
    #[serde(default)]
    pub(super) order: Order,
    pub(super) at: Position,
    pub(super) item: u32,
    pub(super) skip: u64,
    #[serde(default)]
    pub(super) anchor: Option<Anchor>,
    /// What was trimmed before the reader began, and the losses that an operator has accepted.
    #[serde(default)]
    pub(super) gaps: Gaps,
}

/// Ignores the anchor, which depends on how far the reader had read ahead.
impl PartialEq for TopicPosition {
    fn eq(&self, other: &Self) -> bool {
        (&self.log_id, self.order, self.cursor(), &self.gaps)
            == (&other.log_id, other.order, other.cursor(), &other.gaps)
    }
}

impl TopicPosition {
    /// The first log position that this reader needs. Pass it to [`Topic::trim`](crate::topic::Topic::trim).
    pub const fn at(&self) -> Position {
        self.at
    }

    /// The start of a log that begins at `first`.
    pub(super) fn at_log_start(log_id: &str, order: Order, first: Position) -> Self {
        let (log_id, gaps) = (log_id.to_owned(), Gaps::below(first));
        Self { version: Version, log_id, order, at: first, item: 0, skip: 0, anchor: None, gaps }
    }

    pub(super) fn moved_to(self, at: Position) -> Self {
        Self { at, item: 0, skip: 0, anchor: None, ..self }
    }

    pub(super) const fn cursor(&self) -> Cursor {
        Cursor { at: self.at, item: self.item, skip: self.skip }
    }
}
