//! Begins a direct commit at the coordinator while its last records are collected. That takes two syncs off their path.

use ratified_protocol::Outcome;

use super::Intervals;
use crate::{client::retry::Limit, commit::error::RuntimeError};

impl Intervals {
    /// Does the part of the next `begin` that does not involve the sink.
    pub(crate) async fn reserve(&mut self) -> Result<(), RuntimeError> {
        if self.decider.is_some() && self.open.is_none() && self.reserved.is_none() {
            self.reserved = Some(self.register().await?);
        }
        Ok(())
    }

    /// Aborts a reserved transaction that has received no records.
    pub(crate) async fn cancel_reserved(&mut self, limit: Limit) -> Result<(), RuntimeError> {
        let Some(txn) = self.reserved.take() else { return Ok(()) };
        self.keep_alive.set(None);
        if self.env.decide_abort(limit, &txn).await? {
            self.env.ack(limit, &txn, Outcome::Aborted).await?;
            self.owned.log.remove(txn.txn_id).await?;
        }
        Ok(())
    }
}
