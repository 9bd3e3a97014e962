//! The time at which a job last had nothing to read, by which [`tombstones`](super::tombstones) finds missed deletes.

use std::time::UNIX_EPOCH;

use serde::{Deserialize, Serialize};

use super::KafkaPosition;

/// When the job last had nothing to read, or began to load the topic, in seconds since the Unix epoch. No tombstone
/// that it needs expires sooner than `delete.retention.ms` after that.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct CaughtUp(pub(super) Option<u64>);

impl CaughtUp {
    /// Stored by `accept`. The next start replaces it with its own time.
    pub(super) const ACCEPTED: Self = Self(Some(u64::MAX));

    pub(super) fn now() -> Self {
        // Rounded up, because a short retention would otherwise have passed at once.
        Self(UNIX_EPOCH.elapsed().ok().map(|since| since.as_secs() + 1))
    }

    pub(super) const fn is_unknown(&self) -> bool {
        self.0.is_none()
    }

    pub(super) fn earlier(self, other: Self) -> Self {
        Self(self.0.min(other.0))
    }

    /// Starts the time of a position that has read nothing, or whose gaps were accepted.
    pub(super) fn start(position: &mut KafkaPosition) {
        if position.anchors.is_empty() || position.caught_up.0 == Self::ACCEPTED.0 {
            position.caught_up = Self::now();
        }
    }
}

/// Two positions with the same offsets are the same, whenever they were reached.
impl PartialEq for CaughtUp {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for CaughtUp {}
