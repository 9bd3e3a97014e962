//! Splits a call into short attempts, so that one failed broker does not use up its whole timeout.

use std::{
    thread,
    time::{Duration, Instant},
};

use rdkafka::{
    client::{Client, ClientContext},
    error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code},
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
        code_of(error).is_some_and(is_failover) && self.began.elapsed() + PAUSE < self.timeout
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
    loop {
        match request(attempts.next_timeout()) {
            Err(error) if attempts.may_retry(&error) => thread::sleep(PAUSE),
            result => return result,
        }
        // If this fails, the next attempt reports the cause.
        let _ = client.fetch_metadata(Some(topic), attempts.next_timeout());
    }
}

/// Attempts grow, so that a broker which is only slow can still respond.
fn attempt_timeout(elapsed: Duration, timeout: Duration) -> Duration {
    let left = timeout.saturating_sub(elapsed).max(PAUSE);
    (elapsed / 2).max(SHORTEST_ATTEMPT).min(left)
}

/// Whether a broker has failed or a leader is changing. A new leader lists no offsets until its replicas have caught up.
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

#[cfg(test)]
mod tests {
    use super::*;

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
