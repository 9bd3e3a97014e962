//! The settings of a source, which its topic readers and a consumer group's commands share.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ratified_runtime::{Cause, spi::Wakeup};
use tokio::{sync::Mutex, time::timeout};

use super::{GroupOffsets, Partition, Start, TopicInfo, lag::SharedOffsets, position::Split};
use crate::{connection::Brokers, sink::tombstone_retention};

#[derive(Debug, Clone)]
pub(crate) struct Settings {
    pub(crate) brokers: Brokers,
    pub(crate) topics: Vec<Arc<str>>,
    pub(crate) group: Arc<str>,
    pub(crate) split: Split,
    /// The partitions of [`Split::SHARED`], in ascending order.
    pub(crate) assigned: Arc<[Partition]>,
    pub(crate) discovery: Duration,
    /// Whether reading stops at the end offsets that the topics had at the start.
    pub(crate) is_bounded: bool,
    /// See [`KafkaSource::adopt_group`](crate::KafkaSource::adopt_group).
    pub(crate) adopts_group: bool,
    /// Unset for a sample of records, which is no start of the job.
    pub(crate) checks_group: bool,
    /// Whether a seek repeats the order of the partitions. That is slow, and needed only if `copy_record` is not used.
    pub(crate) repeats_order: bool,
    pub(crate) start: Start,
    /// Set for a preview, which reads whatever is left.
    pub(crate) accepts_loss: bool,
    /// Set in a consumer group, where only the member may commit offsets.
    pub(crate) group_offsets: Option<GroupOffsets>,
    pub(crate) shared_offsets: SharedOffsets,
    pub(crate) retentions: Retentions,
    /// Set by a job. It is signalled when a consumer's empty queue gets a record or an event.
    pub(crate) wakeup: Option<Wakeup>,
}

impl Settings {
    /// The settings of a source that reads these partitions of a group, which are in ascending order.
    pub(crate) fn only(&self, partitions: &[Partition]) -> Self {
        let mut topics: Vec<_> = partitions.iter().map(|(topic, _)| topic.clone()).collect();
        topics.dedup();
        let split = Split::SHARED;
        let assigned = partitions.into();
        let start = Start::Earliest;
        Self { topics, split, assigned, start, repeats_order: false, ..self.clone() }
    }

    pub(crate) fn assigned_in(&self, topic: &str) -> impl Iterator<Item = i32> {
        self.assigned.iter().filter(move |(name, _)| **name == *topic).map(|(_, number)| *number)
    }

    pub(crate) fn reads(&self, topic: &Arc<str>, partition: i32) -> bool {
        self.split.contains(partition) || self.assigned.binary_search(&(topic.clone(), partition)).is_ok()
    }

    /// A group can assign a new partition before every broker knows it.
    pub(crate) fn check_known(&self, info: &TopicInfo) -> Result<(), Cause> {
        let topic = &info.origin.topic;
        if self.group_offsets.is_some() && info.ends.len() < self.assigned_in(topic).count().max(1) {
            return Err(Cause::temporary(format!("a broker does not know a new partition of {topic} yet")));
        }
        Ok(())
    }
}

/// The timeout of the request for a topic's `delete.retention.ms`.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The `delete.retention.ms` of each topic. All partitions of a group share one request.
#[derive(Debug, Clone, Default)]
pub(crate) struct Retentions(Arc<Mutex<BTreeMap<String, Option<Duration>>>>);

impl Retentions {
    /// `None` if the topic is not compacted, or the request fails: a source needs no permission to read settings.
    pub(crate) async fn of(&self, brokers: &Brokers, topic: &str) -> Option<Duration> {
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
