//! [`Cluster`]: the source's consumer of one topic. It polls records, and queries the topic's partitions, offsets and
//! id, and the consumer group's offsets and members. A changed topic id shows that the topic was recreated.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    thread,
    time::{Duration, Instant},
};

use ratified_runtime::Cause;
use rdkafka::{
    Offset, TopicPartitionList,
    consumer::{BaseConsumer, CommitMode, Consumer as _},
    error::{KafkaError as DriverError, KafkaResult, RDKafkaErrorCode as Code},
    message::BorrowedMessage,
};

use super::{
    KafkaPosition, Settings, TopicInfo,
    consumer::{COMMIT_FAILED, cannot, consumer_config, missing, off_thread, to_cause},
    context::EventContext,
    offsets::{Committed, GroupOffset, RELEASED, STAMP},
    position::{Ends, Origin, Split},
};
use crate::{
    attempts::with_fresh_metadata,
    connection::{Brokers, enable_debug_log},
    ends::{checked_offsets, ends_of, list_offsets, offset_list, offsets_of, partitions_of, topic_id_of},
    events::AutoClose,
    failure::{FailureKind, code_of, kind_of},
    ffi,
    login::{ConnectError, first_response},
    members::{GroupMember, group_members},
};

/// How long to wait for the topic's id. Brokers before Kafka 2.8 have none.
const ID_TIMEOUT: Duration = Duration::from_secs(1);
/// Short, because the job does not read meanwhile.
const OFFSETS_TIMEOUT: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(10);

type Consumer = BaseConsumer<EventContext>;

pub(crate) enum Release {
    MarkObsolete, // Commits the same offsets with the stamp `RELEASED` as their metadata.
    /// Falls back to `MarkObsolete` if the job lacks the permission.
    Delete,
}

/// A consumer of a topic's committed records, whose partitions are assigned by hand. Clones share the consumer.
///
/// Some methods poll the consumer to handle its events, and would discard any record that arrives. Their comments say
/// "Only before reading". The methods named `request_*` block.
#[derive(Clone)]
pub(crate) struct Cluster {
    consumer: Arc<AutoClose<Consumer>>,
    topic: Arc<str>,
    group: Arc<str>,
    split: Split,
    /// The partitions that a group has assigned to this copy. `split` is then [`Split::SHARED`], which matches none.
    assigned: Arc<[i32]>,
    timeout: Duration,
}

impl Cluster {
    /// Connects, whether or not the topic exists.
    pub(crate) async fn connect(settings: &Settings, topic: &Arc<str>) -> Result<Self, Cause> {
        let brokers = settings.brokers.clone();
        let mut config = consumer_config(&brokers, &settings.group);
        enable_debug_log(&mut config, "topic");
        let context = EventContext { topic: topic.clone(), debug_log: brokers.debug_log.clone(), ..Default::default() };
        let consumer = brokers.connect_with(&config, context, Consumer::client, |consumer| {
            if let Some(wakeup) = settings.wakeup.clone() {
                consumer.set_nonempty_callback(move || wakeup.wake());
            }
        });
        let consumer = consumer.map_err(|error| cannot("create a Kafka consumer", &error))?;
        let cluster = Self {
            consumer: Arc::new(AutoClose::new(consumer)),
            topic: topic.clone(),
            group: settings.group.clone(),
            split: settings.split,
            assigned: settings.assigned_in(topic).collect(),
            timeout: brokers.call_timeout(),
        };
        cluster.blocking(move |cluster| cluster.await_first_response(&brokers)).await?;
        Ok(cluster)
    }

    /// Connects, and fetches the topic's partitions, offsets and id. Fails if the topic does not exist.
    pub(crate) async fn open(settings: &Settings, topic: &Arc<str>) -> Result<(Self, TopicInfo), Cause> {
        let cluster = Self::connect(settings, topic).await?;
        let mut info = cluster.fetch_info(&KafkaPosition::default(), cluster.timeout).await?;
        if info.count.is_none() {
            return Err(missing(topic));
        }
        info.origin.topic_id = cluster.first_id().await?;
        Ok((cluster, info))
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> Result<T, Cause> + Send + 'static,
    ) -> Result<T, Cause> {
        let cluster = self.clone();
        off_thread(move || work(&cluster)).await
    }

    fn events(&self) -> &EventContext {
        self.consumer.context()
    }

    /// Blocks. Only before reading.
    fn await_first_response(&self, brokers: &Brokers) -> Result<(), Cause> {
        let request = |timeout| {
            let response = self.consumer.fetch_metadata(Some(&self.topic), timeout);
            // Polling runs the error callback, which alone learns of a rejected login.
            while response.is_err() && self.consumer.poll(POLL).is_some() {}
            response
        };
        match first_response(brokers, &self.events().rejection, request) {
            Ok(_) => Ok(()),
            Err(why @ ConnectError::Refused(_)) => Err(Cause::new(why)),
            Err(why @ (ConnectError::Failed { .. } | ConnectError::NoToken(_))) => Err(Cause::temporary(why)),
        }
    }

    /// Waits for librdkafka's debug log to show the topic's id, but hardly at all if that log is known to lack ids
    /// (`is_missing`). Blocks. Only before reading.
    fn logged_id(&self) -> Option<String> {
        let events = self.events();
        let deadline = Instant::now() + if events.debug_log.topic_ids.is_missing() { POLL } else { ID_TIMEOUT };
        loop {
            if let Some(id) = &events.ids.lock().first {
                return Some(id.clone());
            }
            if Instant::now() >= deadline {
                return None;
            }
            // No partition is assigned, so this poll handles only log lines.
            let _ = self.consumer.poll(POLL);
        }
    }

    /// The topic's id, from the log or else from a request. These are two tasks, so that a stop skips the second.
    async fn first_id(&self) -> Result<Option<String>, Cause> {
        if let Some(id) = self.blocking(|cluster| Ok(cluster.logged_id())).await? {
            return Ok(Some(id));
        }
        let id = self.blocking(|cluster| cluster.request_id(cluster.timeout)).await?;
        if id.is_some() {
            self.events().ids.lock().is_unlogged = true;
            self.events().debug_log.topic_ids.set_missing("topic ids", "the source requests the id for each batch");
        }
        Ok(id)
    }

    fn request_id(&self, timeout: Duration) -> Result<Option<String>, Cause> {
        let id = topic_id_of(self.consumer.client(), &self.topic, timeout).map_err(|error| self.undescribed(&error))?;
        if let Some(id) = &id {
            self.events().ids.lock().learn(id);
        }
        Ok(id)
    }

    fn undescribed(&self, error: &DriverError) -> Cause {
        cannot(&format!("describe Kafka topic {}", self.topic), error)
    }

    /// Requests the topic's id if [`check_not_recreated`](Self::check_not_recreated) cannot rely on the log.
    pub(super) async fn refresh_unlogged_id(&self) -> Result<(), Cause> {
        if self.events().ids.lock().is_unlogged {
            self.blocking(|cluster| cluster.request_id(cluster.timeout)).await?;
        }
        Ok(())
    }

    /// Fails if the topic was recreated while it was read, because its offsets then refer to other records.
    pub(super) fn check_not_recreated(&self) -> Result<(), Cause> {
        let Some(id) = self.events().ids.lock().changed.clone() else { return Ok(()) };
        Err(Cause::lost(format!("Kafka topic {} was recreated with id {id} while the job read it", self.topic)))
    }

    /// Returns the number of partitions; 0 if the topic does not exist.
    pub(crate) async fn count(&self) -> Result<i32, Cause> {
        Ok(self.blocking(|cluster| cluster.request_count(cluster.timeout)).await?.unwrap_or(0))
    }

    fn request_count(&self, timeout: Duration) -> Result<Option<i32>, Cause> {
        partitions_of(self.consumer.client(), &self.topic, timeout).map_err(|error| self.undescribed(&error))
    }

    pub(crate) async fn members(&self) -> Result<Vec<GroupMember>, Cause> {
        self.blocking(|Self { consumer, topic, group, timeout, .. }| {
            let began = Instant::now();
            let mut attempt = Duration::from_secs(2);
            loop {
                let members = group_members(consumer.client(), group, attempt.min(*timeout));
                match members.map_err(|error| cannot(&format!("describe the consumer group {group}"), &error)) {
                    Err(error) if error.is_temporary() && began.elapsed() < *timeout => thread::sleep(POLL * 10),
                    members => return members,
                }
                // The client forgets a broker that has left the cluster.
                let _ = consumer.fetch_metadata(Some(topic), attempt);
                attempt = (attempt * 2).min(Duration::from_secs(10));
            }
        })
        .await
    }

    /// Keeps the group's offsets in the split from affecting the job's next start. Only before reading.
    pub(crate) async fn release_offsets(&self, release: Release) -> Result<(), Cause> {
        let offsets = match self.committed(self.split.partitions(self.count().await?)).await {
            Err(_) if self.is_group_denied() => return Ok(()),
            offsets => offsets?,
        };
        if offsets.is_empty() {
            return Ok(());
        }
        let list = self.stamped(offsets.iter().map(|(partition, offset)| (*partition, offset.next)), RELEASED)?;
        self.blocking(move |Self { consumer, group, timeout, .. }| {
            if matches!(release, Release::Delete)
                && ffi::delete_offsets(consumer.client(), group, &list, *timeout).is_ok()
            {
                return Ok(());
            }
            let committed = consumer.commit(&list, CommitMode::Sync);
            committed.map_err(|error| cannot(&format!("release the offsets of the consumer group {group}"), &error))
        })
        .await
    }

    /// Whether the brokers have denied the job access to its consumer group.
    pub(super) fn is_group_denied(&self) -> bool {
        self.events().is_group_denied.load(Ordering::Relaxed)
    }

    /// Like [`committed`](Self::committed), with one short attempt. It may be called while records are read.
    pub(super) async fn committed_now(&self, partitions: impl Iterator<Item = i32>) -> Result<Committed, Cause> {
        let list = self.list(partitions.map(|partition| (partition, 0)))?;
        if list.count() == 0 {
            return Ok(BTreeMap::new());
        }
        self.blocking(move |cluster| cluster.request_committed(list, OFFSETS_TIMEOUT).map_err(to_cause)).await
    }

    /// Returns the group's committed offsets in these partitions. Only before reading.
    pub(crate) async fn committed(&self, partitions: impl Iterator<Item = i32>) -> Result<Committed, Cause> {
        let list = self.list(partitions.map(|partition| (partition, 0)))?;
        if list.count() == 0 {
            return Ok(BTreeMap::new());
        }
        self.blocking(move |cluster| {
            let failed = |error| cannot(&format!("fetch the group's offsets in {}", cluster.topic), &error);
            cluster.retry_committed(&list).map_err(failed)
        })
        .await
    }

    /// Blocks. Only before reading.
    fn retry_committed(&self, list: &TopicPartitionList) -> KafkaResult<Committed> {
        let began = Instant::now();
        let mut attempt = Duration::from_secs(1);
        loop {
            let error = match self.request_committed(list.clone(), attempt) {
                Err(error) if kind_of(&error) == FailureKind::Transient && began.elapsed() < self.timeout => error,
                result => return result,
            };
            // A denied request may only time out. Polling runs the error callback, which learns the reason.
            while self.consumer.poll(POLL).is_some() {}
            if self.is_group_denied() || code_of(&error) == Some(Code::GroupAuthorizationFailed) {
                self.events().is_group_denied.store(true, Ordering::Relaxed);
                return Err(DriverError::OffsetFetch(Code::GroupAuthorizationFailed));
            }
            attempt = (attempt * 2).min(self.timeout.saturating_sub(began.elapsed()));
        }
    }

    fn request_committed(&self, list: TopicPartitionList, timeout: Duration) -> KafkaResult<Committed> {
        let list = self.consumer.committed_offsets(list, timeout)?;
        let offsets = checked_offsets(&list)?;
        let mut committed = BTreeMap::new();
        for element in list.elements() {
            if let Some(&next) = offsets.get(&element.partition()) {
                committed.insert(element.partition(), GroupOffset { next, stamp: element.metadata().to_owned() });
            }
        }
        Ok(committed)
    }

    /// Returns the first offset at or after a time, in the partitions that have one.
    pub(super) async fn offsets_at(&self, info: &TopicInfo, timestamp_ms: i64) -> Result<BTreeMap<i32, i64>, Cause> {
        let list = self.list(info.ends.keys().map(|partition| (*partition, timestamp_ms)))?;
        self.blocking(move |Self { consumer, topic, timeout, .. }| {
            let found = with_fresh_metadata(consumer.client(), topic, *timeout, |attempt| {
                checked_offsets(&consumer.offsets_for_times(list.clone(), attempt)?)
            });
            found.map_err(|error| cannot(&format!("look up a timestamp in {topic}"), &error))
        })
        .await
    }

    /// The partition's end offset as of the last fetch. It takes no request.
    pub(super) fn cached_end(&self, partition: i32) -> Option<i64> {
        ffi::cached_end(self.consumer.client(), &self.topic, partition)
    }

    /// Fetches the number of partitions, and the first and end offsets of the split's partitions that are not in
    /// `known`. The future borrows nothing, so it can run in the background.
    pub(super) fn fetch_info(
        &self,
        known: &KafkaPosition,
        timeout: Duration,
    ) -> impl Future<Output = Result<TopicInfo, Cause>> + Send + use<> {
        let cluster = self.clone();
        let known: Vec<_> = known.partitions.keys().copied().collect();
        off_thread(move || cluster.request_info(&known, timeout))
    }

    fn request_info(&self, known: &[i32], timeout: Duration) -> Result<TopicInfo, Cause> {
        let count = self.request_count(timeout)?;
        let is_read =
            |partition: &i32| self.split.contains(*partition) || self.assigned.binary_search(partition).is_ok();
        let is_new = |partition: &i32| known.binary_search(partition).is_err();
        let partitions: Vec<_> = (0..count.unwrap_or(0)).filter(is_read).filter(is_new).collect();
        let ends = self.request_ends(&partitions, timeout)?;
        let cluster_id = self.consumer.client().fetch_cluster_id(timeout);
        let topic_id = self.events().ids.lock().first.clone();
        if topic_id.is_some() && count.is_some() {
            // librdkafka might log the first id, but not a change. The next check repeats a failed request.
            let _ = self.request_id(timeout.min(ID_TIMEOUT));
        }
        let origin = Origin { topic: self.topic.to_string(), topic_id, cluster_id, split: self.split };
        Ok(TopicInfo { origin, count, ends, first: BTreeMap::new() })
    }

    fn request_ends(&self, partitions: &[i32], timeout: Duration) -> Result<BTreeMap<i32, Ends>, Cause> {
        let topic = &*self.topic;
        let list_all = |which| {
            if partitions.len() < 2 {
                return BTreeMap::new();
            }
            let timeout = timeout.min(OFFSETS_TIMEOUT);
            list_offsets(&self.consumer, topic, partitions.iter().copied(), which, timeout).unwrap_or_default()
        };
        let lows = list_all(Offset::Beginning);
        let highs = list_all(Offset::End);
        let mut ends = BTreeMap::new();
        for &partition in partitions {
            let (low, high) = match (lows.get(&partition), highs.get(&partition)) {
                (Some(low), Some(high)) => (*low, *high),
                // A partition that those two requests miss gets its own request, so that its error names it.
                _ => ends_of(self.consumer.client(), (topic, partition), timeout)
                    .map_err(|error| cannot(&format!("list the offsets of {topic} [{partition}]"), &error))?,
            };
            ends.insert(partition, Ends { low, high });
        }
        Ok(ends)
    }

    /// Replaces the assignment with these partitions, each with its next offset.
    pub(super) fn assign(&self, wanted: &[(i32, i64)]) -> Result<(), Cause> {
        let assigned = self.list(wanted.iter().copied()).and_then(|list| self.consumer.assign(&list).map_err(to_cause));
        assigned.map_err(|error| Cause::new(format!("cannot read {}: {error}", self.topic)))
    }

    /// Returns the next fetched record or error, without waiting.
    pub(super) fn poll(&self) -> Option<KafkaResult<BorrowedMessage<'_>>> {
        // A poll returns nothing for a log line, and each metadata refresh queues some for every partition.
        loop {
            let polled = self.consumer.poll(Duration::ZERO);
            if polled.is_some() || !self.events().has_logged.swap(false, Ordering::Relaxed) {
                return polled;
            }
        }
    }

    /// The offset of the end-of-partition event that [`poll`](Self::poll) has just returned.
    pub(super) fn eof_offset(&self, partition: i32) -> i64 {
        self.events().eof.offset(&self.consumer, partition)
    }

    /// Returns the consumer's next offset in each assigned partition. It also moves past transaction markers.
    pub(super) fn positions(&self) -> Result<BTreeMap<i32, i64>, Cause> {
        self.consumer.position().map(|positions| offsets_of(&positions)).map_err(to_cause)
    }

    /// Commits a position to the consumer group for lag monitoring, without waiting.
    pub(super) fn commit_offsets(&self, position: &KafkaPosition) {
        let list = self.stamped(position.offsets(), STAMP);
        if let Err(error) = list.and_then(|list| self.consumer.commit(&list, CommitMode::Async).map_err(to_cause)) {
            self.events().commit_warnings.warn(&self.topic, COMMIT_FAILED, &error.to_string());
        }
    }

    fn stamped(&self, offsets: impl Iterator<Item = (i32, i64)>, stamp: &str) -> Result<TopicPartitionList, Cause> {
        let list = self.list(offsets)?;
        list.elements().iter_mut().for_each(|element| element.set_metadata(stamp));
        Ok(list)
    }

    fn list(&self, offsets: impl Iterator<Item = (i32, i64)>) -> Result<TopicPartitionList, Cause> {
        offset_list(&self.topic, offsets).map_err(to_cause)
    }
}
