//! A consumer of one topic, and what it finds out about it.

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
    position::{Ends, Look, Origin, Split},
};
use crate::{
    attempts::with_fresh_metadata,
    connection::{Brokers, enable_debug_log},
    debug_log::DebugLog,
    ends::{checked_offsets, ends_of, list_offsets, offsets_of, partitions_of, topic_id_of},
    eof::LastEof,
    events::{Events, close},
    failure::{Meaning, code_of, describe, meaning_of, told},
    ffi,
    login::{Refusal, Unanswered, first_answer},
    members::{GroupMember, group_members},
};

/// How long the topic's id is waited for, which old brokers do not have.
const ID_PATIENCE: Duration = Duration::from_secs(1);
/// Short, because the job does not read meanwhile.
const OFFSETS_TIMEOUT: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(10);
/// That something fails again and again is told so often.
const TOLD_EVERY: Duration = Duration::from_secs(10);

type Consumer = BaseConsumer<Watch>;

/// Collects a consumer's events. librdkafka reads a recreated topic at the old offsets, and only logs the new id.
#[derive(Default)]
struct Watch {
    topic: Arc<str>,
    debug_log: Arc<DebugLog>,
    ids: Mutex<Ids>,
    untold: Rarely,
    refusal: Refusal,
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

impl Watch {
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

impl ClientContext for Watch {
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
        self.refusal.hear(&error, reason);
        self.eof.error(error, reason);
    }
}

impl ConsumerContext for Watch {
    fn commit_callback(&self, result: KafkaResult<()>, _: &TopicPartitionList) {
        if let Err(error) = result {
            self.untold.warn(&self.topic, "cannot commit group offsets; lag monitoring is out of date", &told(&error));
        }
    }
}

/// Tells what would otherwise fill the log.
#[derive(Debug, Default)]
pub(crate) struct Rarely(Mutex<Option<Instant>>);

impl Rarely {
    pub(crate) fn warn(&self, topic: &str, what: &str, error: &str) {
        self.log(|| tracing::warn!(topic, error, "{what}"));
    }

    pub(crate) fn log(&self, log: impl FnOnce()) {
        let mut at = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if at.is_none_or(|at| at.elapsed() >= TOLD_EVERY) {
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
        let watch = Watch { topic: topic.clone(), debug_log: brokers.debug_log.clone(), ..Watch::default() };
        let consumer = brokers.connect(&config, watch, Consumer::client);
        let consumer = consumer.map_err(|error| cannot("create a Kafka consumer", &error))?;
        let assigned = settings.assigned_in(topic).collect();
        let (topic, group, timeout) = (topic.clone(), group.clone(), brokers.call_timeout());
        let cluster = Self { consumer: Some(consumer), topic, group, split: *split, assigned, timeout };
        cluster.reach(brokers.clone()).await?;
        Ok(cluster)
    }

    /// Connects, and looks at the topic.
    pub(crate) async fn open(settings: &Settings, topic: &Arc<str>) -> Result<(Self, Look), Cause> {
        let cluster = Self::connect(settings, topic).await?;
        let mut look = cluster.look(&KafkaPosition::default(), cluster.timeout).await?;
        if look.count.is_none() {
            return Err(missing(topic));
        }
        look.origin.topic_id = cluster.first_id().await?;
        Ok((cluster, look))
    }

    fn consumer(&self) -> Result<&Arc<Consumer>, Cause> {
        self.consumer.as_ref().ok_or_else(|| Cause::new("the consumer is closed"))
    }

    /// Waits for the first answer. Must not be called once records are read: it would take them.
    async fn reach(&self, brokers: Brokers) -> Result<(), Cause> {
        let (consumer, topic) = (self.consumer()?.clone(), self.topic.clone());
        off_thread(move || {
            let ask = |patience| {
                let answer = consumer.fetch_metadata(Some(&topic), patience);
                // Why there is none is only told here.
                while answer.is_err() && consumer.poll(POLL).is_some() {}
                answer
            };
            first_answer(&brokers, &consumer.context().refusal, ask).map(drop).map_err(|why| match why {
                Unanswered::Refused(_) => Cause::new(why),
                Unanswered::Failed { .. } | Unanswered::NoToken(_) => Cause::temporary(why),
            })
        })
        .await
    }

    /// Must not be called once records are read: it would take them.
    async fn first_id(&self) -> Result<Option<String>, Cause> {
        if let Some(id) = self.logged_id().await? {
            return Ok(Some(id));
        }
        let id = self.request_id().await?;
        if id.is_some() {
            let watch = self.consumer()?.context();
            watch.ids().is_unlogged = true;
            watch.debug_log.topic_ids.set_missing("topic ids", "the source requests the id for each batch");
        }
        Ok(id)
    }

    async fn request_id(&self) -> Result<Option<String>, Cause> {
        let consumer = self.consumer()?.clone();
        let timeout = self.timeout;
        off_thread(move || learn_id(&consumer, timeout)).await
    }

    /// Requests the topic's id if [`refuse_another`](Self::refuse_another) cannot rely on the log.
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
            let end = Instant::now() + if is_missing { POLL } else { ID_PATIENCE };
            loop {
                let id = consumer.context().ids().first.clone();
                if id.is_some() || Instant::now() >= end {
                    return Ok(id);
                }
                // Nothing is assigned: only the log can come.
                let _ = consumer.poll(POLL);
            }
        })
        .await
    }

    /// Refuses to go on when the topic was made anew: offsets in it mean something else.
    pub(super) fn refuse_another(&self) -> Result<(), Cause> {
        let Some(id) = self.consumer()?.context().ids().changed.clone() else { return Ok(()) };
        let topic = &self.topic;
        Err(Cause::lost(format!("Kafka topic {topic} was recreated with id {id} while the job read it")))
    }

    /// The number of partitions; 0 if the topic does not exist.
    pub(crate) async fn count(&self) -> Result<i32, Cause> {
        let (consumer, topic, timeout) = (self.consumer()?.clone(), self.topic.clone(), self.timeout);
        let failed = |error| cannot(&format!("describe Kafka topic {}", self.topic), &error);
        let count = off_thread(move || Ok(partitions_of(consumer.client(), &topic, timeout))).await?;
        Ok(count.map_err(failed)?.unwrap_or(0))
    }

    pub(crate) async fn members(&self) -> Result<Vec<GroupMember>, Cause> {
        let (consumer, group, timeout) = (self.consumer()?.clone(), self.group.clone(), self.timeout);
        let topic = self.topic.clone();
        off_thread(move || {
            let (began, mut attempt) = (Instant::now(), Duration::from_secs(2));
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
    /// Must not be called once records are read: it would take them.
    pub(crate) async fn release_offsets(&self, deletes: bool) -> Result<(), Cause> {
        let offsets = match self.committed(self.split.partitions(self.count().await?)).await {
            Err(_) if self.is_group_denied() => return Ok(()),
            offsets => offsets?,
        };
        if offsets.is_empty() {
            return Ok(());
        }
        let list = self.stamped(offsets.iter().map(|(partition, offset)| (*partition, offset.next)), RELEASED)?;
        let (consumer, group, timeout) = (self.consumer()?.clone(), self.group.clone(), self.timeout);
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
        let (list, consumer) = (self.list(partitions.map(|partition| (partition, 0)))?, self.consumer()?.clone());
        if list.count() == 0 {
            return Ok(BTreeMap::new());
        }
        let fetch = move || consumer.committed_offsets(list, OFFSETS_TIMEOUT).and_then(|list| group_offsets(&list));
        off_thread(move || fetch().map_err(driver)).await
    }

    /// What the group has committed in these partitions. Must not be called once records are read: it would take them.
    pub(crate) async fn committed(
        &self,
        partitions: impl Iterator<Item = i32>,
    ) -> Result<BTreeMap<i32, GroupOffset>, Cause> {
        let (list, timeout) = (self.list(partitions.map(|partition| (partition, 0)))?, self.timeout);
        if list.count() == 0 {
            return Ok(BTreeMap::new());
        }
        let (consumer, topic) = (self.consumer()?.clone(), self.topic.clone());
        off_thread(move || {
            let (began, mut attempt) = (Instant::now(), Duration::from_secs(1));
            let committed = loop {
                match consumer.committed_offsets(list.clone(), attempt).and_then(|committed| group_offsets(&committed))
                {
                    Err(error) if meaning_of(&error) == Meaning::Passing && began.elapsed() < timeout => {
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

    /// The first offset at or after a time, in the partitions that have one.
    pub(super) async fn offsets_at(&self, look: &Look, timestamp_ms: i64) -> Result<BTreeMap<i32, i64>, Cause> {
        let list = self.list(look.ends.keys().map(|partition| (*partition, timestamp_ms)))?;
        let (consumer, topic, timeout) = (self.consumer()?.clone(), self.topic.clone(), self.timeout);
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

    /// Finds out how many partitions there are, and where those of the split begin and end that a position does not name.
    pub(super) fn look(
        &self,
        known: &KafkaPosition,
        timeout: Duration,
    ) -> impl Future<Output = Result<Look, Cause>> + Send + use<> {
        let consumer = self.consumer().cloned();
        let (topic, split, assigned) = (self.topic.clone(), self.split, self.assigned.clone());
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
                // A partition that these two requests miss is asked by itself, so that its error names it.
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
                    let _ = learn_id(&consumer, timeout.min(ID_PATIENCE));
                }
                let origin = Origin { topic: topic.to_string(), topic_id, cluster_id, split };
                Ok(Look { origin, count, ends, first: BTreeMap::new() })
            })
            .await
        }
    }

    /// Reads these partitions from now on, from these offsets.
    pub(super) fn assign(&self, wanted: &[(i32, i64)]) -> Result<(), Cause> {
        let assigned =
            self.list(wanted.iter().copied()).and_then(|list| self.consumer()?.assign(&list).map_err(driver));
        assigned.map_err(|error| Cause::new(format!("cannot read {}: {error}", self.topic)))
    }

    /// The next record that is there, or what librdkafka has to say.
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

    /// Where it stands in the partitions that it reads, behind the ends of transactions, too.
    pub(super) fn positions(&self) -> Result<BTreeMap<i32, i64>, Cause> {
        self.consumer()?.position().map(|positions| offsets_of(&positions)).map_err(driver)
    }

    /// Tells the group of a position, without waiting.
    pub(super) fn tell(&self, position: &KafkaPosition) {
        let committed = self
            .stamped(position.offsets(), STAMP)
            .and_then(|list| self.consumer()?.commit(&list, CommitMode::Async).map_err(driver));
        if let (Err(error), Some(consumer)) = (committed, &self.consumer) {
            let untold = &consumer.context().untold;
            untold.warn(&self.topic, "cannot commit group offsets; lag monitoring is out of date", &error.to_string());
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
            list.add_partition_offset(&self.topic, partition, Offset::Offset(next)).map_err(driver)?;
        }
        Ok(list)
    }
}

/// Requests the topic's id, and records it. Blocks.
fn learn_id(consumer: &Consumer, timeout: Duration) -> Result<Option<String>, Cause> {
    let watch = consumer.context();
    let id = topic_id_of(consumer.client(), &watch.topic, timeout);
    let id = id.map_err(|error| cannot(&format!("describe Kafka topic {}", watch.topic), &error))?;
    if let Some(id) = &id {
        watch.ids().learn(id);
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

pub(crate) fn cannot(doing: &str, error: &DriverError) -> Cause {
    let text = describe(doing, error);
    match (meaning_of(error), code_of(error)) {
        (_, Some(Code::GroupAuthorizationFailed)) => Cause::new(format!("{text}; grant Read on the group")),
        (_, Some(Code::Authentication | Code::UnsupportedVersion | Code::InvalidTopic)) => Cause::new(text),
        _ if matches!(error, DriverError::MessageConsumptionFatal(_)) => Cause::new(text),
        (Meaning::Passing | Meaning::Missing, _) => Cause::temporary(text),
        _ => Cause::new(text),
    }
}

pub(crate) fn missing(topic: &str) -> Cause {
    Cause::new(format!("Kafka topic {topic} does not exist; create it or correct the name"))
}

fn driver(error: DriverError) -> Cause {
    Cause::new(told(&error))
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
    fn the_first_id_of_a_topic_is_its_own_and_another_one_a_change() {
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
