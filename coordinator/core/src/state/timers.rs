//! Indexes transactions and idle clients by time.
//!
//! The periodic cleanups read only the entries that are due, instead of scanning the whole state. The same indexes
//! provide the age gauges and the operator's list of stuck transactions.

use std::{collections::BTreeSet, ops::Bound};

use ratified_protocol::{ClientName, EndReason, TxnId, TxnState};

use super::Transaction;
use crate::types::Uptime;

/// The time at which a transaction times out, followed by the transaction's client and id.
pub(crate) type Deadline = (Uptime, ClientName, TxnId);

/// An entry of an index by time: the time, followed by the transaction's client and id.
pub(crate) type TimedTxn = (Uptime, ClientName, TxnId);

type TimeIndex = BTreeSet<TimedTxn>;

/// The indexes. They are derived from the transactions and clients, and updated with every change to those.
#[derive(Debug, Clone, Default)]
pub(super) struct Timers {
    /// The transactions that can time out, by deadline.
    deadlines: TimeIndex,
    /// OPEN transactions, by the time of `begin`.
    open_since: TimeIndex,
    /// PREPARED transactions, by the time of `prepare`.
    prepared_since: TimeIndex,
    /// Decided transactions, by the time at which they began to wait for acknowledgements.
    awaiting_acks_since: TimeIndex,
    /// The same decided transactions, by the time from which they count as stuck. See [`stalled_since`].
    stalled_since: TimeIndex,
    /// Clients without transactions, outcomes or a last commit, by the time of their last change.
    idle_since: BTreeSet<(Uptime, ClientName)>,
}

/// A transaction's time in each index of [`Timers`]. `None` means that the index has no entry for the transaction.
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
        let is_open = record.state == TxnState::Open;
        let is_prepared = record.state == TxnState::Prepared;
        Self {
            deadline: txn.deadline,
            open_since: is_open.then_some(record.begun),
            prepared_since: is_prepared.then(|| record.prepared.unwrap_or(record.begun)),
            awaiting_acks_since: txn.awaiting_acks_since,
            stalled_since: stalled_since(txn),
        }
    }
}

/// Returns the time from which a decided transaction counts as stuck, or `None` if it awaits no acknowledgement.
///
/// An ordinary commit is progress, so the age restarts at the decision. After an abort or an operator's decision, the
/// age still counts from `prepare` or `begin`. If it restarted there too, a stuck transaction would look recent, and
/// drop off the operator's list before it is finished.
fn stalled_since(txn: &Transaction) -> Option<Uptime> {
    let decided = txn.awaiting_acks_since?;
    let record = &txn.record;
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

    pub(super) fn replace(&mut self, name: &ClientName, id: TxnId, before: TxnTimes, after: TxnTimes) {
        let indexes = [
            (&mut self.deadlines, before.deadline, after.deadline),
            (&mut self.open_since, before.open_since, after.open_since),
            (&mut self.prepared_since, before.prepared_since, after.prepared_since),
            (&mut self.awaiting_acks_since, before.awaiting_acks_since, after.awaiting_acks_since),
            (&mut self.stalled_since, before.stalled_since, after.stalled_since),
        ];
        for (index, before, after) in indexes {
            if before == after {
                continue;
            }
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

    /// Returns the next entry of the list of stuck transactions, starting at `from`. The longest waiting comes first.
    pub(super) fn next_oldest_unfinished(&self, from: Bound<&TimedTxn>) -> Option<&TimedTxn> {
        let range = (from, Bound::Unbounded);
        let indexes = [&self.open_since, &self.prepared_since, &self.stalled_since];
        indexes.into_iter().filter_map(|index| index.range::<TimedTxn, _>(range).next()).min()
    }

    pub(super) fn first_passed_deadline(&self, now: Uptime) -> Option<Deadline> {
        self.deadlines.first().filter(|(deadline, _, _)| *deadline <= now).cloned()
    }

    pub(super) fn first_idle(&self) -> Option<(Uptime, ClientName)> {
        self.idle_since.first().cloned()
    }

    /// Inserts a deadline without a transaction, to test the handling of stray entries.
    #[cfg(test)]
    pub(super) fn insert_deadline(&mut self, entry: Deadline) {
        self.deadlines.insert(entry);
    }

    pub(super) fn remove_deadline(&mut self, entry: &Deadline) {
        self.deadlines.remove(entry);
    }

    /// Moves a client's entry in the idle index from the time `before` to `after`. `None` means no entry.
    pub(super) fn set_idle(&mut self, before: Option<Uptime>, after: Option<Uptime>, name: &ClientName) {
        if let Some(before) = before {
            self.idle_since.remove(&(before, name.clone()));
        }
        if let Some(after) = after {
            self.idle_since.insert((after, name.clone()));
        }
    }

    /// Returns the size of each transaction index in the order of the fields, for the invariant checks.
    pub(super) fn sizes(&self) -> [usize; 5] {
        [
            self.deadlines.len(),
            self.open_since.len(),
            self.prepared_since.len(),
            self.awaiting_acks_since.len(),
            self.stalled_since.len(),
        ]
    }

    /// Returns whether each index has the entry that this transaction requires, for the invariant checks.
    pub(super) fn has_entries_for(&self, name: &ClientName, id: TxnId, txn: &Transaction) -> bool {
        let has = |index: &TimeIndex, at: Uptime| index.contains(&(at, name.clone(), id));
        let deadline_ok = txn.deadline.is_none_or(|deadline| has(&self.deadlines, deadline));
        let state_ok = match txn.record.state {
            TxnState::Open => has(&self.open_since, txn.record.begun),
            TxnState::Prepared => has(&self.prepared_since, txn.record.prepared.unwrap_or(txn.record.begun)),
            _ => true,
        };
        let awaiting_acks_ok = match (txn.record.decision, txn.awaiting_acks_since) {
            (Some(_), Some(at)) => has(&self.awaiting_acks_since, at),
            (decision, since) => decision.is_none() && since.is_none(),
        };
        let stalled_ok = stalled_since(txn).is_none_or(|at| has(&self.stalled_since, at));
        deadline_ok && state_ok && awaiting_acks_ok && stalled_ok
    }

    pub(super) fn idle_clients(&self) -> impl Iterator<Item = &(Uptime, ClientName)> {
        self.idle_since.iter()
    }
}
