//! The sink's consumer. It reads a range of one partition, and queries offsets and metadata. All calls block.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{ControlFlow, Range},
    time::{Duration, Instant},
};

use ratified_runtime::SinkError;
use rdkafka::{
    Offset, TopicPartitionList,
    consumer::{BaseConsumer, Consumer as _},
    error::KafkaError as DriverError,
    message::{BorrowedMessage, Message as _},
};

use crate::{
    connection::Brokers,
    ends::{ends_of, list_offsets, offset_list, partitions_of, topic_id_of},
    eof::LastEof,
    events::AutoClose,
    failure::{FailureKind, determinate_error, error_text, kind_of},
};

const POLL: Duration = Duration::from_millis(100);
const PROGRESS_PERIOD: Duration = Duration::from_secs(5);
/// How long a reader waits for a record before it logs a warning, and the interval between such warnings.
const WARN_AFTER: Duration = Duration::from_secs(5);

/// Why a read, or an attempt to publish, has stopped early.
#[derive(Debug)]
pub(super) enum Stop {
    /// The requested records do not exist, or no longer do.
    Gone(String),
    /// Another process is committing for the same client, or a response was lost. Only the commit markers show whether
    /// the rows were published.
    Uncertain(String),
    /// Any other error. No rows were published.
    Failed(SinkError),
    /// No record arrived within the timeout.
    TimedOut(String),
    /// The broker rejected timestamps that may have expired while they were staged.
    Expired(SinkError),
}

impl Stop {
    pub(super) fn into_error(self) -> SinkError {
        match self {
            Self::Gone(why) | Self::Uncertain(why) | Self::TimedOut(why) => SinkError::determinate(why),
            Self::Failed(error) | Self::Expired(error) => error,
        }
    }
}

impl From<SinkError> for Stop {
    fn from(error: SinkError) -> Self {
        Self::Failed(error)
    }
}

/// Whether a read waits or returns at the end of its partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AtEnd {
    Wait,
    /// Returns once the broker has reached this offset, which the leader has listed.
    ReturnFrom(i64),
}

/// A consumer whose partitions are assigned by hand. It joins no group, and commits no offsets.
pub(super) struct Reader {
    consumer: AutoClose<BaseConsumer<LastEof>>,
    timeout: Duration,
}

impl Reader {
    pub(super) fn open(brokers: &Brokers) -> Result<Self, SinkError> {
        Self::with_isolation(brokers, "read_committed")
    }

    /// Also reads the records of open and aborted Kafka transactions.
    pub(super) fn uncommitted(brokers: &Brokers) -> Result<Self, SinkError> {
        Self::with_isolation(brokers, "read_uncommitted")
    }

    fn with_isolation(brokers: &Brokers, isolation: &str) -> Result<Self, SinkError> {
        let mut config = brokers.config();
        config
            // A follower learns of commits later than the leader.
            .remove("client.rack")
            // librdkafka assigns partitions only to a member of a group; nothing is ever stored under this name.
            .set("group.id", "ratified")
            .set("enable.auto.commit", "false")
            .set("enable.auto.offset.store", "false")
            .set("auto.offset.reset", "error")
            .set("isolation.level", isolation)
            .set("check.crcs", "true")
            .set("enable.partition.eof", "true")
            // Short, because the next partition is not fetched until the previous one's fetch has returned.
            .set("fetch.wait.max.ms", "10")
            .set("fetch.queue.backoff.ms", "2")
            .set("fetch.error.backoff.ms", "100")
            .set("queued.max.messages.kbytes", "2048");
        let consumer = brokers
            .connect(&config, LastEof::default(), BaseConsumer::client)
            .map_err(|error| determinate_error("create a Kafka consumer", &error))?;
        Ok(Self { consumer: AutoClose::new(consumer), timeout: brokers.call_timeout() })
    }

    pub(super) fn partitions(&self, topic: &str) -> Result<Option<i32>, SinkError> {
        let partitions = partitions_of(self.consumer.client(), topic, self.timeout);
        partitions.map_err(|error| determinate_error(&format!("describe Kafka topic {topic}"), &error))
    }

    /// Fails unless the partition's log still covers the offsets `first..=last`.
    pub(super) fn check(&self, (topic, partition): (&str, i32), first: i64, last: i64) -> Result<(), Stop> {
        let (low, high) = self.ends((topic, partition))?;
        if low <= first && last < high {
            return Ok(());
        }
        Err(Stop::Gone(format!(
            "{topic} [{partition}] holds offsets {low}..{high}, but the rows were at {first}..={last}"
        )))
    }

    pub(super) fn ends(&self, (topic, partition): (&str, i32)) -> Result<(i64, i64), SinkError> {
        let ends = ends_of(self.consumer.client(), (topic, partition), self.timeout);
        ends.map_err(|error| determinate_error(&format!("list the offsets of {topic} [{partition}]"), &error))
    }

    pub(super) fn end_within(&self, (topic, partition): (&str, i32), timeout: Duration) -> Option<i64> {
        list_offsets(&self.consumer, topic, [partition], Offset::End, timeout).ok()?.remove(&partition)
    }

    pub(super) fn ends_of(
        &self,
        topic: &str,
        partitions: impl IntoIterator<Item = i32>,
    ) -> Result<BTreeMap<i32, i64>, SinkError> {
        let ends = list_offsets(&self.consumer, topic, partitions, Offset::End, self.timeout);
        ends.map_err(|error| determinate_error(&format!("list the offsets of {topic}"), &error))
    }

    /// Returns a topic's id, or `None` on brokers without topic ids. A missing topic is a temporary error.
    pub(super) fn topic_id(&self, topic: &str) -> Result<Option<String>, SinkError> {
        let id = topic_id_of(self.consumer.client(), topic, self.timeout);
        id.map_err(|error| determinate_error(&format!("describe Kafka topic {topic}"), &error))
    }

    /// Returns the topic's id, or the cluster's on brokers without topic ids.
    pub(super) fn identity(&self, topic: &str) -> Result<String, SinkError> {
        let id = self.topic_id(topic)?.or_else(|| self.consumer.client().fetch_cluster_id(self.timeout));
        id.ok_or_else(|| SinkError::determinate("the Kafka brokers did not report their cluster id"))
    }

    /// The partitions in which this reader gets a record at exactly the given offset. It must not be used afterwards.
    pub(super) fn has_records_at(
        self,
        topic: &str,
        mut offsets: BTreeMap<i32, i64>,
    ) -> Result<BTreeSet<i32>, SinkError> {
        let consumer = &self.consumer;
        let failed = |error| determinate_error(&format!("read {topic} back"), &error);
        let oldest =
            list_offsets(consumer, topic, offsets.keys().copied(), Offset::Beginning, self.timeout).map_err(failed)?;
        offsets.retain(|partition, offset| oldest.get(partition).is_some_and(|oldest| oldest <= offset));
        consumer.assign(&offset_list(topic, offsets.clone()).map_err(failed)?).map_err(failed)?;
        let mut found = BTreeSet::new();
        let mut progress_at = Instant::now();
        while !offsets.is_empty() {
            let (partition, offset) = match consumer.poll(POLL) {
                _ if progress_at.elapsed() > self.timeout => {
                    return Err(SinkError::determinate(format!("timed out reading {topic} back")));
                }
                Some(Ok(message)) => (message.partition(), Some(message.offset())),
                Some(Err(DriverError::PartitionEOF(partition))) => (partition, None),
                // Either the role may only write this topic, or the rows have just expired.
                Some(Err(error)) if matches!(kind_of(&error), FailureKind::Permanent(_) | FailureKind::OutOfRange) => {
                    break;
                }
                Some(Err(_)) | None => continue,
            };
            let Some(wanted) = offsets.remove(&partition) else { continue };
            if offset == Some(wanted) {
                found.insert(partition);
            }
            progress_at = Instant::now();
            let mut finished = TopicPartitionList::new();
            finished.add_partition(topic, partition);
            consumer.pause(&finished).map_err(failed)?;
        }
        Ok(found)
    }

    /// Gives `each` the records in a range of offsets, and possibly the next one. No open transaction may hide any.
    pub(super) fn read_range(
        &self,
        partition: (&str, i32),
        offsets: Range<i64>,
        each: impl FnMut(&BorrowedMessage<'_>) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        self.read_past(partition, offsets.end, offsets, each)
    }

    /// Like [`read_range`](Self::read_range), but also ends with the partition, once that has reached `listed_end`.
    pub(super) fn read_past(
        &self,
        partition: (&str, i32),
        listed_end: i64,
        offsets: Range<i64>,
        mut each: impl FnMut(&BorrowedMessage<'_>) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        if offsets.is_empty() {
            return Ok(());
        }
        let mut reported_at = Instant::now();
        self.read_until(partition, offsets.start, self.timeout, AtEnd::ReturnFrom(listed_end), |message| {
            each(message)?;
            if reported_at.elapsed() >= PROGRESS_PERIOD {
                reported_at = Instant::now();
                let (topic, partition) = partition;
                let end = Some(offsets.end).filter(|end| *end < i64::MAX);
                tracing::info!(topic, partition, offset = message.offset(), end, "still reading the Kafka topic");
            }
            Ok(stop_if(message.offset() >= offsets.end - 1))
        })
    }

    /// Gives `each` the records from this offset on, until it breaks or no record arrives for `idle_timeout`.
    pub(super) fn read(
        &self,
        partition: (&str, i32),
        from: i64,
        idle_timeout: Duration,
        each: impl FnMut(&BorrowedMessage<'_>) -> Result<ControlFlow<()>, Stop>,
    ) -> Result<(), Stop> {
        self.read_until(partition, from, idle_timeout, AtEnd::Wait, each)
    }

    fn read_until(
        &self,
        (topic, partition): (&str, i32),
        from: i64,
        idle_timeout: Duration,
        at_end: AtEnd,
        mut each: impl FnMut(&BorrowedMessage<'_>) -> Result<ControlFlow<()>, Stop>,
    ) -> Result<(), Stop> {
        // Start at a numeric offset. While it does not know a partition's leader, librdkafka tries to resolve
        // `Beginning` only every half second.
        let start = if from > 0 { from } else { self.ends((topic, partition))?.0 };
        let assigned = offset_list(topic, [(partition, start)]).and_then(|list| self.consumer.assign(&list));
        assigned.map_err(|error| determinate_error(&format!("read {topic}"), &error))?;
        let read = self.poll_records((topic, partition), from, idle_timeout, at_end, &mut each);
        // The result of the read stands. A consumer that cannot unassign fails at its next use.
        let _ = self.consumer.unassign();
        read
    }

    fn poll_records(
        &self,
        (topic, partition): (&str, i32),
        from: i64,
        idle_timeout: Duration,
        at_end: AtEnd,
        each: &mut impl FnMut(&BorrowedMessage<'_>) -> Result<ControlFlow<()>, Stop>,
    ) -> Result<(), Stop> {
        let consumer = &self.consumer;
        let mut received_at = Instant::now();
        let mut warned_at = Instant::now();
        let mut last = "no records arrived".to_owned();
        let mut next = from;
        while received_at.elapsed() < idle_timeout {
            match consumer.poll(POLL) {
                Some(Ok(message)) if message.topic() == topic && message.partition() == partition => {
                    received_at = Instant::now();
                    // Skip repeats, such as records that were prefetched for an earlier read.
                    if message.offset() >= next {
                        next = message.offset().saturating_add(1);
                        if each(&message)?.is_break() {
                            return Ok(());
                        }
                    }
                }
                Some(Err(DriverError::PartitionEOF(ended))) if ended == partition => {
                    let reached = consumer.context().offset(consumer, partition); // Where the broker saw the end.
                    if matches!(at_end, AtEnd::ReturnFrom(end) if reached >= end) {
                        return Ok(());
                    }
                }
                // No event, or one that is left over from a partition that was read earlier.
                Some(Ok(_) | Err(DriverError::PartitionEOF(_))) | None => {}
                Some(Err(error)) => match kind_of(&error) {
                    FailureKind::OutOfRange => return Err(Stop::Gone(error_text(&error))),
                    FailureKind::Permanent(_) => {
                        let doing = format!("read {topic} [{partition}] at offset {next}");
                        return Err(determinate_error(&doing, &error).into());
                    }
                    // librdkafka retries by itself.
                    _ => last = error_text(&error),
                },
            }
            if warned_at.elapsed() > WARN_AFTER && received_at.elapsed() > WARN_AFTER {
                warned_at = Instant::now();
                tracing::warn!(
                    topic, partition, waited = ?received_at.elapsed(), last,
                    "waiting for records: an open Kafka transaction may block this partition until it times out"
                );
            }
        }
        Err(Stop::TimedOut(format!("timed out reading {topic} [{partition}]: {last}")))
    }
}

pub(super) fn stop_if(is_done: bool) -> ControlFlow<()> {
    if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
}
