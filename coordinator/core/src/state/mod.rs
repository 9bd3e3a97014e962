//! The coordinator's state in memory: clients, their unfinished transactions, outcomes, participants and the audit log.
//!
//! A transaction is *unfinished* from `begin` until it is decided and every participant has acknowledged. After that,
//! only its outcome remains, in the preserver.
//!
//! Other modules change the state only through the methods of [`State`]. Each update does four things:
//!
//! 1. It changes a transaction, a client or an outcome (`*_updates.rs`).
//! 2. It adjusts the derived data: counts, byte totals and indexes (`timers.rs`, `*_index.rs`, `idle_clients.rs`).
//! 3. It marks the changed keys (`dirty_keys.rs`). At the end of the batch, `persistence.rs` turns them into writes.
//! 4. It queues a [`StateEvent`] if a transition must be logged or a parked request woken.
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
    timers::TimedTxn,
    transaction::Transaction,
};
use crate::{
    client_map::ClientMap,
    preserver::TransactionMetadataPreserver,
    types::{Key, Limits, Lineage, Now, ParticipantRecord, Revision, Stats, Transition, Uptime},
};

/// Names in a range.
pub(crate) type NameRange<'a> = (Bound<&'a str>, Bound<&'a str>);

/// What came of a change, for those who wait for it and for the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum StateEvent {
    /// A transaction has another state.
    Transition(Transition),
    /// A transaction is terminal, and its header is gone.
    Finished(ClientName, TxnId),
    /// A decision waits for this participant.
    DecisionPending(ParticipantName),
    /// This group's next check is due earlier than it was.
    CheckDueEarlier(ParticipantName),
}

/// All that the coordinator knows.
#[derive(Debug, Clone)]
pub(crate) struct State {
    limits: Limits,
    load_number: u64,
    lineage: Lineage,
    clients: ClientMap<Client>,
    /// Clients with live transactions, so that listings need not look at the others.
    clients_with_unfinished: BTreeSet<ClientName>,
    tombstone_count: usize,
    preserver: TransactionMetadataPreserver,
    participants: ParticipantIndex,
    checks: CheckIndex,
    audit_log: AuditLog,
    timers: Timers,
    dirty: DirtyKeys,
    revision: Revision,
    /// Whether the step at hand has changed something durable.
    step_has_writes: bool,
    /// What the step at hand is judged at.
    now: Now,
    /// The greatest uptime a step was judged at.
    uptime: Uptime,
    next_decision_number: u64,
    unfinished_counts: [u64; 4],
    payload_bytes: u64,
    stats: Stats,
    /// How far rewriting is.
    compaction_cursor: Option<CompactionCursor>,
    /// Whether the store has no room for anything new.
    is_low_on_space: bool,
    events: VecDeque<StateEvent>,
}

impl State {
    pub(crate) fn empty(limits: Limits, loads: u64, lineage: Lineage, now: Now) -> Self {
        Self {
            limits,
            load_number: loads,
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
            stats: Stats::default(),
            compaction_cursor: None,
            is_low_on_space: false,
            events: VecDeque::new(),
        }
    }

    /// A new step: what it changes has one revision.
    pub(crate) fn begin_step(&mut self, now: Now) {
        self.now = now;
        self.uptime = self.uptime.max(now.uptime);
        self.step_has_writes = false;
    }

    /// What comes next is about this client, if it is known: from here on it is found at once, and the soonest by the name
    /// that is held, which this gives.
    pub(crate) fn cache_client(&mut self, name: &ClientName) -> ClientName {
        let held = self.clients.intern(name).unwrap_or(name).clone();
        self.preserver.cache_client(&held);
        held
    }

    /// What came of the changes, oldest first; each is told once.
    pub(crate) fn pop_event(&mut self) -> Option<StateEvent> {
        self.events.pop_front()
    }

    pub(crate) const fn set_low_on_space(&mut self, is_short: bool) {
        self.is_low_on_space = is_short;
    }

    /// Marks a durable thing as changed by this step; `existed` says whether the store may hold it already.
    fn mark_dirty(&mut self, key: Key, existed: bool) {
        if !self.step_has_writes {
            self.step_has_writes = true;
            self.revision.0 += 1;
        }
        self.dirty.add(key, existed);
    }

    /// Something of this client has changed in this step.
    fn mark_client_changed(&mut self, name: &ClientName) {
        let (revision, uptime) = (self.revision, self.uptime);
        if let Some(client) = self.clients.get_mut(name) {
            client.revision = revision;
            client.last_changed = uptime;
        }
        self.reindex_idle(name);
    }

    /// Sets what is recorded about a participant.
    pub(crate) fn set_participant(&mut self, name: &ParticipantName, record: ParticipantRecord) {
        let existed = self.participants.record(name).is_some();
        self.participants.set_record(name.clone(), record);
        self.mark_dirty(Key::Participant(name.clone()), existed);
    }

    pub(crate) const fn stats(&self) -> &Stats {
        &self.stats
    }

    /// Counters of what is asked and answered.
    pub(crate) const fn stats_mut(&mut self) -> &mut Stats {
        &mut self.stats
    }

    /// A participant has asked for decisions.
    pub(crate) fn record_poll(&mut self, name: &ParticipantName) {
        self.participants.record_poll(name, self.now.uptime);
    }
}

#[cfg(test)]
mod tests;
