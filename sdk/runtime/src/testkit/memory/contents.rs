//! The data of a memory sink.

use std::collections::BTreeMap;

use ratified_protocol::{ClientName, TxnId};
use uuid::Uuid;

use crate::connector::TxnContext;

/// Everything that a [`MemorySink`](super::MemorySink) stores. A clone is a backup of the destination.
///
/// A transaction is identified by its client and its id. It has no records before `pre_commit`, because its writer
/// buffers them.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct MemoryContents<R> {
    /// The transactions of staging writers, from `begin` until `commit` or `abort`.
    pub staged: BTreeMap<(ClientName, TxnId), Vec<R>>,
    /// The transactions of direct writers, from `begin` until `decide` or `settle`.
    pub open: BTreeMap<(ClientName, TxnId), Vec<R>>,
    /// The visible transactions, in the order of their commits.
    pub committed: Vec<((ClientName, TxnId), Vec<R>)>,
    pub(super) claims: BTreeMap<ClientName, BTreeMap<String, Vec<u8>>>,
    /// Distinguishes destinations. A backup keeps it.
    pub(super) id: Uuid,
}

impl<R> MemoryContents<R> {
    pub(super) fn new() -> Self {
        Self {
            staged: BTreeMap::new(),
            open: BTreeMap::new(),
            committed: Vec::new(),
            claims: BTreeMap::new(),
            id: Uuid::new_v4(),
        }
    }

    /// Whether this transaction is visible.
    pub fn is_committed(&self, txn: &TxnContext) -> bool {
        self.committed.iter().any(|((client, id), _)| *id == txn.txn_id && *client == txn.client)
    }
}

pub(super) fn key(txn: &TxnContext) -> (ClientName, TxnId) {
    (txn.client.clone(), txn.txn_id)
}
