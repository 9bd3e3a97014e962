//! `GET /v1/preserver/{client}/{id}`: returns the preserved outcome of one transaction.

use ratified_protocol::{ClientName, Code, Outcome, PreservedOutcome, TxnId};

use super::context::{Rejection, Step};
use crate::types::Revision;

impl Step<'_> {
    /// One outcome. COMMITTING counts as COMMITTED, ABORTING as ABORTED (PIP-255).
    pub(crate) fn get_outcome(
        &mut self,
        name: &ClientName,
        id: TxnId,
    ) -> Result<(PreservedOutcome, Revision), Rejection> {
        self.require_client(name)?;
        self.abort_if_stale(name, id);
        if let Some(entry) = self.state().outcome(name, id) {
            let found = (self.state().preserved_outcome(id, entry), entry.revision);
            self.stats_mut().lookup_hits += 1;
            return Ok(found);
        }
        if self.unfinished_txn(name, id).is_some() {
            let detail = "the transaction has no outcome yet; retry after it is committed or aborted";
            return Err(self.reject_with_txn(name, id, Code::InvalidTxnState, detail));
        }
        let last = self.client(name).and_then(|c| c.record().last_committed).filter(|last| last.txn_id == id);
        let Some(last) = last else { return Err(self.reject_missing(name, id)) };
        self.stats_mut().lookup_hits += 1;
        let mut outcome = PreservedOutcome::new(id, Outcome::Committed, last.end_reason);
        outcome.checkpoint_id = last.checkpoint_id;
        outcome.end_time = Some(last.end_time);
        Ok((outcome, self.client_revision(name)))
    }
}
