//! What the coordinator knows, and what readers were told.

use std::collections::BTreeMap;

use ratified_protocol::{Epoch, TxnId};
use ratified_topic::StagedAt;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
    Open,
    Prepared(StagedAt),
    Committed(StagedAt),
    Aborted,
}

#[derive(Debug)]
pub(crate) struct Txn {
    pub(crate) client: usize,
    pub(crate) state: State,
    pub(crate) messages: Vec<u64>,
    /// Somebody has heard that the outcome is applied.
    pub(crate) is_applied: bool,
    pub(crate) committed_now: u32,
}

#[derive(Default)]
pub(crate) struct Truth {
    pub(crate) txns: BTreeMap<TxnId, Txn>,
    pub(crate) epochs: Vec<u64>,
    pub(crate) drawn: u64,
}

impl Truth {
    /// A new owner: what was open is aborted.
    pub(crate) fn open(&mut self, client: usize) -> Epoch {
        self.epochs[client] += 1;
        let open = self.txns.values_mut().filter(|txn| txn.client == client && txn.state == State::Open);
        open.for_each(|txn| txn.state = State::Aborted);
        Epoch::new(self.epochs[client])
    }

    pub(crate) fn begin(&mut self, client: usize, epoch: Epoch) -> Option<TxnId> {
        if epoch.as_u64() != self.epochs[client] {
            return None;
        }
        self.drawn += 1;
        let txn_id = format!("0190f2c4-7a61-7c3e-9d0a-{:012x}", self.drawn).parse().unwrap();
        let txn = Txn { client, state: State::Open, messages: Vec::new(), is_applied: false, committed_now: 0 };
        self.txns.insert(txn_id, txn);
        Some(txn_id)
    }

    pub(crate) fn message(&mut self, txn_id: &TxnId) -> u64 {
        self.drawn += 1;
        self.txns.get_mut(txn_id).unwrap().messages.push(self.drawn);
        self.drawn
    }

    pub(crate) fn prepare(&mut self, txn_id: &TxnId, epoch: Epoch, staged: StagedAt) {
        let txn = self.txns.get_mut(txn_id).unwrap();
        if txn.state == State::Open && epoch.as_u64() == self.epochs[txn.client] {
            txn.state = State::Prepared(staged);
        }
    }

    /// The outcomes that nobody knows to be applied.
    pub(crate) fn unapplied(&self) -> Vec<TxnId> {
        let decided = |txn: &Txn| matches!(txn.state, State::Committed(_) | State::Aborted) && !txn.is_applied;
        self.txns.iter().filter(|(_, txn)| decided(txn)).map(|(txn_id, _)| *txn_id).collect()
    }

    pub(crate) fn is_decided(&self, txn_id: &TxnId) -> bool {
        matches!(self.txns[txn_id].state, State::Committed(_) | State::Aborted)
    }
}
