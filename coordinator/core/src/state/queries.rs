//! TODO

use std::ops::Bound;

use ratified_protocol::{ClientName, Outcome, ParticipantName, PreservedOutcome, TxnId};

use super::{
    Book, Client, Names, Transaction,
    participant_index::Known,
    timers::{Due, Since},
};
use crate::{
    preserver::Entry,
    types::{Gauges, Limits, Lineage, Now, ParticipantRecord, Revision, Uptime},
};

impl Book {
    pub(crate) const fn limits(&self) -> &Limits {
        &self.limits
    }

    /// The number of this start.
    pub(crate) const fn loads(&self) -> u64 {
        self.loads
    }

    /// The stores that this one was restored from.
    pub(crate) const fn lineage(&self) -> &Lineage {
        &self.lineage
    }

    /// A client that is not known.
    pub(crate) fn unopened(&self) -> Client {
        Client::unopened(self.uptime, &self.lineage)
    }

    pub(crate) const fn revision(&self) -> Revision {
        self.revision
    }

    pub(crate) const fn now(&self) -> Now {
        self.now
    }

    pub(crate) const fn uptime(&self) -> Uptime {
        self.uptime
    }

    pub(crate) const fn is_short_of_room(&self) -> bool {
        self.is_short
    }

    pub(crate) fn client(&self, name: &ClientName) -> Option<&Client> {
        self.clients.get(name)
    }

    /// A live transaction.
    pub(crate) fn txn(&self, name: &ClientName, id: TxnId) -> Option<&Transaction> {
        self.clients.get(name)?.txns.get(&id)
    }

    /// A decided transaction, live or not.
    pub(crate) fn outcome(&self, name: &ClientName, id: TxnId) -> Option<Entry> {
        self.preserver.lookup(name, id)
    }

    /// The outcomes of a client by id, from one on.
    pub(crate) fn outcomes_from(&self, name: &ClientName, from: Bound<TxnId>) -> impl Iterator<Item = (TxnId, Entry)> {
        self.preserver.entries_from(name, from)
    }

    /// How many terminal outcomes of a kind are kept of a client.
    pub(crate) fn outcome_count(&self, name: &ClientName, outcome: Outcome) -> u64 {
        self.preserver.queue_len(name, outcome) as u64
    }

    /// An outcome as the preserver's endpoints return it.
    pub(crate) fn preserved_outcome(&self, id: TxnId, entry: Entry) -> PreservedOutcome {
        self.preserver.preserved_outcome(id, entry, self.now.uptime)
    }

    /// How many clients are known, tombstones not counted.
    pub(crate) fn client_count(&self) -> usize {
        self.clients.len() - self.tombstones
    }

    /// Clients, tombstones included.
    pub(crate) fn clients_in<'a>(&'a self, names: Names<'_>) -> impl Iterator<Item = &'a ClientName> + use<'a> {
        self.clients.range::<str, _>(names).map(|(name, _)| name)
    }

    /// The first client with a live transaction.
    pub(crate) fn first_busy(&self, names: Names<'_>) -> Option<&ClientName> {
        self.busy.range::<str, _>(names).next()
    }

    /// The first client with a decided transaction.
    pub(crate) fn first_decided(&self, names: Names<'_>) -> Option<&ClientName> {
        self.preserver.first_client(names)
    }

    /// The first decided transaction of a client.
    pub(crate) fn first_outcome(&self, name: &ClientName, ids: (Bound<TxnId>, Bound<TxnId>)) -> Option<TxnId> {
        self.preserver.first_entry(name, ids)
    }

    pub(crate) fn participant(&self, name: &ParticipantName) -> Option<&ParticipantRecord> {
        self.participants.record(name)
    }

    pub(crate) fn is_retired(&self, name: &ParticipantName) -> bool {
        self.participants.is_retired(name)
    }

    /// The first participant in a range of names of whom anything is known.
    pub(crate) fn first_participant(&self, names: Names<'_>) -> Option<&ParticipantName> {
        self.participants.first_name(names)
    }

    /// What is known of a participant.
    pub(crate) fn standing(&self, name: &ParticipantName) -> Known<'_> {
        self.participants.standing(name)
    }

    /// Since when a decided transaction waits for acknowledgements, at most since the load.
    pub(crate) fn ending_since(&self, (name, id): &(ClientName, TxnId)) -> Option<Uptime> {
        self.txn(name, *id)?.ending_since
    }

    /// How many unfinished transactions a participant takes part in.
    pub(crate) fn membership_count(&self, name: &ParticipantName) -> usize {
        self.participants.membership_count(name)
    }

    /// The first of them.
    pub(crate) fn first_membership(&self, name: &ParticipantName) -> Option<(ClientName, TxnId)> {
        self.participants.first_membership(name)
    }

    /// The transaction that has been in its state the longest, of those from a place on.
    pub(crate) fn next_unfinished(&self, from: Bound<&Since>) -> Option<Since> {
        self.timers.next_unfinished(from).cloned()
    }

    /// When a group's next check is due.
    pub(crate) fn next_check(&self, group: &ParticipantName) -> Option<Uptime> {
        self.checks.first(group).map(|(at, ..)| *at)
    }

    /// Decisions that wait for a participant, oldest first, those numbered above `after`.
    pub(crate) fn awaited(
        &self,
        name: &ParticipantName,
        after: u64,
    ) -> impl Iterator<Item = (u64, &(ClientName, TxnId))> {
        self.participants.decisions(name, after)
    }

    /// What is there now, but for those who wait.
    pub(crate) fn gauges(&self, now: Uptime) -> Gauges {
        let age = |since: Option<Uptime>| since.map_or(0, |s| now.millis_since(s));
        Gauges {
            clients: self.client_count() as u64,
            tombstones: self.tombstones as u64,
            live: self.live,
            preserved: self.preserver.totals(),
            pending_acks: self.participants.pending_acks(),
            checks: self.checks.len(),
            waiting: 0,
            payload_bytes: self.payload_bytes,
            outcome_bytes: self.preserver.bytes(),
            transaction_bytes: self.live.iter().sum::<u64>() * size_of::<Transaction>() as u64,
            client_bytes: self.clients.len() as u64 * Client::BYTES,
            oldest_open_ms: age(self.timers.oldest_open()),
            oldest_prepared_ms: age(self.timers.oldest_prepared()),
            oldest_ending_ms: age(self.timers.oldest_ending()),
        }
    }

    /// When a deadline passes next.
    pub(crate) fn next_deadline(&self) -> Option<Uptime> {
        self.timers.next_deadline()
    }

    /// The first deadline that has passed.
    pub(crate) fn first_due(&self) -> Option<Due> {
        self.timers.first_due(self.now.uptime)
    }

    /// The check of a group that is due the longest.
    pub(crate) fn due_check(&self, group: &ParticipantName) -> Option<Since> {
        self.checks.first(group).filter(|(at, ..)| *at <= self.now.uptime).cloned()
    }
}
