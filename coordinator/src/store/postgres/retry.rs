//! When a failed operation is tried again.

use std::time::{Duration, Instant};

use tokio::sync::watch;

const FIRST_PAUSE: Duration = Duration::from_millis(10);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

/// How long an operation is retried.
#[derive(Debug, Clone)]
pub(super) enum RetryPolicy {
    /// Once, which replaces a stale connection.
    Once,
    /// For this long, unless the error needs a change of the setup.
    For(Duration),
    /// After any error, until this long after the coordinator began to stop.
    UntilStopped(watch::Receiver<bool>, Duration),
}

/// The attempts of one operation.
#[derive(Debug)]
pub(super) struct Attempts<'a> {
    retry: &'a RetryPolicy,
    failures: u32,
    deadline: Option<Instant>,
}

impl RetryPolicy {
    pub(super) fn begin(&self, now: Instant) -> Attempts<'_> {
        let deadline = if let Self::For(timeout) = self { now.checked_add(*timeout) } else { None };
        Attempts { retry: self, failures: 0, deadline }
    }

    /// A running coordinator also outlasts a rotated password or an expired certificate.
    pub(super) fn retries_setup_errors(&self) -> bool {
        !matches!(self, Self::For(_))
    }
}

impl Attempts<'_> {
    /// Counts a failure and returns the pause before the next attempt, if there is one.
    pub(super) fn record_failure(&mut self, now: Instant) -> Option<Duration> {
        self.failures = self.failures.saturating_add(1);
        if let RetryPolicy::UntilStopped(stop, grace) = self.retry
            && *stop.borrow()
        {
            self.deadline = self.deadline.or(now.checked_add(*grace));
        }
        if self.is_first_failure() {
            return Some(Duration::ZERO);
        }
        let is_over = matches!(self.retry, RetryPolicy::Once) || self.deadline.is_some_and(|deadline| now >= deadline);
        let pause = FIRST_PAUSE.saturating_mul(2_u32.saturating_pow(self.failures - 2));
        (!is_over).then_some(pause.min(LONGEST_PAUSE))
    }

    /// One failure usually means only that an idle connection was closed.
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
        let retry = RetryPolicy::UntilStopped(stopped, MINUTE);
        let began = Instant::now();
        let mut attempts = retry.begin(began);
        assert_eq!(attempts.record_failure(began), Some(Duration::ZERO));
        assert!((1..100).all(|minutes| attempts.record_failure(began + MINUTE * minutes).is_some()));
        stop.send_replace(true);
        assert_eq!(attempts.record_failure(began + MINUTE * 100), Some(LONGEST_PAUSE));
        assert_eq!(attempts.record_failure(began + MINUTE * 101), None);
    }
}
