//! Exponential backoff with jitter, with or without a deadline.
//!
//! [`retry_until_done`] is a complete retry loop. A caller with a loop of its own, such as the coordinator's client in
//! `api/retry.rs`, uses a [`Retrier`], which sleeps between attempts, counts them and logs them.

use std::{future::Future, time::Duration};

use ::backoff::{ExponentialBackoff, ExponentialBackoffBuilder, backoff::Backoff};
use tokio::time::Instant;

use crate::{error::Cause, ids::random_u32};

/// The longest delay that a response's `Retry-After` header can impose.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(300);

/// Exponential backoff. Delays double from `first` to `longest`, and each is multiplied by a random factor from 0.5 to
/// 1.5.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetryDelays {
    /// The first delay, before jitter.
    pub first: Duration,
    /// The longest delay, before jitter.
    pub longest: Duration,
}

impl Default for RetryDelays {
    fn default() -> Self {
        Self { first: Duration::from_millis(50), longest: Duration::from_secs(5) }
    }
}

impl RetryDelays {
    pub(crate) fn delay_after(self, retries: u32) -> Duration {
        jittered(self.without_jitter(retries))
    }

    /// Returns the delay that follows `retries` earlier retries.
    pub fn without_jitter(self, retries: u32) -> Duration {
        let mut backoff = self.start();
        let mut delays = std::iter::from_fn(|| backoff.next_backoff());
        // The delay has reached `longest` after 64 doublings, so there is no need to iterate further.
        delays.nth(retries.min(64) as usize).unwrap_or(self.longest)
    }

    fn start(self) -> ExponentialBackoff {
        ExponentialBackoffBuilder::new()
            .with_initial_interval(self.first)
            .with_max_interval(self.longest)
            // `jittered` adds the jitter instead.
            .with_randomization_factor(0.0)
            .with_multiplier(2.0)
            .with_max_elapsed_time(None)
            .build()
    }
}

/// It uses the same random source as transaction ids, which a simulation can seed. The `backoff` crate's own generator
/// reads from the kernel directly, and would make simulations unrepeatable.
pub(crate) fn jittered(delay: Duration) -> Duration {
    delay.mul_f64(0.5 + f64::from(random_u32()) / f64::from(u32::MAX))
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum RetryLimit {
    /// Never. This is for calls that carry out a decision, such as a commit.
    Unlimited,
    Until(Instant),
}

impl RetryLimit {
    pub(crate) fn earliest(self, other: Self) -> Self {
        match (self, other) {
            (Self::Unlimited, limit) | (limit, Self::Unlimited) => limit,
            (Self::Until(a), Self::Until(b)) => Self::Until(a.min(b)),
        }
    }

    /// Returns the deadline of an attempt that starts now: after `timeout`, or at this limit if that is earlier.
    pub(crate) fn attempt_deadline(self, timeout: Duration) -> Instant {
        let deadline = Instant::now() + timeout;
        match self {
            Self::Unlimited => deadline,
            Self::Until(limit) => limit.min(deadline),
        }
    }
}

pub(crate) enum AttemptResult<T, E> {
    /// The attempt has succeeded, or has failed with an error that must not be retried.
    Done(Result<T, E>),
    Retry {
        /// The minimum delay, if the server has requested one.
        after: Option<Duration>,
        cause: Cause,
    },
}

pub(crate) enum RetryError<E> {
    Failed(E),
    DeadlineExceeded {
        attempts: u64,
        /// The failure of the last attempt.
        cause: Cause,
    },
}

/// Repeats `attempt` until it returns `Done` or `limit` is reached. `call` names the operation in logs and metrics.
pub(crate) async fn retry_until_done<T, E, F, Fut>(
    call: &'static str,
    delays: RetryDelays,
    limit: RetryLimit,
    mut attempt: F,
) -> Result<T, RetryError<E>>
where
    F: FnMut() -> Fut,
    Fut: Future<Output = AttemptResult<T, E>>,
{
    let mut retrier = Retrier::new(call, delays, limit);
    loop {
        match attempt().await {
            AttemptResult::Done(Ok(value)) => {
                retrier.log_recovery();
                return Ok(value);
            }
            AttemptResult::Done(Err(error)) => return Err(RetryError::Failed(error)),
            AttemptResult::Retry { after, cause } => retrier.back_off(after, cause).await?,
        }
    }
}

pub(crate) struct Retrier {
    call: &'static str,
    delays: RetryDelays,
    /// Created at the first backoff, because most calls succeed at once.
    backoff: Option<ExponentialBackoff>,
    limit: RetryLimit,
    /// The number of failed attempts so far.
    attempts: u64,
}

impl Retrier {
    pub(crate) fn new(call: &'static str, delays: RetryDelays, limit: RetryLimit) -> Self {
        Self { call, delays, backoff: None, limit, attempts: 0 }
    }

    pub(crate) fn log_recovery(&self) {
        if self.attempts > 0 {
            tracing::warn!(call = self.call, attempts = self.attempts + 1, "call succeeded; the outage is over");
        }
    }

    /// Counts a failed attempt without sleeping, for a caller that tries another server next. Fails at the limit.
    pub(crate) fn retry_immediately<E>(&mut self, cause: Cause) -> Result<(), RetryError<E>> {
        self.attempts = self.attempts.saturating_add(1);
        if let RetryLimit::Until(deadline) = self.limit
            && Instant::now() >= deadline
        {
            return Err(RetryError::DeadlineExceeded { attempts: self.attempts, cause });
        }
        record_retry(self.call, self.limit, self.attempts, &cause);
        Ok(())
    }

    /// Counts a failed attempt, and sleeps for the next delay or for `retry_after`, whichever is longer. Fails at once
    /// if the sleep would reach the limit.
    pub(crate) async fn back_off<E>(
        &mut self,
        retry_after: Option<Duration>,
        cause: Cause,
    ) -> Result<(), RetryError<E>> {
        self.attempts = self.attempts.saturating_add(1);
        let backoff = self.backoff.get_or_insert_with(|| self.delays.start());
        let delay = jittered(backoff.next_backoff().unwrap_or(self.delays.longest));
        let requested_delay = retry_after.unwrap_or_default().min(MAX_RETRY_AFTER);
        let wake_at = Instant::now() + delay.max(requested_delay);
        if let RetryLimit::Until(deadline) = self.limit
            && wake_at >= deadline
        {
            return Err(RetryError::DeadlineExceeded { attempts: self.attempts, cause });
        }
        record_retry(self.call, self.limit, self.attempts, &cause);
        tokio::time::sleep_until(wake_at).await;
        Ok(())
    }
}

fn record_retry(call: &'static str, limit: RetryLimit, attempts: u64, cause: &Cause) {
    metrics::counter!("ratified_sdk_retries_total", "call" => call).increment(1);
    // Only attempts 1, 2, 4, 8 and so on are warnings, so that an outage of hours does not fill the log.
    match limit {
        _ if !attempts.is_power_of_two() => tracing::debug!(call, attempts, %cause, "call failed; retrying"),
        RetryLimit::Unlimited => tracing::warn!(call, attempts, %cause, "call failed; retrying until it succeeds"),
        RetryLimit::Until(_) => tracing::warn!(call, attempts, %cause, "call failed; retrying until the deadline"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DELAYS: RetryDelays = RetryDelays { first: Duration::from_millis(10), longest: Duration::from_millis(80) };

    fn retry<T>(after: Option<Duration>) -> AttemptResult<T, ()> {
        AttemptResult::Retry { after, cause: Cause::new("not yet") }
    }

    #[test]
    fn delays_grow_to_the_longest_and_stay_within_their_jitter() {
        let mut backoff = DELAYS.start();
        for expected_ms in [10.0, 20.0, 40.0, 80.0, 80.0, 80.0] {
            let delay_ms = jittered(backoff.next_backoff().unwrap()).as_secs_f64() * 1000.0;
            assert!((expected_ms * 0.5 - 1.0..=expected_ms * 1.5 + 1.0).contains(&delay_ms), "{delay_ms}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn unlimited_retries_continue_until_done() {
        let mut attempts_left = 1000;
        let result = retry_until_done("test", DELAYS, RetryLimit::Unlimited, || {
            attempts_left -= 1;
            let is_last = attempts_left == 0;
            async move { if is_last { AttemptResult::Done(Ok::<_, ()>(7)) } else { retry(None) } }
        });
        assert!(matches!(result.await, Ok(7)));
        assert_eq!(attempts_left, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn deadline_error_reports_the_attempts_and_the_last_cause() {
        let limit = RetryLimit::Until(Instant::now() + Duration::from_secs(1));
        let mut sent = 0;
        let result = retry_until_done("test", DELAYS, limit, || {
            sent += 1;
            async { retry::<()>(None) }
        });
        let Err(RetryError::DeadlineExceeded { attempts, cause }) = result.await else { panic!("must give up") };
        assert_eq!(attempts, sent);
        assert!(attempts > 5, "{attempts}");
        assert_eq!(cause.to_string(), "not yet");
    }

    #[tokio::test(start_paused = true)]
    async fn retry_after_is_honoured_up_to_five_minutes() {
        for (retry_after, min_seconds, max_seconds) in [(30, 30, 31), (100_000, 300, 301)] {
            let start = Instant::now();
            let mut first = true;
            let result = retry_until_done("test", DELAYS, RetryLimit::Unlimited, || {
                let is_retry = !first;
                first = false;
                async move {
                    if is_retry {
                        AttemptResult::Done(Ok::<_, ()>(()))
                    } else {
                        retry(Some(Duration::from_secs(retry_after)))
                    }
                }
            });
            assert!(result.await.is_ok());
            let waited = start.elapsed().as_secs();
            assert!((min_seconds..=max_seconds).contains(&waited), "{retry_after}: {waited}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn final_error_is_not_retried() {
        let result =
            retry_until_done("test", DELAYS, RetryLimit::Unlimited, || async { AttemptResult::Done(Err::<(), _>(5)) });
        assert!(matches!(result.await, Err(RetryError::Failed(5))));
    }
}
