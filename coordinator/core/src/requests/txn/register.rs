//! TODO

use ratified_protocol::{ClientName, Code, EpochRequest, MAX_PARTICIPANTS, ParticipantName, TxnId, TxnState};

use crate::{
    requests::context::{Refusal, Step, TxnResult},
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
        let Some(txn) = self.txn(name, id) else {
            return Err(self.refuse_ended(
                name,
                id,
                "cannot add a participant to a finished transaction; begin a new one",
            ));
        };
        let state = txn.state();
        let known = txn.members().any(|p| p == participant);
        let count = txn.members().count();
        if state.outcome().is_none() {
            self.check_epoch(name, request.epoch)?;
        }
        if known {
            return self.told(name, id, Success::Ok, true);
        }
        if state != TxnState::Open {
            let detail = "a participant can only join while the transaction is OPEN";
            return Err(self.refuse_with_txn(name, id, Code::InvalidTxnState, detail));
        }
        if self.book().is_retired(participant) {
            let detail = format!("{participant} is retired; reinstate it first");
            return Err(self.refuse(name, Code::ParticipantRetired, detail));
        }
        if count >= MAX_PARTICIPANTS {
            let detail =
                format!("participant: the transaction already has the maximum of {MAX_PARTICIPANTS} participants");
            return Err(self.refuse(name, Code::InvalidArgument, detail));
        }
        self.enter(|book| book.change(name, id, |txn| txn.join(participant)));
        self.told(name, id, Success::Created, false)
    }

    fn refuse_ended(&mut self, name: &ClientName, id: TxnId, detail: &str) -> Refusal {
        if self.tell(name, id).is_none() {
            return self.absent(name, id);
        }
        self.refuse_ended_or_live(name, id, detail)
    }
}
