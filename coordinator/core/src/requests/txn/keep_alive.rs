//! `keep-alive`: restarts the timeout of an OPEN transaction. It has no effect on a PREPARED one.
//!
//! The new deadline is kept in memory only, because a restart gives every transaction a full timeout anyway.

use ratified_protocol::{ClientName, EpochRequest, Outcome, TxnId, TxnState};

use crate::{
    requests::context::{Step, TxnResponse, TxnResult},
    types::Success,
};

impl Step<'_> {
    pub(super) fn keep_alive(&mut self, name: &ClientName, id: TxnId, request: EpochRequest) -> TxnResult {
        // A delayed keep-alive may arrive after the decision. If the transaction has committed, the request succeeds
        // and changes nothing. If it has aborted or is unknown, `?` returns a rejection. `None` means undecided.
        if let Some(response) = self.replay_decision(name, id, Outcome::Committed)? {
            return Ok(TxnResponse { success: Success::Ok, ..response });
        }
        self.check_epoch(name, request.epoch)?;
        let now = self.now().uptime;
        if self.unfinished_txn(name, id).is_some_and(|txn| txn.state() == TxnState::Open) {
            self.update(|state| state.update_txn(name, id, |txn| txn.renew_deadline(now)));
        }
        self.txn_response(name, id, Success::Ok)
    }
}
