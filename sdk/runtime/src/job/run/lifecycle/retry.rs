//! When a parked copy tries again.

use std::time::Duration;

use tokio::time::Instant;

use crate::commit::{Flags, Nonce};

pub(in crate::job) const FIRST_RETRY: Duration = Duration::from_secs(30);
const LONGEST_RETRY: Duration = Duration::from_secs(300);

#[derive(Debug)]
pub(in crate::job) struct Retry {
    at: Instant,
    /// The last command before the failed attempt.
    command: Nonce,
}

impl Retry {
    pub(in crate::job) const fn new(at: Instant, command: Nonce) -> Self {
        Self { at, command }
    }

    /// The delay doubles with each stop that follows no progress.
    pub(in crate::job) fn delay(earlier_stops: u32) -> Duration {
        FIRST_RETRY.saturating_mul(2_u32.saturating_pow(earlier_stops)).min(LONGEST_RETRY)
    }

    pub(in crate::job) fn is_due(&self, flags: &Flags, now: Instant) -> bool {
        flags.command != self.command || now >= self.at
    }
}
