//! Splits a call into short attempts, so that one failed broker does not use up its whole timeout.

use std::{
    thread,
    time::{Duration, Instant},
};

use rdkafka::{
    client::{Client, ClientContext},
    error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code},
    metadata::Metadata,
};

use crate::failure::code_of;

const SHORTEST_ATTEMPT: Duration = Duration::from_secs(2);
pub(crate) const PAUSE: Duration = Duration::from_millis(20);

/// The attempts of one call that is safe to repeat.
pub(crate) struct Attempts {
    began: Instant,
    timeout: Duration,
}

impl Attempts {
    pub(crate) fn new(timeout: Duration) -> Self {
        Self { began: Instant::now(), timeout }
    }

    pub(crate) fn next_timeout(&self) -> Duration {
        attempt_timeout(self.began.elapsed(), self.timeout)
    }

    pub(crate) fn may_retry(&self, error: &KafkaError) -> bool {
        code_of(error).is_some_and(is_failover) && self.has_time()
    }

    fn has_time(&self) -> bool {
        self.began.elapsed() + PAUSE < self.timeout
    }
}

/// Repeats a request to a topic's leaders, and finds the current leaders in between. Blocks.
pub(crate) fn with_fresh_metadata<T, C: ClientContext>(
    client: &Client<C>,
    topic: &str,
    timeout: Duration,
    request: impl Fn(Duration) -> KafkaResult<T>,
) -> KafkaResult<T> {
    let attempts = Attempts::new(timeout);
    let mut knows_leaders = false;
    loop {
        match request(attempts.next_timeout()) {
            Err(error) if attempts.may_retry(&error) => thread::sleep(PAUSE),
            // librdkafka also reports this for a partition whose cached leader is gone, and does not refresh its cache.
            Err(error) if code_of(&error) == Some(Code::UnknownPartition) && !knows_leaders && attempts.has_time() => {
                thread::sleep(PAUSE);
            }
            result => return result,
        }
        // If this fails, the next attempt reports the cause.
        let metadata = client.fetch_metadata(Some(topic), attempts.next_timeout());
        knows_leaders = metadata.is_ok_and(|metadata| has_all_leaders(&metadata));
    }
}

fn has_all_leaders(metadata: &Metadata) -> bool {
    let mut partitions = metadata.topics().iter().flat_map(|topic| topic.partitions());
    partitions.all(|partition| metadata.brokers().iter().any(|broker| broker.id() == partition.leader()))
}

/// Attempts grow, so that a broker which is only slow can still respond.
fn attempt_timeout(elapsed: Duration, timeout: Duration) -> Duration {
    let left = timeout.saturating_sub(elapsed).max(PAUSE);
    (elapsed / 2).max(SHORTEST_ATTEMPT).min(left)
}

/// Whether a broker has failed or a leader is changing. A new leader lists no offsets until its replicas catch up.
const fn is_failover(code: Code) -> bool {
    matches!(
        code,
        Code::NotLeaderForPartition
            | Code::LeaderNotAvailable
            | Code::OffsetNotAvailable
            | Code::ReplicaNotAvailable
            | Code::FencedLeaderEpoch
            | Code::UnknownLeaderEpoch
            | Code::KafkaStorageError
            | Code::NotController
            | Code::OperationTimedOut
            | Code::TimedOutQueue
            | Code::RequestTimedOut
            | Code::BrokerTransportFailure
            | Code::AllBrokersDown
            | Code::DestroyBroker
    )
}

/// Between half and all of `delay`, so that competing workers do not retry in step.
pub(crate) fn jittered(delay: Duration) -> Duration {
    delay.mul_f64(0.5 + f64::from(uuid::Uuid::new_v4().as_fields().0) / f64::from(u32::MAX) / 2.0)
}

#[cfg(test)]
mod tests {
    use rdkafka::{
        ClientConfig,
        consumer::{BaseConsumer, Consumer as _},
        mocking::MockCluster,
    };

    use super::*;

    #[test]
    fn a_partition_that_was_cached_without_a_leader_is_found_again() {
        let timeout = Duration::from_secs(3600);
        let cluster = MockCluster::new(1).unwrap();
        cluster.create_topic("t", 1, 1).unwrap();
        cluster.partition_leader("t", 0, None).unwrap();
        let consumer: BaseConsumer =
            ClientConfig::new().set("bootstrap.servers", cluster.bootstrap_servers()).create().unwrap();
        consumer.fetch_metadata(Some("t"), timeout).unwrap();
        cluster.partition_leader("t", 0, Some(1)).unwrap();

        let unknown = Err(KafkaError::MetadataFetch(Code::UnknownPartition));
        let ends = |partition| {
            with_fresh_metadata(consumer.client(), "t", timeout, |attempt| {
                consumer.fetch_watermarks("t", partition, attempt)
            })
        };
        assert_eq!(consumer.fetch_watermarks("t", 0, timeout), unknown, "the cache must be stale");
        assert_eq!(ends(0), Ok((0, 0)));
        assert_eq!(ends(1), unknown);
    }

    #[test]
    fn attempts_start_short_then_grow_and_end_with_the_call() {
        let after = |seconds| attempt_timeout(Duration::from_secs(seconds), Duration::from_secs(60)).as_secs();
        assert_eq!([0, 2, 10, 40, 59, 61].map(after), [2, 2, 5, 20, 1, 0]);
    }

    #[test]
    fn a_missing_topic_or_permission_is_not_retried() {
        let attempts = Attempts::new(Duration::from_secs(3600));
        let codes = [Code::OperationTimedOut, Code::UnknownTopicOrPartition, Code::TopicAuthorizationFailed];
        assert_eq!(codes.map(|code| attempts.may_retry(&KafkaError::MetadataFetch(code))), [true, false, false]);
    }
}
