//! Decides whether a reader of the marker topic can have missed a tombstone.
//!
//! Compaction removes a tombstone after `delete.retention.ms`. A reader that has seen the deleted record must reach the
//! tombstone before that.

use std::time::{Duration, Instant};

use ratified_runtime::SinkError;

use super::topics::MIN_DELETE_RETENTION_MS;

/// After a longer pause a reader starts over.
pub(super) const MAX_PAUSE: Duration = Duration::from_secs(5 * 60);
/// The limit for a reader that is slow to start over. Its pause may be a start's scan of another partition.
const MAX_SLOW_PAUSE: Duration = Duration::from_secs(45 * 60);
/// A scan that takes this long is not repeated under a deadline.
const SLOW_SCAN: Duration = Duration::from_secs(1);
const MIN_RETENTION: Duration = Duration::from_millis(MIN_DELETE_RETENTION_MS.unsigned_abs());

#[derive(Debug, Clone, Copy)]
pub(super) struct ScanClock {
    /// The start of the last scan that reached its end, or of the first one. The reader needs all later tombstones.
    complete_as_of: Instant,
    active_at: Instant,
    is_slow: bool,
}

impl ScanClock {
    pub(super) const fn new(now: Instant) -> Self {
        Self { complete_as_of: now, active_at: now, is_slow: false }
    }

    /// Whether any scan was slow.
    pub(super) const fn is_slow(&self) -> bool {
        self.is_slow
    }

    pub(super) fn has_paused(&self, now: Instant) -> bool {
        let limit = if self.is_slow { MAX_SLOW_PAUSE } else { MAX_PAUSE };
        now.duration_since(self.active_at) > limit
    }

    pub(super) fn stopped(&mut self, began: Instant, now: Instant) {
        self.active_at = now;
        self.is_slow |= now.duration_since(began) >= SLOW_SCAN;
    }

    /// The partition has no unread record.
    pub(super) const fn up_to_date(&mut self, now: Instant) {
        self.complete_as_of = now;
        self.active_at = now;
    }

    /// Fails if the reader must discard its records. `retention` is called only after a scan of more than an hour.
    pub(super) fn finish(
        &mut self,
        began: Instant,
        now: Instant,
        retention: impl FnOnce() -> Option<Duration>,
    ) -> Result<(), SinkError> {
        let exposure = now.duration_since(self.complete_as_of);
        if exposure >= MIN_RETENTION && retention().is_none_or(|retention| exposure >= retention) {
            return Err(SinkError::determinate(format!(
                "reading the Kafka marker topic took {} s, so compaction may have removed unread tombstones; raise its \
                 delete.retention.ms, or lower its segment.bytes",
                exposure.as_secs()
            )));
        }
        self.complete_as_of = began;
        self.stopped(began, now);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scan_counts_from_the_start_of_the_last_complete_one() {
        let start = Instant::now();
        let minute = |count: u64| start + Duration::from_secs(60 * count);
        let hour = || Some(MIN_RETENTION);
        assert!(ScanClock::new(start).finish(start, minute(61), hour).is_err());
        assert!(ScanClock::new(start).finish(start, minute(61), || Some(MIN_RETENTION * 24)).is_ok());

        let mut clock = ScanClock::new(start);
        clock.finish(start, minute(40), hour).unwrap();
        assert!(!clock.has_paused(minute(41)));
        assert!({ clock }.finish(minute(41), minute(70), hour).is_err());
        clock.finish(minute(41), minute(50), hour).unwrap();
        clock.finish(minute(50), minute(70), hour).unwrap();
    }

    #[test]
    fn a_slow_scan_is_kept_during_the_scans_of_other_partitions() {
        let start = Instant::now();
        let minute = |count: u64| start + Duration::from_secs(60 * count);
        let mut clock = ScanClock::new(start);
        assert!(clock.has_paused(minute(6)));
        clock.finish(start, minute(6), || None).unwrap();
        clock.up_to_date(minute(7));
        assert!(!clock.has_paused(minute(30)));
        assert!(clock.has_paused(minute(60)));
    }
}
