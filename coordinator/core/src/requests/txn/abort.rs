//! `abort`: decides that an OPEN or PREPARED transaction is aborted.

use ratified_protocol::{AbortRequest, ClientName, EndReason, Outcome, TxnId};

use crate::requests::context::{Step, TxnResult};

impl Step<'_> {
    pub(super) fn abort(&mut self, name: &ClientName, id: TxnId, request: AbortRequest) -> TxnResult {
        if let Some(told) = self.replay_decision(name, id, Outcome::Aborted)? {
            return Ok(told);
        }
        self.check_epoch(name, request.epoch)?;
        self.update(|book| book.decide(name, id, Outcome::Aborted, EndReason::Client));
        self.decision_response(name, id)
    }
}
