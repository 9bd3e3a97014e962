//! What is due when: indexes by time, so that the cost of a sweep follows what is due.

use std::{collections::BTreeSet, ops::Bound};

use ratified_protocol::{ClientName, EndReason, TxnId, TxnState};

use super::Transaction;
use crate::types::Uptime;

/// A deadline that has passed.
pub(crate) type Deadline = (Uptime, ClientName, TxnId);

/// Since when a transaction has been in its state.
pub(crate) type TimedTxn = (Uptime, ClientName, TxnId);

type ByTime = BTreeSet<TimedTxn>;

/// What is due when. The truth is in the headers; this follows them.
#[derive(Debug, Clone, Default)]
pub(super) struct Timers {
    deadlines: ByTime,
    open_since: ByTime,
    prepared_since: ByTime,
    awaiting_acks_since: ByTime,
    /// The same transactions as `ending_since`, by their age in the list of stuck ones.
    stalled_since: ByTime,
    idle_since: BTreeSet<(Uptime, ClientName)>,
}

/// Under which times a header stands.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct TxnTimes {
    deadline: Option<Uptime>,
    open_since: Option<Uptime>,
    prepared_since: Option<Uptime>,
    awaiting_acks_since: Option<Uptime>,
    stalled_since: Option<Uptime>,
}

impl TxnTimes {
    pub(super) fn of(txn: &Transaction) -> Self {
        let record = &txn.record;
        let is = |state| record.state == state;
        Self {
            deadline: txn.deadline,
            open_since: is(TxnState::Open).then_some(record.begun),
            prepared_since: is(TxnState::Prepared).then(|| record.prepared.unwrap_or(record.begun)),
            awaiting_acks_since: txn.awaiting_acks_since,
            stalled_since: stalled_since(txn),
        }
    }
}

/// Since when a decided transaction counts as stuck. A job's own commit is progress and restarts the clock. After an abort
/// or an operator's decision the age is kept: otherwise the transaction would leave the list before it is finished.
fn stalled_since(txn: &Transaction) -> Option<Uptime> {
    let (decided, record) = (txn.awaiting_acks_since?, &txn.record);
    let keeps_age = record.state == TxnState::Aborting || record.decision?.reason == EndReason::Operator;
    Some(if keeps_age { record.prepared.unwrap_or(record.begun) } else { decided })
}

impl Timers {
    pub(super) fn add(&mut self, name: &ClientName, id: TxnId, times: TxnTimes) {
        self.replace(name, id, TxnTimes::default(), times);
    }

    pub(super) fn remove(&mut self, name: &ClientName, id: TxnId, times: TxnTimes) {
        self.replace(name, id, times, TxnTimes::default());
    }

    /// Most changes of a header leave most of its times as they are.
    pub(super) fn replace(&mut self, name: &ClientName, id: TxnId, before: TxnTimes, after: TxnTimes) {
        let indexes = [
            (&mut self.deadlines, before.deadline, after.deadline),
            (&mut self.open_since, before.open_since, after.open_since),
            (&mut self.prepared_since, before.prepared_since, after.prepared_since),
            (&mut self.awaiting_acks_since, before.awaiting_acks_since, after.awaiting_acks_since),
            (&mut self.stalled_since, before.stalled_since, after.stalled_since),
        ];
        for (index, before, after) in indexes.into_iter().filter(|(_, before, after)| before != after) {
            if let Some(at) = before {
                index.remove(&(at, name.clone(), id));
            }
            if let Some(at) = after {
                index.insert((at, name.clone(), id));
            }
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Uptime> {
        self.deadlines.first().map(|(deadline, _, _)| *deadline)
    }

    pub(super) fn oldest_open(&self) -> Option<Uptime> {
        self.open_since.first().map(|(since, _, _)| *since)
    }

    pub(super) fn oldest_prepared(&self) -> Option<Uptime> {
        self.prepared_since.first().map(|(since, _, _)| *since)
    }

    pub(super) fn oldest_awaiting_acks(&self) -> Option<Uptime> {
        self.awaiting_acks_since.first().map(|(since, _, _)| *since)
    }

    /// The transaction that has been stuck the longest, of those from a place on.
    pub(super) fn next_oldest_unfinished(&self, from: Bound<&TimedTxn>) -> Option<&TimedTxn> {
        let range = (from, Bound::Unbounded);
        let indexes = [&self.open_since, &self.prepared_since, &self.stalled_since];
        indexes.into_iter().filter_map(|index| index.range::<TimedTxn, _>(range).next()).min()
    }

    pub(super) fn first_passed_deadline(&self, now: Uptime) -> Option<(Uptime, ClientName, TxnId)> {
        self.deadlines.first().filter(|(deadline, _, _)| *deadline <= now).cloned()
    }

    pub(super) fn first_idle(&self) -> Option<(Uptime, ClientName)> {
        self.idle_since.first().cloned()
    }

    /// For tests of what a stray entry does.
    #[cfg(test)]
    pub(super) fn insert_deadline(&mut self, entry: (Uptime, ClientName, TxnId)) {
        self.deadlines.insert(entry);
    }

    pub(super) fn remove_deadline(&mut self, entry: &(Uptime, ClientName, TxnId)) {
        self.deadlines.remove(entry);
    }

    pub(super) fn set_idle(&mut self, before: Option<Uptime>, since: Option<Uptime>, name: &ClientName) {
        if let Some(before) = before {
            self.idle_since.remove(&(before, name.clone()));
        }
        if let Some(since) = since {
            self.idle_since.insert((since, name.clone()));
        }
    }

    /// For the invariants: how many entries each index of transactions has.
    pub(super) fn sizes(&self) -> [usize; 5] {
        [
            self.deadlines.len(),
            self.open_since.len(),
            self.prepared_since.len(),
            self.awaiting_acks_since.len(),
            self.stalled_since.len(),
        ]
    }

    /// For the invariants: whether every index names this transaction as it should.
    pub(super) fn has_entries_for(&self, name: &ClientName, id: TxnId, txn: &Transaction) -> bool {
        let has = |set: &ByTime, at: Uptime| set.contains(&(at, name.clone(), id));
        let deadline = txn.deadline.is_none_or(|d| has(&self.deadlines, d));
        let since = match txn.record.state {
            TxnState::Open => has(&self.open_since, txn.record.begun),
            TxnState::Prepared => has(&self.prepared_since, txn.record.prepared.unwrap_or(txn.record.begun)),
            _ => true,
        };
        let ending = match (txn.record.decision, txn.awaiting_acks_since) {
            (Some(_), Some(at)) => has(&self.awaiting_acks_since, at),
            (decision, since) => decision.is_none() && since.is_none(),
        };
        deadline && since && ending && stalled_since(txn).is_none_or(|at| has(&self.stalled_since, at))
    }

    pub(super) fn idle_clients(&self) -> impl Iterator<Item = &(Uptime, ClientName)> {
        self.idle_since.iter()
    }
}
