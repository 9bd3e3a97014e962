//! Limits the total size of the payloads in one response.

use ratified_protocol::{MAX_RESPONSE_PAYLOAD_BYTES, Txn};

/// What is left of the payload bytes one answer may carry.
pub(crate) struct PayloadBudget(usize);

impl PayloadBudget {
    pub(crate) const fn new() -> Self {
        Self(MAX_RESPONSE_PAYLOAD_BYTES)
    }

    /// Counts bytes that are in the answer anyway.
    pub(crate) fn spend(&mut self, bytes: usize) {
        self.0 = self.0.saturating_sub(bytes);
    }

    /// Takes the payload out of a transaction when there is no room for it.
    pub(crate) fn spend_or_omit(&mut self, txn: &mut Txn) {
        let Some(payload) = &txn.payload else { return };
        if payload.len() <= self.0 {
            self.0 -= payload.len();
        } else {
            txn.payload = None;
            txn.payload_omitted = true;
        }
    }
}
