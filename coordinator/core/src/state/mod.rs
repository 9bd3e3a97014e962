//! The book: everything that is known, and the only doors by which it changes.
//!
//! Headers, clients and outcomes are the truth. Whoever changes one goes through a door of this module, and all that
//! follows from it follows by itself: timers, counts, sums of bytes, the indexes by participant and by idleness, what has
//! to be written, and what is to be told.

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
    audit_log::Trail, check_index::Checks, compaction::Place, dirty_keys::Dirty, participant_index::Participants,
    timers::Timers,
};
pub(crate) use self::{
    client::{Client, REMEMBERED_INCARNATIONS},
    invariants::Whole,
    timers::Since,
    transaction::Transaction,
};
use crate::{
    client_map::ByClient,
    preserver::TransactionMetadataPreserver,
    types::{Key, Limits, Lineage, Now, ParticipantRecord, Revision, Stats, Transition, Uptime},
};

/// Names in a range.
pub(crate) type Names<'a> = (Bound<&'a str>, Bound<&'a str>);

/// What came of a change, for those who wait for it and for the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum News {
    /// A transaction has another state.
    Moved(Transition),
    /// A transaction is terminal, and its header is gone.
    Ended(ClientName, TxnId),
    /// A decision waits for this participant.
    Awaits(ParticipantName),
    /// This group's next check is due earlier than it was.
    Asks(ParticipantName),
}

/// All that the coordinator knows.
#[derive(Debug, Clone)]
pub(crate) struct Book {
    limits: Limits,
    loads: u64,
    lineage: Lineage,
    clients: ByClient<Client>,
    /// Clients with live transactions, so that listings need not look at the others.
    busy: BTreeSet<ClientName>,
    tombstones: usize,
    preserver: TransactionMetadataPreserver,
    participants: Participants,
    checks: Checks,
    audit: Trail,
    timers: Timers,
    dirty: Dirty,
    revision: Revision,
    /// Whether the step at hand has changed something durable.
    has_changed: bool,
    /// What the step at hand is judged at.
    now: Now,
    /// The greatest uptime a step was judged at.
    uptime: Uptime,
    next_decision: u64,
    live: [u64; 4],
    payload_bytes: u64,
    stats: Stats,
    /// How far rewriting is.
    rewritten: Option<Place>,
    /// Whether the store has no room for anything new.
    is_short: bool,
    news: VecDeque<News>,
}

impl Book {
    pub(crate) fn empty(limits: Limits, loads: u64, lineage: Lineage, now: Now) -> Self {
        Self {
            limits,
            loads,
            lineage,
            clients: ByClient::new(),
            busy: BTreeSet::new(),
            tombstones: 0,
            preserver: TransactionMetadataPreserver::new(limits),
            participants: Participants::default(),
            checks: Checks::default(),
            audit: Trail::default(),
            timers: Timers::default(),
            dirty: Dirty::default(),
            revision: Revision::default(),
            has_changed: false,
            now,
            uptime: now.uptime,
            next_decision: 1,
            live: [0; 4],
            payload_bytes: 0,
            stats: Stats::default(),
            rewritten: None,
            is_short: false,
            news: VecDeque::new(),
        }
    }

    /// A new step: what it changes has one revision.
    pub(crate) fn begin_step(&mut self, now: Now) {
        self.now = now;
        self.uptime = self.uptime.max(now.uptime);
        self.has_changed = false;
    }

    /// What comes next is about this client, if it is known: from here on it is found at once, and the soonest by the name
    /// that is held, which this gives.
    pub(crate) fn turn_to(&mut self, name: &ClientName) -> ClientName {
        let held = self.clients.name(name).unwrap_or(name).clone();
        self.preserver.turn_to(&held);
        held
    }

    /// What came of the changes, oldest first; each is told once.
    pub(crate) fn next_news(&mut self) -> Option<News> {
        self.news.pop_front()
    }

    pub(crate) const fn set_short_of_room(&mut self, is_short: bool) {
        self.is_short = is_short;
    }

    /// Marks a durable thing as changed by this step; `existed` says whether the store may hold it already.
    fn touch(&mut self, key: Key, existed: bool) {
        if !self.has_changed {
            self.has_changed = true;
            self.revision.0 += 1;
        }
        self.dirty.add(key, existed);
    }

    /// Something of this client has changed in this step.
    fn note_activity(&mut self, name: &ClientName) {
        let (revision, uptime) = (self.revision, self.uptime);
        if let Some(client) = self.clients.get_mut(name) {
            client.changed = revision;
            client.active = uptime;
        }
        self.reindex_idle(name);
    }

    /// Sets what is recorded about a participant.
    pub(crate) fn set_participant(&mut self, name: &ParticipantName, record: ParticipantRecord) {
        let existed = self.participants.record(name).is_some();
        self.participants.set_record(name.clone(), record);
        self.touch(Key::Participant(name.clone()), existed);
    }

    pub(crate) const fn stats(&self) -> &Stats {
        &self.stats
    }

    /// Counters of what is asked and answered.
    pub(crate) const fn stats_mut(&mut self) -> &mut Stats {
        &mut self.stats
    }

    /// A participant has asked for decisions.
    pub(crate) fn note_poll(&mut self, name: &ParticipantName) {
        self.participants.note_poll(name, self.now.uptime);
    }
}

#[cfg(test)]
mod tests;
