//! The transactions that one owner of a client accounts for. Any other in the destination is another writer's.
//!
//! `open` fills the ledger, each commit updates it, and `chain.rs` and `rivals.rs` compare it with the destination. A
//! commit is *decided* once its outcome is durable, and *published* once its output is visible. It is *direct* if the
//! sink's own transaction decides it. Such a commit may have a record in the destination before it is decided.

use std::collections::{BTreeMap, BTreeSet};

use ratified_protocol::{Payload, TxnId};

use crate::{
    commit::formats::{Records, Write, is_direct},
    connector::{Key, TxnContext},
};

#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// The last published commit, on top of which the next one is published.
    pub(crate) published: Option<Write>,
    /// Decided and not yet published.
    pub(crate) decided: BTreeMap<TxnId, Payload>,
    /// An operator has accepted all transactions up to this one.
    pub(crate) accepted: Option<TxnId>,
    /// The listing that was checked before the last decision. Publishing may use it once, to save a request.
    pub(crate) checked_listing: Option<Vec<Records>>,
    /// The number of the checkpoint that follows the commit in progress.
    pub(crate) next_checkpoint: u64,

    /// The direct commits for which the authority has recorded no commit. They may have a record.
    pub(crate) undecided: BTreeMap<TxnId, Payload>,
    /// Whether `open` has begun to settle `undecided`. A replaced owner's records then go to `late_records` instead.
    pub(crate) is_past_recovery: bool,
    /// These are harmless while this owner keeps its claim, because their writer checks the claim before it commits.
    pub(crate) late_records: BTreeSet<TxnId>,
    /// The transactions that had records when the claim was taken. The next commit removes them.
    pub(crate) records_at_claim: BTreeSet<TxnId>,
    /// The decided commits whose own transaction has replaced the records, so that publishing need not.
    pub(crate) recorded_by_sink: BTreeSet<TxnId>,
    /// Whether direct commits check the records in their own transaction, and so never call `verify_committed`.
    pub(crate) sink_checks_records: bool,
    pub(crate) last_direct_commit: Option<TxnId>,

    /// The newest transaction that an engine's client had prepared or committed at `open`. Any worker may publish it.
    pub(crate) inherited: Option<TxnId>,
    /// The predecessor of an engine's next commit, until it is known to be published.
    pub(crate) awaited: Option<Write>,
}

impl Ledger {
    pub(crate) fn published_txn(&self) -> Option<TxnId> {
        self.published.as_ref().map(|write| write.txn)
    }

    /// Whether the transaction is newer than all that this owner accounts for.
    pub(crate) fn is_unaccounted(&self, txn: TxnId) -> bool {
        let accounted_through = self.accepted.max(self.inherited).max(self.published_txn());
        Some(txn) > accounted_through && !self.decided.contains_key(&txn)
    }

    /// `txn` is about to be decided. Head and commit records store the checkpoint number after its own.
    pub(crate) fn set_next_checkpoint(&mut self, txn: &TxnContext) {
        self.next_checkpoint = txn.checkpoint.map_or(0, |number| number.as_u64().saturating_add(1));
    }

    pub(crate) fn note_decided(&mut self, txn: &TxnContext, payload: Payload) {
        let id = txn.txn_id;
        // `record` is still set only if the sink's own transaction has replaced the records of all earlier ones.
        if txn.record.is_some() {
            self.recorded_by_sink.insert(id);
            self.records_at_claim.clear();
            self.late_records.clear();
            self.undecided.retain(|other, _| *other >= id);
        }
        if self.undecided.remove(&id).is_some() {
            self.last_direct_commit = Some(id);
        }
        self.decided.insert(id, payload);
    }

    /// The direct commits that `open` must settle, whether the authority has an outcome for them or not.
    pub(crate) fn begin_settling(&mut self) -> BTreeMap<TxnId, Payload> {
        self.is_past_recovery = true;
        let direct = self.decided.iter().filter(|(_, payload)| is_direct(payload));
        direct.chain(&self.undecided).map(|(txn, payload)| (*txn, payload.clone())).collect()
    }

    /// The transactions that have records in a listing, and that this owner does not account for.
    pub(crate) fn foreign_commits(&self, lists: &[Records]) -> Vec<TxnId> {
        let is_unknown = |txn| self.is_unaccounted(txn) && !self.undecided.contains_key(&txn);
        let is_foreign = |key: &&Key| match **key {
            Key::Claim(_) | Key::Head(_) => false,
            Key::Commit(txn) => is_unknown(txn) && !self.late_records.contains(&txn),
            Key::Done(txn) => is_unknown(txn),
        };
        let keys = lists.iter().flat_map(|records| &records.0);
        let foreign: BTreeSet<_> = keys.filter(is_foreign).filter_map(|key| key.txn()).collect();
        foreign.into_iter().collect()
    }
}
