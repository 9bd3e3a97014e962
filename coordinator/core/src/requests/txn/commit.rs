//! `commit`: decides that an OPEN or PREPARED transaction is committed. A repeated commit gets the earlier outcome.

use ratified_protocol::{ClientName, Code, CommitRequest, EndReason, Outcome, Payload, TxnId, TxnState};

use crate::{
    requests::context::{Rejection, Step, TxnResult},
    state::Transaction,
};

impl Step<'_> {
    pub(super) fn commit(&mut self, name: &ClientName, id: TxnId, request: &CommitRequest) -> TxnResult {
        if let Some(told) = self.replay_decision(name, id, Outcome::Committed)? {
            return Ok(told);
        }
        let Some(txn) = self.unfinished_txn(name, id) else { return Err(self.reject_missing(name, id)) };
        if txn.state() == TxnState::Open {
            let requires_prepare = txn.record().require_prepare;
            self.check_epoch(name, request.epoch)?;
            if requires_prepare {
                let detail = "the transaction was begun with requirePrepare; prepare it first";
                return Err(self.reject_with_txn(name, id, Code::TxnNotPrepared, detail));
            }
            let give = |txn: &mut Transaction| txn.set_commit_data(request.checkpoint_id, request.payload.as_ref());
            self.update(|book| book.decide_with(name, id, (Outcome::Committed, EndReason::Client), give));
        } else {
            // A committer that holds a handle of a completed checkpoint may be anybody, so no epoch is needed.
            if request.epoch.is_some() {
                self.check_epoch(name, request.epoch)?;
            }
            self.check_prepared_with(name, id, request)?;
            self.update(|book| book.decide(name, id, Outcome::Committed, EndReason::Client));
        }
        self.decision_response(name, id)
    }

    fn check_prepared_with(&self, name: &ClientName, id: TxnId, request: &CommitRequest) -> Result<(), Rejection> {
        let Some(txn) = self.unfinished_txn(name, id) else { return Ok(()) };
        let same_checkpoint = request.checkpoint_id.is_none() || request.checkpoint_id == txn.record().checkpoint_id;
        let given = request.payload.as_ref().map(Payload::as_bytes);
        if same_checkpoint && (given.is_none() || given == txn.payload().map(AsRef::as_ref)) {
            return Ok(());
        }
        let detail = "checkpointId and payload differ from those sent with prepare; omit them or send the same values";
        Err(self.reject_with_txn(name, id, Code::TxnIdReused, detail))
    }
}
