//! `prepare`: the first phase of a two-phase commit.
//!
//! A PREPARED transaction survives a change of its client's epoch. The coordinator holds it until it is decided
//! (Pulsar's PIP-31), and it times out only if the request sets `preparedTimeoutMs`.

use ratified_protocol::{ClientName, Code, Outcome, PrepareRequest, TxnId, TxnState};

use crate::{
    requests::context::{Step, TxnResponse, TxnResult},
    types::Success,
};

impl Step<'_> {
    pub(super) fn prepare(&mut self, name: &ClientName, id: TxnId, request: &PrepareRequest) -> TxnResult {
        // A delayed prepare may arrive after the decision. If the transaction has committed, the request succeeds
        // and changes nothing. If it has aborted or is unknown, `?` returns a rejection. `None` means undecided.
        if let Some(response) = self.replay_decision(name, id, Outcome::Committed)? {
            return Ok(TxnResponse { success: Success::Ok, ..response });
        }
        self.check_epoch(name, request.epoch)?;
        if let Some(txn) = self.unfinished_txn(name, id)
            && txn.state() == TxnState::Prepared
        {
            // This is a retry, which must repeat the original parameters.
            if !txn.was_prepared_with(request) {
                let detail = "this transaction was prepared with a different checkpointId, payload, preparedTimeoutMs \
                    or checkBack; retry with the original values";
                return Err(self.reject_with_txn(name, id, Code::TxnIdReused, detail));
            }
            return self.replayed_response(name, id);
        }
        self.check_payload_fits(name, request.payload.as_ref())?;
        let now = self.now();
        self.update(|state| state.update_txn(name, id, |txn| txn.prepare(request, now)));
        self.txn_response(name, id, Success::Ok)
    }
}
