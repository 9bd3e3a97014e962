//! Applies every change to an unfinished transaction, and keeps the indexes and counts consistent with it.
//!
//! 1. `begin` inserts an OPEN transaction.
//! 2. `update_txn` applies a change, such as a prepare or an acknowledgement.
//! 3. `decide` records the commit or abort, and adds the outcome to the preserver.
//! 4. `finish` removes the transaction once every participant has acknowledged. Only its outcome remains.
//!
//! `mark_dirty(key, may_be_stored)` adds a record to the current batch: as a put if the record is still in memory when
//! the batch ends, and otherwise as a delete. `may_be_stored` is false for a new record.

use std::collections::BTreeMap;

use ratified_protocol::{BeginRequest, ClientName, EndReason, Outcome, ParticipantName, TxnId, TxnState};

use super::{
    State, StateEvent, Transaction, check_index::NextCheck, client::unfinished_index, timers::TxnTimes,
    transaction::PendingWrites,
};
use crate::{
    preserver::OutcomeEntry,
    types::{DecisionRecord, Key, Transition},
};

/// The values of a transaction that the counts and indexes depend on. [`TxnTimes`] has those for the timers.
///
/// An update compares these values before and after its change, to find the indexes that it must adjust.
#[derive(PartialEq, Eq)]
struct IndexedValues {
    state: TxnState,
    payload_bytes: u64,
    estimated_bytes: u64,
    /// The participants that have not been retired.
    participants: Vec<ParticipantName>,
    /// The decision's number and the participants that have yet to acknowledge it. `None` if undecided.
    awaited: Option<(u64, Vec<ParticipantName>)>,
    next_check: Option<NextCheck>,
}

impl IndexedValues {
    fn of(txn: &Transaction) -> Self {
        let awaited = txn.record.decision.map(|decision| (decision.number, txn.missing_acks().cloned().collect()));
        Self {
            state: txn.record.state,
            payload_bytes: payload_len(txn),
            estimated_bytes: txn.estimated_bytes(),
            participants: txn.active_participants().cloned().collect(),
            awaited,
            next_check: txn.next_check(),
        }
    }

    const fn memory_bytes(&self) -> u64 {
        self.estimated_bytes + self.payload_bytes
    }
}

fn payload_len(txn: &Transaction) -> u64 {
    txn.payload.as_ref().map_or(0, |payload| payload.len() as u64)
}

impl State {
    /// Begins a transaction. The caller must have checked that the client exists and that the id is new.
    pub(crate) fn begin(&mut self, name: &ClientName, id: TxnId, request: &BeginRequest) {
        let Some(client) = self.clients.get_mut(name) else { return };
        let txn = Transaction::begin(request, client.record.epoch, self.now);
        client.record.newest_txn_id = client.record.newest_txn_id.max(Some(id));
        self.insert_txn(name, id, txn);
        self.mark_dirty(Key::Transaction(name.clone(), id), false);
        self.mark_txn_changed(name, id);
        self.stats.begun += 1;
        self.emit_transition(name, id, None, TxnState::Open);
    }

    /// Applies `change` to an unfinished transaction, and finishes it if it is decided and fully acknowledged.
    ///
    /// Returns the result of `change`, or `None` if there is no such transaction.
    pub(crate) fn update_txn<R>(
        &mut self,
        name: &ClientName,
        id: TxnId,
        change: impl FnOnce(&mut Transaction) -> R,
    ) -> Option<R> {
        let result = self.update_and_reindex(name, id, change)?;
        self.finish_if_acked(name, id);
        Some(result)
    }

    /// Commits or aborts an OPEN or PREPARED transaction. A decision is made once and never reverted.
    pub(crate) fn decide(&mut self, name: &ClientName, id: TxnId, outcome: Outcome, reason: EndReason) {
        self.decide_with(name, id, (outcome, reason), |_| ());
    }

    /// Works like [`Self::decide`], but first calls `attach_data`, with which a commit sets its payload.
    pub(crate) fn decide_with(
        &mut self,
        name: &ClientName,
        id: TxnId,
        (outcome, reason): (Outcome, EndReason),
        attach_data: impl FnOnce(&mut Transaction),
    ) {
        let decision = DecisionRecord { reason, number: self.next_decision_number };
        let now = self.now.uptime;
        let updated = self.update_and_reindex(name, id, |txn| {
            attach_data(txn);
            txn.decide(outcome, decision, now);
            txn.record.checkpoint_id
        });
        let Some(checkpoint_id) = updated else { return };
        self.next_decision_number += 1;
        self.stats.count_decision(outcome, reason);
        if outcome == Outcome::Committed {
            self.advance_last_committed(name, id, checkpoint_id, reason);
        }

        // This writes nothing to the store, but from here on a lookup finds the outcome.
        let entry = OutcomeEntry {
            outcome,
            end_reason: reason,
            checkpoint_id,
            terminal: None,
            flushed: false,
            revision: self.revision,
        };
        // The preserver shares the client map's copy of the name, to save memory.
        let interned = self.clients.intern(name).unwrap_or(name).clone();
        let is_new = self.preserver.append(&interned, id, entry);
        if is_new {
            self.stats.preserver_appends += 1;
        }

        if let Some(txn) = self.unfinished_txn(name, id) {
            let participants: Vec<_> = txn.missing_acks().cloned().collect();
            self.events.extend(participants.into_iter().map(StateEvent::DecisionPending));
        }
        self.finish_if_acked(name, id);
    }

    fn update_and_reindex<R>(
        &mut self,
        name: &ClientName,
        id: TxnId,
        change: impl FnOnce(&mut Transaction) -> R,
    ) -> Option<R> {
        let client = self.clients.get_mut(name)?;
        let epoch = client.record.epoch;
        let txn = client.unfinished.get_mut(&id)?;
        // An OPEN transaction is superseded once its client has a newer epoch. The client counts those transactions.
        let was_superseded = txn.is_superseded_by(epoch);
        let times_before = TxnTimes::of(txn);
        let before = IndexedValues::of(txn);

        let result = change(txn);

        self.timers.replace(name, id, times_before, TxnTimes::of(txn));
        let after = IndexedValues::of(txn);
        let writes = txn.take_pending_writes();
        if was_superseded && !txn.is_superseded_by(epoch) {
            client.superseded_open_count -= 1;
        }
        client.unfinished_bytes = client.unfinished_bytes - before.memory_bytes() + after.memory_bytes();
        self.transaction_bytes = self.transaction_bytes - before.estimated_bytes + after.estimated_bytes;
        self.payload_bytes = self.payload_bytes - before.payload_bytes + after.payload_bytes;
        self.mark_txn_dirty(name, id, writes);
        if before != after {
            self.reindex_txn(name, id, &before, &after);
        }
        Some(result)
    }

    fn reindex_txn(&mut self, name: &ClientName, id: TxnId, before: &IndexedValues, after: &IndexedValues) {
        if before.participants != after.participants || before.awaited != after.awaited {
            self.unindex_participants(name, id, before);
            self.index_participants(name, id, after);
        }
        self.reschedule_check(name, id, before.next_check.as_ref(), after.next_check.as_ref());
        if before.state != after.state {
            self.adjust_counts(name, before.state, -1);
            self.adjust_counts(name, after.state, 1);
            self.emit_transition(name, id, Some(before.state), after.state);
        }
    }

    /// Moves a transaction's entry in the schedule of check-backs. A check-back asks a group of producers for the
    /// outcome of a PREPARED transaction.
    ///
    /// If the entry becomes the earliest of its group, this wakes the group's long polls, which are sleeping until a
    /// later time.
    fn reschedule_check(
        &mut self,
        name: &ClientName,
        id: TxnId,
        before: Option<&NextCheck>,
        after: Option<&NextCheck>,
    ) {
        if before == after {
            return;
        }
        let previous_earliest = after.and_then(|(group, _)| self.next_check_time(group));
        if let Some(before) = before {
            self.checks.remove(before, name, id);
        }
        let Some(after) = after else { return };
        self.checks.add(after, name, id);
        let (group, due) = after;
        if previous_earliest.is_none_or(|earliest| *due < earliest) {
            self.events.push_back(StateEvent::CheckDueEarlier(group.clone()));
        }
    }

    fn mark_txn_dirty(&mut self, name: &ClientName, id: TxnId, writes: PendingWrites) {
        if writes == PendingWrites::default() {
            return;
        }
        if writes.record {
            self.mark_dirty(Key::Transaction(name.clone(), id), true);
        }
        if writes.payload {
            self.mark_dirty(Key::Payload(name.clone(), id), false);
        }
        for participant in writes.acks {
            self.mark_dirty(Key::Ack(name.clone(), id, participant), false);
        }
        self.mark_txn_changed(name, id);
    }

    /// Stamps the transaction with the current revision. Responses about it wait until that revision is durable.
    fn mark_txn_changed(&mut self, name: &ClientName, id: TxnId) {
        let revision = self.revision;
        if let Some(txn) = self.clients.get_mut(name).and_then(|client| client.unfinished.get_mut(&id)) {
            txn.revision = revision;
        }
        self.mark_client_changed(name);
    }

    /// Queues a state change for the log. `from` is `None` for a transaction that has just begun.
    fn emit_transition(&mut self, name: &ClientName, id: TxnId, from: Option<TxnState>, to: TxnState) {
        let reason = self.unfinished_txn(name, id).and_then(|txn| txn.record.decision).map(|decision| decision.reason);
        let transition = Transition { client: name.clone(), txn_id: id, from, to, reason };
        self.events.push_back(StateEvent::Transition(transition));
    }

    pub(super) fn finish_if_acked(&mut self, name: &ClientName, id: TxnId) {
        let Some(txn) = self.unfinished_txn(name, id) else { return };
        if txn.record.state.outcome().is_some() && txn.missing_acks().next().is_none() {
            self.finish(name, id);
        }
    }

    /// Replaces a fully acknowledged transaction with its outcome. One batch writes the outcome and deletes the
    /// transaction's records, so a crash cannot lose both.
    fn finish(&mut self, name: &ClientName, id: TxnId) {
        // A client's last commit is its committed transaction with the greatest id.
        let is_last_commit = self.client(name).is_some_and(|client| client.is_last_committed(id));
        let Some(txn) = self.remove_txn(name, id) else { return };
        assert!(txn.missing_acks().next().is_none(), "cannot finish a transaction with missing acknowledgements");
        let state = txn.record.state;
        let Some(outcome) = state.outcome() else {
            // Unreachable, because `finish_if_acked` checks for a decision.
            assert!(state.outcome().is_some(), "cannot finish a transaction that is still {state}");
            return;
        };

        // These records are no longer in memory, so the batch deletes them.
        self.mark_dirty(Key::Transaction(name.clone(), id), true);
        for participant in &txn.acks {
            self.mark_dirty(Key::Ack(name.clone(), id, participant.clone()), true);
        }
        // The client keeps the payload of its last commit, for the next `open` to return.
        if txn.payload.is_some() && !is_last_commit {
            self.mark_dirty(Key::Payload(name.clone(), id), true);
        }

        // The last commit's recorded end time is that of its decision. If it then waited for acknowledgements, move
        // that time to now.
        if is_last_commit && txn.awaiting_acks_since.is_some() {
            self.set_last_committed_end_time(name);
        }
        self.mark_outcome_terminal(name, id);
        self.mark_client_changed(name);
        let reason = txn.record.decision.map(|decision| decision.reason);
        let transition =
            Transition { client: name.clone(), txn_id: id, from: Some(state), to: outcome.terminal(), reason };
        self.events.push_back(StateEvent::Transition(transition));
        self.events.push_back(StateEvent::Finished(name.clone(), id));
    }

    /// Adds a transaction to its client and to all indexes. Does nothing if the client does not exist.
    pub(super) fn insert_txn(&mut self, name: &ClientName, id: TxnId, txn: Transaction) {
        let Some(client) = self.clients.get_mut(name) else { return };
        let indexed = IndexedValues::of(&txn);
        self.timers.add(name, id, TxnTimes::of(&txn));
        client.unfinished_bytes += indexed.memory_bytes();
        self.transaction_bytes += indexed.estimated_bytes;
        self.payload_bytes += indexed.payload_bytes;
        // A transaction is inserted with an old epoch only at startup, if the restart interrupted the `open` that was
        // about to abort it.
        if txn.is_superseded_by(client.record.epoch) {
            client.superseded_open_count += 1;
        }
        let replaced = client.unfinished.insert(id, txn);
        debug_assert!(replaced.is_none(), "duplicate transaction id");
        self.clients_with_unfinished.insert(name.clone());
        self.adjust_counts(name, indexed.state, 1);
        self.index_participants(name, id, &indexed);
        self.reschedule_check(name, id, None, indexed.next_check.as_ref());
    }

    fn remove_txn(&mut self, name: &ClientName, id: TxnId) -> Option<Transaction> {
        let client = self.clients.get_mut(name)?;
        let txn = client.unfinished.remove(&id)?;
        if client.unfinished.is_empty() {
            // An emptied B-tree keeps its last node, which is several times larger than the rest of the client.
            client.unfinished = BTreeMap::new();
            self.clients_with_unfinished.remove(name);
        }
        let indexed = IndexedValues::of(&txn);
        client.unfinished_bytes -= indexed.memory_bytes();
        self.transaction_bytes -= indexed.estimated_bytes;
        // The payload of the client's last commit outlives its transaction, so it stays counted.
        if !client.is_last_committed(id) {
            self.payload_bytes -= indexed.payload_bytes;
        }
        self.timers.remove(name, id, TxnTimes::of(&txn));
        self.adjust_counts(name, txn.record.state, -1);
        self.unindex_participants(name, id, &indexed);
        self.reschedule_check(name, id, indexed.next_check.as_ref(), None);
        Some(txn)
    }

    fn adjust_counts(&mut self, name: &ClientName, state: TxnState, change: i64) {
        if let Some(client) = self.clients.get_mut(name) {
            client.adjust_count(state, change);
        }
        if let Some(count) = unfinished_index(state).and_then(|i| self.unfinished_counts.get_mut(i)) {
            *count = count.saturating_add_signed(change);
        }
    }

    fn index_participants(&mut self, name: &ClientName, id: TxnId, indexed: &IndexedValues) {
        for participant in &indexed.participants {
            self.participants.join(participant, name, id);
        }
        if let Some((number, awaited)) = &indexed.awaited {
            for participant in awaited {
                self.participants.expect_ack(participant, *number, name, id);
            }
        }
    }

    fn unindex_participants(&mut self, name: &ClientName, id: TxnId, indexed: &IndexedValues) {
        for participant in &indexed.participants {
            self.participants.leave(participant, name, id);
        }
        if let Some((number, awaited)) = &indexed.awaited {
            for participant in awaited {
                self.participants.remove_expected_ack(participant, *number);
            }
        }
    }
}
