//! Reads single records on a consumer of its own: to compare a position's [`Anchor`]s with the log, to find the
//! partition that an error of the client does not name, and to restore the record of a dead letter. An anchor is the
//! offset, leader epoch and checksum of the last record that was read in a partition.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use ratified_runtime::Cause;
use rdkafka::{
    consumer::{BaseConsumer, Consumer as _},
    error::{KafkaError as DriverError, KafkaResult, RDKafkaErrorCode as Code},
};

use super::{
    KafkaMessage, KafkaPosition, Settings,
    anchor::Anchor,
    consumer::{cannot, consumer_config, off_thread},
    message::Arena,
};
use crate::{
    ends::{ends_of, offset_list, partitions_of},
    eof::LastEof,
    events::AutoClose,
    failure::{FailureKind, code_of, kind_of},
    ffi,
};

const POLL: Duration = Duration::from_millis(100);

/// The partitions whose log no longer leads up to the position.
pub(super) async fn truncated(
    settings: &Settings,
    topic: &Arc<str>,
    position: &KafkaPosition,
) -> Result<Vec<i32>, Cause> {
    if position.anchors.is_empty() {
        return Ok(Vec::new());
    }
    let position = position.clone();
    let probe = Probe::connect(settings, topic)?;
    off_thread(move || {
        let mut truncated = Vec::new();
        for (partition, next) in position.offsets() {
            let Some(anchor) = position.anchors.get(&partition) else { continue };
            if !probe.is_intact(partition, *anchor, next).map_err(|error| probe.failed(partition, next, &error))? {
                truncated.push(partition);
            }
        }
        Ok(truncated)
    })
    .await
}

/// Repeats a failed read to find its partition and offset.
pub(super) async fn locate(settings: &Settings, topic: &Arc<str>, positions: Vec<(i32, i64)>) -> Result<(), Cause> {
    let probe = Probe::connect(settings, topic)?;
    off_thread(move || {
        for (partition, next) in positions {
            probe.first(partition, next).map_err(|error| probe.failed(partition, next, &error))?;
        }
        Ok(())
    })
    .await
}

/// Chooses the cause of a failed read, given the result of [`locate`]. A broker that is starting can deny a permission
/// that the job has, so a denial is final only if the second read confirms it.
pub(super) fn confirm(error: &DriverError, first: Cause, located: Option<Cause>) -> Cause {
    match located {
        Some(located) if !located.is_temporary() => located,
        _ if code_of(error) == Some(Code::TopicAuthorizationFailed) => Cause::temporary(first.to_string()),
        _ => first,
    }
}

/// All calls block.
pub(super) struct Probe {
    consumer: AutoClose<BaseConsumer<LastEof>>,
    topic: Arc<str>,
    timeout: Duration,
}

impl Probe {
    pub(super) fn connect(settings: &Settings, topic: &Arc<str>) -> Result<Self, Cause> {
        let mut config = consumer_config(&settings.brokers, &settings.group);
        config.set("fetch.wait.max.ms", "10").set("queued.min.messages", "1");
        // A follower may not have the record yet.
        config.remove("client.rack");
        let consumer = settings.brokers.connect(&config, LastEof::default(), BaseConsumer::client);
        let consumer = consumer.map_err(|error| cannot("create a Kafka consumer", &error))?;
        Ok(Self { consumer: AutoClose::new(consumer), topic: topic.clone(), timeout: settings.brokers.call_timeout() })
    }

    /// The record at exactly this offset, if it still exists.
    pub(super) fn record(&self, partition: i32, offset: i64) -> Result<Option<KafkaMessage>, Cause> {
        let read = || {
            if partitions_of(self.consumer.client(), &self.topic, self.timeout)?.is_none_or(|count| count <= partition)
            {
                return Ok(None);
            }
            self.consumer.assign(&offset_list(&self.topic, [(partition, offset)])?)?;
            self.next_record()
        };
        match read() {
            Ok(found) => Ok(found.map(|(record, _)| record).filter(|record| record.offset == offset)),
            Err(error) if kind_of(&error) == FailureKind::OutOfRange => Ok(None),
            Err(error) => Err(self.failed(partition, offset, &error)),
        }
    }

    /// Whether the partition's log still leads from the anchor to the offset `next`.
    fn is_intact(&self, partition: i32, anchor: Anchor, next: i64) -> KafkaResult<bool> {
        // Retention may remove the anchor at any time, which does not invalidate the position.
        let is_expired = || {
            ends_of(self.consumer.client(), (&self.topic, partition), self.timeout).map(|(low, _)| anchor.offset < low)
        };
        if is_expired()? {
            return Ok(true);
        }
        match self.compare(partition, anchor, next) {
            Err(error) if kind_of(&error) == FailureKind::OutOfRange => is_expired(),
            compared => compared,
        }
    }

    /// Returns whether the anchor is still the last record before `next`, or was removed only by compaction.
    fn compare(&self, partition: i32, anchor: Anchor, next: i64) -> KafkaResult<bool> {
        match self.first(partition, anchor.offset)? {
            Some(found) if found.is_same_record(anchor) && anchor.offset + 1 == next => return Ok(true),
            Some(found) if found.is_same_record(anchor) => {}
            Some(found) if found.offset < next => return Ok(false),
            // Compaction and truncation both remove records. The broker's leader epochs tell them apart (KIP-320).
            _ => {
                let mut list = offset_list(&self.topic, [(partition, anchor.offset)])?;
                ffi::set_leader_epoch(&mut list, &self.topic, partition, anchor.leader_epoch);
                self.consumer.seek_partitions(list, self.timeout)?.elements().iter().try_for_each(|one| one.error())?;
            }
        }
        Ok(self.next()?.is_none_or(|found| found.offset >= next))
    }

    fn first(&self, partition: i32, offset: i64) -> KafkaResult<Option<Anchor>> {
        self.consumer.assign(&offset_list(&self.topic, [(partition, offset)])?)?;
        self.next()
    }

    /// `None` at the end of the partition.
    fn next(&self) -> KafkaResult<Option<Anchor>> {
        Ok(self.next_record()?.map(|(record, leader_epoch)| Anchor::of(&record, leader_epoch)))
    }

    fn next_record(&self) -> KafkaResult<Option<(KafkaMessage, i32)>> {
        let began = Instant::now();
        let mut listed_end = None;
        while began.elapsed() < self.timeout {
            match self.consumer.poll(POLL) {
                Some(Ok(message)) => {
                    let record = KafkaMessage::read(&message, &self.topic, &mut Arena::default());
                    return Ok(Some((record, ffi::leader_epoch(&message))));
                }
                Some(Err(DriverError::PartitionEOF(partition))) => {
                    let reached = self.consumer.context().offset(&self.consumer, partition);
                    if listed_end.is_none() {
                        listed_end = Some(ends_of(self.consumer.client(), (&self.topic, partition), self.timeout)?.1);
                    }
                    // A broker that lags reports an end before the one that the leader lists.
                    if listed_end.is_some_and(|end| reached >= end) {
                        return Ok(None);
                    }
                }
                Some(Err(error)) if matches!(kind_of(&error), FailureKind::OutOfRange | FailureKind::Permanent(_)) => {
                    return Err(error);
                }
                _ => {}
            }
        }
        Err(DriverError::MessageConsumption(Code::OperationTimedOut))
    }

    fn failed(&self, partition: i32, offset: i64, error: &DriverError) -> Cause {
        cannot(&format!("read {} [{partition}] at offset {offset}", self.topic), error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_denial_is_final_only_if_a_second_read_is_denied_too() {
        for (first, second, is_retried) in [
            (Code::TopicAuthorizationFailed, Some(Code::TopicAuthorizationFailed), false),
            (Code::TopicAuthorizationFailed, Some(Code::OperationTimedOut), true),
            (Code::TopicAuthorizationFailed, None, true),
            (Code::BadMessage, None, false),
        ] {
            let error = DriverError::MessageConsumption(first);
            let located = second.map(|code| cannot("read", &DriverError::MessageConsumption(code)));
            let cause = confirm(&error, cannot("read", &error), located);
            assert_eq!(cause.is_temporary(), is_retried, "{first:?}, then {second:?}");
        }
    }
}
