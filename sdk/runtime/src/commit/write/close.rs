//! Ends a runtime, and reports any output that it leaves unpublished.

use tokio::time::{Instant, timeout_at};

use super::Transactions;
use crate::{
    backoff::RetryLimit,
    commit::error::{Result, RuntimeError},
};

impl Transactions {
    /// Aborts the OPEN transaction, never a prepared one, and waits for the decided commits. Later calls fail.
    pub(crate) async fn close(&mut self) -> Result<()> {
        let end = Instant::now() + self.settings.close_deadline;
        self.abort_open(RetryLimit::Until(end)).await;
        let _ = timeout_at(end, self.session.status.until_all_published()).await;
        let progress = self.session.status.now();
        self.queue.stop();
        self.session.status.close();
        if let Some(claim) = self.session.claim() {
            claim.release().await;
        }
        let unfinished = progress.unfinished();
        match progress.background_error {
            Some(error) => Err(error),
            None if self.records > 0 => Err(RuntimeError::Unflushed { records: self.records }),
            None if unfinished > 0 => Err(progress.error.unwrap_or(RuntimeError::CloseIncomplete { unfinished })),
            None => Ok(()),
        }
    }

    async fn abort_open(&mut self, limit: RetryLimit) {
        self.keep_alive.set(None);
        // The writer's open transaction could block the removal of its staged data, so the writer is dropped first.
        self.writer = None;
        if let Some(open) = self.open.take()
            && let Err(error) = self.abort_staged(&open.txn, &open.handle, limit).await
        {
            tracing::warn!(txn_id = %open.txn.txn_id, %error, "cannot abort the open transaction; the next start \
                removes it");
        }
        if let Err(error) = self.cancel_reserved(limit).await {
            tracing::warn!(%error, "cannot abort an empty transaction; the next start removes it");
        }
    }
}
