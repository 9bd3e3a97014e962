//! TODO

use ratified_protocol::{ClientName, TxnId};

use crate::{
    requests::context::{Step, Told, TxnResult},
    types::Success,
};

impl Step<'_> {
    pub(super) fn get(&mut self, name: &ClientName, id: TxnId) -> TxnResult {
        let Some((txn, after)) = self.tell(name, id) else { return Err(self.absent(name, id)) };
        self.stats().lookup_hits += u64::from(txn.state.is_terminal());
        Ok(Told { success: Success::Ok, txn, after })
    }
}
