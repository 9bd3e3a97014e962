//! A view of the stored records, grouped by kind. The property tests inspect the state machine only through its
//! records, so that they do not depend on its indexes or other internals.
//!
//! A transaction is *unfinished* until it is decided and every participant has acknowledged. Then an outcome record
//! replaces it. A client's *last commit*, its committed transaction with the greatest id, is known even after that
//! outcome is removed.

use std::collections::{BTreeMap, BTreeSet};

use ratified_core::{ClientRecord, OutcomeRecord, Record, TransactionRecord};
use ratified_protocol::{ClientName, Outcome, TxnId, TxnState};

/// Identifies a transaction.
pub(super) type TxnKey = (ClientName, TxnId);

/// The client, transaction and outcome records at one moment, either in memory or on disk.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Snapshot {
    pub(super) clients: BTreeMap<ClientName, ClientRecord>,
    pub(super) unfinished: BTreeMap<TxnKey, TransactionRecord>,
    pub(super) outcomes: BTreeMap<TxnKey, OutcomeRecord>,
}

impl Snapshot {
    pub(super) fn of<'a>(records: impl IntoIterator<Item = &'a Record>) -> Self {
        let mut snapshot = Self::default();
        for record in records {
            match record.clone() {
                Record::Client(name, record) => drop(snapshot.clients.insert(name, record)),
                Record::Transaction(name, id, record) => drop(snapshot.unfinished.insert((name, id), record)),
                Record::Outcome(name, id, record) => drop(snapshot.outcomes.insert((name, id), record)),
                _ => {}
            }
        }
        snapshot
    }

    /// Returns a transaction's outcome, or `None` if it is undecided or unknown.
    ///
    /// The outcome comes from the transaction's own record, its outcome record, or its client's last commit.
    pub(super) fn decided(&self, key: &TxnKey) -> Option<Outcome> {
        let from_txn = self.unfinished.get(key).and_then(|txn| txn.state.outcome());
        let from_outcome = self.outcomes.get(key).map(|record| record.outcome);
        let is_last_commit = self.last_committed(&key.0) == Some(key.1);
        from_txn.or(from_outcome).or(is_last_commit.then_some(Outcome::Committed))
    }

    pub(super) fn last_committed(&self, client: &ClientName) -> Option<TxnId> {
        self.clients.get(client)?.last_committed.map(|last| last.txn_id)
    }

    /// Returns the client's greatest transaction id of which all records have been removed.
    pub(super) fn watermark(&self, client: &ClientName) -> Option<TxnId> {
        self.clients.get(client)?.evicted_through
    }

    /// Returns the client's epoch, or 0 if the client is unknown.
    pub(super) fn epoch(&self, client: &ClientName) -> u64 {
        self.clients.get(client).map_or(0, |record| record.epoch.as_u64())
    }

    /// Returns every transaction that is unfinished, has a retained outcome, or is its client's last commit.
    pub(super) fn known_txns(&self) -> BTreeSet<TxnKey> {
        let last_commits = self.clients.keys().filter_map(|name| Some((name.clone(), self.last_committed(name)?)));
        self.unfinished.keys().chain(self.outcomes.keys()).cloned().chain(last_commits).collect()
    }

    /// Returns the state of an unfinished transaction, or `None` if it has finished or is unknown.
    pub(super) fn state(&self, key: &TxnKey) -> Option<TxnState> {
        self.unfinished.get(key).map(|txn| txn.state)
    }
}
