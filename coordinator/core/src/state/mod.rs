//! The coordinator's state in memory: clients, their unfinished transactions, outcomes, participants and the audit log.
//!
//! A *client* is a named writer, like Kafka's transactional id. Its transaction is *unfinished* from `begin` until it
//! is decided and every participant has acknowledged. From the decision on, the outcome is in a table, the *preserver*,
//! where it outlives the transaction. A retried commit or abort therefore still gets the right response.
//!
//! The state machine handles one input at a time, such as a request. That is a *step*. It does no I/O: its caller
//! stores the changes of several steps in one atomic write, a *batch*.
//!
//! Other modules change the state only through the methods of [`State`]. Each update does four things:
//!
//! 1. It changes a transaction, a client or an outcome (`*_updates.rs`).
//! 2. It adjusts the derived data: counts, byte totals and indexes (`memory.rs`, `timers.rs`, `*_index.rs`,
//!    `idle_clients.rs`).
//! 3. It marks the changed keys (`dirty_keys.rs`). At the end of the batch, `persistence.rs` turns them into writes.
//! 4. It queues a [`StateEvent`] if a transition must be logged or a waiting long poll woken.
//!
//! `queries.rs` reads the state, `load.rs` fills it at startup, and `invariants/` checks it in tests and simulations.

mod audit_log;
mod check_index;
mod client;
mod client_updates;
mod compaction;
mod dirty_keys;
mod idle_clients;
mod invariants;
mod load;
mod memory;
mod outcome_updates;
mod participant_index;
mod persistence;
mod queries;
mod stray_entries;
mod timers;
mod transaction;
mod transaction_updates;

use std::{
    collections::{BTreeSet, VecDeque},
    ops::Bound,
};

use ratified_protocol::{ClientName, ParticipantName, TxnId};

use self::{
    audit_log::AuditLog, check_index::CheckIndex, compaction::CompactionCursor, dirty_keys::DirtyKeys,
    participant_index::ParticipantIndex, timers::Timers,
};
pub(crate) use self::{
    client::{Client, MAX_INCARNATIONS},
    invariants::InvariantView,
    memory::{MemoryLimit, estimate_participant, estimate_txn},
    timers::TimedTxn,
    transaction::Transaction,
};
use crate::{
    client_map::ClientMap,
    preserver::TransactionMetadataPreserver,
    types::{Key, Limits, Lineage, Now, ParticipantRecord, Revision, Stats, Transition, Uptime},
};

pub(crate) type NameRange<'a> = (Bound<&'a str>, Bound<&'a str>);

/// A result of an update that the request handlers must log, or that wakes a waiting long poll.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum StateEvent {
    Transition(Transition),
    /// A transaction became COMMITTED or ABORTED, and only its outcome remains.
    Finished(ClientName, TxnId),
    /// This participant has a new decision to acknowledge.
    DecisionPending(ParticipantName),
    /// This producer group's next check-back (a request for a PREPARED transaction's outcome) has moved earlier.
    CheckDueEarlier(ParticipantName),
}

/// The whole state of one coordinator, or of one partition of a cluster.
#[derive(Debug, Clone)]
pub(crate) struct State {
    limits: Limits,
    /// How many times a coordinator has started on this store, including this start. Poll cursors contain it.
    load_number: u64,
    /// The earlier stores from whose backups this store was restored.
    lineage: Lineage,
    clients: ClientMap<Client>,
    /// The clients that have unfinished transactions, so that listings can skip the others.
    clients_with_unfinished: BTreeSet<ClientName>,
    /// How many entries of `clients` are tombstones of forgotten clients.
    tombstone_count: usize,
    /// The outcomes of recently decided transactions.
    preserver: TransactionMetadataPreserver,
    participants: ParticipantIndex,
    /// When each producer group is next due to be asked for the outcome of a PREPARED transaction.
    checks: CheckIndex,
    audit_log: AuditLog,
    timers: Timers,
    dirty: DirtyKeys,
    /// Counts the steps that changed durable state. A response is held until the revision that it depends on is stored.
    revision: Revision,
    /// Whether the current step has changed durable state, and so has already incremented `revision`.
    step_has_writes: bool,
    /// The time of the current step. It is the request's arrival time, so it can be earlier than the previous step's.
    now: Now,
    /// The greatest uptime of any step so far. Unlike `now`, it never decreases.
    uptime: Uptime,
    next_decision_number: u64,
    /// The number of transactions that are OPEN, PREPARED, COMMITTING and ABORTING.
    unfinished_counts: [u64; 4],
    /// The total size of all payloads. A payload that a transaction shares with its client's last commit counts once.
    payload_bytes: u64,
    /// The sum of [`Transaction::estimated_bytes`] over all unfinished transactions.
    transaction_bytes: u64,
    memory_limit: MemoryLimit,
    stats: Stats,
    /// The position of the current compaction round, or `None` between rounds.
    compaction_cursor: Option<CompactionCursor>,
    /// Whether the store is too full for new clients and transactions.
    is_low_on_space: bool,
    events: VecDeque<StateEvent>,
}

impl State {
    pub(crate) fn empty(limits: Limits, load_number: u64, lineage: Lineage, now: Now) -> Self {
        Self {
            limits,
            load_number,
            lineage,
            clients: ClientMap::new(),
            clients_with_unfinished: BTreeSet::new(),
            tombstone_count: 0,
            preserver: TransactionMetadataPreserver::new(limits),
            participants: ParticipantIndex::default(),
            checks: CheckIndex::default(),
            audit_log: AuditLog::default(),
            timers: Timers::default(),
            dirty: DirtyKeys::default(),
            revision: Revision::default(),
            step_has_writes: false,
            now,
            uptime: now.uptime,
            next_decision_number: 1,
            unfinished_counts: [0; 4],
            payload_bytes: 0,
            transaction_bytes: 0,
            memory_limit: MemoryLimit::NONE,
            stats: Stats::default(),
            compaction_cursor: None,
            is_low_on_space: false,
            events: VecDeque::new(),
        }
    }

    /// Starts a step. All changes until the next call share one revision.
    pub(crate) fn begin_step(&mut self, now: Now) {
        self.now = now;
        self.uptime = self.uptime.max(now.uptime);
        self.step_has_writes = false;
    }

    /// Caches the position of a client, if it exists, to speed up the lookups that follow.
    ///
    /// Returns the copy of the name that `clients` holds as its key. Lookups with that copy are the fastest.
    pub(crate) fn cache_client(&mut self, name: &ClientName) -> ClientName {
        let interned = self.clients.intern(name).unwrap_or(name).clone();
        self.preserver.cache_client(&interned);
        interned
    }

    pub(crate) fn pop_event(&mut self) -> Option<StateEvent> {
        self.events.pop_front()
    }

    pub(crate) const fn set_low_on_space(&mut self, is_low: bool) {
        self.is_low_on_space = is_low;
    }

    /// Marks a record as changed, so that the current batch writes or deletes it.
    ///
    /// `may_be_stored` is false for a new record. If the same batch removes such a record again, it needs no delete.
    fn mark_dirty(&mut self, key: Key, may_be_stored: bool) {
        if !self.step_has_writes {
            self.step_has_writes = true;
            self.revision.0 += 1;
        }
        self.dirty.add(key, may_be_stored);
    }

    /// Records that the current step changed the client, one of its transactions or one of its outcomes.
    fn mark_client_changed(&mut self, name: &ClientName) {
        if let Some(client) = self.clients.get_mut(name) {
            client.revision = self.revision;
            client.last_changed = self.uptime;
        }
        self.reindex_idle(name);
    }

    pub(crate) fn set_participant(&mut self, name: &ParticipantName, record: ParticipantRecord) {
        let may_be_stored = self.participants.record(name).is_some();
        self.participants.set_record(name.clone(), record);
        self.mark_dirty(Key::Participant(name.clone()), may_be_stored);
    }

    pub(crate) const fn stats(&self) -> &Stats {
        &self.stats
    }

    pub(crate) const fn stats_mut(&mut self) -> &mut Stats {
        &mut self.stats
    }

    /// Records that a participant has polled for decisions, or a group for check-backs.
    pub(crate) fn record_poll(&mut self, name: &ParticipantName) {
        self.participants.record_poll(name, self.now.uptime);
    }
}

#[cfg(test)]
mod tests;
