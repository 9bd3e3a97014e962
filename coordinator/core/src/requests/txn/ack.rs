//! `ack`: a participant, such as a sink, reports that it has applied the transaction's outcome.
//!
//! The last acknowledgement finishes the transaction: COMMITTING becomes COMMITTED, and ABORTING becomes ABORTED.

use ratified_protocol::{ClientName, Code, Outcome, ParticipantName, TxnId};

use crate::{
    requests::context::{Step, TxnResult},
    types::Success,
};

impl Step<'_> {
    /// Records that `participant` has applied `outcome`. It needs no epoch, because any process may apply a decision.
    pub(super) fn ack(
        &mut self,
        name: &ClientName,
        id: TxnId,
        participant: &ParticipantName,
        outcome: Outcome,
    ) -> TxnResult {
        let Some((txn, _)) = self.find_txn(name, id) else { return Err(self.reject_missing(name, id)) };
        let Some(decided) = txn.state.outcome() else {
            let detail = "there is no decision to acknowledge yet";
            return Err(self.reject_with_txn(name, id, Code::InvalidTxnState, detail));
        };
        if decided != outcome {
            let detail = format!("the outcome is {decided}, not {outcome}; manually undo what the participant applied");
            return Err(self.reject_invalid_state(name, id, &detail));
        }
        if txn.state.is_terminal() {
            // A finished transaction keeps no list of participants, so any matching acknowledgement counts as a retry.
            return self.replayed_response(name, id);
        }
        self.ack_unfinished(name, id, participant)
    }

    fn ack_unfinished(&mut self, name: &ClientName, id: TxnId, participant: &ParticipantName) -> TxnResult {
        let Some(txn) = self.unfinished_txn(name, id) else { return Err(self.reject_missing(name, id)) };
        let is_awaited = txn.missing_acks().any(|missing| missing == participant);
        if !is_awaited {
            // The participant has already acknowledged, or an operator has retired it and its acknowledgement is late.
            if txn.participant(participant).is_some() || self.state().is_retired(participant) {
                return self.replayed_response(name, id);
            }
            let detail = format!("{participant} is not a participant of this transaction");
            return Err(self.reject_with_txn(name, id, Code::InvalidTxnState, &detail));
        }
        self.update(|state| state.update_txn(name, id, |txn| txn.acknowledge(participant)));
        self.txn_response(name, id, Success::Ok)
    }
}
