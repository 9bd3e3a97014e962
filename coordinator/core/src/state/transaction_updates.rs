//! The door to the headers.

use ratified_protocol::{BeginRequest, ClientName, EndReason, Outcome, ParticipantName, TxnId, TxnState};

use super::{
    State, StateEvent, Transaction, check_index::NextCheck, client::unfinished_index, timers::TxnTimes,
    transaction::PendingWrites,
};
use crate::{
    preserver::OutcomeEntry,
    types::{DecisionRecord, Key, Transition},
};

/// What is derived from a header beside its timers.
#[derive(PartialEq, Eq)]
struct Derived {
    state: TxnState,
    payload_bytes: u64,
    members: Vec<ParticipantName>,
    /// The decision's number, and who still has to acknowledge it.
    awaited: Option<(u64, Vec<ParticipantName>)>,
    next_check: Option<NextCheck>,
}

impl Derived {
    fn of(txn: &Transaction) -> Self {
        let awaited = txn.record.decision.map(|decision| (decision.number, txn.missing_acks().cloned().collect()));
        Self {
            state: txn.record.state,
            payload_bytes: payload_len(txn),
            members: txn.active_participants().cloned().collect(),
            awaited,
            next_check: txn.next_check(),
        }
    }
}

fn payload_len(txn: &Transaction) -> u64 {
    txn.payload.as_ref().map_or(0, |payload| payload.len() as u64)
}

impl State {
    /// Begins a transaction; the caller must know that the id is new and the client there.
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

    /// Changes a header; `None` when there is none. It ends when it is decided and waits for nobody any longer.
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

    /// The decision: made once, for an OPEN or PREPARED transaction, and never reverted.
    pub(crate) fn decide(&mut self, name: &ClientName, id: TxnId, outcome: Outcome, reason: EndReason) {
        self.decide_with(name, id, (outcome, reason), |_| ());
    }

    /// The same, with what the call that decides brings with it.
    pub(crate) fn decide_with(
        &mut self,
        name: &ClientName,
        id: TxnId,
        (outcome, reason): (Outcome, EndReason),
        give: impl FnOnce(&mut Transaction),
    ) {
        let decision = DecisionRecord { reason, number: self.next_decision_number };
        let now = self.now.uptime;
        let decided = self.update_and_reindex(name, id, |txn| {
            give(txn);
            txn.decide(outcome, decision, now);
            txn.record.checkpoint_id
        });
        let Some(checkpoint_id) = decided else { return };
        self.next_decision_number += 1;
        self.stats.count_decision(outcome, reason);
        if outcome == Outcome::Committed {
            self.advance_last_committed(name, id, checkpoint_id, reason);
        }
        // PIP-255 `append`: in memory only; from here a lookup answers the outcome.
        let changed = self.revision;
        let entry = OutcomeEntry {
            outcome,
            end_reason: reason,
            checkpoint_id,
            terminal: None,
            flushed: false,
            revision: changed,
        };
        // Names are held once.
        let held = self.clients.intern(name).unwrap_or(name).clone();
        self.stats.preserver_appends += u64::from(self.preserver.append(&held, id, entry));
        let missing: Vec<_> =
            self.unfinished_txn(name, id).into_iter().flat_map(Transaction::missing_acks).cloned().collect();
        self.events.extend(missing.into_iter().map(StateEvent::DecisionPending));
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
        let was_overtaken = txn.is_superseded_by(epoch);
        let (times, before) = (TxnTimes::of(txn), Derived::of(txn));
        let result = change(txn);
        self.timers.replace(name, id, times, TxnTimes::of(txn));
        let after = Derived::of(txn);
        let touched = txn.take_pending_writes();
        if was_overtaken && !txn.is_superseded_by(epoch) {
            client.superseded_open_count -= 1;
        }
        self.payload_bytes = self.payload_bytes - before.payload_bytes + after.payload_bytes;
        self.mark_txn_dirty(name, id, touched);
        if before != after {
            self.reindex_txn(name, id, &before, &after);
        }
        Some(result)
    }

    fn reindex_txn(&mut self, name: &ClientName, id: TxnId, before: &Derived, after: &Derived) {
        if before.members != after.members || before.awaited != after.awaited {
            self.unindex_participants(name, id, before);
            self.index_participants(name, id, after);
        }
        self.reschedule_check((name, id), before.next_check.as_ref(), after.next_check.as_ref());
        if before.state != after.state {
            self.adjust_counts(name, before.state, -1);
            self.adjust_counts(name, after.state, 1);
            self.emit_transition(name, id, Some(before.state), after.state);
        }
    }

    /// Whoever waits for a check of the group learns that one is due earlier.
    fn reschedule_check(
        &mut self,
        (name, id): (&ClientName, TxnId),
        before: Option<&NextCheck>,
        after: Option<&NextCheck>,
    ) {
        if before == after {
            return;
        }
        let first = after.and_then(|(group, _)| self.next_check_time(group));
        before.into_iter().for_each(|before| self.checks.remove(before, name, id));
        let Some(after) = after else { return };
        self.checks.add(after, name, id);
        if first.is_none_or(|first| after.1 < first) {
            self.events.push_back(StateEvent::CheckDueEarlier(after.0.clone()));
        }
    }

    /// Has written what a change of a header says it has changed.
    fn mark_txn_dirty(&mut self, name: &ClientName, id: TxnId, touched: PendingWrites) {
        if touched == PendingWrites::default() {
            return;
        }
        if touched.record {
            self.mark_dirty(Key::Transaction(name.clone(), id), true);
        }
        if touched.payload {
            self.mark_dirty(Key::Payload(name.clone(), id), false);
        }
        for participant in touched.acks {
            self.mark_dirty(Key::Ack(name.clone(), id, participant), false);
        }
        self.mark_txn_changed(name, id);
    }

    /// What is told about a transaction changes with this step.
    fn mark_txn_changed(&mut self, name: &ClientName, id: TxnId) {
        let revision = self.revision;
        if let Some(txn) = self.clients.get_mut(name).and_then(|client| client.unfinished.get_mut(&id)) {
            txn.revision = revision;
        }
        self.mark_client_changed(name);
    }

    fn emit_transition(&mut self, name: &ClientName, id: TxnId, from: Option<TxnState>, to: TxnState) {
        let reason = self.unfinished_txn(name, id).and_then(|txn| txn.record.decision).map(|decision| decision.reason);
        self.events.push_back(StateEvent::Transition(Transition {
            client: name.clone(),
            txn_id: id,
            from,
            to,
            reason,
        }));
    }

    /// Ends a decided transaction that waits for nobody.
    pub(super) fn finish_if_acked(&mut self, name: &ClientName, id: TxnId) {
        let Some(txn) = self.unfinished_txn(name, id) else { return };
        if txn.record.state.outcome().is_some() && txn.missing_acks().next().is_none() {
            self.finish(name, id);
        }
    }

    /// Every participant has acknowledged: the outcome takes the header's place, in one batch.
    fn finish(&mut self, name: &ClientName, id: TxnId) {
        let keeps_payload = self.client(name).is_some_and(|client| client.is_last_committed(id));
        let Some(txn) = self.remove_txn(name, id) else { return };
        assert!(txn.missing_acks().next().is_none(), "terminal only when every participant acked");
        let ending = txn.record.state;
        let Some(outcome) = ending.outcome() else {
            assert!(ending.outcome().is_some(), "terminal only after a decision, not from {ending}");
            return;
        };
        self.mark_dirty(Key::Transaction(name.clone(), id), true);
        for participant in &txn.acks {
            self.mark_dirty(Key::Ack(name.clone(), id, participant.clone()), true);
        }
        if txn.payload.is_some() && !keeps_payload {
            self.mark_dirty(Key::Payload(name.clone(), id), true);
        }
        // What waited for nobody has ended with its decision, and is noted so.
        if keeps_payload && txn.awaiting_acks_since.is_some() {
            self.set_last_committed_end_time(name);
        }
        self.mark_outcome_terminal(name, id);
        self.mark_client_changed(name);
        let reason = txn.record.decision.map(|decision| decision.reason);
        let (from, to) = (Some(ending), outcome.terminal());
        self.events.push_back(StateEvent::Transition(Transition {
            client: name.clone(),
            txn_id: id,
            from,
            to,
            reason,
        }));
        self.events.push_back(StateEvent::Finished(name.clone(), id));
    }

    /// Puts a header in its place. Its client must be there; without it nothing is done.
    pub(super) fn insert_txn(&mut self, name: &ClientName, id: TxnId, txn: Transaction) {
        let Some(client) = self.clients.get_mut(name) else { return };
        let derived = Derived::of(&txn);
        self.timers.add(name, id, TxnTimes::of(&txn));
        self.payload_bytes += derived.payload_bytes;
        client.superseded_open_count += u64::from(txn.is_superseded_by(client.record.epoch));
        let before = client.unfinished.insert(id, txn);
        debug_assert!(before.is_none(), "an id names one transaction for ever");
        self.clients_with_unfinished.insert(name.clone());
        self.adjust_counts(name, derived.state, 1);
        self.index_participants(name, id, &derived);
        self.reschedule_check((name, id), None, derived.next_check.as_ref());
    }

    /// Takes a header away. The payload of the client's last commit stays counted: it outlives its header.
    fn remove_txn(&mut self, name: &ClientName, id: TxnId) -> Option<Transaction> {
        let client = self.clients.get_mut(name)?;
        let txn = client.unfinished.remove(&id)?;
        if client.unfinished.is_empty() {
            self.clients_with_unfinished.remove(name);
        }
        if !client.is_last_committed(id) {
            self.payload_bytes -= payload_len(&txn);
        }
        self.timers.remove(name, id, TxnTimes::of(&txn));
        self.adjust_counts(name, txn.record.state, -1);
        let derived = Derived::of(&txn);
        self.unindex_participants(name, id, &derived);
        self.reschedule_check((name, id), derived.next_check.as_ref(), None);
        Some(txn)
    }

    fn adjust_counts(&mut self, client: &ClientName, state: TxnState, change: i64) {
        if let Some(client) = self.clients.get_mut(client) {
            client.adjust_count(state, change);
        }
        if let Some(count) = unfinished_index(state).and_then(|i| self.unfinished_counts.get_mut(i)) {
            *count = count.saturating_add_signed(change);
        }
    }

    fn index_participants(&mut self, name: &ClientName, id: TxnId, derived: &Derived) {
        for participant in &derived.members {
            self.participants.join(participant, name, id);
        }
        if let Some((number, awaited)) = &derived.awaited {
            for participant in awaited {
                self.participants.expect_ack(participant, *number, name, id);
            }
        }
    }

    fn unindex_participants(&mut self, name: &ClientName, id: TxnId, derived: &Derived) {
        for participant in &derived.members {
            self.participants.leave(participant, name, id);
        }
        if let Some((number, awaited)) = &derived.awaited {
            for participant in awaited {
                self.participants.remove_expected_ack(participant, *number);
            }
        }
    }
}
