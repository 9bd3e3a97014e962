//! [`Cluster`]: the source's consumer of one topic. It polls records, and queries the topic's partitions, offsets and
//! id, and the consumer group's offsets and members. A changed topic id shows that the topic was recreated.

use std::{
    collections::BTreeMap,
    future::Future,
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
    consumer::{cannot, consumer_config, missing, off_thread, to_cause},
    context::EventContext,
    offsets::{GroupOffset, RELEASED, STAMP},
    position::{Ends, KafkaPosition, Origin, Split, TopicInfo},
    settings::Settings,
};
use crate::{
    attempts::with_fresh_metadata,
    connection::{Brokers, enable_debug_log},
    ends::{checked_offsets, ends_of, list_offsets, offsets_of, partitions_of, topic_id_of},
    events::close,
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

/// A consumer of a topic's committed records, whose partitions are assigned by hand.
pub(crate) struct Cluster {
    /// `None` only while it is dropped.
    consumer: Option<Arc<Consumer>>,
    topic: Arc<str>,
    group: Arc<str>,
    split: Split,
    /// The partitions of [`Split::SHARED`].
    assigned: Vec<i32>,
    timeout: Duration,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        close(self.consumer.take());
    }
}

impl Cluster {
    /// Connects, whether or not the topic exists.
    pub(crate) async fn connect(settings: &Settings, topic: &Arc<str>) -> Result<Self, Cause> {
        let Settings { brokers, group, split, .. } = settings;
        let mut config = consumer_config(brokers, group);
        enable_debug_log(&mut config, "topic");
        let context =
            EventContext { topic: topic.clone(), debug_log: brokers.debug_log.clone(), ..EventContext::default() };
        let consumer = brokers.connect(&config, context, Consumer::client);
        let consumer = consumer.map_err(|error| cannot("create a Kafka consumer", &error))?;
        let assigned = settings.assigned_in(topic).collect();
        let topic = topic.clone();
        let group = group.clone();
        let timeout = brokers.call_timeout();
        let cluster = Self { consumer: Some(consumer), topic, group, split: *split, assigned, timeout };
        cluster.await_first_response(brokers.clone()).await?;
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

    fn consumer(&self) -> Result<&Arc<Consumer>, Cause> {
        self.consumer.as_ref().ok_or_else(|| Cause::new("the consumer is closed"))
    }

    /// Waits for the cluster's first response. Must not be called once records are read: it would consume them.
    async fn await_first_response(&self, brokers: Brokers) -> Result<(), Cause> {
        let consumer = self.consumer()?.clone();
        let topic = self.topic.clone();
        off_thread(move || {
            let request = |timeout| {
                let response = consumer.fetch_metadata(Some(&topic), timeout);
                // Polling runs the error callback, which alone learns of a rejected login.
                while response.is_err() && consumer.poll(POLL).is_some() {}
                response
            };
            first_response(&brokers, &consumer.context().rejection, request).map(drop).map_err(|why| match why {
                ConnectError::Refused(_) => Cause::new(why),
                ConnectError::Failed { .. } | ConnectError::NoToken(_) => Cause::temporary(why),
            })
        })
        .await
    }

    /// Returns the topic's id, from librdkafka's log or else from a request. Must not be called once records are read:
    /// it would consume them.
    async fn first_id(&self) -> Result<Option<String>, Cause> {
        if let Some(id) = self.logged_id().await? {
            return Ok(Some(id));
        }
        let id = self.request_id().await?;
        if id.is_some() {
            let context = self.consumer()?.context();
            context.ids().is_unlogged = true;
            context.debug_log.topic_ids.set_missing("topic ids", "the source requests the id for each batch");
        }
        Ok(id)
    }

    async fn request_id(&self) -> Result<Option<String>, Cause> {
        let consumer = self.consumer()?.clone();
        let timeout = self.timeout;
        off_thread(move || learn_id(&consumer, timeout)).await
    }

    /// Requests the topic's id if [`check_not_recreated`](Self::check_not_recreated) cannot rely on the log.
    pub(super) async fn refresh_unlogged_id(&self) -> Result<(), Cause> {
        let is_unlogged = self.consumer()?.context().ids().is_unlogged;
        if is_unlogged {
            self.request_id().await?;
        }
        Ok(())
    }

    async fn logged_id(&self) -> Result<Option<String>, Cause> {
        let consumer = self.consumer()?.clone();
        off_thread(move || {
            let is_missing = consumer.context().debug_log.topic_ids.is_missing();
            let end = Instant::now() + if is_missing { POLL } else { ID_TIMEOUT };
            loop {
                let id = consumer.context().ids().first.clone();
                if id.is_some() || Instant::now() >= end {
                    return Ok(id);
                }
                // No partition is assigned, so this poll handles only log lines.
                let _ = consumer.poll(POLL);
            }
        })
        .await
    }

    /// Fails if the topic was recreated while it was read, because its offsets then refer to other records.
    pub(super) fn check_not_recreated(&self) -> Result<(), Cause> {
        let Some(id) = self.consumer()?.context().ids().changed.clone() else { return Ok(()) };
        let topic = &self.topic;
        Err(Cause::lost(format!("Kafka topic {topic} was recreated with id {id} while the job read it")))
    }

    /// Returns the number of partitions; 0 if the topic does not exist.
    pub(crate) async fn count(&self) -> Result<i32, Cause> {
        let consumer = self.consumer()?.clone();
        let topic = self.topic.clone();
        let timeout = self.timeout;
        let failed = |error| cannot(&format!("describe Kafka topic {}", self.topic), &error);
        let count = off_thread(move || Ok(partitions_of(consumer.client(), &topic, timeout))).await?;
        Ok(count.map_err(failed)?.unwrap_or(0))
    }

    pub(crate) async fn members(&self) -> Result<Vec<GroupMember>, Cause> {
        let consumer = self.consumer()?.clone();
        let group = self.group.clone();
        let timeout = self.timeout;
        let topic = self.topic.clone();
        off_thread(move || {
            let began = Instant::now();
            let mut attempt = Duration::from_secs(2);
            loop {
                let members = group_members(consumer.client(), &group, attempt.min(timeout));
                match members.map_err(|error| cannot(&format!("describe the consumer group {group}"), &error)) {
                    Err(error) if error.is_temporary() && began.elapsed() < timeout => thread::sleep(POLL * 10),
                    members => return members,
                }
                // The client forgets a broker that has left the cluster.
                let _ = consumer.fetch_metadata(Some(&topic), attempt);
                attempt = (attempt * 2).min(Duration::from_secs(10));
            }
        })
        .await
    }

    /// Marks the group's offsets in the split as obsolete. With `deletes`, removes them if the job has that permission.
    /// Must not be called once records are read: it would consume them.
    pub(crate) async fn release_offsets(&self, deletes: bool) -> Result<(), Cause> {
        let offsets = match self.committed(self.split.partitions(self.count().await?)).await {
            Err(_) if self.is_group_denied() => return Ok(()),
            offsets => offsets?,
        };
        if offsets.is_empty() {
            return Ok(());
        }
        let list = self.stamped(offsets.iter().map(|(partition, offset)| (*partition, offset.next)), RELEASED)?;
        let consumer = self.consumer()?.clone();
        let group = self.group.clone();
        let timeout = self.timeout;
        off_thread(move || {
            if deletes && ffi::delete_offsets(consumer.client(), &group, &list, timeout).is_ok() {
                return Ok(());
            }
            let committed = consumer.commit(&list, CommitMode::Sync);
            committed.map_err(|error| cannot(&format!("release the offsets of the consumer group {group}"), &error))
        })
        .await
    }

    pub(super) fn is_group_denied(&self) -> bool {
        self.consumer.as_ref().is_some_and(|consumer| consumer.context().is_group_denied.load(Ordering::Relaxed))
    }

    /// Like [`committed`](Self::committed), with one short attempt. It may be called while records are read.
    pub(super) async fn committed_now(
        &self,
        partitions: impl Iterator<Item = i32>,
    ) -> Result<BTreeMap<i32, GroupOffset>, Cause> {
        let list = self.list(partitions.map(|partition| (partition, 0)))?;
        let consumer = self.consumer()?.clone();
        if list.count() == 0 {
            return Ok(BTreeMap::new());
        }
        let fetch = move || consumer.committed_offsets(list, OFFSETS_TIMEOUT).and_then(|list| group_offsets(&list));
        off_thread(move || fetch().map_err(to_cause)).await
    }

    /// Returns the group's committed offsets in these partitions. Must not be called once records are read: it would
    /// consume them.
    pub(crate) async fn committed(
        &self,
        partitions: impl Iterator<Item = i32>,
    ) -> Result<BTreeMap<i32, GroupOffset>, Cause> {
        let list = self.list(partitions.map(|partition| (partition, 0)))?;
        let timeout = self.timeout;
        if list.count() == 0 {
            return Ok(BTreeMap::new());
        }
        let consumer = self.consumer()?.clone();
        let topic = self.topic.clone();
        off_thread(move || {
            let began = Instant::now();
            let mut attempt = Duration::from_secs(1);
            let committed = loop {
                match consumer.committed_offsets(list.clone(), attempt).and_then(|committed| group_offsets(&committed))
                {
                    Err(error) if kind_of(&error) == FailureKind::Transient && began.elapsed() < timeout => {
                        while consumer.poll(POLL).is_some() {}
                        if consumer.context().is_group_denied.load(Ordering::Relaxed)
                            || code_of(&error) == Some(Code::GroupAuthorizationFailed)
                        {
                            consumer.context().is_group_denied.store(true, Ordering::Relaxed);
                            break Err(DriverError::OffsetFetch(Code::GroupAuthorizationFailed));
                        }
                        attempt = (attempt * 2).min(timeout.saturating_sub(began.elapsed()));
                    }
                    committed => break committed,
                }
            };
            committed.map_err(|error| cannot(&format!("fetch the group's offsets in {topic}"), &error))
        })
        .await
    }

    /// Returns the first offset at or after a time, in the partitions that have one.
    pub(super) async fn offsets_at(&self, info: &TopicInfo, timestamp_ms: i64) -> Result<BTreeMap<i32, i64>, Cause> {
        let list = self.list(info.ends.keys().map(|partition| (*partition, timestamp_ms)))?;
        let consumer = self.consumer()?.clone();
        let topic = self.topic.clone();
        let timeout = self.timeout;
        off_thread(move || {
            let found = with_fresh_metadata(consumer.client(), &topic, timeout, |attempt| {
                checked_offsets(&consumer.offsets_for_times(list.clone(), attempt)?)
            });
            found.map_err(|error| cannot(&format!("look up a timestamp in {topic}"), &error))
        })
        .await
    }

    pub(super) fn cached_end(&self, partition: i32) -> Option<i64> {
        ffi::cached_end(self.consumer.as_ref()?.client(), &self.topic, partition)
    }

    /// Fetches the number of partitions, and the first and end offsets of the split's partitions that are not in
    /// `known`.
    pub(super) fn fetch_info(
        &self,
        known: &KafkaPosition,
        timeout: Duration,
    ) -> impl Future<Output = Result<TopicInfo, Cause>> + Send + use<> {
        let consumer = self.consumer().cloned();
        let topic = self.topic.clone();
        let split = self.split;
        let assigned = self.assigned.clone();
        let known: Vec<_> = known.offsets().map(|(partition, _)| partition).collect();
        async move {
            let consumer = consumer?;
            off_thread(move || {
                let count = partitions_of(consumer.client(), &topic, timeout);
                let count = count.map_err(|error| cannot(&format!("describe Kafka topic {topic}"), &error))?;
                let is_read = |partition: &i32| split.contains(*partition) || assigned.binary_search(partition).is_ok();
                let new = (0..count.unwrap_or(0)).filter(is_read).filter(|number| known.binary_search(number).is_err());
                let new: Vec<_> = new.collect();
                let list =
                    |which| list_offsets(&consumer, &topic, new.iter().copied(), which, timeout.min(OFFSETS_TIMEOUT));
                // A partition that these two requests miss gets its own request, so that its error names it.
                let [low, high] = [Offset::Beginning, Offset::End]
                    .map(|which| if new.len() > 1 { list(which).unwrap_or_default() } else { BTreeMap::new() });
                let ends = new.into_iter().map(|partition| {
                    let listed = low.get(&partition).copied().zip(high.get(&partition).copied());
                    let ends = listed.map_or_else(|| ends_of(consumer.client(), (&topic, partition), timeout), Ok);
                    let (low, high) =
                        ends.map_err(|error| cannot(&format!("list the offsets of {topic} [{partition}]"), &error))?;
                    Ok((partition, Ends { low, high }))
                });
                let ends: BTreeMap<_, _> = ends.collect::<Result<_, Cause>>()?;
                let cluster_id = consumer.client().fetch_cluster_id(timeout);
                let topic_id = consumer.context().ids().first.clone();
                if topic_id.is_some() && count.is_some() {
                    // librdkafka might log the first id, but not a change. The next check repeats a failed request.
                    let _ = learn_id(&consumer, timeout.min(ID_TIMEOUT));
                }
                let origin = Origin { topic: topic.to_string(), topic_id, cluster_id, split };
                Ok(TopicInfo { origin, count, ends, first: BTreeMap::new() })
            })
            .await
        }
    }

    /// Replaces the assignment with these partitions, each with its next offset.
    pub(super) fn assign(&self, wanted: &[(i32, i64)]) -> Result<(), Cause> {
        let assigned =
            self.list(wanted.iter().copied()).and_then(|list| self.consumer()?.assign(&list).map_err(to_cause));
        assigned.map_err(|error| Cause::new(format!("cannot read {}: {error}", self.topic)))
    }

    /// Returns the next fetched record or error, without waiting.
    pub(super) fn poll(&self) -> Result<Option<KafkaResult<BorrowedMessage<'_>>>, Cause> {
        let consumer = self.consumer()?;
        // A poll returns nothing for a log line, and each metadata refresh queues some for every partition.
        loop {
            let polled = consumer.poll(Duration::ZERO);
            if polled.is_some() || !consumer.context().has_logged.swap(false, Ordering::Relaxed) {
                return Ok(polled);
            }
        }
    }

    /// The offset of the end-of-partition event that [`poll`](Self::poll) has just returned.
    pub(super) fn eof_offset(&self, partition: i32) -> Result<i64, Cause> {
        let consumer = self.consumer()?;
        Ok(consumer.context().eof.offset(consumer, partition))
    }

    /// Returns the consumer's next offset in each assigned partition. It also moves past transaction markers.
    pub(super) fn positions(&self) -> Result<BTreeMap<i32, i64>, Cause> {
        self.consumer()?.position().map(|positions| offsets_of(&positions)).map_err(to_cause)
    }

    /// Commits a position to the consumer group for lag monitoring, without waiting.
    pub(super) fn commit_offsets(&self, position: &KafkaPosition) {
        let committed = self
            .stamped(position.offsets(), STAMP)
            .and_then(|list| self.consumer()?.commit(&list, CommitMode::Async).map_err(to_cause));
        if let (Err(error), Some(consumer)) = (committed, &self.consumer) {
            let commit_warnings = &consumer.context().commit_warnings;
            commit_warnings.warn(
                &self.topic,
                "cannot commit group offsets; lag monitoring is out of date",
                &error.to_string(),
            );
        }
    }

    fn stamped(&self, offsets: impl Iterator<Item = (i32, i64)>, stamp: &str) -> Result<TopicPartitionList, Cause> {
        let list = self.list(offsets)?;
        list.elements().iter_mut().for_each(|element| element.set_metadata(stamp));
        Ok(list)
    }

    fn list(&self, offsets: impl Iterator<Item = (i32, i64)>) -> Result<TopicPartitionList, Cause> {
        let mut list = TopicPartitionList::new();
        for (partition, next) in offsets {
            list.add_partition_offset(&self.topic, partition, Offset::Offset(next)).map_err(to_cause)?;
        }
        Ok(list)
    }
}

/// Requests the topic's id, and records it. Blocks.
fn learn_id(consumer: &Consumer, timeout: Duration) -> Result<Option<String>, Cause> {
    let context = consumer.context();
    let id = topic_id_of(consumer.client(), &context.topic, timeout);
    let id = id.map_err(|error| cannot(&format!("describe Kafka topic {}", context.topic), &error))?;
    if let Some(id) = &id {
        context.ids().learn(id);
    }
    Ok(id)
}

fn group_offsets(list: &TopicPartitionList) -> KafkaResult<BTreeMap<i32, GroupOffset>> {
    let offsets = checked_offsets(list)?;
    let stamped = list.elements().into_iter().filter_map(|element| {
        let next = *offsets.get(&element.partition())?;
        Some((element.partition(), GroupOffset { next, stamp: element.metadata().to_owned() }))
    });
    Ok(stamped.collect())
}
