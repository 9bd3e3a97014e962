//! Participants of one transaction: joining it and acknowledging its outcome.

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
        let Some((txn, _)) = self.tell(name, id) else { return Err(self.absent(name, id)) };
        let Some(decided) = txn.state.outcome() else {
            let detail = "there is no decision to acknowledge yet";
            return Err(self.refuse_with_txn(name, id, Code::InvalidTxnState, detail));
        };
        if decided != outcome {
            let detail = format!("the outcome is {decided}, not {outcome}; manually undo what the participant applied");
            return Err(self.refuse_ended_or_live(name, id, &detail));
        }
        if !txn.state.is_terminal() {
            return self.ack_live(name, id, participant);
        }
        self.told(name, id, Success::Ok, true)
    }

    fn ack_live(&mut self, name: &ClientName, id: TxnId, participant: &ParticipantName) -> TxnResult {
        let Some(txn) = self.txn(name, id) else { return Err(self.absent(name, id)) };
        let is_retired = self.book().is_retired(participant);
        let missing = txn.missing_acks().any(|p| p == participant);
        if !missing {
            if txn.participant(participant).is_some() || is_retired {
                return self.told(name, id, Success::Ok, true);
            }
            let detail = format!("{participant} is not a participant of this transaction");
            return Err(self.refuse_with_txn(name, id, Code::InvalidTxnState, &detail));
        }
        self.enter(|book| book.change(name, id, |txn| txn.acknowledge(participant)));
        self.told(name, id, Success::Ok, false)
    }
}
