//! Check-back: the coordinator requests the outcome of a message whose sender has not reported it.
//!
//! An instance with a check callback long-polls for the group's checks, runs the callback for each, and reports the
//! `Verdict`. Commit or abort decides the message, and after "unknown" the coordinator checks again.

use std::{future::Future, sync::Arc, time::Duration};

use futures_util::{FutureExt as _, future::BoxFuture};
use ratified_protocol::{Check, CheckRequest, Verdict};

use super::{HalfError, HalfId, Instance};
use crate::{
    commit::metrics,
    connector::TwoPhaseSink,
    error::{ApiError, Cause},
};

const POLL_WAIT: Duration = Duration::from_secs(30);

/// The application's function that returns the outcome of a message's local transaction.
pub(super) type CheckCallback = Arc<dyn Fn(Check) -> BoxFuture<'static, Result<Verdict, Cause>> + Send + Sync>;

/// Erases the callback's type. The callback is called inside the returned future, so that `run_check` also catches a
/// panic that occurs before the callback has returned its own future.
pub(super) fn box_check_callback<F, Fut, E>(callback: F) -> CheckCallback
where
    F: Fn(Check) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<Verdict, E>> + Send + 'static,
    E: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let callback = Arc::new(callback);
    Arc::new(move |check| {
        let callback = callback.clone();
        async move { callback(check).await.map_err(Cause::new) }.boxed()
    })
}

impl<S: TwoPhaseSink> Instance<S> {
    pub(super) async fn poll_checks(self: Arc<Self>, callback: CheckCallback) {
        loop {
            match self.coordinator.checks(&self.group, Some(POLL_WAIT), None).await {
                Ok(response) => {
                    for check in response.checks {
                        self.spawn_check(check, &callback);
                    }
                }
                Err(error @ ApiError::Unavailable { .. }) => self.warn_no_response(&error),
                Err(error) => return self.fail(error.into()),
            }
        }
    }

    /// Runs a check in the background, unless the message is already being checked. If the pool is full, the check is
    /// dropped, and the coordinator sends it again later.
    pub(super) fn spawn_check(self: &Arc<Self>, check: Check, callback: &CheckCallback) {
        let id = HalfId::new(check.client_name.clone(), check.txn_id);
        let instance = self.clone();
        let callback = callback.clone();
        self.check_pool.try_spawn(&id.clone(), async move { instance.run_check(&id, check, callback).await });
    }

    /// Runs the callback and reports its result. An error, a panic or a timeout is reported as unknown.
    async fn run_check(&self, id: &HalfId, check: Check, callback: CheckCallback) {
        // The checks of one message are numbered, and the report names the check that it responds to.
        let number = check.number;
        let call = std::panic::AssertUnwindSafe(async move { callback(check).await }).catch_unwind();
        let timeout = self.settings.check_timeout;
        let result = match tokio::time::timeout(timeout, call).await {
            Ok(returned) => returned.unwrap_or_else(|_| Err(Cause::new("it panicked"))),
            Err(_) => Err(Cause::new(format!("it did not return within check_timeout ({timeout:?})"))),
        };
        let local_outcome = match result {
            Ok(local_outcome) => local_outcome,
            Err(cause) => {
                tracing::warn!(%id, %cause, "the check callback failed; the message will be checked again");
                Verdict::Unknown
            }
        };
        // The coordinator logs `by`, the name of the reporting instance. `beginning` truncates it to the field's limit.
        let reporter = ratified_protocol::beginning(self.client.as_str(), 256).to_owned();
        let request = CheckRequest {
            group: self.group.clone(),
            verdict: local_outcome,
            number: Some(number),
            by: reporter.try_into().ok(),
        };
        let Err(error) = self.coordinator.check(&id.client, id.txn_id, &request).await else { return };
        // If the coordinator has the opposite outcome, the database and the sink disagree, and an operator must fix it.
        match super::error::to_half_error(id, error) {
            HalfError::Discarded { end_reason, .. } if local_outcome == Verdict::Commit => {
                metrics::contradicted();
                let end_reason = end_reason.map(|reason| reason.to_string());
                tracing::error!(
                    %id,
                    end_reason,
                    "the local transaction committed, but its message was discarded; send it again"
                );
            }
            HalfError::Committed { .. } if local_outcome == Verdict::Abort => {
                metrics::contradicted();
                tracing::error!(
                    %id,
                    "the local transaction rolled back, but its message was committed; compensate for it"
                );
            }
            // Either the message was decided in the meantime, or the coordinator will check it again.
            error => tracing::debug!(%id, %error, "the coordinator did not accept the result of a check"),
        }
    }
}
