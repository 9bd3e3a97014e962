//! Repeats a call of a sink after temporary errors.

use std::sync::{Mutex, PoisonError};

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use crate::{
    backoff::{AttemptResult, RetryDelays, RetryError, RetryLimit, retry_until_done},
    boxed::boxed,
    commit::error::{Result, RuntimeError},
    error::{Cause, Certainty, SinkError, tried},
};

pub(crate) async fn sink_call<T: Send, Fut: Future<Output = Result<T, SinkError>> + Send>(
    call: &'static str,
    delays: RetryDelays,
    limit: RetryLimit,
    attempt: impl Fn() -> Fut + Send + Sync,
) -> Result<T> {
    let settled = until_sink_settles(call, delays, limit, attempt).await;
    settled.map_err(|error| RuntimeError::Sink { call, error })
}

/// Like [`sink_call`], but returns the sink's own error.
pub(crate) async fn until_sink_settles<T: Send, Fut: Future<Output = Result<T, SinkError>> + Send>(
    call: &'static str,
    delays: RetryDelays,
    limit: RetryLimit,
    attempt: impl Fn() -> Fut + Send + Sync,
) -> Result<T, SinkError> {
    boxed(repeat(call, delays, limit, &|| boxed(attempt()))).await
}

/// Takes a trait object, so that the loop is not compiled again for each call site.
async fn repeat<'a, T>(
    call: &'static str,
    delays: RetryDelays,
    limit: RetryLimit,
    call_once: &(dyn Fn() -> BoxFuture<'a, Result<T, SinkError>> + Sync),
) -> Result<T, SinkError> {
    // If the limit cuts an attempt short, the error before it names the server.
    let last_cause = &Mutex::new(None);
    let attempt = || async move {
        let started = Instant::now();
        let silence = || Cause::new(format!("no response within {:.0?}", started.elapsed()));
        let result = match limit {
            RetryLimit::Unlimited => Some(call_once().await),
            RetryLimit::Until(end) => tokio::time::timeout_at(end, call_once()).await.ok(),
        };
        let mut last_cause = last_cause.lock().unwrap_or_else(PoisonError::into_inner);
        match result {
            None => AttemptResult::Retry { after: None, cause: last_cause.take().unwrap_or_else(silence) },
            Some(Err(SinkError::Retry { after, cause, .. })) => {
                *last_cause = Some(cause.clone());
                AttemptResult::Retry { after, cause }
            }
            Some(Err(error @ SinkError::Rejected(_))) => AttemptResult::Done(Err(error)),
            Some(Ok(value)) => AttemptResult::Done(Ok(value)),
        }
    };
    retry_until_done(call, delays, limit, attempt).await.map_err(RetryError::into_sink_error)
}

impl RetryError<SinkError> {
    pub(crate) fn into_sink_error(self) -> SinkError {
        match self {
            Self::Failed(error) => error,
            Self::DeadlineExceeded { attempts, cause } => SinkError::Retry {
                after: None,
                certainty: Certainty::Indeterminate,
                cause: Cause::new(format!("{cause}{}", tried(attempts))),
            },
        }
    }
}
