//! Reads from the preserver, the table of each client's recent transaction outcomes.
//!
//! A repeated commit or abort of a finished transaction gets its outcome from here. So do the endpoints that list
//! outcomes.
//!
//! An entry's `terminal` record is set once every participant has acknowledged the decision. In a response, *preserved*
//! means that the transaction has finished and only its outcome remains.

use std::ops::Bound;

use ratified_protocol::{ClientName, Outcome, PreservedOutcome, Txn, TxnId};

use super::{OutcomeEntry, TransactionMetadataPreserver};
use crate::types::Uptime;

impl TransactionMetadataPreserver {
    /// Returns the outcome of a decided transaction, even if it still awaits acknowledgements.
    pub(crate) fn lookup(&self, client: &ClientName, id: TxnId) -> Option<OutcomeEntry> {
        self.clients.get(client)?.get(id)
    }

    /// Converts an entry to the form that the `/v1/preserver` endpoints return.
    pub(crate) fn preserved_outcome(&self, id: TxnId, entry: OutcomeEntry, now: Uptime) -> PreservedOutcome {
        let mut outcome = PreservedOutcome::new(id, entry.outcome, entry.end_reason);
        outcome.checkpoint_id = entry.checkpoint_id;
        outcome.end_time = entry.terminal.map(|record| record.end_time);
        outcome.kept_for_ms = Some(self.remaining_retention_ms(entry, now));
        outcome
    }

    pub(crate) fn has_no_outcomes(&self, client: &ClientName) -> bool {
        self.clients.get(client).is_none()
    }

    /// Iterates over a client's outcomes in id order, including those that still await acknowledgements.
    pub(crate) fn entries(&self, client: &ClientName) -> impl Iterator<Item = (TxnId, OutcomeEntry)> {
        self.entries_from(client, Bound::Unbounded)
    }

    /// Iterates like [`Self::entries`], starting at `from`.
    pub(crate) fn entries_from(
        &self,
        client: &ClientName,
        from: Bound<TxnId>,
    ) -> impl Iterator<Item = (TxnId, OutcomeEntry)> {
        let outcomes = self.clients.get(client);
        let first_id_from = move |from| outcomes?.first_id((from, Bound::Unbounded));
        let ids = std::iter::successors(first_id_from(from), move |id| first_id_from(Bound::Excluded(*id)));
        ids.filter_map(move |id| Some((id, outcomes?.get(id)?)))
    }

    /// Returns the smallest id in the range for which the client has an outcome.
    pub(crate) fn first_id(&self, client: &ClientName, ids: (Bound<TxnId>, Bound<TxnId>)) -> Option<TxnId> {
        self.clients.get(client)?.first_id(ids)
    }

    /// Returns the first client in the range of names that has any outcome.
    pub(crate) fn first_client(&self, names: (Bound<&str>, Bound<&str>)) -> Option<&ClientName> {
        self.clients.range::<str, _>(names).next().map(|(name, _)| name)
    }

    /// Counts a client's fully acknowledged outcomes of one kind.
    pub(crate) fn terminal_count(&self, client: &ClientName, outcome: Outcome) -> usize {
        self.clients.get(client).map_or(0, |outcomes| outcomes.ring(outcome).len())
    }
}

/// Builds the transaction object for a response, when only the transaction's outcome remains.
pub(crate) fn preserved_txn(client: &ClientName, id: TxnId, entry: OutcomeEntry) -> Txn {
    let mut txn = Txn::new(client.clone(), id, entry.outcome.terminal());
    txn.preserved = true;
    txn.checkpoint_id = entry.checkpoint_id;
    txn.end_time = entry.terminal.map(|record| record.end_time);
    txn.end_reason = Some(entry.end_reason.into());
    txn
}
