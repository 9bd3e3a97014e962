//! `commit`: decides that an OPEN or PREPARED transaction is committed. A repeated commit gets the earlier outcome.
//!
//! The transaction is then COMMITTING until each participant, such as a sink, has applied the decision and acknowledged
//! it (`ack.rs`). Without participants, it is COMMITTED at once.

use ratified_protocol::{ClientName, Code, CommitRequest, EndReason, Outcome, Payload, TxnId, TxnState};

use crate::{
    requests::context::{Rejection, Step, TxnResult},
    state::Transaction,
};

impl Step<'_> {
    pub(super) fn commit(&mut self, name: &ClientName, id: TxnId, request: &CommitRequest) -> TxnResult {
        // If the transaction is already committed, return that outcome. If it is aborted or unknown, `?` rejects.
        // This comes before the epoch check, so that a retry gets its outcome even after the caller was fenced.
        if let Some(response) = self.replay_decision(name, id, Outcome::Committed)? {
            return Ok(response);
        }
        let Some(txn) = self.unfinished_txn(name, id) else { return Err(self.reject_missing(name, id)) };
        if txn.state() == TxnState::Open {
            // A one-phase commit needs the current epoch, and supplies the data that `prepare` would have supplied.
            let requires_prepare = txn.record().require_prepare;
            self.check_epoch(name, request.epoch)?;
            if requires_prepare {
                let detail = "the transaction was begun with requirePrepare; prepare it first";
                return Err(self.reject_with_txn(name, id, Code::TxnNotPrepared, detail));
            }
            self.check_payload_fits(name, request.payload.as_ref())?;
            let set_data = |txn: &mut Transaction| txn.set_commit_data(request.checkpoint_id, request.payload.as_ref());
            self.update(|state| state.decide_with(name, id, (Outcome::Committed, EndReason::Client), set_data));
        } else {
            // The transaction is PREPARED. Any worker that restores a completed checkpoint may commit the transactions
            // that it lists, so the epoch is optional.
            if request.epoch.is_some() {
                self.check_epoch(name, request.epoch)?;
            }
            self.check_matches_prepare(name, id, request)?;
            self.update(|state| state.decide(name, id, Outcome::Committed, EndReason::Client));
        }
        self.decision_response(name, id)
    }

    /// Checks that the commit's checkpoint id and payload are either absent or the same as in `prepare`.
    fn check_matches_prepare(&self, name: &ClientName, id: TxnId, request: &CommitRequest) -> Result<(), Rejection> {
        let Some(txn) = self.unfinished_txn(name, id) else { return Ok(()) };
        let checkpoint_matches = request.checkpoint_id.is_none() || request.checkpoint_id == txn.record().checkpoint_id;
        let payload = request.payload.as_ref().map(Payload::as_bytes);
        let payload_matches = payload.is_none() || payload == txn.payload().map(AsRef::as_ref);
        if checkpoint_matches && payload_matches {
            return Ok(());
        }
        let detail = "checkpointId and payload differ from those sent with prepare; omit them or send the same values";
        Err(self.reject_with_txn(name, id, Code::TxnIdReused, detail))
    }
}
