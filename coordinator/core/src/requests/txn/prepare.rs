//! TODO

use ratified_protocol::{ClientName, Code, Outcome, PrepareRequest, TxnId, TxnState};

use crate::{
    requests::context::{Step, Told, TxnResult},
    types::Success,
};

impl Step<'_> {
    /// `prepare`: from here the transaction is held until somebody decides (PIP-31).
    pub(super) fn prepare(&mut self, name: &ClientName, id: TxnId, request: &PrepareRequest) -> TxnResult {
        if let Some(told) = self.tell_decided(name, id, Outcome::Committed)? {
            return Ok(Told { success: Success::Ok, ..told });
        }
        self.check_epoch(name, request.epoch)?;
        if self.txn(name, id).is_some_and(|txn| txn.state() == TxnState::Prepared) {
            if !self.txn(name, id).is_some_and(|txn| txn.was_prepared_with(request)) {
                let detail = "this transaction was prepared with a different checkpointId, payload, preparedTimeoutMs or \
                     checkBack; retry with the original values";
                return Err(self.refuse_with_txn(name, id, Code::TxnIdReused, detail));
            }
            return self.told(name, id, Success::Ok, true);
        }
        let now = self.now();
        self.enter(|book| book.change(name, id, |txn| txn.prepare(request, now)));
        self.told(name, id, Success::Ok, false)
    }
}
