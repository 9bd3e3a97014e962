//! `abort`: decides that an OPEN or PREPARED transaction is aborted. A repeated abort gets the earlier outcome.

use ratified_protocol::{AbortRequest, ClientName, EndReason, Outcome, TxnId};

use crate::requests::context::{Step, TxnResult};

impl Step<'_> {
    pub(super) fn abort(&mut self, name: &ClientName, id: TxnId, request: AbortRequest) -> TxnResult {
        // If the transaction is already aborted, return that outcome. If it is committed or unknown, `?` rejects.
        // This comes before the epoch check, so that a retry gets its outcome even after the caller was fenced.
        if let Some(response) = self.replay_decision(name, id, Outcome::Aborted)? {
            return Ok(response);
        }
        self.check_epoch(name, request.epoch)?;
        self.update(|state| state.decide(name, id, Outcome::Aborted, EndReason::Client));
        self.decision_response(name, id)
    }
}
