//! `register`: adds a participant to an OPEN transaction, like Kafka's `AddPartitionsToTxn`.
//!
//! A participant, such as a sink, must later apply the transaction's outcome and acknowledge it (`ack.rs`).

use ratified_protocol::{ClientName, Code, EpochRequest, MAX_PARTICIPANTS, ParticipantName, TxnId, TxnState};

use crate::{
    requests::context::{Step, TxnResult},
    state::estimate_participant,
    types::Success,
};

impl Step<'_> {
    pub(super) fn register(
        &mut self,
        name: &ClientName,
        id: TxnId,
        participant: &ParticipantName,
        request: EpochRequest,
    ) -> TxnResult {
        let Some(txn) = self.unfinished_txn(name, id) else {
            if self.find_txn(name, id).is_none() {
                return Err(self.reject_missing(name, id));
            }
            let detail = "cannot add a participant to a finished transaction; begin a new one";
            return Err(self.reject_invalid_state(name, id, detail));
        };
        let txn_state = txn.state();
        let is_registered = txn.active_participants().any(|registered| registered == participant);
        let participant_count = txn.active_participants().count();
        // Once the transaction is decided, a retry gets its response whatever its epoch.
        if txn_state.outcome().is_none() {
            self.check_epoch(name, request.epoch)?;
        }
        if is_registered {
            return self.replayed_response(name, id);
        }
        // A participant that joined while the transaction was ending would never be notified of the outcome.
        if txn_state != TxnState::Open {
            let detail = "a participant can only join while the transaction is OPEN";
            return Err(self.reject_with_txn(name, id, Code::InvalidTxnState, detail));
        }
        // A *retired* participant is one that an operator has declared permanently gone.
        if self.state().is_retired(participant) {
            let detail = format!("{participant} is retired; reinstate it first");
            return Err(self.reject(name, Code::ParticipantRetired, detail));
        }
        if participant_count >= MAX_PARTICIPANTS {
            let detail =
                format!("participant: the transaction already has the maximum of {MAX_PARTICIPANTS} participants");
            return Err(self.reject(name, Code::InvalidArgument, detail));
        }
        self.check_memory(name, estimate_participant(participant))?;
        self.update(|state| state.update_txn(name, id, |txn| txn.add_participant(participant)));
        self.txn_response(name, id, Success::Created)
    }
}
