//! Limits the total size of the payloads in one response.
//!
//! A payload is the opaque data that a client attaches to a transaction at prepare or commit. A response that lists
//! many transactions omits the payloads that do not fit, and the caller can fetch those transactions one by one.

use ratified_protocol::{MAX_RESPONSE_PAYLOAD_BYTES, Txn};

pub(crate) struct PayloadBudget {
    remaining_bytes: usize,
}

impl PayloadBudget {
    pub(crate) const fn new() -> Self {
        Self { remaining_bytes: MAX_RESPONSE_PAYLOAD_BYTES }
    }

    /// Accounts for a payload that the response always includes.
    pub(crate) fn spend(&mut self, bytes: usize) {
        self.remaining_bytes = self.remaining_bytes.saturating_sub(bytes);
    }

    pub(crate) fn spend_or_omit(&mut self, txn: &mut Txn) {
        let Some(payload) = &txn.payload else { return };
        if payload.len() <= self.remaining_bytes {
            self.remaining_bytes -= payload.len();
        } else {
            txn.payload = None;
            txn.payload_omitted = true;
        }
    }
}
