//! The commits that a committer has seen, which a new connection must have too.
//!
//! After a failover, the same URL leads to a server that may lack the end of the old server's WAL.

use std::collections::HashMap;

use ratified_runtime::{ClientName, TxnId};

#[derive(Debug, Default)]
pub(super) struct SeenCommits(HashMap<ClientName, Seen>);

/// Half messages commit in any order of id, so the latest commit need not have the greatest.
#[derive(Debug, Default)]
struct Seen {
    latest: Option<TxnId>,
    greatest: Option<TxnId>,
    is_on_connection: bool,
}

impl SeenCommits {
    /// Notes a marker that was found. It may be older than the commits seen so far.
    pub(super) fn found(&mut self, client: &ClientName, txn_id: TxnId) {
        let seen = self.0.entry(client.clone()).or_insert(Seen { is_on_connection: true, ..Seen::default() });
        seen.greatest = seen.greatest.max(Some(txn_id));
    }

    pub(super) fn note_new_commit(&mut self, client: &ClientName, txn_id: TxnId) {
        self.found(client, txn_id);
        self.0.entry(client.clone()).and_modify(|seen| seen.latest = Some(txn_id));
    }

    pub(super) fn reconnected(&mut self) {
        self.0.values_mut().for_each(|seen| seen.is_on_connection = false);
    }

    /// The commits to look for before the client's next one is published.
    pub(super) fn unconfirmed(&self, client: &ClientName) -> Vec<TxnId> {
        let Some(seen) = self.0.get(client).filter(|seen| !seen.is_on_connection) else { return Vec::new() };
        let mut ids: Vec<_> = [seen.latest, seen.greatest].into_iter().flatten().collect();
        ids.dedup();
        ids
    }

    pub(super) fn confirm(&mut self, client: &ClientName) {
        self.0.entry(client.clone()).and_modify(|seen| seen.is_on_connection = true);
    }

    pub(super) fn forget(&mut self, client: &ClientName) {
        self.0.remove(client);
    }
}
