//! Check-back: the coordinator requests the outcome of a local transaction whose sender has not reported it.

use std::{future::Future, sync::Arc, time::Duration};

use futures_util::{FutureExt as _, future::BoxFuture};
use ratified_protocol::{Check, CheckRequest, Verdict};

use super::{HalfError, HalfId, Instance};
use crate::{
    commit::metrics,
    connector::TwoPhaseSink,
    error::{ApiError, Cause},
};

/// How long the coordinator may wait with its answer.
const POLL_WAIT: Duration = Duration::from_secs(30);

/// Knows what became of a local transaction.
pub(super) type CheckCallback = Arc<dyn Fn(Check) -> BoxFuture<'static, Result<Verdict, Cause>> + Send + Sync>;

/// The same for any function. One that panics before it has made its future does not know either.
pub(super) fn box_check_callback<F, Fut, E>(ask: F) -> CheckCallback
where
    F: Fn(Check) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<Verdict, E>> + Send + 'static,
    E: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let ask = Arc::new(ask);
    Arc::new(move |check| {
        let ask = ask.clone();
        async move { ask(check).await.map_err(Cause::new) }.boxed()
    })
}

impl<S: TwoPhaseSink> Instance<S> {
    /// Follows the group's checks until something is definitely wrong.
    pub(super) async fn poll_checks(self: Arc<Self>, witness: CheckCallback) {
        loop {
            match self.coordinator.checks(&self.group, Some(POLL_WAIT), None).await {
                // What has no room now is told again.
                Ok(told) => told.checks.into_iter().for_each(|check| self.spawn_check(check, &witness)),
                Err(error @ ApiError::Unanswered { .. }) => self.warn_no_response(&error),
                Err(error) => return self.fail(error.into()),
            }
        }
    }

    pub(super) fn spawn_check(self: &Arc<Self>, check: Check, witness: &CheckCallback) {
        let id = HalfId::new(check.client_name.clone(), check.txn_id);
        let (shared, witness) = (self.clone(), witness.clone());
        self.check_pool.try_spawn(&id.clone(), async move { shared.run_check(&id, check, witness).await });
    }

    async fn run_check(&self, id: &HalfId, check: Check, witness: CheckCallback) {
        let number = check.number;
        let asked = std::panic::AssertUnwindSafe(async move { witness(check).await }).catch_unwind();
        let timeout = self.settings.check_timeout;
        let asked = match tokio::time::timeout(timeout, asked).await {
            Ok(returned) => returned.unwrap_or_else(|_| Err(Cause::new("it panicked"))),
            Err(_) => Err(Cause::new(format!("it did not return within check_timeout ({timeout:?})"))),
        };
        let answer = match asked {
            Ok(answer) => answer,
            Err(cause) => {
                tracing::warn!(%id, %cause, "the check callback failed; the message will be checked again");
                Verdict::Unknown
            }
        };
        let by = crate::beginning::beginning(self.client.as_str(), 256).to_owned();
        let request = CheckRequest { group: self.group.clone(), answer, number: Some(number), by: by.try_into().ok() };
        let Err(error) = self.coordinator.check(&id.client, id.txn_id, &request).await else { return };
        match super::error::to_half_error(id, error) {
            HalfError::Discarded { end_reason, .. } if answer == Verdict::Commit => {
                metrics::contradicted();
                let end_reason = end_reason.map(|reason| reason.to_string());
                tracing::error!(%id, end_reason, "the local transaction committed, but its message was discarded; send it again");
            }
            HalfError::Committed { .. } if answer == Verdict::Abort => {
                metrics::contradicted();
                tracing::error!(%id, "the local transaction rolled back, but its message was committed; compensate for it");
            }
            // It was decided meanwhile, or is asked for again.
            error => tracing::debug!(%id, %error, "the coordinator did not accept the result of a check"),
        }
    }
}
