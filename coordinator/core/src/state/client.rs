//! One client in memory. A client is a named writer, like Kafka's transactional id.
//!
//! A process becomes the client's owner with `open`, which raises the epoch and so fences the previous owner. Each
//! `open` carries an *incarnation*: a random id that its retries share.
//!
//! The client holds its unfinished transactions. It also keeps its *last commit*, the committed transaction with the
//! greatest id, from which a restarted job resumes.
//!
//! The records of other finished transactions are eventually removed. The *watermark* (`evicted_through`) is the
//! greatest id that was removed. A missing id at or below it is reported as expired, because it may have been used.
//!
//! An unused client can be *forgotten*. It then remains only as a tombstone, so that no epoch or id is used twice.

use std::collections::BTreeMap;

use bytes::Bytes;
use ratified_protocol::{
    Epoch, Incarnation, LastCommitted, OpenRequest, Payload, ShortText, TxnId, TxnState, describe_position,
};

use super::Transaction;
use crate::types::{ClientRecord, LastCommittedRecord, Lineage, Origin, Revision, Uptime};

/// How many incarnations a client remembers. A delayed duplicate of one of these `open`s cannot fence a newer owner.
pub(crate) const MAX_INCARNATIONS: usize = 16;

#[derive(Debug, Clone)]
pub(crate) struct Client {
    pub(super) record: ClientRecord,
    /// The transactions that are undecided or still wait for acknowledgements.
    pub(super) unfinished: BTreeMap<TxnId, Transaction>,
    /// The payload of `record.last_committed`.
    pub(super) last_payload: Option<Bytes>,
    /// The number of transactions that are OPEN, PREPARED, COMMITTING and ABORTING.
    pub(super) unfinished_counts: [u64; 4],
    /// The estimated memory of the unfinished transactions, with their payloads.
    pub(super) unfinished_bytes: u64,
    /// The number of transactions that an older epoch left OPEN. They have yet to be aborted.
    pub(super) superseded_open_count: u64,
    /// The number of the state machine's newest step that changed the client, its transactions or its outcomes.
    pub(super) revision: Revision,
    /// The time of that step.
    pub(super) last_changed: Uptime,
    /// When the current owner last sent a request. Not stored.
    pub(super) last_seen: Option<Uptime>,
    /// The time under which the index of idle clients lists this client, or `None` if it does not list it.
    pub(super) idle_since: Option<Uptime>,
}

const _: () = assert!(size_of::<Client>() <= 400, "a client must take at most 400 bytes");

/// Returns the position of a state in `unfinished_counts`, or `None` for COMMITTED and ABORTED.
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
    /// The memory that a client uses, excluding strings: the struct, its incarnations and its entry in the client map.
    pub(super) const BYTES: u64 =
        (size_of::<Self>() + MAX_INCARNATIONS * size_of::<Incarnation>() + 2 * size_of::<usize>() * 3) as u64;

    /// Creates a client that has never been opened in this store.
    ///
    /// After a restore from a backup, its epoch and watermark start above any that the earlier stores can have used.
    /// `lineage` describes those stores.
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
        let last_changed = record.written;
        Self {
            record,
            unfinished: BTreeMap::new(),
            last_payload: None,
            unfinished_counts: [0; 4],
            unfinished_bytes: 0,
            superseded_open_count: 0,
            revision: Revision::default(),
            last_changed,
            last_seen: None,
            idle_since: None,
        }
    }

    pub(crate) const fn record(&self) -> &ClientRecord {
        &self.record
    }

    pub(crate) const fn unfinished(&self) -> &BTreeMap<TxnId, Transaction> {
        &self.unfinished
    }

    pub(crate) const fn last_payload(&self) -> Option<&Bytes> {
        self.last_payload.as_ref()
    }

    pub(crate) const fn unfinished_counts(&self) -> [u64; 4] {
        self.unfinished_counts
    }

    pub(crate) const fn unfinished_bytes(&self) -> u64 {
        self.unfinished_bytes
    }

    pub(crate) const fn open_count(&self) -> u64 {
        self.unfinished_counts[0]
    }

    pub(crate) const fn is_being_fenced(&self) -> bool {
        self.superseded_open_count > 0
    }

    /// Returns whether the client was restored from a backup, and is read-only until an operator accepts it.
    pub(crate) fn is_awaiting_accept(&self) -> bool {
        self.record.origin == Origin::Restored
    }

    pub(crate) const fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the credential name and address of the current owner's `open`.
    pub(crate) const fn opened_by(&self) -> Option<&ShortText> {
        self.record.opened_by.as_ref()
    }

    /// Returns when the owner last sent a request, or `None` if it has sent none since the coordinator started.
    pub(crate) const fn last_seen(&self) -> Option<Uptime> {
        self.last_seen
    }

    /// Returns the previous epoch, or `None` during the first. Every `open` raises the epoch by exactly one.
    pub(crate) fn previous_epoch(&self) -> Option<Epoch> {
        self.record.epoch.as_u64().checked_sub(1).filter(|epoch| *epoch > 0).map(Epoch::new)
    }

    /// Returns `Some(true)` for the current owner's incarnation, `Some(false)` for a superseded one, and `None` for one
    /// that the client does not remember.
    pub(crate) fn is_current_incarnation(&self, incarnation: Incarnation) -> Option<bool> {
        if !self.record.incarnations.contains(&incarnation) {
            return None;
        }
        Some(self.record.incarnations.last() == Some(&incarnation))
    }

    /// Hands the client to a new owner. `by` is the caller's credential name and address.
    ///
    /// The client keeps the greatest *generation* that it has seen. That is a fencing token of the caller's own, such
    /// as an attempt number.
    pub(super) fn start_epoch(&mut self, epoch: Epoch, request: &OpenRequest, by: Option<ShortText>) {
        assert!(epoch > self.record.epoch, "a new epoch must exceed the current one");
        self.record.epoch = epoch;
        self.superseded_open_count = self.open_count();
        self.record.previous_owner = std::mem::replace(&mut self.record.owner, request.owner.clone());
        self.record.incarnations.push(request.incarnation);
        let surplus = self.record.incarnations.len().saturating_sub(MAX_INCARNATIONS);
        self.record.incarnations.drain(..surplus);
        self.record.generation = self.record.generation.max(request.generation);
        self.record.opened_by = by;
        self.record.forgotten = false;
    }

    /// Turns a tombstone back into a client, for the incarnation that last owned it. The epoch stays the same.
    pub(super) fn revive(&mut self, request: &OpenRequest, by: Option<ShortText>) {
        self.record.forgotten = false;
        self.record.owner.clone_from(&request.owner);
        self.record.opened_by = by;
        self.record.generation = self.record.generation.max(request.generation);
    }

    /// Clears the owner and the last commit, and raises the watermark to cover every id that the client has used.
    pub(super) fn make_tombstone(&mut self) {
        assert!(
            self.unfinished.is_empty() && !self.record.forgotten,
            "the client has unfinished transactions, or is already a tombstone"
        );
        self.record.forgotten = true;
        self.record.owner = None;
        self.record.previous_owner = None;
        self.record.opened_by = None;
        self.record.evicted_through = self.record.evicted_through.max(self.record.newest_txn_id);
        self.record.last_committed = None;
        self.last_payload = None;
    }

    pub(super) fn last_committed_id(&self) -> Option<TxnId> {
        self.record.last_committed.map(|last| last.txn_id)
    }

    /// Returns the size of the last commit's payload, if that commit has one and is finished.
    ///
    /// While the commit is unfinished, its transaction holds the same payload and accounts for the size.
    pub(super) fn unshared_payload_bytes(&self) -> Option<u64> {
        let id = self.last_committed_id()?;
        if self.unfinished.contains_key(&id) {
            return None;
        }
        self.last_payload.as_ref().map(|payload| payload.len() as u64)
    }

    /// Returns whether an older epoch left this transaction OPEN.
    pub(crate) fn has_superseded(&self, txn: &Transaction) -> bool {
        txn.is_superseded_by(self.record.epoch)
    }

    /// Returns whether an id is at or below the `evicted_through` watermark. If such an id is absent, the coordinator
    /// cannot know whether it ever began.
    pub(crate) fn may_have_evicted(&self, id: TxnId) -> bool {
        self.record.evicted_through.is_some_and(|watermark| id <= watermark)
    }

    pub(crate) fn is_last_committed(&self, id: TxnId) -> bool {
        self.record.last_committed.is_some_and(|last| last.txn_id == id)
    }

    /// Returns the last commit as it appears in a response, with its payload.
    pub(crate) fn last_committed(&self) -> Option<LastCommitted> {
        self.record.last_committed.map(|last| last_committed_view(&last, self.last_payload.clone()))
    }

    /// Returns the last commit for a listing. It omits the payload, and instead describes the job's position, which the
    /// payload contains.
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
