//! What the coordinator knows, and what readers were told.

use std::collections::BTreeMap;

use ratified_protocol::{Epoch, TxnId};
use ratified_topic::StagedAt;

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
    pub(crate) messages: Vec<u64>,
    /// Somebody has heard that the outcome is applied.
    pub(crate) is_applied: bool,
    pub(crate) commit_count: u32,
}

#[derive(Default)]
pub(crate) struct Coordinator {
    pub(crate) txns: BTreeMap<TxnId, Txn>,
    pub(crate) epochs: Vec<u64>,
    pub(crate) last_number: u64,
}

impl Coordinator {
    /// A new owner: what was open is aborted.
    pub(crate) fn open(&mut self, client: usize) -> Epoch {
        self.epochs[client] += 1;
        let open = self.txns.values_mut().filter(|txn| txn.client == client && txn.state == TxnState::Open);
        open.for_each(|txn| txn.state = TxnState::Aborted);
        Epoch::new(self.epochs[client])
    }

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

    pub(crate) fn add_message(&mut self, txn_id: &TxnId) -> u64 {
        self.last_number += 1;
        self.txns.get_mut(txn_id).unwrap().messages.push(self.last_number);
        self.last_number
    }

    pub(crate) fn prepare(&mut self, txn_id: &TxnId, epoch: Epoch, staged: StagedAt) {
        let txn = self.txns.get_mut(txn_id).unwrap();
        if txn.state == TxnState::Open && epoch.as_u64() == self.epochs[txn.client] {
            txn.state = TxnState::Prepared(staged);
        }
    }

    /// The outcomes that nobody knows to be applied.
    pub(crate) fn unapplied_txns(&self) -> Vec<TxnId> {
        let decided = |txn: &Txn| matches!(txn.state, TxnState::Committed(_) | TxnState::Aborted) && !txn.is_applied;
        self.txns.iter().filter(|(_, txn)| decided(txn)).map(|(txn_id, _)| *txn_id).collect()
    }

    pub(crate) fn is_decided(&self, txn_id: &TxnId) -> bool {
        matches!(self.txns[txn_id].state, TxnState::Committed(_) | TxnState::Aborted)
    }
}
