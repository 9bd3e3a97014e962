//! Begins a direct commit at the authority while its last records are collected. That takes two syncs off their path.

use ratified_protocol::Outcome;

use super::Transactions;
use crate::{backoff::RetryLimit, commit::error::RuntimeError};

impl Transactions {
    /// Does the part of the next `begin` that does not involve the sink.
    pub(crate) async fn reserve(&mut self) -> Result<(), RuntimeError> {
        if self.decider.is_some() && self.open.is_none() && self.reserved.is_none() {
            self.reserved = Some(self.register().await?);
        }
        Ok(())
    }

    /// Aborts a reserved transaction that has received no records.
    pub(crate) async fn cancel_reserved(&mut self, limit: RetryLimit) -> Result<(), RuntimeError> {
        let Some(txn) = self.reserved.take() else { return Ok(()) };
        self.keep_alive.set(None);
        if self.session.authority.abort(limit, &txn).await? {
            self.session.authority.ack(limit, &txn, Outcome::Aborted).await?;
            self.owner.pending.remove(txn.txn_id).await?;
        }
        Ok(())
    }
}
