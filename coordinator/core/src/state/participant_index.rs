//! Participants: who is retired, who takes part in what, and who still has to acknowledge which decision.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound::{Excluded, Unbounded},
};

use ratified_protocol::{ClientName, ParticipantName, TxnId};

use super::NameRange;
use crate::types::{ParticipantRecord, Uptime};

type TxnKey = (ClientName, TxnId);

/// The index by participant. The truth is in the headers; this follows them.
#[derive(Debug, Clone, Default)]
pub(super) struct ParticipantIndex {
    records: BTreeMap<ParticipantName, ParticipantRecord>,
    members: BTreeMap<ParticipantName, BTreeSet<TxnKey>>,
    pending: BTreeMap<ParticipantName, BTreeMap<u64, TxnKey>>,
    pending_acks: u64,
    polls: Polls,
}

/// Most participants of which is known when they last asked for decisions; those that asked the longest ago are forgotten.
const MAX_POLLS: usize = 10_000;

/// When participants last asked for decisions; memory only.
#[derive(Debug, Clone, Default)]
struct Polls {
    by_name: BTreeMap<ParticipantName, Uptime>,
    by_time: BTreeSet<(Uptime, ParticipantName)>,
}

impl Polls {
    fn note(&mut self, name: &ParticipantName, now: Uptime) {
        if let Some(before) = self.by_name.insert(name.clone(), now) {
            self.by_time.remove(&(before, name.clone()));
        }
        self.by_time.insert((now, name.clone()));
        if self.by_name.len() > MAX_POLLS
            && let Some((_, oldest)) = self.by_time.pop_first()
        {
            self.by_name.remove(&oldest);
        }
    }
}

/// What is known of a participant.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ParticipantStatus<'a> {
    pub(crate) record: Option<&'a ParticipantRecord>,
    /// In how many unfinished transactions it takes part.
    pub(crate) transactions: usize,
    /// How many decisions wait for it.
    pub(crate) pending_acks: usize,
    /// The oldest of them.
    pub(crate) oldest_pending: Option<&'a TxnKey>,
    /// When it last asked for decisions.
    pub(crate) last_poll: Option<Uptime>,
}

impl ParticipantIndex {
    pub(super) fn record(&self, name: &ParticipantName) -> Option<&ParticipantRecord> {
        self.records.get(name)
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &ParticipantName> {
        self.records.keys()
    }

    pub(super) fn name_after(&self, name: Option<&ParticipantName>) -> Option<&ParticipantName> {
        self.records
            .range::<ParticipantName, _>((name.map_or(Unbounded, Excluded), Unbounded))
            .next()
            .map(|(name, _)| name)
    }

    /// The first name in a range of whatever is known.
    pub(super) fn first_name(&self, names: NameRange<'_>) -> Option<&ParticipantName> {
        let firsts = [
            self.records.range::<str, _>(names).next().map(|(name, _)| name),
            self.members.range::<str, _>(names).next().map(|(name, _)| name),
            self.polls.by_name.range::<str, _>(names).next().map(|(name, _)| name),
        ];
        firsts.into_iter().flatten().min()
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
        self.polls.note(name, now);
    }

    pub(super) fn set_record(&mut self, name: ParticipantName, record: ParticipantRecord) {
        self.records.insert(name, record);
    }

    pub(super) fn is_retired(&self, name: &ParticipantName) -> bool {
        self.records.get(name).is_some_and(|r| r.retired)
    }

    pub(super) fn join(&mut self, name: &ParticipantName, client: &ClientName, id: TxnId) {
        self.members.entry(name.clone()).or_default().insert((client.clone(), id));
    }

    pub(super) fn leave(&mut self, name: &ParticipantName, client: &ClientName, id: TxnId) {
        if let Some(set) = self.members.get_mut(name) {
            set.remove(&(client.clone(), id));
            if set.is_empty() {
                self.members.remove(name);
            }
        }
    }

    /// How many unfinished transactions a participant takes part in.
    pub(super) fn membership_count(&self, name: &ParticipantName) -> usize {
        self.members.get(name).map_or(0, BTreeSet::len)
    }

    /// The first of them.
    pub(super) fn first_membership(&self, name: &ParticipantName) -> Option<TxnKey> {
        self.members.get(name)?.first().cloned()
    }

    /// A decision waits for this participant.
    pub(super) fn expect_ack(&mut self, name: &ParticipantName, decision: u64, client: &ClientName, id: TxnId) {
        let before = self.pending.entry(name.clone()).or_default().insert(decision, (client.clone(), id));
        debug_assert!(before.is_none(), "decision numbers are unique");
        self.pending_acks += 1;
    }

    /// A decision does not wait for this participant any more.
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

    /// Decisions that wait for a participant, oldest first, those numbered above `after`.
    pub(super) fn unacked_decisions(&self, name: &ParticipantName, after: u64) -> impl Iterator<Item = (u64, &TxnKey)> {
        let above = (std::ops::Bound::Excluded(after), std::ops::Bound::Unbounded);
        self.pending.get(name).into_iter().flat_map(move |d| d.range(above)).map(|(number, key)| (*number, key))
    }

    pub(super) const fn pending_acks(&self) -> u64 {
        self.pending_acks
    }

    pub(super) fn all_pending(&self) -> impl Iterator<Item = (&ParticipantName, u64, &TxnKey)> {
        self.pending.iter().flat_map(|(name, d)| d.iter().map(move |(number, key)| (name, *number, key)))
    }

    pub(super) fn all_members(&self) -> impl Iterator<Item = (&ParticipantName, &TxnKey)> {
        self.members.iter().flat_map(|(name, keys)| keys.iter().map(move |key| (name, key)))
    }
}
