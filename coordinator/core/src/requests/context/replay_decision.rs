//! Gives a repeated commit or abort the outcome that was already decided.
//!
//! A caller whose response was lost sends the same request again. That retry changes nothing, and gets the outcome even
//! if the caller's epoch has been fenced since.

use ratified_protocol::{ClientName, Code, EndReason, Outcome, TxnId};

use super::{
    Step,
    response::{Rejection, TxnResponse},
};
use crate::types::Success;

impl Step<'_> {
    /// The decided outcome, told to every epoch whichever outcome was asked for; `None` when there is no decision
    /// yet, and a refusal when the id is absent.
    pub(crate) fn replay_decision(
        &mut self,
        name: &ClientName,
        id: TxnId,
        asked: Outcome,
    ) -> Result<Option<TxnResponse>, Rejection> {
        if self.unfinished_txn(name, id).is_some_and(|txn| txn.state().outcome().is_none()) {
            return Ok(None);
        }
        let Some((mut txn, after)) = self.find_txn(name, id) else { return Err(self.reject_missing(name, id)) };
        let Some(outcome) = txn.state.outcome() else { return Ok(None) };
        self.stats_mut().lookup_hits += 1;
        if outcome == asked {
            txn.replayed = true;
            let success = if txn.state.is_terminal() { Success::Ok } else { Success::Accepted };
            return Ok(Some(TxnResponse { success, txn, depends_on: after }));
        }
        let code = match outcome {
            Outcome::Committed => Code::OutcomeCommitted,
            Outcome::Aborted => Code::OutcomeAborted,
        };
        let reason = txn.end_reason.as_ref().map_or_else(String::new, |r| format!(", reason {r}"));
        let mut refusal = self.reject(name, code, format!("{id} was {outcome}{reason}"));
        refusal.depends_on = after;
        // Whoever finds its work aborted by a newer owner learns who that is, as a fenced call does.
        if let Some(client) = self.client(name).filter(|_| txn.end_reason == Some(EndReason::Fenced.into())) {
            refusal.depends_on = after.max(client.revision());
            refusal.problem = refusal.problem.with_owner(client.record().epoch, client.owner());
        }
        refusal.problem = refusal.problem.with_txn(txn);
        Err(refusal)
    }
}
