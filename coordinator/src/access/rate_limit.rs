//! The per-caller rate limit, `requests_per_second` in `token_file`.
//!
//! It behaves like a token bucket that holds one second of requests. Instead of a token count, it stores the time at
//! which the bucket is full again (the generic cell rate algorithm). Each request moves that time forward, and is
//! rejected if that would put it more than a second ahead.

use std::{
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

/// Limits the request rate. A whole second's requests may arrive in one burst.
#[derive(Debug)]
pub(super) struct RateLimit {
    /// The time in which the bucket regains one request.
    cost_per_request: Duration,
    /// When the bucket is full again, if no more requests arrive.
    refilled_at: Mutex<Instant>,
}

impl RateLimit {
    pub(super) fn new(per_second: u32) -> Self {
        Self { cost_per_request: Duration::from_secs(1) / per_second.max(1), refilled_at: Mutex::new(Instant::now()) }
    }

    /// Returns whether a request is allowed at `now`. Only an allowed request is counted.
    pub(super) fn try_acquire(&self, now: Instant) -> bool {
        let mut refilled_at = self.refilled_at.lock().unwrap_or_else(PoisonError::into_inner);
        let next_refilled_at = (*refilled_at).max(now) + self.cost_per_request;
        let is_allowed = next_refilled_at.saturating_duration_since(now) <= Duration::from_secs(1);
        if is_allowed {
            *refilled_at = next_refilled_at;
        }
        is_allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_a_burst_of_one_second_and_refills_evenly() {
        let limit = RateLimit::new(4);
        let start = Instant::now();
        // Tries nine requests at one instant, more than the bucket holds, and counts those that are allowed.
        let admitted_at =
            |millis: u64| (0..9).filter(|_| limit.try_acquire(start + Duration::from_millis(millis))).count();
        // The bucket holds 4 requests, and regains one every 250 ms.
        assert_eq!(
            [admitted_at(0), admitted_at(249), admitted_at(250), admitted_at(1000), admitted_at(9000)],
            [4, 0, 1, 3, 4]
        );
    }
}
