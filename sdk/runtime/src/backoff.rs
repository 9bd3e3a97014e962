//! Asking again: jittered exponential delays, with or without an end. The only place that knows how delays are drawn.

use std::{future::Future, time::Duration};

use ::backoff::{ExponentialBackoff, ExponentialBackoffBuilder, backoff::Backoff};
use tokio::time::Instant;

use crate::{error::Cause, ids::random_u32};

/// Longest delay that an answer's `Retry-After` can impose.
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
    /// The jittered delay after this many earlier retries.
    pub(crate) fn delay_after(self, retries: u32) -> Duration {
        let mut backoff = self.start();
        jittered(std::iter::from_fn(|| backoff.next_backoff()).nth(retries.min(64) as usize).unwrap_or(self.longest))
    }

    fn start(self) -> ExponentialBackoff {
        ExponentialBackoffBuilder::new()
            .with_initial_interval(self.first)
            .with_max_interval(self.longest)
            // The jitter is ours: see `jittered`.
            .with_randomization_factor(0.0)
            .with_multiplier(2.0)
            .with_max_elapsed_time(None)
            .build()
    }
}

/// From half to one and a half times the delay. Drawn as ids are, so that a simulation can set the seed; `backoff` brings a
/// generator that asks the kernel itself.
pub(crate) fn jittered(delay: Duration) -> Duration {
    delay.mul_f64(0.5 + f64::from(random_u32()) / f64::from(u32::MAX))
}

/// When to stop asking.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RetryLimit {
    /// Never: what was decided must be carried out.
    Unlimited,
    /// At this instant.
    Until(Instant),
}

impl RetryLimit {
    /// The limit that ends first.
    pub(crate) fn earliest(self, other: Self) -> Self {
        match (self, other) {
            (Self::Unlimited, limit) | (limit, Self::Unlimited) => limit,
            (Self::Until(a), Self::Until(b)) => Self::Until(a.min(b)),
        }
    }

    /// When an attempt that begins now ends under this limit, if `longest` is its own bound.
    pub(crate) fn attempt_deadline(self, longest: Duration) -> Instant {
        let end = Instant::now() + longest;
        match self {
            Self::Unlimited => end,
            Self::Until(limit) => limit.min(end),
        }
    }
}

/// What one attempt came to.
pub(crate) enum AttemptResult<T, E> {
    /// It is settled, for better or worse.
    Done(Result<T, E>),
    /// It must be asked again, not before `after` if given.
    Retry {
        /// The least delay, if the other side named one.
        after: Option<Duration>,
        /// Why.
        cause: Cause,
    },
}

/// Why a repeated call ended without success.
pub(crate) enum RetryError<E> {
    /// With a definite error.
    Failed(E),
    /// The limit was reached.
    DeadlineExceeded {
        /// How often it was tried.
        attempts: u64,
        /// What went wrong last.
        cause: Cause,
    },
}

/// Repeats `attempt` until it settles or the limit is reached.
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

/// The pauses between the attempts of one call.
pub(crate) struct Retrier {
    call: &'static str,
    delays: RetryDelays,
    /// Most calls need none.
    backoff: Option<ExponentialBackoff>,
    limit: RetryLimit,
    attempts: u64,
}

impl Retrier {
    pub(crate) fn new(call: &'static str, delays: RetryDelays, limit: RetryLimit) -> Self {
        Self { call, delays, backoff: None, limit, attempts: 0 }
    }

    /// Reports the end of the outage, if an attempt has failed.
    pub(crate) fn log_recovery(&self) {
        if self.attempts > 0 {
            tracing::warn!(call = self.call, attempts = self.attempts + 1, "call succeeded; the outage is over");
        }
    }

    /// Goes on without waiting, since somebody else is asked; gives up if the limit is reached.
    pub(crate) fn retry_immediately<E>(&mut self, cause: Cause) -> Result<(), RetryError<E>> {
        self.attempts = self.attempts.saturating_add(1);
        if let RetryLimit::Until(end) = self.limit
            && Instant::now() >= end
        {
            return Err(RetryError::DeadlineExceeded { attempts: self.attempts, cause });
        }
        note_retry(self.call, self.limit, self.attempts, &cause);
        Ok(())
    }

    /// Waits before the next attempt, or gives up if that would be past the limit.
    pub(crate) async fn back_off<E>(&mut self, after: Option<Duration>, cause: Cause) -> Result<(), RetryError<E>> {
        self.attempts = self.attempts.saturating_add(1);
        let backoff = self.backoff.get_or_insert_with(|| self.delays.start());
        let drawn = jittered(backoff.next_backoff().unwrap_or(self.delays.longest));
        let wake = Instant::now() + drawn.max(after.unwrap_or_default().min(MAX_RETRY_AFTER));
        if let RetryLimit::Until(end) = self.limit
            && wake >= end
        {
            return Err(RetryError::DeadlineExceeded { attempts: self.attempts, cause });
        }
        note_retry(self.call, self.limit, self.attempts, &cause);
        tokio::time::sleep_until(wake).await;
        Ok(())
    }
}

fn note_retry(call: &'static str, limit: RetryLimit, attempts: u64, cause: &Cause) {
    metrics::counter!("ratified_sdk_retries_total", "call" => call).increment(1);
    // Powers of two: an outage of hours must not fill the log.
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

    fn again<T>(after: Option<Duration>) -> AttemptResult<T, ()> {
        AttemptResult::Retry { after, cause: Cause::new("not yet") }
    }

    #[test]
    fn delays_grow_to_the_longest_and_stay_within_their_jitter() {
        let mut backoff = DELAYS.start();
        for expected_ms in [10.0, 20.0, 40.0, 80.0, 80.0, 80.0] {
            let drawn_ms = jittered(backoff.next_backoff().unwrap()).as_secs_f64() * 1000.0;
            assert!((expected_ms * 0.5 - 1.0..=expected_ms * 1.5 + 1.0).contains(&drawn_ms), "{drawn_ms}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn without_a_limit_it_goes_on_until_it_settles() {
        let mut left = 1000;
        let result = retry_until_done("test", DELAYS, RetryLimit::Unlimited, || {
            left -= 1;
            let settled = left == 0;
            async move { if settled { AttemptResult::Done(Ok::<_, ()>(7)) } else { again(None) } }
        });
        assert!(matches!(result.await, Ok(7)));
        assert_eq!(left, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn at_the_limit_it_gives_up_and_says_how_often_it_asked() {
        let limit = RetryLimit::Until(Instant::now() + Duration::from_secs(1));
        let mut sent = 0;
        let result = retry_until_done("test", DELAYS, limit, || {
            sent += 1;
            async { again::<()>(None) }
        });
        let Err(RetryError::DeadlineExceeded { attempts, cause }) = result.await else { panic!("must give up") };
        assert_eq!(attempts, sent);
        assert!(attempts > 5, "{attempts}");
        assert_eq!(cause.to_string(), "not yet");
    }

    #[tokio::test(start_paused = true)]
    async fn a_named_delay_is_kept_and_bounded() {
        for (named, least, most) in [(30, 30, 31), (100_000, 300, 301)] {
            let start = Instant::now();
            let mut first = true;
            let result = retry_until_done("test", DELAYS, RetryLimit::Unlimited, || {
                let asked_before = !std::mem::take(&mut first);
                async move {
                    if asked_before {
                        AttemptResult::Done(Ok::<_, ()>(()))
                    } else {
                        again(Some(Duration::from_secs(named)))
                    }
                }
            });
            assert!(result.await.is_ok());
            let waited = start.elapsed().as_secs();
            assert!((least..=most).contains(&waited), "{named}: {waited}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_definite_error_ends_it_at_once() {
        let result =
            retry_until_done("test", DELAYS, RetryLimit::Unlimited, || async { AttemptResult::Done(Err::<(), _>(5)) });
        assert!(matches!(result.await, Err(RetryError::Failed(5))));
    }
}
