//! TODO

use ratified_protocol::{ClientName, Code, EndReason, Outcome, TxnId};

use super::{
    Step,
    response::{Refusal, Told},
};
use crate::types::Success;

impl Step<'_> {
    /// The decided outcome, told to every epoch whichever outcome was asked for; `None` when there is no decision
    /// yet, and a refusal when the id is absent.
    pub(crate) fn tell_decided(
        &mut self,
        name: &ClientName,
        id: TxnId,
        asked: Outcome,
    ) -> Result<Option<Told>, Refusal> {
        if self.txn(name, id).is_some_and(|txn| txn.state().outcome().is_none()) {
            return Ok(None);
        }
        let Some((mut txn, after)) = self.tell(name, id) else { return Err(self.absent(name, id)) };
        let Some(outcome) = txn.state.outcome() else { return Ok(None) };
        self.stats().lookup_hits += 1;
        if outcome == asked {
            txn.replayed = true;
            let success = if txn.state.is_terminal() { Success::Ok } else { Success::Accepted };
            return Ok(Some(Told { success, txn, after }));
        }
        let code = match outcome {
            Outcome::Committed => Code::OutcomeCommitted,
            Outcome::Aborted => Code::OutcomeAborted,
        };
        let reason = txn.end_reason.as_ref().map_or_else(String::new, |r| format!(", reason {r}"));
        let mut refusal = self.refuse(name, code, format!("{id} was {outcome}{reason}"));
        refusal.after = after;
        // Whoever finds its work aborted by a newer owner learns who that is, as a fenced call does.
        if let Some(client) = self.client(name).filter(|_| txn.end_reason == Some(EndReason::Fenced.into())) {
            refusal.after = after.max(client.changed());
            refusal.problem = refusal.problem.with_owner(client.record().epoch, client.owner());
        }
        refusal.problem = refusal.problem.with_txn(txn);
        Err(refusal)
    }
}
