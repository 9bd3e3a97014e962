//! Stops a job that may have missed deletes, because it resumes a compacted topic later than its tombstones are kept.
//!
//! An expired tombstone leaves only a gap in the offsets. So do overwritten records and the ends of transactions, and a
//! client cannot tell these apart. A gap therefore counts only among unread offsets that are older than
//! `delete.retention.ms`.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use super::{Cluster, KafkaPosition, Settings, Start, StartAt, TopicInfo};

/// The unread offsets whose tombstones may have expired.
#[derive(Debug, Default)]
pub(super) struct OldOffsets {
    /// The first newer offset of each partition that has any.
    ends: BTreeMap<i32, i64>,
    retention: Duration,
}

impl OldOffsets {
    pub(super) async fn find(settings: &Settings, cluster: &Cluster, info: &TopicInfo, from: &KafkaPosition) -> Self {
        // Only a partition that was read before can have keys to delete.
        let is_before = |partition: &i32, offset: i64| {
            from.anchors.contains_key(partition) && from.offset(*partition).is_some_and(|next| next < offset)
        };
        if !info.ends.iter().any(|(partition, ends)| is_before(partition, ends.high)) {
            return Self::default();
        }
        let topic = &info.origin.topic;
        let Some(retention) = settings.retentions.of(&settings.brokers, topic).await else { return Self::default() };
        let Some(oldest) = SystemTime::now().checked_sub(retention) else { return Self::default() };
        let caught_up = from.caught_up.0.unwrap_or_default();
        if oldest.duration_since(UNIX_EPOCH).map_or(true, |oldest| oldest.as_secs() < caught_up) {
            return Self::default();
        }
        let mut ends = Start::from(StartAt::Timestamp(oldest)).offsets(cluster, info).await.unwrap_or_default();
        ends.retain(|partition, offset| is_before(partition, *offset));
        Self { ends, retention }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Whether old offsets are missing between the one that the job expects and the one that it gets.
    pub(super) fn has_gap(&self, partition: i32, expected: i64, found: i64) -> bool {
        found > expected && self.ends.get(&partition).is_some_and(|end| expected < *end)
    }

    pub(super) fn describe(&self, topic: &str) -> String {
        format!(
            "the compacted topic {topic} has unread offsets that are older than its delete.retention.ms of {}, so the \
             destination may keep keys whose tombstones have expired",
            self.retention.as_millis()
        )
    }
}
