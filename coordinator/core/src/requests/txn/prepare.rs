//! `prepare`: the first phase of a two-phase commit. A PREPARED transaction survives a change of its client's epoch.

use ratified_protocol::{ClientName, Code, Outcome, PrepareRequest, TxnId, TxnState};

use crate::{
    requests::context::{Step, TxnResponse, TxnResult},
    types::Success,
};

impl Step<'_> {
    /// `prepare`: from here the transaction is held until somebody decides (PIP-31).
    pub(super) fn prepare(&mut self, name: &ClientName, id: TxnId, request: &PrepareRequest) -> TxnResult {
        if let Some(told) = self.replay_decision(name, id, Outcome::Committed)? {
            return Ok(TxnResponse { success: Success::Ok, ..told });
        }
        self.check_epoch(name, request.epoch)?;
        if self.unfinished_txn(name, id).is_some_and(|txn| txn.state() == TxnState::Prepared) {
            if !self.unfinished_txn(name, id).is_some_and(|txn| txn.was_prepared_with(request)) {
                let detail = "this transaction was prepared with a different checkpointId, payload, preparedTimeoutMs or \
                     checkBack; retry with the original values";
                return Err(self.reject_with_txn(name, id, Code::TxnIdReused, detail));
            }
            return self.txn_response(name, id, Success::Ok, true);
        }
        let now = self.now();
        self.update(|book| book.update_txn(name, id, |txn| txn.prepare(request, now)));
        self.txn_response(name, id, Success::Ok, false)
    }
}
