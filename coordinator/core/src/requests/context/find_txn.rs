//! What is told about a transaction, and what is said of one that is absent.

use ratified_protocol::{ClientName, Code, Outcome, Payload, Txn, TxnId};

use super::{Step, response::Refusal};
use crate::{preserver::preserved_view, types::Revision};

impl Step<'_> {
    /// The transaction as it stands, live or preserved.
    pub(crate) fn tell(&self, name: &ClientName, id: TxnId) -> Option<(Txn, Revision)> {
        let client = self.client(name)?;
        if let Some(txn) = client.txns().get(&id) {
            return Some((txn.view(name, id, self.now().uptime), txn.changed()));
        }
        let payload = client.last_payload().filter(|_| client.is_last_committed(id));
        let mut txn = if let Some(entry) = self.book().outcome(name, id) {
            (preserved_view(name, id, entry), entry.changed)
        } else {
            let last = client.record().last_committed.filter(|last| last.txn_id == id)?;
            let mut txn = Txn::new(name.clone(), id, Outcome::Committed.terminal());
            txn.checkpoint_id = last.checkpoint_id;
            txn.end_time = Some(last.end_time);
            txn.end_reason = Some(last.end_reason.into());
            (txn, client.changed())
        };
        txn.0.payload = payload.cloned().map(Payload::new);
        Some(txn)
    }

    /// Why an absent id is absent: it never began here, or nobody knows any more.
    pub(crate) fn absent(&mut self, name: &ClientName, id: TxnId) -> Refusal {
        if self.client(name).is_some_and(|client| client.has_evicted(id)) {
            self.stats().lookup_expired += 1;
            let detail = format!(
                "the outcome of {id} is past its retention; check the sink's contents to find out \
                 whether it committed"
            );
            self.refuse(name, Code::OutcomeExpired, detail)
        } else {
            self.stats().lookup_misses += 1;
            self.refuse(
                name,
                Code::TxnNotFound,
                format!("transaction {id} not found; check the id, the client name and the coordinator URL"),
            )
        }
    }
}
