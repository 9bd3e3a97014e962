//! How many requests a caller may send in a second.

use std::{
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

/// A bound on requests, of which as many as a second allows may come at once.
#[derive(Debug)]
pub(super) struct RateLimit {
    /// What one request uses up.
    each: Duration,
    /// When all that was sent is used up.
    paid_until: Mutex<Instant>,
}

impl RateLimit {
    pub(super) fn new(per_second: u32) -> Self {
        Self { each: Duration::from_secs(1) / per_second.max(1), paid_until: Mutex::new(Instant::now()) }
    }

    /// Whether a request may be sent now; it counts if it may.
    pub(super) fn try_acquire(&self, now: Instant) -> bool {
        let mut paid_until = self.paid_until.lock().unwrap_or_else(PoisonError::into_inner);
        let until = (*paid_until).max(now) + self.each;
        let is_within = until.saturating_duration_since(now) <= Duration::from_secs(1);
        if is_within {
            *paid_until = until;
        }
        is_within
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_has_as_many_requests_as_it_may_and_they_may_come_at_once() {
        let quota = RateLimit::new(4);
        let began = Instant::now();
        let taken = |millis: u64| (0..9).filter(|_| quota.try_acquire(began + Duration::from_millis(millis))).count();
        assert_eq!([taken(0), taken(249), taken(250), taken(1000), taken(9000)], [4, 0, 1, 3, 4]);
    }
}
