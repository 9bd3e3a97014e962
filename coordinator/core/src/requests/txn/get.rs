//! `get`: returns the current state of a transaction, or its outcome if it has finished. It needs no epoch.

use ratified_protocol::{ClientName, TxnId};

use crate::{
    requests::context::{Step, TxnResult},
    types::Success,
};

impl Step<'_> {
    pub(super) fn get(&mut self, name: &ClientName, id: TxnId) -> TxnResult {
        let response = self.txn_response(name, id, Success::Ok)?;
        // This metric counts the outcomes that were still retained when a caller needed them.
        if response.txn.state.is_terminal() {
            self.stats_mut().lookup_hits += 1;
        }
        Ok(response)
    }
}
