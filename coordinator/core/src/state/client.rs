//! One client: its epoch, its watermarks, its last commit, and its live transactions.

use std::collections::BTreeMap;

use bytes::Bytes;
use ratified_protocol::{
    Epoch, Incarnation, LastCommitted, OpenRequest, Payload, ShortText, TxnId, TxnState, describe_position,
};

use super::Transaction;
use crate::types::{ClientRecord, LastCommittedRecord, Lineage, Origin, Revision, Uptime};

/// How many incarnations of a client are remembered: late duplicates of an `open` among them disturb nobody.
pub(crate) const MAX_INCARNATIONS: usize = 16;

/// A client in memory.
#[derive(Debug, Clone)]
pub(crate) struct Client {
    pub(super) record: ClientRecord,
    /// Live transactions.
    pub(super) unfinished: BTreeMap<TxnId, Transaction>,
    /// The payload of `record.last_committed`.
    pub(super) last_payload: Option<Bytes>,
    /// How many live transactions are in each of OPEN, PREPARED, COMMITTING, ABORTING.
    pub(super) unfinished_counts: [u64; 4],
    /// How many are OPEN under an older epoch than the current one: they are still to be fenced.
    pub(super) superseded_open_count: u64,
    /// The newest step that changed anything of this client.
    pub(super) revision: Revision,
    /// When anything of this client last changed.
    pub(super) last_changed: Uptime,
    /// When its job was last heard of; memory only.
    pub(super) last_seen: Option<Uptime>,
    /// Under which time it stands in the index of idle clients.
    pub(super) idle_since: Option<Uptime>,
}

const _: () = assert!(size_of::<Client>() <= 400, "a client is compact");

/// Where a live state is counted; `None` for a terminal one.
pub(super) const fn unfinished_index(state: TxnState) -> Option<usize> {
    match state {
        TxnState::Open => Some(0),
        TxnState::Prepared => Some(1),
        TxnState::Committing => Some(2),
        TxnState::Aborting => Some(3),
        TxnState::Committed | TxnState::Aborted => None,
    }
}

impl Client {
    /// What a client takes in memory, in bytes: itself, its incarnations and its place among the others. Texts come on top.
    pub(super) const BYTES: u64 =
        (size_of::<Self>() + MAX_INCARNATIONS * size_of::<Incarnation>() + 2 * size_of::<usize>() * 3) as u64;

    /// A name that was never opened here: the next epoch is the first that no store before this one can have given out.
    pub(super) fn unopened(now: Uptime, lineage: &Lineage) -> Self {
        Self::from_record(ClientRecord {
            epoch: lineage.initial_epoch(),
            incarnations: Vec::new(),
            owner: None,
            previous_owner: None,
            evicted_through: lineage.used_through(),
            newest_txn_id: None,
            last_committed: None,
            forgotten: false,
            written: now,
            generation: None,
            opened_by: None,
            origin: Origin::Opened,
        })
    }

    pub(super) fn from_record(record: ClientRecord) -> Self {
        let active = record.written;
        Self {
            record,
            unfinished: BTreeMap::new(),
            last_payload: None,
            unfinished_counts: [0; 4],
            superseded_open_count: 0,
            revision: Revision::default(),
            last_changed: active,
            last_seen: None,
            idle_since: None,
        }
    }

    pub(crate) const fn record(&self) -> &ClientRecord {
        &self.record
    }

    /// Live transactions.
    pub(crate) const fn unfinished(&self) -> &BTreeMap<TxnId, Transaction> {
        &self.unfinished
    }

    /// The payload of the last commit.
    pub(crate) const fn last_payload(&self) -> Option<&Bytes> {
        self.last_payload.as_ref()
    }

    /// How many live transactions are in each of OPEN, PREPARED, COMMITTING, ABORTING.
    pub(crate) const fn unfinished_counts(&self) -> [u64; 4] {
        self.unfinished_counts
    }

    pub(crate) const fn open_count(&self) -> u64 {
        self.unfinished_counts[0]
    }

    /// Whether an older epoch has left something OPEN that is still to be fenced.
    pub(crate) const fn is_being_fenced(&self) -> bool {
        self.superseded_open_count > 0
    }

    /// Whether it is from a backup, and no operator has accepted that: nothing changes it.
    pub(crate) fn is_awaiting_accept(&self) -> bool {
        self.record.origin == Origin::Restored
    }

    /// The newest step that changed anything of this client.
    pub(crate) const fn revision(&self) -> Revision {
        self.revision
    }

    /// By which credential and from which address its owner opened it.
    pub(crate) const fn opened_by(&self) -> Option<&ShortText> {
        self.record.opened_by.as_ref()
    }

    /// When its job was last heard of; `None`: not since the coordinator started.
    pub(crate) const fn last_seen(&self) -> Option<Uptime> {
        self.last_seen
    }

    /// The epoch before the current one; `None` at first. Every `open` raises the epoch by exactly one.
    pub(crate) fn previous_epoch(&self) -> Option<Epoch> {
        self.record.epoch.as_u64().checked_sub(1).filter(|e| *e > 0).map(Epoch::new)
    }

    /// Whether this incarnation holds the client; `None` when it is not remembered.
    pub(crate) fn is_current_incarnation(&self, incarnation: Incarnation) -> Option<bool> {
        let incarnation = incarnation.if_epoch(None);
        let known = self.record.incarnations.contains(&incarnation);
        known.then(|| self.record.incarnations.last() == Some(&incarnation))
    }

    /// Gives the client to a new incarnation.
    pub(super) fn start_epoch(&mut self, epoch: Epoch, request: &OpenRequest, by: Option<ShortText>) {
        assert!(epoch > self.record.epoch, "an epoch is never reused");
        self.record.epoch = epoch;
        self.superseded_open_count = self.open_count();
        self.record.previous_owner = std::mem::replace(&mut self.record.owner, request.owner.clone());
        self.record.incarnations.push(request.incarnation.if_epoch(None));
        let surplus = self.record.incarnations.len().saturating_sub(MAX_INCARNATIONS);
        self.record.incarnations.drain(..surplus);
        self.record.generation = self.record.generation.max(request.generation);
        self.record.opened_by = by;
        self.record.forgotten = false;
    }

    /// Gives a client that was forgotten back to the incarnation that held it.
    pub(super) fn revive(&mut self, request: &OpenRequest, by: Option<ShortText>) {
        self.record.forgotten = false;
        self.record.owner.clone_from(&request.owner);
        self.record.opened_by = by;
        self.record.generation = self.record.generation.max(request.generation);
    }

    /// Leaves nothing but the epoch and the watermark.
    pub(super) fn make_tombstone(&mut self) {
        assert!(self.unfinished.is_empty() && !self.record.forgotten, "only an idle client shrinks");
        self.record.forgotten = true;
        self.record.owner = None;
        self.record.previous_owner = None;
        self.record.opened_by = None;
        self.record.evicted_through = self.record.evicted_through.max(self.record.newest_txn_id);
        self.record.last_committed = None;
        self.last_payload = None;
    }

    /// The last commit.
    pub(super) fn last_committed_id(&self) -> Option<TxnId> {
        self.record.last_committed.map(|last| last.txn_id)
    }

    /// How long the payload of the last commit is, if its header is gone: a live header has its own.
    pub(super) fn unshared_payload_bytes(&self) -> Option<u64> {
        let is_spare = self.last_committed_id().is_some_and(|last| !self.unfinished.contains_key(&last));
        self.last_payload.as_ref().filter(|_| is_spare).map(|payload| payload.len() as u64)
    }

    /// Whether a transaction was left OPEN by an older epoch.
    pub(crate) fn has_superseded(&self, txn: &Transaction) -> bool {
        txn.is_superseded_by(self.record.epoch)
    }

    /// Whether an id lies at or below the watermark: if it is absent, it is not known whether it ever began.
    pub(crate) fn may_have_evicted(&self, id: TxnId) -> bool {
        self.record.evicted_through.is_some_and(|through| id <= through)
    }

    pub(crate) fn is_last_committed(&self, id: TxnId) -> bool {
        self.record.last_committed.is_some_and(|last| last.txn_id == id)
    }

    pub(crate) fn last_committed(&self) -> Option<LastCommitted> {
        self.record.last_committed.map(|last| last_committed_view(&last, self.last_payload.clone()))
    }

    /// Without payload, for listings.
    pub(crate) fn last_committed_summary(&self) -> Option<LastCommitted> {
        let mut view = last_committed_view(self.record.last_committed.as_ref()?, None);
        view.position = self.last_payload.as_deref().and_then(describe_position);
        Some(view)
    }

    pub(crate) fn owner(&self) -> Option<String> {
        self.record.owner.clone().map(String::from)
    }

    pub(super) fn adjust_count(&mut self, state: TxnState, change: i64) {
        if let Some(count) = unfinished_index(state).and_then(|i| self.unfinished_counts.get_mut(i)) {
            *count = count.saturating_add_signed(change);
        }
    }
}

fn last_committed_view(last: &LastCommittedRecord, payload: Option<Bytes>) -> LastCommitted {
    let mut view = LastCommitted::new(last.txn_id, last.end_time, last.end_reason);
    view.checkpoint_id = last.checkpoint_id;
    view.payload = payload.map(Payload::new);
    view
}
