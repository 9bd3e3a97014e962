//! Retry policies for PostgreSQL operations. The first retry is immediate, and later ones back off exponentially.

use std::time::{Duration, Instant};

use ratified_cluster::machine::retry_delay;
use tokio::sync::watch;

#[derive(Debug, Clone)]
pub(super) enum RetryPolicy {
    /// Retry once, which replaces a stale connection.
    Once,
    /// Retry for this long, but fail at once on a configuration error.
    For(Duration),
    /// Retry after any error. The channel turns `true` when the coordinator begins to stop, and the duration is the
    /// grace period from then on.
    UntilStopped(watch::Receiver<bool>, Duration),
}

#[derive(Debug)]
pub(super) struct Attempts<'a> {
    policy: &'a RetryPolicy,
    failures: u32,
    deadline: Option<Instant>,
}

impl RetryPolicy {
    pub(super) fn begin(&self, now: Instant) -> Attempts<'_> {
        let deadline = if let Self::For(timeout) = self { now.checked_add(*timeout) } else { None };
        Attempts { policy: self, failures: 0, deadline }
    }

    /// Returns whether configuration errors are retried. A running coordinator retries them, so that it survives a
    /// rotated password or an expired certificate.
    pub(super) fn retries_setup_errors(&self) -> bool {
        !matches!(self, Self::For(_))
    }
}

impl Attempts<'_> {
    /// Counts a failure. Returns the pause before the next attempt, or `None` to give up.
    pub(super) fn record_failure(&mut self, now: Instant) -> Option<Duration> {
        self.failures = self.failures.saturating_add(1);
        if let RetryPolicy::UntilStopped(stop, grace) = self.policy
            && *stop.borrow()
        {
            // The grace period starts at the first failure after the stop signal.
            self.deadline = self.deadline.or(now.checked_add(*grace));
        }
        if self.is_first_failure() {
            return Some(Duration::ZERO);
        }
        let is_exhausted =
            matches!(self.policy, RetryPolicy::Once) || self.deadline.is_some_and(|deadline| now >= deadline);
        // The second failure is the first with a pause.
        if is_exhausted { None } else { Some(retry_delay(self.failures - 2)) }
    }

    /// Returns whether exactly one attempt has failed. That usually means only that an idle connection was closed.
    pub(super) fn is_first_failure(&self) -> bool {
        self.failures == 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    #[test]
    fn a_running_coordinator_retries_until_its_grace_period_ends() {
        let (stop, stopped) = watch::channel(false);
        let policy = RetryPolicy::UntilStopped(stopped, MINUTE);
        let started = Instant::now();
        let mut attempts = policy.begin(started);
        assert_eq!(attempts.record_failure(started), Some(Duration::ZERO));
        assert!((1..100).all(|minutes| attempts.record_failure(started + MINUTE * minutes).is_some()));
        stop.send_replace(true);
        assert_eq!(attempts.record_failure(started + MINUTE * 100), Some(Duration::from_millis(500)));
        assert_eq!(attempts.record_failure(started + MINUTE * 101), None);
    }
}
