//! The transactions that one owner of a client accounts for. Any other in the destination is another writer's.

use std::collections::{BTreeMap, BTreeSet};

use ratified_protocol::{Payload, TxnId};

use crate::{
    commit::formats::{Records, Write, is_direct},
    connector::{Key, TxnContext},
};

#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// The commit that the next one is published onto.
    pub(crate) published: Option<Write>,
    /// Decided and not yet published.
    pub(crate) decided: BTreeMap<TxnId, Payload>,
    /// The direct commits for which the authority has recorded no commit. They may have a record.
    pub(crate) undecided: BTreeMap<TxnId, Payload>,
    /// Such commits whose records appeared after `open`. They are harmless only while this owner keeps its claim.
    pub(crate) late: BTreeSet<TxnId>,
    /// Whether `open` has settled the undecided transactions.
    pub(crate) is_settled: bool,
    /// The decided commits whose own transaction has replaced the records.
    pub(crate) recorded: BTreeSet<TxnId>,
    /// Whether the deciding sink checks the records itself, so that no commit calls `verify_committed`.
    pub(crate) is_checked_by_decider: bool,
    /// The transactions that had records when the claim was taken. The next commit removes them.
    pub(crate) listed: BTreeSet<TxnId>,
    /// The listing that preceded the last decision, until a commit has used it.
    pub(crate) checked: Option<Vec<Records>>,
    /// The newest direct commit of this process.
    pub(crate) committed_here: Option<TxnId>,
    /// An operator has accepted all transactions up to this one.
    pub(crate) accepted: Option<TxnId>,
    /// The newest transaction that an engine's client had prepared or committed at `open`. Any worker may publish it.
    pub(crate) inherited: Option<TxnId>,
    /// The predecessor of an engine's next commit, until it is known to be published.
    pub(crate) awaited: Option<Write>,
    /// The number of the checkpoint that follows the commit in progress.
    pub(crate) next_checkpoint: u64,
}

impl Ledger {
    pub(crate) fn published_txn(&self) -> Option<TxnId> {
        self.published.as_ref().map(|write| write.txn)
    }

    /// Whether the transaction is newer than all that this owner accounts for.
    pub(crate) fn is_beyond(&self, txn: TxnId) -> bool {
        Some(txn) > self.accepted.max(self.inherited).max(self.published_txn()) && !self.decided.contains_key(&txn)
    }

    /// Notes the commit that is about to be decided. Head and commit records store the checkpoint number after it.
    pub(crate) fn continue_after(&mut self, txn: &TxnContext) {
        self.next_checkpoint = txn.checkpoint.map_or(0, |number| number.as_u64().saturating_add(1));
    }

    /// `is_recorded`: the transaction has replaced the records of all earlier ones.
    pub(crate) fn note_decided(&mut self, txn: TxnId, payload: Payload, is_recorded: bool) {
        if is_recorded {
            self.recorded.insert(txn);
            self.listed.clear();
            self.late.clear();
            self.undecided.retain(|earlier, _| *earlier >= txn);
        }
        if self.undecided.remove(&txn).is_some() {
            self.committed_here = Some(txn);
        }
        self.decided.insert(txn, payload);
    }

    /// The direct commits that `open` must settle, whether the authority has an outcome for them or not.
    pub(crate) fn take_unsettled(&mut self) -> BTreeMap<TxnId, Payload> {
        self.is_settled = true;
        let direct = self.decided.iter().filter(|(_, payload)| is_direct(payload));
        direct.chain(&self.undecided).map(|(txn, payload)| (*txn, payload.clone())).collect()
    }

    /// The transactions that have records in a listing, and that this owner does not account for.
    pub(crate) fn foreign_commits(&self, lists: &[Records]) -> Vec<TxnId> {
        let is_unknown = |txn| self.is_beyond(txn) && !self.undecided.contains_key(&txn);
        let is_foreign = |key: &&Key| match **key {
            Key::Claim(_) | Key::Head(_) => false,
            Key::Commit(txn) => is_unknown(txn) && !self.late.contains(&txn),
            Key::Done(txn) => is_unknown(txn),
        };
        let keys = lists.iter().flat_map(|records| &records.0);
        let foreign: BTreeSet<_> = keys.filter(is_foreign).filter_map(|key| key.txn()).collect();
        foreign.into_iter().collect()
    }
}
