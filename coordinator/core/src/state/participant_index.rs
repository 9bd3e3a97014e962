//! Indexes the state by participant. A participant applies a transaction's decision and then acknowledges it.
//!
//! For each participant, the index has its unfinished transactions, the decisions that it has yet to acknowledge, its
//! last poll, and whether an operator has retired it (declared it gone).

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound::{Excluded, Unbounded},
};

use ratified_protocol::{ClientName, ParticipantName, TxnId};

use super::NameRange;
use crate::types::{ParticipantRecord, Uptime};

type TxnKey = (ClientName, TxnId);

/// The index. `members` and `pending` are derived from the transactions, and `transaction_updates.rs` maintains them.
#[derive(Debug, Clone, Default)]
pub(super) struct ParticipantIndex {
    /// The stored records, which exist only for participants that have been retired at some time.
    records: BTreeMap<ParticipantName, ParticipantRecord>,
    /// The unfinished transactions that include each participant.
    members: BTreeMap<ParticipantName, BTreeSet<TxnKey>>,
    /// The transactions whose decision each participant has yet to acknowledge, by decision number.
    pending: BTreeMap<ParticipantName, BTreeMap<u64, TxnKey>>,
    /// The total number of entries in `pending`.
    pending_acks: u64,
    polls: LastPolls,
}

/// The maximum number of participants whose last poll is remembered. The one that polled longest ago is evicted first.
const MAX_POLLS: usize = 10_000;

/// When each participant last polled. Not stored.
#[derive(Debug, Clone, Default)]
struct LastPolls {
    by_name: BTreeMap<ParticipantName, Uptime>,
    by_time: BTreeSet<(Uptime, ParticipantName)>,
}

impl LastPolls {
    fn record(&mut self, name: &ParticipantName, now: Uptime) {
        if let Some(previous) = self.by_name.insert(name.clone(), now) {
            self.by_time.remove(&(previous, name.clone()));
        }
        self.by_time.insert((now, name.clone()));
        if self.by_name.len() > MAX_POLLS
            && let Some((_, oldest)) = self.by_time.pop_first()
        {
            self.by_name.remove(&oldest);
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct ParticipantStatus<'a> {
    pub(crate) record: Option<&'a ParticipantRecord>,
    pub(crate) transactions: usize,
    pub(crate) pending_acks: usize,
    /// The transaction with the oldest of those decisions.
    pub(crate) oldest_pending: Option<&'a TxnKey>,
    /// When the participant last polled, or `None` if no poll since startup is remembered.
    pub(crate) last_poll: Option<Uptime>,
}

impl ParticipantIndex {
    pub(super) fn record(&self, name: &ParticipantName) -> Option<&ParticipantRecord> {
        self.records.get(name)
    }

    /// Returns the participants that have a stored record.
    pub(super) fn names(&self) -> impl Iterator<Item = &ParticipantName> {
        self.records.keys()
    }

    /// Returns the next participant after `name` that has a stored record. `None` starts at the beginning.
    pub(super) fn name_after(&self, name: Option<&ParticipantName>) -> Option<&ParticipantName> {
        let start = name.map_or(Unbounded, Excluded);
        self.records.range::<ParticipantName, _>((start, Unbounded)).next().map(|(name, _)| name)
    }

    /// Returns the first participant in the range that has a stored record, an unfinished transaction or a recent poll.
    pub(super) fn first_name(&self, names: NameRange<'_>) -> Option<&ParticipantName> {
        let candidates = [
            self.records.range::<str, _>(names).next().map(|(name, _)| name),
            self.members.range::<str, _>(names).next().map(|(name, _)| name),
            self.polls.by_name.range::<str, _>(names).next().map(|(name, _)| name),
        ];
        candidates.into_iter().flatten().min()
    }

    pub(super) fn status(&self, name: &ParticipantName) -> ParticipantStatus<'_> {
        let pending = self.pending.get(name);
        ParticipantStatus {
            record: self.records.get(name),
            transactions: self.membership_count(name),
            pending_acks: pending.map_or(0, BTreeMap::len),
            oldest_pending: pending.and_then(|decisions| decisions.first_key_value()).map(|(_, key)| key),
            last_poll: self.polls.by_name.get(name).copied(),
        }
    }

    pub(super) fn record_poll(&mut self, name: &ParticipantName, now: Uptime) {
        self.polls.record(name, now);
    }

    pub(super) fn set_record(&mut self, name: ParticipantName, record: ParticipantRecord) {
        self.records.insert(name, record);
    }

    pub(super) fn is_retired(&self, name: &ParticipantName) -> bool {
        self.records.get(name).is_some_and(|record| record.retired)
    }

    pub(super) fn join(&mut self, name: &ParticipantName, client: &ClientName, id: TxnId) {
        self.members.entry(name.clone()).or_default().insert((client.clone(), id));
    }

    pub(super) fn leave(&mut self, name: &ParticipantName, client: &ClientName, id: TxnId) {
        if let Some(txns) = self.members.get_mut(name) {
            txns.remove(&(client.clone(), id));
            if txns.is_empty() {
                self.members.remove(name);
            }
        }
    }

    pub(super) fn membership_count(&self, name: &ParticipantName) -> usize {
        self.members.get(name).map_or(0, BTreeSet::len)
    }

    /// Returns the first unfinished transaction that includes this participant, by client name and id.
    pub(super) fn first_membership(&self, name: &ParticipantName) -> Option<TxnKey> {
        self.members.get(name)?.first().cloned()
    }

    pub(super) fn expect_ack(&mut self, name: &ParticipantName, decision: u64, client: &ClientName, id: TxnId) {
        let previous = self.pending.entry(name.clone()).or_default().insert(decision, (client.clone(), id));
        debug_assert!(previous.is_none(), "duplicate decision number");
        self.pending_acks += 1;
    }

    pub(super) fn remove_expected_ack(&mut self, name: &ParticipantName, decision: u64) {
        if let Some(decisions) = self.pending.get_mut(name) {
            if decisions.remove(&decision).is_some() {
                self.pending_acks -= 1;
            }
            if decisions.is_empty() {
                self.pending.remove(name);
            }
        }
    }

    /// Returns a participant's unacknowledged decisions numbered above `after`, oldest first, each with its number.
    pub(super) fn unacked_decisions(&self, name: &ParticipantName, after: u64) -> impl Iterator<Item = (u64, &TxnKey)> {
        let numbers = (Excluded(after), Unbounded);
        let decisions = self.pending.get(name).map(|decisions| decisions.range(numbers)).unwrap_or_default();
        decisions.map(|(number, key)| (*number, key))
    }

    pub(super) const fn pending_acks(&self) -> u64 {
        self.pending_acks
    }

    pub(super) fn all_pending(&self) -> impl Iterator<Item = (&ParticipantName, u64, &TxnKey)> {
        self.pending
            .iter()
            .flat_map(|(name, decisions)| decisions.iter().map(move |(number, key)| (name, *number, key)))
    }

    pub(super) fn all_members(&self) -> impl Iterator<Item = (&ParticipantName, &TxnKey)> {
        self.members.iter().flat_map(|(name, keys)| keys.iter().map(move |key| (name, key)))
    }
}
