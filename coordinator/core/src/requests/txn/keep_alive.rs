//! `keep-alive`: restarts the timeout of an OPEN transaction.

use ratified_protocol::{ClientName, EpochRequest, Outcome, TxnId, TxnState};

use crate::{
    requests::context::{Step, TxnResponse, TxnResult},
    types::Success,
};

impl Step<'_> {
    /// `keep-alive`: renews begin's timeout, in memory only.
    pub(super) fn keep_alive(&mut self, name: &ClientName, id: TxnId, request: EpochRequest) -> TxnResult {
        if let Some(told) = self.replay_decision(name, id, Outcome::Committed)? {
            return Ok(TxnResponse { success: Success::Ok, ..told });
        }
        self.check_epoch(name, request.epoch)?;
        let now = self.now().uptime;
        if self.unfinished_txn(name, id).is_some_and(|txn| txn.state() == TxnState::Open) {
            self.update(|book| book.update_txn(name, id, |txn| txn.renew_deadline(now)));
        }
        self.txn_response(name, id, Success::Ok, false)
    }
}
