//! Looks up preserved outcomes. A repeated commit or abort of a finished transaction gets its outcome from here.

use std::ops::Bound;

use ratified_protocol::{ClientName, Outcome, PreservedOutcome, Txn, TxnId};

use super::{OutcomeEntry, TransactionMetadataPreserver};
use crate::types::Uptime;

impl TransactionMetadataPreserver {
    pub(crate) fn lookup(&self, client: &ClientName, id: TxnId) -> Option<OutcomeEntry> {
        self.clients.get(client)?.get(id)
    }

    /// An outcome as the preserver's endpoints return it.
    pub(crate) fn preserved_outcome(&self, id: TxnId, entry: OutcomeEntry, now: Uptime) -> PreservedOutcome {
        let mut outcome = PreservedOutcome::new(id, entry.outcome, entry.end_reason);
        outcome.checkpoint_id = entry.checkpoint_id;
        outcome.end_time = entry.terminal.map(|t| t.end_time);
        outcome.kept_for_ms = Some(self.remaining_retention_ms(entry, now));
        outcome
    }

    /// Whether nothing is kept of a client.
    pub(crate) fn has_no_outcomes(&self, client: &ClientName) -> bool {
        self.clients.get(client).is_none()
    }

    /// All entries of a client by id; a live header's are among them.
    pub(crate) fn entries(&self, client: &ClientName) -> impl Iterator<Item = (TxnId, OutcomeEntry)> {
        self.entries_from(client, Bound::Unbounded)
    }

    /// The same from an id on.
    pub(crate) fn entries_from(
        &self,
        client: &ClientName,
        from: Bound<TxnId>,
    ) -> impl Iterator<Item = (TxnId, OutcomeEntry)> {
        let kept = self.clients.get(client);
        let next = move |from| kept?.first_id((from, Bound::Unbounded));
        let ids = std::iter::successors(next(from), move |id| next(Bound::Excluded(*id)));
        ids.filter_map(move |id| Some((id, kept?.get(id)?)))
    }

    /// The first entry of a client in a range of ids.
    pub(crate) fn first_id(&self, client: &ClientName, ids: (Bound<TxnId>, Bound<TxnId>)) -> Option<TxnId> {
        self.clients.get(client)?.first_id(ids)
    }

    /// The first client in a range of names that has entries.
    pub(crate) fn first_client(&self, names: (Bound<&str>, Bound<&str>)) -> Option<&ClientName> {
        self.clients.range::<str, _>(names).next().map(|(name, _)| name)
    }

    pub(crate) fn terminal_count(&self, client: &ClientName, outcome: Outcome) -> usize {
        self.clients.get(client).map_or(0, |kept| kept.ring(outcome).len())
    }
}

/// An outcome as the preserver tells it.
pub(crate) fn preserved_txn(client: &ClientName, id: TxnId, entry: OutcomeEntry) -> Txn {
    let mut view = Txn::new(client.clone(), id, entry.outcome.terminal());
    view.preserved = true;
    view.checkpoint_id = entry.checkpoint_id;
    view.end_time = entry.terminal.map(|t| t.end_time);
    view.end_reason = Some(entry.end_reason.into());
    view
}
