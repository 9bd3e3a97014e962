//! Finds a transaction by its id: among the unfinished ones, in the preserver, or as its client's last commit.

use ratified_protocol::{ClientName, Code, Outcome, Payload, Txn, TxnId};

use super::{Step, response::Rejection};
use crate::{preserver::preserved_txn, types::Revision};

impl Step<'_> {
    /// The transaction as it stands, live or preserved.
    pub(crate) fn find_txn(&self, name: &ClientName, id: TxnId) -> Option<(Txn, Revision)> {
        let client = self.client(name)?;
        if let Some(txn) = client.unfinished().get(&id) {
            return Some((txn.view(name, id, self.now().uptime), txn.revision()));
        }
        let payload = client.last_payload().filter(|_| client.is_last_committed(id));
        let mut txn = if let Some(entry) = self.state().outcome(name, id) {
            (preserved_txn(name, id, entry), entry.revision)
        } else {
            let last = client.record().last_committed.filter(|last| last.txn_id == id)?;
            let mut txn = Txn::new(name.clone(), id, Outcome::Committed.terminal());
            txn.checkpoint_id = last.checkpoint_id;
            txn.end_time = Some(last.end_time);
            txn.end_reason = Some(last.end_reason.into());
            (txn, client.revision())
        };
        txn.0.payload = payload.cloned().map(Payload::new);
        Some(txn)
    }

    /// Why an absent id is absent: it never began here, or nobody knows any more.
    pub(crate) fn reject_missing(&mut self, name: &ClientName, id: TxnId) -> Rejection {
        if self.client(name).is_some_and(|client| client.may_have_evicted(id)) {
            self.stats_mut().lookup_expired += 1;
            let detail = format!(
                "the outcome of {id} is past its retention; check the sink's contents to find out \
                 whether it committed"
            );
            self.reject(name, Code::OutcomeExpired, detail)
        } else {
            self.stats_mut().lookup_misses += 1;
            self.reject(
                name,
                Code::TxnNotFound,
                format!("transaction {id} not found; check the id, the client name and the coordinator URL"),
            )
        }
    }
}
