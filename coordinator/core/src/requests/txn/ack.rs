//! `ack`: a participant reports that it has applied the outcome. The last acknowledgement finishes the transaction.

use ratified_protocol::{ClientName, Code, Outcome, ParticipantName, TxnId};

use crate::{
    requests::context::{Step, TxnResult},
    types::Success,
};

impl Step<'_> {
    /// A participant has applied the outcome. Needs no epoch: whoever applied it may say so.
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
        if !txn.state.is_terminal() {
            return self.ack_live(name, id, participant);
        }
        self.txn_response(name, id, Success::Ok, true)
    }

    fn ack_live(&mut self, name: &ClientName, id: TxnId, participant: &ParticipantName) -> TxnResult {
        let Some(txn) = self.unfinished_txn(name, id) else { return Err(self.reject_missing(name, id)) };
        let is_retired = self.state().is_retired(participant);
        let missing = txn.missing_acks().any(|p| p == participant);
        if !missing {
            if txn.participant(participant).is_some() || is_retired {
                return self.txn_response(name, id, Success::Ok, true);
            }
            let detail = format!("{participant} is not a participant of this transaction");
            return Err(self.reject_with_txn(name, id, Code::InvalidTxnState, &detail));
        }
        self.update(|book| book.update_txn(name, id, |txn| txn.acknowledge(participant)));
        self.txn_response(name, id, Success::Ok, false)
    }
}
