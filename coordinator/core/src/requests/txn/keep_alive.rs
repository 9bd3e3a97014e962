//! TODO

use ratified_protocol::{ClientName, EpochRequest, Outcome, TxnId, TxnState};

use crate::{
    requests::context::{Step, Told, TxnResult},
    types::Success,
};

impl Step<'_> {
    /// `keep-alive`: renews begin's timeout, in memory only.
    pub(super) fn keep_alive(&mut self, name: &ClientName, id: TxnId, request: EpochRequest) -> TxnResult {
        if let Some(told) = self.tell_decided(name, id, Outcome::Committed)? {
            return Ok(Told { success: Success::Ok, ..told });
        }
        self.check_epoch(name, request.epoch)?;
        let now = self.now().uptime;
        if self.txn(name, id).is_some_and(|txn| txn.state() == TxnState::Open) {
            self.enter(|book| book.change(name, id, |txn| txn.renew(now)));
        }
        self.told(name, id, Success::Ok, false)
    }
}
