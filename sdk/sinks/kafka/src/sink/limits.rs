//! How long it takes to show a transaction, and what a Kafka transaction must be set up for.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use super::{handle::KafkaHandle, routing::SharedTarget};

/// Bytes per second that a cluster is thought to take until it was measured.
const ASSUMED_BYTES_PER_S: u64 = 8 * 1024 * 1024;
/// Less than this says how long a call takes, not how fast the cluster is.
const LEAST_MEASURED_BYTES: u64 = 1024 * 1024;
/// How much longer than expected a transaction may take.
const MARGIN: u32 = 2;
/// The longest batch, unless a topic takes less: librdkafka's own bound, below Kafka's for topics.
const BATCH_BYTES: usize = 1_000_000;

/// The limit of message.max.bytes in librdkafka.
const MAX_RECORD_BYTES: usize = 1_000_000_000;

/// How fast rows are shown.
#[derive(Debug, Default)]
pub(super) struct Pace {
    bytes_per_s: AtomicU64,
}

impl Pace {
    /// Notes that so many bytes took so long.
    pub(super) fn note(&self, bytes: u64, took: Duration) {
        if bytes < LEAST_MEASURED_BYTES {
            return;
        }
        let ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX).max(1);
        let measured = (bytes.saturating_mul(1000) / ms).max(1);
        let next = match self.bytes_per_s.load(Ordering::Relaxed) {
            0 => measured,
            // What was slow counts at once, what was fast little by little.
            known if measured < known => measured,
            known => (known / 4).saturating_mul(3).saturating_add(measured / 4),
        };
        self.bytes_per_s.store(next, Ordering::Relaxed);
    }

    /// How long so many bytes may take, with a margin.
    pub(super) fn time_for(&self, bytes: u64) -> Duration {
        let known = self.bytes_per_s.load(Ordering::Relaxed);
        let bytes_per_s = if known == 0 { ASSUMED_BYTES_PER_S } else { known };
        Duration::from_millis(bytes.saturating_mul(1000) / bytes_per_s).saturating_mul(MARGIN)
    }
}

/// Refuses a transaction that could not be shown once it is decided.
///
/// # Errors
/// Why, and what to do.
pub(super) fn check(bytes: u64, pace: &Pace, longest: Duration) -> Result<(), String> {
    let needed = pace.time_for(bytes);
    if needed <= longest {
        return Ok(());
    }
    Err(format!(
        "publishing {bytes} bytes may take {needed:.0?}, but the brokers' transaction.max.timeout.ms is {longest:.0?}; \
         take checkpoints more often, or raise it"
    ))
}

/// What a producer of Kafka transactions is set up for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Shape {
    pub(super) transaction_timeout: Duration,
    pub(super) batch_bytes: usize,
    pub(super) record_bytes: usize,
}

impl Shape {
    /// For no rows at all.
    pub(super) fn least(transaction_timeout: Duration) -> Self {
        Self { transaction_timeout, batch_bytes: BATCH_BYTES, record_bytes: BATCH_BYTES }
    }

    /// For any rows that these topics accept.
    pub(super) fn for_targets(targets: &[SharedTarget], transaction_timeout: Duration) -> Self {
        targets.iter().map(SharedTarget::known).fold(Self::least(transaction_timeout), |shape, target| Self {
            batch_bytes: shape.batch_bytes.min(target.max_message_bytes.max(1)),
            record_bytes: shape.record_bytes.max(target.max_record_bytes()).min(MAX_RECORD_BYTES),
            ..shape
        })
    }

    /// For the rows of this handle; no transaction lasts longer than `longest`.
    pub(super) fn of(handle: &KafkaHandle, pace: &Pace, least: Duration, longest: Duration) -> Self {
        let (needed, longest) = (pace.time_for(handle.bytes), longest.max(least));
        let mut timeout = least;
        // In steps: a producer is not made anew for a little more.
        while timeout < needed.min(longest) {
            timeout = timeout.saturating_mul(2);
        }
        Self {
            transaction_timeout: timeout.min(longest),
            batch_bytes: handle.batch_bytes.min(BATCH_BYTES),
            record_bytes: handle.longest_bytes.max(BATCH_BYTES),
        }
    }

    /// Whether a producer of this shape can do what the other one is for.
    pub(super) fn covers(&self, other: &Self) -> bool {
        self.transaction_timeout >= other.transaction_timeout
            && self.batch_bytes <= other.batch_bytes
            && self.record_bytes >= other.record_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1024 * 1024;
    const S: Duration = Duration::from_secs(1);

    #[test]
    fn what_is_large_is_measured_and_what_is_slow_counts_at_once() {
        let pace = Pace::default();
        assert_eq!(pace.time_for(8 * MIB), 2 * S);
        pace.note(MIB - 1, 100 * S);
        assert_eq!(pace.time_for(8 * MIB), 2 * S);
        pace.note(16 * MIB, S);
        assert_eq!(pace.time_for(16 * MIB), 2 * S);
        pace.note(4 * MIB, S);
        assert_eq!(pace.time_for(4 * MIB), 2 * S);
        pace.note(20 * MIB, S);
        assert_eq!(pace.time_for(8 * MIB), 2 * S);
        pace.note(MIB, Duration::ZERO);
        assert!(pace.time_for(u64::MAX) > S);
    }

    #[test]
    fn a_transaction_is_taken_up_to_what_the_brokers_let_it_last() {
        let pace = Pace::default();
        assert_eq!(check(80 * MIB, &pace, 20 * S), Ok(()));
        let refused = check(81 * MIB, &pace, 20 * S).unwrap_err();
        assert!(refused.starts_with("publishing 84934656 bytes may take 20s, but"), "{refused}");
        assert!(refused.ends_with("take checkpoints more often, or raise it"), "{refused}");
    }

    #[test]
    fn a_producer_is_made_anew_for_what_it_was_not_set_up_for() {
        let least = Shape::least(60 * S);
        let of = |change: fn(&mut KafkaHandle)| {
            let mut handle = KafkaHandle::new("main", 0);
            change(&mut handle);
            Shape::of(&handle, &Pace::default(), 60 * S, 900 * S)
        };
        assert_eq!(of(|_| {}), least);
        let long = of(|handle| handle.bytes = 800 * MIB);
        assert_eq!(long.transaction_timeout, 240 * S);
        assert_eq!(of(|handle| handle.bytes = u64::MAX).transaction_timeout, 900 * S);
        let narrow = of(|handle| handle.batch_bytes = 1000);
        let wide = of(|handle| handle.longest_bytes = 5_000_000);
        assert_eq!((narrow.batch_bytes, wide.record_bytes), (1000, 5_000_000));
        for other in [long, narrow, wide] {
            assert!(!least.covers(&other) && other.covers(&least), "{other:?}");
        }
    }
}
