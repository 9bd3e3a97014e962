//! Retries the calls of a batch that failed temporarily.
//!
//! A step consumes its inputs, and they need not be `Clone`. A retry therefore fetches the source record again, and
//! passes it through the earlier steps.
//!
//! If an earlier step is stateful, the whole batch is repeated from a snapshot of the state. The result counts only if
//! it leads to the same state. Snapshots start after the first such retry, which costs one restart.

use std::{cmp::Reverse, time::Duration};

use async_trait::async_trait;

use super::{Apply, Emitted, Failure};
use crate::{backoff::RetryDelays, error::Cause};

const DELAYS: RetryDelays = RetryDelays { first: Duration::from_millis(10), longest: Duration::from_secs(1) };
/// About five seconds. A longer outage ends the attempt, and is left to the supervisor.
const MAX_RETRIES_WITHOUT_PROGRESS: u32 = 11;
const MAX_CONSECUTIVE_FAILURES: u32 = 8;
/// A stop waits for the batch, so a longer rate limit is left to the supervisor too.
const MAX_RATE_LIMIT: Duration = Duration::from_secs(20);

/// Ascending indexes in a batch, and those inputs. `None` if they cannot be obtained again.
pub(super) type Refetched<I> = Option<(Vec<usize>, Vec<I>)>;

#[async_trait]
pub(super) trait Refetch<I>: Send {
    /// Obtains these inputs again. The result also has all other inputs that stem from the same source records: those
    /// must be repeated too, so that one record's outputs never mix two runs of an earlier step.
    async fn fetch(&mut self, wanted: Vec<usize>) -> Result<Refetched<I>, Cause>;
}

pub(in crate::job) struct NoRefetch;

#[async_trait]
impl<I> Refetch<I> for NoRefetch {
    async fn fetch(&mut self, _: Vec<usize>) -> Result<Refetched<I>, Cause> {
        Ok(None)
    }
}

/// Skips the remaining calls of a batch during an outage. They count as failed, and are retried after a delay.
#[derive(Default)]
pub(super) struct Breaker {
    failures: u32,
    tripped_by: Option<Cause>,
}

impl Breaker {
    #[inline]
    pub(super) fn check(&self) -> Result<(), Cause> {
        self.tripped_by.clone().map_or(Ok(()), Err)
    }

    #[inline]
    pub(super) fn note<T>(&mut self, result: Result<T, Cause>) -> Result<T, Cause> {
        match &result {
            Err(cause) if cause.is_temporary() => {
                self.failures += 1;
                if self.failures >= MAX_CONSECUTIVE_FAILURES || cause.retry_after().is_some() {
                    self.tripped_by = Some(cause.clone());
                }
            }
            _ => self.failures = 0,
        }
        result
    }
}

#[derive(Default)]
pub(super) struct Backoff {
    total: u64,
}

impl Backoff {
    /// Waits before the next retry, or returns the failure if there were too many.
    pub(super) async fn wait(&mut self, retries: u32, failure: Failure) -> Result<(), Failure> {
        let rate_limit = failure.cause.retry_after().unwrap_or_default();
        if retries >= MAX_RETRIES_WITHOUT_PROGRESS || rate_limit > MAX_RATE_LIMIT {
            return Err(failure);
        }
        self.total += 1;
        metrics::counter!("ratified_sdk_retries_total", "call" => "transform").increment(1);
        if self.total.is_power_of_two() {
            tracing::warn!(
                retries = self.total,
                cause = %failure.cause,
                "a transform failed temporarily; retrying the failed calls"
            );
        }
        tokio::time::sleep(DELAYS.delay_after(retries).max(rate_limit)).await;
        Ok(())
    }
}

pub(super) struct Retried<A> {
    inner: A,
    backoff: Backoff,
}

impl<A> Retried<A> {
    pub(super) fn new(inner: A) -> Self {
        Self { inner, backoff: Backoff::default() }
    }
}

#[async_trait]
impl<I: Send + 'static, O: Send + 'static, A: Apply<I, O>> Apply<I, O> for Retried<A> {
    async fn apply(&mut self, inputs: Vec<I>, source: &mut dyn Refetch<I>) -> Result<Emitted<O>, Failure> {
        let mut emitted = self.inner.apply(inputs, source).await?;
        let mut fewest = usize::MAX;
        let mut retries = 0;
        loop {
            let temporary = emitted.failures.iter().filter(|(_, cause)| cause.is_temporary());
            let failed: Vec<_> = temporary.clone().map(|(input, _)| *input).collect();
            let longest_wait = temporary.min_by_key(|(_, cause)| Reverse(cause.retry_after()));
            let Some((input, cause)) = longest_wait.map(|(input, cause)| (*input, cause.clone())) else {
                return Ok(emitted);
            };
            retries = if failed.len() < fewest { 0 } else { retries + 1 };
            fewest = fewest.min(failed.len());
            self.backoff.wait(retries, Failure { input, cause: cause.clone() }).await?;
            let fetched = source.fetch(failed).await.and_then(|fetched| fetched.ok_or(cause));
            let (indexes, inputs) = fetched.map_err(|cause| Failure { input, cause })?;
            // The inner step is a single function, and does not use `source`.
            let retried = self.inner.apply(inputs, source).await;
            let locate =
                |failure: Failure| Failure { input: indexes.get(failure.input).copied().unwrap_or(input), ..failure };
            emitted = emitted.replace(&indexes, retried.map_err(locate)?);
        }
    }
}
