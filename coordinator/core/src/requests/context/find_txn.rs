//! Finds a transaction by its id, and explains a miss. The lookup tries three places:
//!
//! 1. The client's unfinished transactions, which are undecided or await acknowledgements.
//! 2. The preserver, a table with the outcomes of recently finished transactions.
//! 3. The client's last commit (its committed transaction with the greatest id), which is kept even after its outcome
//!    has expired from the preserver.

use ratified_protocol::{ClientName, Code, Outcome, Payload, Txn, TxnId};

use super::{Step, response::Rejection};
use crate::{preserver::preserved_txn, types::Revision};

impl Step<'_> {
    /// Returns the transaction's current state, and the revision (the number of a change) that must be durable before a
    /// response reports it.
    pub(crate) fn find_txn(&self, name: &ClientName, id: TxnId) -> Option<(Txn, Revision)> {
        let client = self.client(name)?;
        if let Some(txn) = client.unfinished().get(&id) {
            return Some((txn.view(name, id, self.now().uptime), txn.revision()));
        }
        let (mut txn, revision) = if let Some(entry) = self.state().outcome(name, id) {
            (preserved_txn(name, id, entry), entry.revision)
        } else {
            let last = client.record().last_committed.filter(|last| last.txn_id == id)?;
            let mut txn = Txn::new(name.clone(), id, Outcome::Committed.terminal());
            txn.checkpoint_id = last.checkpoint_id;
            txn.end_time = Some(last.end_time);
            txn.end_reason = Some(last.end_reason.into());
            (txn, client.revision())
        };
        // Among finished transactions, only the last commit keeps its payload.
        if client.is_last_committed(id) {
            txn.payload = client.last_payload().cloned().map(Payload::new);
        }
        Some((txn, revision))
    }

    /// Builds the rejection for an id that was not found.
    ///
    /// The client's `evictedThrough` watermark is the greatest id whose outcome was removed. An id at or below it may
    /// have committed, so it gets `OUTCOME_EXPIRED`. An id above it never began here, and gets `TXN_NOT_FOUND`.
    pub(crate) fn reject_missing(&mut self, name: &ClientName, id: TxnId) -> Rejection {
        if self.client(name).is_some_and(|client| client.may_have_evicted(id)) {
            self.stats_mut().lookup_expired += 1;
            let detail = format!(
                "the outcome of {id} is past its retention; check the sink's contents to find out \
                 whether it committed"
            );
            self.reject(name, Code::OutcomeExpired, detail)
        } else {
            self.stats_mut().lookup_misses += 1;
            let detail = format!("transaction {id} not found; check the id, the client name and the coordinator URL");
            self.reject(name, Code::TxnNotFound, detail)
        }
    }
}
