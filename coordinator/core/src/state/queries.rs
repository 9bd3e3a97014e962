//! Read-only access to the state, for request handlers and metrics.

use std::ops::Bound;

use ratified_protocol::{ClientName, Outcome, ParticipantName, PreservedOutcome, TxnId};

use super::{
    Client, NameRange, State, Transaction,
    participant_index::ParticipantStatus,
    timers::{Deadline, TimedTxn},
};
use crate::{
    preserver::OutcomeEntry,
    types::{Gauges, Limits, Lineage, Now, ParticipantRecord, Revision, Uptime},
};

impl State {
    pub(crate) const fn limits(&self) -> &Limits {
        &self.limits
    }

    /// The number of this start.
    pub(crate) const fn load_number(&self) -> u64 {
        self.load_number
    }

    /// The stores that this one was restored from.
    pub(crate) const fn lineage(&self) -> &Lineage {
        &self.lineage
    }

    /// A client that is not known.
    pub(crate) fn unopened_client(&self) -> Client {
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

    pub(crate) const fn is_low_on_space(&self) -> bool {
        self.is_low_on_space
    }

    pub(crate) fn client(&self, name: &ClientName) -> Option<&Client> {
        self.clients.get(name)
    }

    /// A live transaction.
    pub(crate) fn unfinished_txn(&self, name: &ClientName, id: TxnId) -> Option<&Transaction> {
        self.clients.get(name)?.unfinished.get(&id)
    }

    /// A decided transaction, live or not.
    pub(crate) fn outcome(&self, name: &ClientName, id: TxnId) -> Option<OutcomeEntry> {
        self.preserver.lookup(name, id)
    }

    /// The outcomes of a client by id, from one on.
    pub(crate) fn outcomes_from(
        &self,
        name: &ClientName,
        from: Bound<TxnId>,
    ) -> impl Iterator<Item = (TxnId, OutcomeEntry)> {
        self.preserver.entries_from(name, from)
    }

    /// How many terminal outcomes of a kind are kept of a client.
    pub(crate) fn outcome_count(&self, name: &ClientName, outcome: Outcome) -> u64 {
        self.preserver.terminal_count(name, outcome) as u64
    }

    /// An outcome as the preserver's endpoints return it.
    pub(crate) fn preserved_outcome(&self, id: TxnId, entry: OutcomeEntry) -> PreservedOutcome {
        self.preserver.preserved_outcome(id, entry, self.now.uptime)
    }

    /// How many clients are known, tombstones not counted.
    pub(crate) fn client_count(&self) -> usize {
        self.clients.len() - self.tombstone_count
    }

    /// Clients, tombstones included.
    pub(crate) fn clients_in<'a>(&'a self, names: NameRange<'_>) -> impl Iterator<Item = &'a ClientName> + use<'a> {
        self.clients.range::<str, _>(names).map(|(name, _)| name)
    }

    /// The first client with a live transaction.
    pub(crate) fn first_client_with_unfinished(&self, names: NameRange<'_>) -> Option<&ClientName> {
        self.clients_with_unfinished.range::<str, _>(names).next()
    }

    /// The first client with a decided transaction.
    pub(crate) fn first_client_with_outcomes(&self, names: NameRange<'_>) -> Option<&ClientName> {
        self.preserver.first_client(names)
    }

    /// The first decided transaction of a client.
    pub(crate) fn first_outcome_id(&self, name: &ClientName, ids: (Bound<TxnId>, Bound<TxnId>)) -> Option<TxnId> {
        self.preserver.first_id(name, ids)
    }

    pub(crate) fn participant(&self, name: &ParticipantName) -> Option<&ParticipantRecord> {
        self.participants.record(name)
    }

    pub(crate) fn is_retired(&self, name: &ParticipantName) -> bool {
        self.participants.is_retired(name)
    }

    /// The first participant in a range of names of whom anything is known.
    pub(crate) fn first_participant(&self, names: NameRange<'_>) -> Option<&ParticipantName> {
        self.participants.first_name(names)
    }

    /// What is known of a participant.
    pub(crate) fn participant_status(&self, name: &ParticipantName) -> ParticipantStatus<'_> {
        self.participants.status(name)
    }

    /// Since when a decided transaction waits for acknowledgements, at most since the load.
    pub(crate) fn awaiting_acks_since(&self, (name, id): &(ClientName, TxnId)) -> Option<Uptime> {
        self.unfinished_txn(name, *id)?.awaiting_acks_since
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
    pub(crate) fn next_oldest_unfinished(&self, from: Bound<&TimedTxn>) -> Option<TimedTxn> {
        self.timers.next_oldest_unfinished(from).cloned()
    }

    /// When a group's next check is due.
    pub(crate) fn next_check_time(&self, group: &ParticipantName) -> Option<Uptime> {
        self.checks.first(group).map(|(at, ..)| *at)
    }

    /// Decisions that wait for a participant, oldest first, those numbered above `after`.
    pub(crate) fn unacked_decisions(
        &self,
        name: &ParticipantName,
        after: u64,
    ) -> impl Iterator<Item = (u64, &(ClientName, TxnId))> {
        self.participants.unacked_decisions(name, after)
    }

    /// What is there now, but for those who wait.
    pub(crate) fn gauges(&self, now: Uptime) -> Gauges {
        let age = |since: Option<Uptime>| since.map_or(0, |s| now.millis_since(s));
        Gauges {
            clients: self.client_count() as u64,
            tombstones: self.tombstone_count as u64,
            live: self.unfinished_counts,
            preserved: self.preserver.totals(),
            pending_acks: self.participants.pending_acks(),
            checks: self.checks.len(),
            waiting: 0,
            payload_bytes: self.payload_bytes,
            outcome_bytes: self.preserver.bytes(),
            transaction_bytes: self.unfinished_counts.iter().sum::<u64>() * size_of::<Transaction>() as u64,
            client_bytes: self.clients.len() as u64 * Client::BYTES,
            oldest_open_ms: age(self.timers.oldest_open()),
            oldest_prepared_ms: age(self.timers.oldest_prepared()),
            oldest_ending_ms: age(self.timers.oldest_awaiting_acks()),
        }
    }

    /// When a deadline passes next.
    pub(crate) fn next_deadline(&self) -> Option<Uptime> {
        self.timers.next_deadline()
    }

    /// The first deadline that has passed.
    pub(crate) fn first_passed_deadline(&self) -> Option<Deadline> {
        self.timers.first_passed_deadline(self.now.uptime)
    }

    /// The check of a group that is due the longest.
    pub(crate) fn first_due_check(&self, group: &ParticipantName) -> Option<TimedTxn> {
        self.checks.first(group).filter(|(at, ..)| *at <= self.now.uptime).cloned()
    }
}
