//! Answers checks: the coordinator asks the group what became of a local transaction whose instance fell silent.

use std::{future::Future, sync::Arc, time::Duration};

use futures_util::{FutureExt as _, future::BoxFuture};
use ratified_protocol::{Check, CheckRequest, Verdict};

use super::{HalfError, HalfId, Shared};
use crate::{
    commit::metrics,
    connector::TwoPhaseSink,
    error::{ApiError, Cause},
};

/// How long the coordinator may wait with its answer.
const POLL_WAIT: Duration = Duration::from_secs(30);

/// Knows what became of a local transaction.
pub(super) type Witness = Arc<dyn Fn(Check) -> BoxFuture<'static, Result<Verdict, Cause>> + Send + Sync>;

/// The same for any function. One that panics before it has made its future does not know either.
pub(super) fn witness<F, Fut, E>(ask: F) -> Witness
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

impl<S: TwoPhaseSink> Shared<S> {
    /// Follows the group's checks until something is definitely wrong.
    pub(super) async fn serve(self: Arc<Self>, witness: Witness) {
        loop {
            match self.coordinator.checks(&self.group, Some(POLL_WAIT), None).await {
                // What has no room now is told again.
                Ok(told) => told.checks.into_iter().for_each(|check| self.answer_soon(check, &witness)),
                Err(error @ ApiError::Unanswered { .. }) => self.warn_unanswered(&error),
                Err(error) => return self.fail(error.into()),
            }
        }
    }

    pub(super) fn answer_soon(self: &Arc<Self>, check: Check, witness: &Witness) {
        let id = HalfId::new(check.client_name.clone(), check.txn_id);
        let (shared, witness) = (self.clone(), witness.clone());
        self.answering.begin(&id.clone(), async move { shared.answer(&id, check, witness).await });
    }

    async fn answer(&self, id: &HalfId, check: Check, witness: Witness) {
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
        match super::error::about(id, error) {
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
