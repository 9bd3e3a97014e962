//! [`Cluster`]: the source's consumer of one topic. It polls records, and queries the topic's partitions, offsets and
//! id, and the consumer group's offsets and members. A changed topic id shows that the topic was recreated.

use std::{
    collections::BTreeMap,
    future::Future,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use ratified_runtime::{Cause, author::traced_blocking};
use rdkafka::{
    ClientConfig, ClientContext, Offset, Statistics, TopicPartitionList,
    config::RDKafkaLogLevel,
    consumer::{BaseConsumer, CommitMode, Consumer as _, ConsumerContext},
    error::{KafkaError as DriverError, KafkaResult, RDKafkaErrorCode as Code},
    message::BorrowedMessage,
};

use super::{
    KafkaPosition, Settings,
    offsets::{GroupOffset, RELEASED, STAMP},
    position::{Ends, Origin, Split, TopicInfo},
};
use crate::{
    attempts::with_fresh_metadata,
    connection::{Brokers, enable_debug_log},
    debug_log::DebugLog,
    ends::{checked_offsets, ends_of, list_offsets, offsets_of, partitions_of, topic_id_of},
    eof::LastEof,
    events::{Events, close},
    failure::{FailureKind, code_of, describe, error_text, kind_of},
    ffi,
    login::{ConnectError, LoginRejection, first_response},
    members::{GroupMember, group_members},
};

/// How long to wait for the topic's id. Brokers before Kafka 2.8 have none.
const ID_TIMEOUT: Duration = Duration::from_secs(1);
/// Short, because the job does not read meanwhile.
const OFFSETS_TIMEOUT: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(10);
/// The minimum interval between two warnings about a recurring failure.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

type Consumer = BaseConsumer<EventContext>;

/// Collects a consumer's events. librdkafka reads a recreated topic at the old offsets, and only logs the new id.
#[derive(Default)]
struct EventContext {
    topic: Arc<str>,
    debug_log: Arc<DebugLog>,
    ids: Mutex<Ids>,
    commit_warnings: LogLimiter,
    rejection: LoginRejection,
    /// Requests to the group only time out in this case.
    is_group_denied: AtomicBool,
    has_logged: AtomicBool,
    eof: LastEof,
}

#[derive(Debug, Default)]
struct Ids {
    first: Option<String>,
    changed: Option<String>,
    /// The topic has an id that the log did not report, so the log would not report a change either.
    is_unlogged: bool,
}

impl EventContext {
    fn ids(&self) -> MutexGuard<'_, Ids> {
        self.ids.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Ids {
    fn learn(&mut self, id: &str) {
        match &self.first {
            None => self.first = Some(id.to_owned()),
            Some(first) if first == id => {}
            Some(_) => self.changed = Some(id.to_owned()),
        }
    }
}

/// The id in `Topic orders changed id from AAAAAAAAAAAAAAAAAAAAAA to nRXt9oOXSiCQkI4XsvvnLw`.
fn id_in<'a>(message: &'a str, topic: &str) -> Option<&'a str> {
    let (before, ids) = message.split_once(" changed id from ")?;
    let (_, id) = ids.split_once(" to ")?;
    before.strip_suffix(topic)?.ends_with("Topic ").then(|| id.trim())
}

impl ClientContext for EventContext {
    fn log(&self, level: RDKafkaLogLevel, what: &str, message: &str) {
        self.has_logged.store(true, Ordering::Relaxed);
        if let Some(id) = id_in(message, &self.topic)
            && !self.debug_log.is_suppressed(message)
        {
            self.ids().learn(id);
        }
        Events.log(level, what, message);
    }

    fn stats(&self, statistics: Statistics) {
        Events.stats(statistics);
    }

    fn error(&self, error: DriverError, reason: &str) {
        self.is_group_denied.fetch_or(code_of(&error) == Some(Code::GroupAuthorizationFailed), Ordering::Relaxed);
        self.rejection.record(&error, reason);
        self.eof.error(error, reason);
    }
}

impl ConsumerContext for EventContext {
    fn commit_callback(&self, result: KafkaResult<()>, _: &TopicPartitionList) {
        if let Err(error) = result {
            self.commit_warnings.warn(
                &self.topic,
                "cannot commit group offsets; lag monitoring is out of date",
                &error_text(&error),
            );
        }
    }
}

/// Limits a recurring warning to one per [`LOG_INTERVAL`].
#[derive(Debug, Default)]
pub(crate) struct LogLimiter(Mutex<Option<Instant>>);

impl LogLimiter {
    pub(crate) fn warn(&self, topic: &str, what: &str, error: &str) {
        self.log(|| tracing::warn!(topic, error, "{what}"));
    }

    pub(crate) fn log(&self, log: impl FnOnce()) {
        let mut at = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            *at = Some(Instant::now());
            log();
        }
    }
}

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

pub(crate) fn consumer_config(brokers: &Brokers, group: &str) -> ClientConfig {
    let defaults = [
        // Brokers serve what is on disk without checking it.
        ("check.crcs", "true"),
        // librdkafka needs about 300 bytes for each queued record, which the limit in bytes does not count.
        ("queued.min.messages", "20000"),
        // Also the limit of one fetch.
        ("queued.max.messages.kbytes", "4096"),
        ("fetch.wait.max.ms", "100"),
        // By default, librdkafka pauses for a second once the queue is full.
        ("fetch.queue.backoff.ms", "3"),
    ];
    let mut config = brokers.with_defaults(&defaults).config();
    config
        .set("group.id", group)
        .set("enable.auto.commit", "false")
        .set("enable.auto.offset.store", "false")
        .set("auto.offset.reset", "error")
        .set("isolation.level", "read_committed")
        .set("enable.partition.eof", "true");
    config
}

fn group_offsets(list: &TopicPartitionList) -> KafkaResult<BTreeMap<i32, GroupOffset>> {
    let offsets = checked_offsets(list)?;
    let stamped = list.elements().into_iter().filter_map(|element| {
        let next = *offsets.get(&element.partition())?;
        Some((element.partition(), GroupOffset { next, stamp: element.metadata().to_owned() }))
    });
    Ok(stamped.collect())
}

/// A rejected login is temporary here. The retry connects again, which reports wrong credentials.
pub(crate) fn cannot(doing: &str, error: &DriverError) -> Cause {
    let text = describe(doing, error);
    match (kind_of(error), code_of(error)) {
        (_, Some(Code::GroupAuthorizationFailed)) => {
            Cause::new(format!("{text}; grant Read on the group (AlterGroup and DescribeGroup in MSK's IAM)"))
        }
        (_, Some(Code::UnsupportedVersion | Code::InvalidTopic)) => Cause::new(text),
        _ if matches!(error, DriverError::MessageConsumptionFatal(_)) => Cause::new(text),
        (FailureKind::Transient | FailureKind::Missing, _) => Cause::temporary(text),
        _ => Cause::new(text),
    }
}

pub(crate) fn missing(topic: &str) -> Cause {
    Cause::new(format!("Kafka topic {topic} does not exist; create it or correct the name"))
}

fn to_cause(error: DriverError) -> Cause {
    Cause::new(error_text(&error))
}

pub(super) async fn off_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Cause> + Send + 'static,
) -> Result<T, Cause> {
    tokio::task::spawn_blocking(traced_blocking(work)).await.map_err(Cause::new)?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_logged_topic_id_is_kept_and_another_one_is_a_change() {
        let line = |topic: &str, id: &str| {
            format!("[thrd:main]: Topic {topic} changed id from AAAAAAAAAAAAAAAAAAAAAA to {id}")
        };
        let mut ids = Ids::default();
        for (topic, id, expected) in [
            ("other", "T0", (None, None)),
            ("my.orders", "T0", (None, None)),
            ("orders", "T1", (Some("T1"), None)),
            ("orders", "T1", (Some("T1"), None)),
            ("orders", "T/2", (Some("T1"), Some("T/2"))),
        ] {
            if let Some(id) = id_in(&line(topic, id), "orders") {
                ids.learn(id);
            }
            assert_eq!((ids.first.as_deref(), ids.changed.as_deref()), expected, "{topic} {id}");
        }
        assert_eq!(id_in("Topic orders partition count changed from 1 to 2", "orders"), None);
    }
}
