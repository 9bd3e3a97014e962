//! The coordinator's two kinds of time.
//!
//! *Uptime* is the total time for which coordinators have served the store. All deadlines and retention periods use it.
//! Wall time is only displayed, so a jump of the system clock cannot time out a transaction.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::{Instant, SystemTime},
};

use ratified_core::{Now, Uptime};
use ratified_protocol::WallTime;

/// A source of time. A simulation supplies its own.
pub trait Clock: Send + Sync {
    /// Returns the current time. The uptime must never decrease.
    fn now(&self) -> Now;

    /// Resumes the uptime from the greatest stored value. It is called once, after the store has been read.
    fn resume(&self, from: Uptime);
}

/// The real clock. Its uptime is the greatest stored uptime plus the monotonic time since the clock was created. Jumps
/// of the wall clock, downtime and a suspended machine do not affect it.
#[derive(Debug)]
pub struct SystemClock {
    started: Instant,
    /// The stored uptime from which this clock resumed.
    offset_ms: AtomicU64,
}

impl SystemClock {
    /// Creates a clock at uptime 0.
    pub fn new() -> Self {
        Self { started: Instant::now(), offset_ms: AtomicU64::new(0) }
    }

    fn elapsed_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

impl Default for SystemClock {
    fn default() -> Self {
        Self::new()
    }
}

impl Clock for SystemClock {
    fn now(&self) -> Now {
        let since_epoch = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let wall = WallTime::from_unix_millis(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX));
        let uptime = Uptime::from_millis(self.elapsed_ms()).plus_millis(self.offset_ms.load(Ordering::Acquire));
        Now { uptime, wall }
    }

    fn resume(&self, from: Uptime) {
        self.offset_ms.fetch_add(from.as_millis(), Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uptime_resumes_from_the_stored_value() {
        let clock = SystemClock::new();
        clock.resume(Uptime::from_millis(1_000_000));
        let first = clock.now().uptime;
        assert!(first >= Uptime::from_millis(1_000_000));
        assert!(clock.now().uptime >= first);
    }
}
