//! `GET /v1/preserver/{client}/{id}`: returns one transaction's outcome from the *preserver*, the table of recent
//! outcomes.

use ratified_protocol::{ClientName, Code, Outcome, PreservedOutcome, TxnId};

use super::context::{Rejection, Step};
use crate::types::Revision;

impl Step<'_> {
    /// As in Pulsar's PIP-255, COMMITTING counts as COMMITTED, and ABORTING as ABORTED.
    pub(crate) fn get_outcome(
        &mut self,
        name: &ClientName,
        id: TxnId,
    ) -> Result<(PreservedOutcome, Revision), Rejection> {
        self.require_client(name)?;
        // If the transaction is past its deadline, or an older epoch left it OPEN, abort it first.
        self.abort_if_stale(name, id);
        if let Some(entry) = self.state().outcome(name, id) {
            let outcome = self.state().preserved_outcome(id, entry);
            self.stats_mut().lookup_hits += 1;
            return Ok((outcome, entry.revision));
        }
        if self.unfinished_txn(name, id).is_some() {
            let detail = "the transaction has no outcome yet; retry after it is committed or aborted";
            return Err(self.reject_with_txn(name, id, Code::InvalidTxnState, detail));
        }

        // The client's record keeps its last commit even after the preserver has removed it.
        let last_commit = self.client(name).and_then(|client| client.record().last_committed);
        let Some(last) = last_commit.filter(|last| last.txn_id == id) else {
            return Err(self.reject_missing(name, id));
        };
        self.stats_mut().lookup_hits += 1;
        let mut outcome = PreservedOutcome::new(id, Outcome::Committed, last.end_reason);
        outcome.checkpoint_id = last.checkpoint_id;
        outcome.end_time = Some(last.end_time);
        Ok((outcome, self.client_revision(name)))
    }
}
