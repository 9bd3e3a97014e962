//! Stops a job that may have missed deletes, because it resumes a compacted topic later than its tombstones are kept.
//!
//! An expired tombstone leaves only a gap in the offsets. So do overwritten records and the ends of transactions, and a
//! client cannot tell these apart. A gap therefore counts only among unread offsets that are older than
//! `delete.retention.ms`.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use serde::{Deserialize, Serialize};
use tokio::{sync::Mutex, time::timeout};

use super::{KafkaPosition, Settings, StartAt, cluster::Cluster, position::TopicInfo, start::Start};
use crate::{Brokers, sink::tombstone_retention};

const TIMEOUT: Duration = Duration::from_secs(5);

/// The `delete.retention.ms` of each topic. All partitions of a group share one request.
#[derive(Debug, Clone, Default)]
pub(super) struct Retentions(Arc<Mutex<BTreeMap<String, Option<Duration>>>>);

impl Retentions {
    /// `None` if the topic is not compacted. A source needs no permission to read settings, so a failure counts as
    /// that.
    async fn of(&self, brokers: &Brokers, topic: &str) -> Option<Duration> {
        let mut known = self.0.lock().await;
        if let Some(retention) = known.get(topic) {
            return *retention;
        }
        let retention = match timeout(TIMEOUT, tombstone_retention(brokers, topic)).await {
            Ok(Ok(retention)) => retention,
            _ => None,
        };
        known.insert(topic.to_owned(), retention);
        retention
    }
}

/// When the job last had nothing to read, or began to load the topic, in seconds since the Unix epoch. No tombstone
/// that it needs expires sooner than `delete.retention.ms` after that.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct CaughtUp(Option<u64>);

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

/// The unread offsets whose tombstones may have expired.
#[derive(Debug, Default)]
pub(super) struct OldOffsets {
    /// The first newer offset of each partition that has any.
    ends: BTreeMap<i32, i64>,
    retention: Duration,
}

impl OldOffsets {
    pub(super) async fn find(
        settings: &Settings,
        cluster: &Cluster,
        info: &TopicInfo,
        position: &KafkaPosition,
    ) -> Self {
        // Only a partition that was read before can have keys to delete.
        let is_before = |partition: &i32, offset: i64| {
            position.anchors.contains_key(partition) && position.offset(*partition).is_some_and(|next| next < offset)
        };
        if !info.ends.iter().any(|(partition, ends)| is_before(partition, ends.high)) {
            return Self::default();
        }
        let topic = &info.origin.topic;
        let Some(retention) = settings.retentions.of(&settings.brokers, topic).await else { return Self::default() };
        let Some(oldest) = SystemTime::now().checked_sub(retention) else { return Self::default() };
        let caught_up = position.caught_up.0.unwrap_or_default();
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
