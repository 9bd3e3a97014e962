//! Identifies the last record that was read from a partition.
//!
//! A partition that lost its tail and grew again has the same offsets for other records, so an offset alone cannot show
//! that a position is still valid.

use serde::{Deserialize, Serialize};

use super::KafkaMessage;

/// Stands for an unknown leader epoch, as in Kafka's protocol.
pub(super) const NO_EPOCH: i32 = -1;

/// Stored as a tuple, because a position holds up to a thousand.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(i64, i32, u32)", into = "(i64, i32, u32)")]
pub(crate) struct Anchor {
    pub(super) offset: i64,
    pub(super) leader_epoch: i32,
    checksum: u32,
}

impl Anchor {
    pub(super) fn of(record: &KafkaMessage, leader_epoch: i32) -> Self {
        let mut checksum = crc32fast::Hasher::new();
        checksum.update(&record.timestamp_ms.unwrap_or_default().to_le_bytes());
        checksum.update(record.key.as_deref().unwrap_or_default());
        checksum.update(record.value.as_deref().unwrap_or_default());
        Self { offset: record.offset, leader_epoch, checksum: checksum.finalize() }
    }

    pub(super) fn is_same_record(self, other: Self) -> bool {
        let lacks_epoch = self.leader_epoch == NO_EPOCH || other.leader_epoch == NO_EPOCH;
        let epochs_agree = lacks_epoch || self.leader_epoch == other.leader_epoch;
        self.offset == other.offset && self.checksum == other.checksum && epochs_agree
    }
}

impl From<(i64, i32, u32)> for Anchor {
    fn from((offset, leader_epoch, checksum): (i64, i32, u32)) -> Self {
        Self { offset, leader_epoch, checksum }
    }
}

impl From<Anchor> for (i64, i32, u32) {
    fn from(anchor: Anchor) -> Self {
        (anchor.offset, anchor.leader_epoch, anchor.checksum)
    }
}
