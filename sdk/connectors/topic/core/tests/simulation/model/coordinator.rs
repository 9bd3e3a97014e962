//! The simulated transaction coordinator, which is also the reference model.
//!
//! It records the state and the messages of every transaction. The checks in `invariants.rs` compare the messages that
//! consumers receive with these records.
//!
//! Each transaction belongs to a *client*, which is like a Kafka `transactional.id` and is identified here by an index.
//! Each process that takes a client over becomes its *owner*, with a higher *epoch* that fences the earlier ones.

use std::collections::BTreeMap;

use ratified_protocol::{Epoch, TxnId};
use ratified_topic_core::StagedAt;

/// A `StagedAt` is the location of the prepared transaction in the log. A process needs it to commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TxnState {
    Open,
    Prepared(StagedAt),
    Committed(StagedAt),
    Aborted,
}

#[derive(Debug)]
pub(crate) struct Txn {
    pub(crate) client: usize,
    pub(crate) state: TxnState,
    /// The payloads, in order. Each is a unique number.
    pub(crate) messages: Vec<u64>,
    /// The decision has reached the log: a process has received confirmation of the commit or abort marker, or the
    /// transaction is empty and needs none.
    pub(crate) is_applied: bool,
    /// The number of requests that report having appended the commit marker. It must not exceed 1.
    pub(crate) commit_count: u32,
}

#[derive(Default)]
pub(crate) struct Coordinator {
    pub(crate) txns: BTreeMap<TxnId, Txn>,
    /// The current epoch of each client.
    pub(crate) epochs: Vec<u64>,
    /// The counter from which transaction ids and payloads are taken.
    pub(crate) last_number: u64,
}

impl Coordinator {
    /// Registers a new owner of the client: aborts the client's open transactions, and returns the next epoch.
    pub(crate) fn open(&mut self, client: usize) -> Epoch {
        self.epochs[client] += 1;
        for txn in self.txns.values_mut() {
            if txn.client == client && txn.state == TxnState::Open {
                txn.state = TxnState::Aborted;
            }
        }
        Epoch::new(self.epochs[client])
    }

    /// Begins a transaction, or returns `None` if the epoch is fenced.
    pub(crate) fn begin(&mut self, client: usize, epoch: Epoch) -> Option<TxnId> {
        if epoch.as_u64() != self.epochs[client] {
            return None;
        }
        self.last_number += 1;
        let txn_id = format!("0190f2c4-7a61-7c3e-9d0a-{:012x}", self.last_number).parse().unwrap();
        let txn = Txn { client, state: TxnState::Open, messages: Vec::new(), is_applied: false, commit_count: 0 };
        self.txns.insert(txn_id, txn);
        Some(txn_id)
    }

    /// Records a new message of the transaction, and returns its payload.
    pub(crate) fn add_message(&mut self, txn_id: &TxnId) -> u64 {
        self.last_number += 1;
        self.txns.get_mut(txn_id).unwrap().messages.push(self.last_number);
        self.last_number
    }

    /// Marks the transaction as prepared, unless it was aborted or the epoch is fenced.
    pub(crate) fn prepare(&mut self, txn_id: &TxnId, epoch: Epoch, staged: StagedAt) {
        let txn = self.txns.get_mut(txn_id).unwrap();
        if txn.state == TxnState::Open && epoch.as_u64() == self.epochs[txn.client] {
            txn.state = TxnState::Prepared(staged);
        }
    }

    /// Returns the decided transactions whose marker no process has confirmed yet.
    pub(crate) fn unapplied_txns(&self) -> Vec<TxnId> {
        let is_unapplied =
            |txn: &Txn| matches!(txn.state, TxnState::Committed(_) | TxnState::Aborted) && !txn.is_applied;
        self.txns.iter().filter(|(_, txn)| is_unapplied(txn)).map(|(txn_id, _)| *txn_id).collect()
    }

    pub(crate) fn is_decided(&self, txn_id: &TxnId) -> bool {
        matches!(self.txns[txn_id].state, TxnState::Committed(_) | TxnState::Aborted)
    }
}
