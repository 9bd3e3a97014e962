//! Reports a job that resumes a compacted topic later than its tombstones are kept.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, SystemTime},
};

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

pub(super) async fn report_expired(settings: &Settings, cluster: &Cluster, info: &TopicInfo, position: &KafkaPosition) {
    // Only a partition that was read before can have keys to delete.
    let is_before = |partition: &i32, offset: i64| {
        position.anchors.contains_key(partition) && position.offset(*partition).is_some_and(|next| next < offset)
    };
    if !info.ends.iter().any(|(partition, ends)| is_before(partition, ends.high)) {
        return;
    }
    let topic = &info.origin.topic;
    let Some(retention) = settings.retentions.of(&settings.brokers, topic).await else { return };
    let Some(oldest) = SystemTime::now().checked_sub(retention) else { return };
    let Ok(kept_from) = Start::from(StartAt::Timestamp(oldest)).offsets(cluster, info).await else { return };
    if kept_from.iter().any(|(partition, offset)| is_before(partition, *offset)) {
        settings.notices.add(format!(
            "the job resumed the compacted topic {topic} further back than its delete.retention.ms of {}, and may have \
             missed deletes (compare the destination's keys with the topic's)",
            retention.as_millis()
        ));
    }
}
