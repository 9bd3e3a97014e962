//! `get`: returns the current state or the outcome of a transaction.

use ratified_protocol::{ClientName, TxnId};

use crate::{
    requests::context::{Step, TxnResponse, TxnResult},
    types::Success,
};

impl Step<'_> {
    pub(super) fn get(&mut self, name: &ClientName, id: TxnId) -> TxnResult {
        let Some((txn, after)) = self.find_txn(name, id) else { return Err(self.reject_missing(name, id)) };
        self.stats_mut().lookup_hits += u64::from(txn.state.is_terminal());
        Ok(TxnResponse { success: Success::Ok, txn, depends_on: after })
    }
}
