//! Estimates the time to publish staged rows, and derives the transactional producer's timeout and size limits.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use ratified_runtime::SinkError;

use super::{handle::KafkaHandle, routing::SharedTarget};

const ASSUMED_BYTES_PER_S: u64 = 8 * 1024 * 1024;
/// Smaller transactions are not measured, because their duration reflects latency and not throughput.
const MIN_MEASURED_BYTES: u64 = 1024 * 1024;
/// The factor by which a transaction may take longer than estimated.
const MARGIN: u32 = 2;
/// The largest batch, unless a topic has a lower limit. It is librdkafka's default, which is below Kafka's for topics.
const BATCH_BYTES: usize = 1_000_000;

/// The limit of message.max.bytes in librdkafka.
const MAX_RECORD_BYTES: usize = 1_000_000_000;

/// The measured throughput of publishing. It is 0 until the first measurement.
#[derive(Debug, Default)]
pub(super) struct Throughput {
    bytes_per_s: AtomicU64,
}

impl Throughput {
    pub(super) fn record(&self, bytes: u64, took: Duration) {
        if bytes < MIN_MEASURED_BYTES {
            return;
        }
        let ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX).max(1);
        let measured = (bytes.saturating_mul(1000) / ms).max(1);
        let next = match self.bytes_per_s.load(Ordering::Relaxed) {
            0 => measured,
            // A slower measurement applies at once. A faster one raises the estimate gradually.
            estimate if measured < estimate => measured,
            estimate => (estimate / 4).saturating_mul(3).saturating_add(measured / 4),
        };
        self.bytes_per_s.store(next, Ordering::Relaxed);
    }

    pub(super) fn time_for(&self, bytes: u64) -> Duration {
        let estimate = self.bytes_per_s.load(Ordering::Relaxed);
        let bytes_per_s = if estimate == 0 { ASSUMED_BYTES_PER_S } else { estimate };
        Duration::from_millis(bytes.saturating_mul(1000) / bytes_per_s).saturating_mul(MARGIN)
    }
}

/// Rejects a transaction that is too large to publish within the brokers' maximum transaction timeout. This check
/// precedes the decision, after which the transaction could not be aborted.
pub(super) fn check(bytes: u64, throughput: &Throughput, max_timeout: Duration) -> Result<(), String> {
    let needed = throughput.time_for(bytes);
    if needed <= max_timeout {
        return Ok(());
    }
    Err(format!(
        "publishing {bytes} bytes may take {needed:.0?}, but the brokers' transaction.max.timeout.ms is \
         {max_timeout:.0?}; take checkpoints more often, or raise it"
    ))
}

/// The timeout and the size limits of a transactional producer. Changing them takes a new producer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ProducerLimits {
    pub(super) transaction_timeout: Duration,
    pub(super) batch_bytes: usize,
    pub(super) record_bytes: usize,
}

impl ProducerLimits {
    /// Returns the limits of a producer that writes no rows.
    pub(super) fn minimal(transaction_timeout: Duration) -> Self {
        Self { transaction_timeout, batch_bytes: BATCH_BYTES, record_bytes: BATCH_BYTES }
    }

    pub(super) fn for_targets(targets: &[SharedTarget], transaction_timeout: Duration) -> Self {
        targets.iter().map(SharedTarget::known).fold(Self::minimal(transaction_timeout), |limits, target| Self {
            batch_bytes: limits.batch_bytes.min(target.max_message_bytes.max(1)),
            record_bytes: limits.record_bytes.max(target.max_record_bytes()).min(MAX_RECORD_BYTES),
            ..limits
        })
    }

    /// Returns limits that fit this handle's rows, with a timeout from `min_timeout` to `max_timeout`.
    pub(super) fn of(
        handle: &KafkaHandle,
        throughput: &Throughput,
        min_timeout: Duration,
        max_timeout: Duration,
    ) -> Self {
        let needed = throughput.time_for(handle.bytes);
        let max_timeout = max_timeout.max(min_timeout);
        let mut timeout = min_timeout;
        // Double the timeout, so that a slightly larger transaction does not need a new producer.
        while timeout < needed.min(max_timeout) {
            timeout = timeout.saturating_mul(2);
        }
        Self {
            transaction_timeout: timeout.min(max_timeout),
            batch_bytes: handle.batch_bytes.min(BATCH_BYTES),
            record_bytes: handle.longest_bytes.max(BATCH_BYTES),
        }
    }

    /// Returns whether a producer with these limits can write everything that one with `other` can.
    pub(super) fn covers(&self, other: &Self) -> bool {
        self.transaction_timeout >= other.transaction_timeout
            && self.batch_bytes <= other.batch_bytes
            && self.record_bytes >= other.record_bytes
    }
}

pub(super) fn too_large(record_bytes: u64, max_bytes: u64) -> SinkError {
    let limit = format!("exceeds max_transaction_bytes ({max_bytes})");
    if record_bytes > max_bytes {
        let why = format!("a record of {record_bytes} bytes {limit}; shorten it or raise the limit");
        return SinkError::invalid_record(why);
    }
    SinkError::capacity(format!("the transaction {limit}; checkpoint more often or raise the limit"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1024 * 1024;
    const S: Duration = Duration::from_secs(1);

    #[test]
    fn only_large_transactions_are_measured_and_a_slowdown_applies_at_once() {
        let throughput = Throughput::default();
        assert_eq!(throughput.time_for(8 * MIB), 2 * S);
        throughput.record(MIB - 1, 100 * S);
        assert_eq!(throughput.time_for(8 * MIB), 2 * S);
        throughput.record(16 * MIB, S);
        assert_eq!(throughput.time_for(16 * MIB), 2 * S);
        throughput.record(4 * MIB, S);
        assert_eq!(throughput.time_for(4 * MIB), 2 * S);
        throughput.record(20 * MIB, S);
        assert_eq!(throughput.time_for(8 * MIB), 2 * S);
        throughput.record(MIB, Duration::ZERO);
        assert!(throughput.time_for(u64::MAX) > S);
    }

    #[test]
    fn a_transaction_is_accepted_up_to_the_brokers_maximum_timeout() {
        let throughput = Throughput::default();
        assert_eq!(check(80 * MIB, &throughput, 20 * S), Ok(()));
        let error = check(81 * MIB, &throughput, 20 * S).unwrap_err();
        assert!(error.starts_with("publishing 84934656 bytes may take 20s, but"), "{error}");
        assert!(error.ends_with("take checkpoints more often, or raise it"), "{error}");
    }

    #[test]
    fn rows_beyond_a_producers_limits_need_a_new_producer() {
        let minimal = ProducerLimits::minimal(60 * S);
        let of = |change: fn(&mut KafkaHandle)| {
            let mut handle = KafkaHandle::new("main", 0);
            change(&mut handle);
            ProducerLimits::of(&handle, &Throughput::default(), 60 * S, 900 * S)
        };
        assert_eq!(of(|_| {}), minimal);
        let long = of(|handle| handle.bytes = 800 * MIB);
        assert_eq!(long.transaction_timeout, 240 * S);
        assert_eq!(of(|handle| handle.bytes = u64::MAX).transaction_timeout, 900 * S);
        let narrow = of(|handle| handle.batch_bytes = 1000);
        let wide = of(|handle| handle.longest_bytes = 5_000_000);
        assert_eq!((narrow.batch_bytes, wide.record_bytes), (1000, 5_000_000));
        for other in [long, narrow, wide] {
            assert!(!minimal.covers(&other) && other.covers(&minimal), "{other:?}");
        }
    }
}
