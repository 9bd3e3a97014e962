//! `register`: adds a participant to an OPEN transaction. The participant must later acknowledge the outcome.

use ratified_protocol::{ClientName, Code, EpochRequest, MAX_PARTICIPANTS, ParticipantName, TxnId, TxnState};

use crate::{
    requests::context::{Rejection, Step, TxnResult},
    types::Success,
};

impl Step<'_> {
    /// A new participant joins only while the transaction is OPEN: one that joined an ending transaction would never
    /// be told (Seata #1812).
    pub(super) fn register(
        &mut self,
        name: &ClientName,
        id: TxnId,
        participant: &ParticipantName,
        request: EpochRequest,
    ) -> TxnResult {
        let Some(txn) = self.unfinished_txn(name, id) else {
            return Err(self.refuse_ended(
                name,
                id,
                "cannot add a participant to a finished transaction; begin a new one",
            ));
        };
        let state = txn.state();
        let known = txn.active_participants().any(|p| p == participant);
        let count = txn.active_participants().count();
        if state.outcome().is_none() {
            self.check_epoch(name, request.epoch)?;
        }
        if known {
            return self.txn_response(name, id, Success::Ok, true);
        }
        if state != TxnState::Open {
            let detail = "a participant can only join while the transaction is OPEN";
            return Err(self.reject_with_txn(name, id, Code::InvalidTxnState, detail));
        }
        if self.state().is_retired(participant) {
            let detail = format!("{participant} is retired; reinstate it first");
            return Err(self.reject(name, Code::ParticipantRetired, detail));
        }
        if count >= MAX_PARTICIPANTS {
            let detail =
                format!("participant: the transaction already has the maximum of {MAX_PARTICIPANTS} participants");
            return Err(self.reject(name, Code::InvalidArgument, detail));
        }
        self.update(|book| book.update_txn(name, id, |txn| txn.add_participant(participant)));
        self.txn_response(name, id, Success::Created, false)
    }

    fn refuse_ended(&mut self, name: &ClientName, id: TxnId, detail: &str) -> Rejection {
        if self.find_txn(name, id).is_none() {
            return self.reject_missing(name, id);
        }
        self.reject_invalid_state(name, id, detail)
    }
}
