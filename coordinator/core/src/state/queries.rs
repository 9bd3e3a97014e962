//! Read-only access to the state, for request handlers and metrics.
//!
//! Times are `Uptime`, a clock that does not advance while the coordinator is down.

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

    /// Returns how many times a coordinator has started on this store, including this start.
    pub(crate) const fn load_number(&self) -> u64 {
        self.load_number
    }

    /// Returns the earlier stores from whose backups this store was restored.
    pub(crate) const fn lineage(&self) -> &Lineage {
        &self.lineage
    }

    /// Returns the initial state of a client that has never been opened. It is not added to the state.
    pub(crate) fn unopened_client(&self) -> Client {
        Client::unopened(self.uptime, &self.lineage)
    }

    /// Returns the number of the newest step that changed durable state.
    pub(crate) const fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the time of the current step, which is its request's arrival time.
    pub(crate) const fn now(&self) -> Now {
        self.now
    }

    /// Returns the greatest uptime of any step so far.
    pub(crate) const fn uptime(&self) -> Uptime {
        self.uptime
    }

    pub(crate) const fn is_low_on_space(&self) -> bool {
        self.is_low_on_space
    }

    pub(crate) fn client(&self, name: &ClientName) -> Option<&Client> {
        self.clients.get(name)
    }

    pub(crate) fn unfinished_txn(&self, name: &ClientName, id: TxnId) -> Option<&Transaction> {
        self.clients.get(name)?.unfinished.get(&id)
    }

    /// Returns the outcome of a decided transaction, whether or not it is finished.
    pub(crate) fn outcome(&self, name: &ClientName, id: TxnId) -> Option<OutcomeEntry> {
        self.preserver.lookup(name, id)
    }

    /// Returns a client's outcomes in order of transaction id, starting at `from`.
    pub(crate) fn outcomes_from(
        &self,
        name: &ClientName,
        from: Bound<TxnId>,
    ) -> impl Iterator<Item = (TxnId, OutcomeEntry)> {
        self.preserver.entries_from(name, from)
    }

    /// Returns how many finished transactions with this outcome the preserver retains for a client.
    pub(crate) fn outcome_count(&self, name: &ClientName, outcome: Outcome) -> u64 {
        self.preserver.terminal_count(name, outcome) as u64
    }

    pub(crate) fn preserved_outcome(&self, id: TxnId, entry: OutcomeEntry) -> PreservedOutcome {
        self.preserver.preserved_outcome(id, entry, self.now.uptime)
    }

    /// Returns the number of clients, excluding tombstones. A tombstone is what remains of a removed client, so that no
    /// epoch or transaction id is used twice.
    pub(crate) fn client_count(&self) -> usize {
        self.clients.len() - self.tombstone_count
    }

    /// Returns the client names in a range, including those of tombstones.
    pub(crate) fn clients_in<'a>(&'a self, names: NameRange<'_>) -> impl Iterator<Item = &'a ClientName> + use<'a> {
        self.clients.range::<str, _>(names).map(|(name, _)| name)
    }

    pub(crate) fn first_client_with_unfinished(&self, names: NameRange<'_>) -> Option<&ClientName> {
        self.clients_with_unfinished.range::<str, _>(names).next()
    }

    pub(crate) fn first_client_with_outcomes(&self, names: NameRange<'_>) -> Option<&ClientName> {
        self.preserver.first_client(names)
    }

    pub(crate) fn first_outcome_id(&self, name: &ClientName, ids: (Bound<TxnId>, Bound<TxnId>)) -> Option<TxnId> {
        self.preserver.first_id(name, ids)
    }

    pub(crate) fn participant(&self, name: &ParticipantName) -> Option<&ParticipantRecord> {
        self.participants.record(name)
    }

    pub(crate) fn is_retired(&self, name: &ParticipantName) -> bool {
        self.participants.is_retired(name)
    }

    /// Returns the first participant in the range that has a stored record, an unfinished transaction or a recent poll.
    pub(crate) fn first_participant(&self, names: NameRange<'_>) -> Option<&ParticipantName> {
        self.participants.first_name(names)
    }

    pub(crate) fn participant_status(&self, name: &ParticipantName) -> ParticipantStatus<'_> {
        self.participants.status(name)
    }

    /// Returns when a decided transaction began to wait for acknowledgements. A restart resets this time.
    pub(crate) fn awaiting_acks_since(&self, (name, id): &(ClientName, TxnId)) -> Option<Uptime> {
        self.unfinished_txn(name, *id)?.awaiting_acks_since
    }

    pub(crate) fn membership_count(&self, name: &ParticipantName) -> usize {
        self.participants.membership_count(name)
    }

    /// Returns the first unfinished transaction that includes this participant, by client name and id.
    pub(crate) fn first_membership(&self, name: &ParticipantName) -> Option<(ClientName, TxnId)> {
        self.participants.first_membership(name)
    }

    /// Returns the next entry of the list of stuck transactions, starting at `from`. The longest waiting comes first.
    pub(crate) fn next_oldest_unfinished(&self, from: Bound<&TimedTxn>) -> Option<TimedTxn> {
        self.timers.next_oldest_unfinished(from).cloned()
    }

    /// Returns when a producer group's next check-back is due. A check-back asks the group for the outcome of a
    /// PREPARED transaction.
    pub(crate) fn next_check_time(&self, group: &ParticipantName) -> Option<Uptime> {
        self.checks.first(group).map(|(due, ..)| *due)
    }

    /// Returns a participant's unacknowledged decisions numbered above `after`, oldest first, each with its number.
    pub(crate) fn unacked_decisions(
        &self,
        name: &ParticipantName,
        after: u64,
    ) -> impl Iterator<Item = (u64, &(ClientName, TxnId))> {
        self.participants.unacked_decisions(name, after)
    }

    /// Returns the current gauges. `waiting` is 0, because the state does not hold the waiting requests.
    pub(crate) fn gauges(&self, now: Uptime) -> Gauges {
        let age = |since: Option<Uptime>| since.map_or(0, |since| now.millis_since(since));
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
            transaction_bytes: self.unfinished_bytes(),
            client_bytes: self.clients.len() as u64 * Client::BYTES,
            oldest_open_ms: age(self.timers.oldest_open()),
            oldest_prepared_ms: age(self.timers.oldest_prepared()),
            oldest_ending_ms: age(self.timers.oldest_awaiting_acks()),
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Uptime> {
        self.timers.next_deadline()
    }

    pub(crate) fn first_passed_deadline(&self) -> Option<Deadline> {
        self.timers.first_passed_deadline(self.now.uptime)
    }

    pub(crate) fn first_due_check(&self, group: &ParticipantName) -> Option<TimedTxn> {
        self.checks.first(group).filter(|(due, ..)| *due <= self.now.uptime).cloned()
    }
}
