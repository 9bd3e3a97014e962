//! Gives a repeated commit or abort the outcome that was already decided.
//!
//! A caller whose response was lost sends the same request again. That retry changes nothing, and gets the outcome even
//! if the caller's epoch has been fenced since. Handlers therefore call `replay_decision` before they check the epoch.

use ratified_protocol::{ClientName, Code, EndReason, Outcome, TxnId};

use super::{
    Step,
    response::{Rejection, TxnResponse},
};
use crate::types::Success;

impl Step<'_> {
    /// Compares the transaction's decision, if it has one, with the `requested` outcome. Returns:
    ///
    /// - `Ok(None)` if the transaction is undecided. The handler continues.
    /// - `Ok(Some(response))` if it already has the requested outcome.
    /// - `Err` if it has the opposite outcome, or if the id is unknown or expired.
    pub(crate) fn replay_decision(
        &mut self,
        name: &ClientName,
        id: TxnId,
        requested: Outcome,
    ) -> Result<Option<TxnResponse>, Rejection> {
        // The common case returns before `find_txn` copies the transaction.
        if self.unfinished_txn(name, id).is_some_and(|txn| txn.state().outcome().is_none()) {
            return Ok(None);
        }
        // `revision` numbers the transaction's latest change. The response is held until that change is durable.
        let Some((mut txn, revision)) = self.find_txn(name, id) else { return Err(self.reject_missing(name, id)) };
        let Some(outcome) = txn.state.outcome() else { return Ok(None) };
        self.stats_mut().lookup_hits += 1;
        if outcome == requested {
            txn.replayed = true;
            let success = if txn.state.is_terminal() { Success::Ok } else { Success::Accepted };
            return Ok(Some(TxnResponse { success, txn, depends_on: revision }));
        }

        let code = match outcome {
            Outcome::Committed => Code::OutcomeCommitted,
            Outcome::Aborted => Code::OutcomeAborted,
        };
        let reason = txn.end_reason.as_ref().map_or_else(String::new, |r| format!(", reason {r}"));
        let mut rejection = self.reject(name, code, format!("{id} was {outcome}{reason}"));
        rejection.depends_on = revision;
        // If a newer epoch aborted the transaction, name the client's current owner, as a `FENCED` rejection does.
        let was_fenced = txn.end_reason == Some(EndReason::Fenced.into());
        if was_fenced && let Some(client) = self.client(name) {
            rejection.depends_on = revision.max(client.revision());
            rejection.problem = rejection.problem.with_owner(client.record().epoch, client.owner());
        }
        rejection.problem = rejection.problem.with_txn(txn);
        Err(rejection)
    }
}
