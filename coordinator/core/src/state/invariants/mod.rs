//! The invariants that hold after the coordinator's state machine has handled any input. Tests and simulations check
//! them all.
//!
//! Each function checks one property by scanning the whole state, and returns the location of the first violation.
//!
//! The state is a set of clients, which are named writers like Kafka's transactional ids. A client holds each of its
//! transactions in full while it is *unfinished*: until it is decided and every participant has acknowledged. The
//! outcome also goes into a table, the *preserver*, where it outlives the transaction. Indexes and counts are derived
//! from this data, and many invariants compare them with it.

use ratified_protocol::{ClientName, Outcome, TxnId, TxnState};

use super::{Client, State, Transaction, client::unfinished_index};
use crate::waiting::{PagedQueue, ParkedRequests, WaitFor};

pub(crate) struct InvariantView<'a> {
    pub(crate) state: &'a State,
    /// The long polls that are waiting.
    pub(crate) parked: &'a ParkedRequests,
    /// The requests in progress whose work is split into pages, such as an `open` that aborts many transactions.
    pub(crate) paged: &'a PagedQueue,
}

/// The error is the location of the violation.
type CheckResult = Result<(), String>;

type Invariant = fn(&InvariantView<'_>) -> CheckResult;

/// Each invariant, with the rule that its error message starts with.
const INVARIANTS: &[(&str, Invariant)] = &[
    ("an unfinished transaction's state must match its decision", states_match_decisions),
    ("a decided transaction must finish with its last acknowledgement", decided_txns_await_acks),
    ("a transaction's epoch must be valid for its client", open_txns_have_current_epoch),
    ("a transaction must have a deadline exactly if it can time out", deadlines_match_states),
    ("the timers must match the unfinished transactions", timers_match_txns),
    ("the participant index must match the transactions", participant_index_matches_txns),
    ("the check-back index must match the transactions", check_index_matches_txns),
    ("the preserver's outcomes must match the transactions", preserver_matches_txns),
    ("the preserver must stay within max_outcomes_per_client", preserver_is_bounded),
    ("lastCommitted must be the client's newest commit", last_committed_is_newest),
    ("a restored client must have no deadline until it is accepted", restored_clients_have_no_deadlines),
    ("a client's newest id and timestamps must be valid", watermarks_cover_ids_and_times),
    ("tombstones must be empty and counted", tombstones_are_empty),
    ("the cached counts must match the state", counts_match_contents),
    ("waiting requests must be within max_waiting and still pending", parked_requests_are_pending),
    ("the idle index must match the idle clients", idle_clients_are_indexed),
    ("the audit log must be in order", audit_log_is_ordered),
];

impl InvariantView<'_> {
    pub(crate) fn check_all(&self) -> Result<(), String> {
        for (name, check) in INVARIANTS {
            check(self).map_err(|location| format!("{name}: {location}"))?;
        }
        Ok(())
    }
}

fn ensure(holds: bool, location: impl FnOnce() -> String) -> CheckResult {
    if holds { Ok(()) } else { Err(location()) }
}

fn unfinished_txns<'a>(
    view: &InvariantView<'a>,
) -> impl Iterator<Item = (&'a ClientName, &'a Client, TxnId, &'a Transaction)> + use<'a> {
    let clients = view.state.clients.iter();
    clients.flat_map(|(name, client)| client.unfinished.iter().map(move |(id, txn)| (name, client, *id, txn)))
}

/// Checks that no unfinished transaction is in a terminal state, and that exactly the decided ones have a decision.
fn states_match_decisions(view: &InvariantView<'_>) -> CheckResult {
    for (name, _, id, txn) in unfinished_txns(view) {
        let is_unfinished = unfinished_index(txn.record.state).is_some();
        let decision_matches = txn.record.state.outcome().is_some() == txn.record.decision.is_some();
        ensure(is_unfinished && decision_matches, || format!("{name}/{id} {}", txn.record.state))?;
    }
    Ok(())
}

fn decided_txns_await_acks(view: &InvariantView<'_>) -> CheckResult {
    for (name, _, id, txn) in unfinished_txns(view) {
        let is_waiting = txn.record.state.outcome().is_none() || txn.missing_acks().next().is_some();
        ensure(is_waiting, || format!("{name}/{id} {}", txn.record.state))?;
    }
    Ok(())
}

/// Checks that no transaction has a newer epoch than its client. An OPEN one may have an older epoch only while the
/// `open` that will abort it is in progress.
fn open_txns_have_current_epoch(view: &InvariantView<'_>) -> CheckResult {
    for (name, client, id, txn) in unfinished_txns(view) {
        let is_epoch_issued = txn.record.epoch <= client.record.epoch;
        let may_be_open = txn.record.epoch == client.record.epoch || view.paged.is_fencing(name);
        let is_open = txn.record.state == TxnState::Open;
        ensure(is_epoch_issued && (may_be_open || !is_open), || format!("{name}/{id}"))?;
    }
    Ok(())
}

fn deadlines_match_states(view: &InvariantView<'_>) -> CheckResult {
    for (name, _, id, txn) in unfinished_txns(view) {
        let needs_deadline = match txn.record.state {
            TxnState::Open => true,
            TxnState::Prepared => txn.record.prepared_timeout_ms.is_some(),
            _ => false,
        };
        ensure(txn.deadline.is_some() == needs_deadline, || format!("{name}/{id} {}", txn.record.state))?;
    }
    Ok(())
}

fn timers_match_txns(view: &InvariantView<'_>) -> CheckResult {
    let mut with_deadline = 0;
    let mut open = 0;
    let mut prepared = 0;
    let mut decided = 0;
    for (name, _, id, txn) in unfinished_txns(view) {
        ensure(view.state.timers.has_entries_for(name, id, txn), || format!("{name}/{id}"))?;
        if txn.deadline.is_some() {
            with_deadline += 1;
        }
        match txn.record.state {
            TxnState::Open => open += 1,
            TxnState::Prepared => prepared += 1,
            _ => {}
        }
        if txn.record.decision.is_some() {
            decided += 1;
        }
    }
    // In the order of `Timers::sizes`. The last two indexes both list the decided transactions: one by the time of the
    // decision, and one by the time from which they count as stuck.
    let expected = [with_deadline, open, prepared, decided, decided];
    let actual = view.state.timers.sizes();
    ensure(actual == expected, || format!("index sizes are {actual:?}, expected {expected:?}"))?;
    let with_unfinished =
        view.state.clients.iter().filter(|(_, client)| !client.unfinished.is_empty()).map(|(name, _)| name);
    ensure(view.state.clients_with_unfinished.iter().eq(with_unfinished), || {
        "clients with unfinished transactions".to_owned()
    })
}

/// An operator's `retire` removes a participant from all transactions, a page at a time. A retired participant may
/// therefore be active in a transaction only while that request is in progress.
fn participant_index_matches_txns(view: &InvariantView<'_>) -> CheckResult {
    let mut members = Vec::new();
    let mut pending = Vec::new();
    for (name, _, id, txn) in unfinished_txns(view) {
        members.extend(txn.active_participants().map(|participant| (participant.clone(), (name.clone(), id))));
        if let Some(decision) = txn.record.decision {
            pending.extend(
                txn.missing_acks().map(|participant| (participant.clone(), decision.number, (name.clone(), id))),
            );
        }
        let has_retired = txn
            .active_participants()
            .any(|participant| view.state.participants.is_retired(participant) && !view.paged.is_retiring(participant));
        ensure(!has_retired, || format!("{name}/{id} has a retired participant"))?;
    }
    members.sort();
    pending.sort();
    let indexed = view.state.participants.all_members().map(|(participant, key)| (participant.clone(), key.clone()));
    ensure(indexed.eq(members), || "participants of unfinished transactions".to_owned())?;
    let count = pending.len() as u64;
    let indexed = view
        .state
        .participants
        .all_pending()
        .map(|(participant, number, key)| (participant.clone(), number, key.clone()));
    ensure(indexed.eq(pending), || "pending decisions".to_owned())?;
    ensure(view.state.participants.pending_acks() == count, || "number of pending acks".to_owned())
}

/// A check-back asks a group of producers for the outcome of a PREPARED transaction. Exactly the PREPARED transactions
/// that requested one must be scheduled, and none may have reached `max_checks`.
fn check_index_matches_txns(view: &InvariantView<'_>) -> CheckResult {
    let mut checks = Vec::new();
    for (name, _, id, txn) in unfinished_txns(view) {
        let needs_check = txn.record.state == TxnState::Prepared && txn.record.check_back.is_some();
        let next = txn.next_check();
        ensure(next.is_some() == needs_check, || format!("{name}/{id} {}", txn.record.state))?;
        let is_exhausted = txn.record.check_back.as_ref().is_some_and(|check_back| check_back.is_exhausted());
        ensure(!(needs_check && is_exhausted), || format!("{name}/{id} is still PREPARED after maxChecks"))?;
        if let Some((group, due)) = next {
            checks.push((group, (due, name.clone(), id)));
        }
    }
    checks.sort();
    let indexed = view.state.checks.iter().map(|(group, check)| (group.clone(), check.clone()));
    ensure(indexed.eq(checks.iter().cloned()), || "scheduled checks".to_owned())?;
    ensure(view.state.checks.len() == checks.len() as u64, || "number of checks".to_owned())
}

/// The preserver must have every decided outcome, and treat it as terminal only once its transaction has finished.
fn preserver_matches_txns(view: &InvariantView<'_>) -> CheckResult {
    for (name, _, id, txn) in unfinished_txns(view) {
        let entry = view.state.preserver.lookup(name, id);
        ensure(entry.map(|entry| entry.outcome) == txn.record.state.outcome(), || {
            format!("{name}/{id} has a different outcome")
        })?;
        ensure(entry.is_none_or(|entry| entry.terminal.is_none() && !entry.flushed), || {
            format!("{name}/{id} is unfinished, but its outcome is terminal or flushed")
        })?;
    }
    for (name, client) in view.state.clients.iter() {
        for (id, entry) in view.state.preserver.entries(name) {
            let is_unfinished = client.unfinished.contains_key(&id);
            ensure(is_unfinished == entry.terminal.is_none(), || {
                format!("{name}/{id} has unfinished={is_unfinished}, but its outcome disagrees")
            })?;
        }
    }
    Ok(())
}

fn preserver_is_bounded(view: &InvariantView<'_>) -> CheckResult {
    let limit = view.state.limits.max_outcomes_per_client.max(view.state.limits.persist_count);
    for name in view.state.clients.names() {
        for outcome in Outcome::ALL {
            let count = view.state.preserver.terminal_count(name, outcome);
            ensure(count <= limit, || format!("{name} has {count} {outcome} outcomes"))?;
        }
    }
    Ok(())
}

/// `last_committed` must be at least as new as every commit in the preserver, and the client must have its payload.
fn last_committed_is_newest(view: &InvariantView<'_>) -> CheckResult {
    for (name, client) in view.state.clients.iter() {
        let last = client.record.last_committed.map(|last| last.txn_id);
        let commits = view.state.preserver.entries(name).filter(|(_, entry)| entry.outcome == Outcome::Committed);
        let newest = commits.map(|(id, _)| id).max();
        ensure(newest <= last, || format!("{name} has last commit {last:?}, but retains {newest:?}"))?;
        let payload_matches = match last {
            Some(id) => client.unfinished.get(&id).is_none_or(|txn| txn.payload == client.last_payload),
            None => client.last_payload.is_none(),
        };
        ensure(payload_matches, || format!("{name} has the wrong payload"))?;
    }
    Ok(())
}

/// Checks that no transaction can time out while its client, restored from a backup, awaits an operator's `accept`.
fn restored_clients_have_no_deadlines(view: &InvariantView<'_>) -> CheckResult {
    for (name, client) in view.state.clients.iter().filter(|(_, client)| client.is_awaiting_accept()) {
        let cannot_time_out = |txn: &Transaction| txn.record.state != TxnState::Open && txn.deadline.is_none();
        ensure(client.unfinished.values().all(cannot_time_out), || name.to_string())?;
    }
    Ok(())
}

/// Checks that `newest_txn_id` is at least every id of its client, and that no client has a timestamp in the future.
fn watermarks_cover_ids_and_times(view: &InvariantView<'_>) -> CheckResult {
    for (name, client) in view.state.clients.iter() {
        let record = &client.record;
        let newest_unfinished = client.unfinished.keys().copied().max();
        let newest_outcome = view.state.preserver.entries(name).map(|(id, _)| id).max();
        let newest = newest_unfinished.max(newest_outcome).max(client.last_committed_id());
        ensure(newest <= record.newest_txn_id, || format!("{name} has an id above {:?}", record.newest_txn_id))?;
        let latest_timestamp = record.written.max(client.last_changed);
        ensure(latest_timestamp <= view.state.uptime, || format!("{name} has a timestamp in the future"))?;
    }
    Ok(())
}

/// Checks the tombstones of forgotten clients, which remain only so that no epoch or transaction id is used twice.
///
/// A tombstone has no owner, transactions or outcomes. Its `evicted_through`, the greatest id whose records were
/// removed, covers all its ids.
fn tombstones_are_empty(view: &InvariantView<'_>) -> CheckResult {
    let mut tombstones = 0;
    for (name, client) in view.state.clients.iter().filter(|(_, client)| client.record.forgotten) {
        tombstones += 1;
        let record = &client.record;
        let is_empty = client.unfinished.is_empty()
            && record.last_committed.is_none()
            && record.owner.is_none()
            && view.state.preserver.has_no_outcomes(name);
        ensure(is_empty && record.evicted_through >= record.newest_txn_id, || name.to_string())?;
    }
    ensure(tombstones == view.state.tombstone_count, || format!("found {tombstones} tombstones"))
}

/// Recomputes the counts and the byte totals. Also checks that the state machine has never met a stray index entry,
/// which is one that matches no transaction or client.
fn counts_match_contents(view: &InvariantView<'_>) -> CheckResult {
    // The four counts are those of OPEN, PREPARED, COMMITTING and ABORTING transactions.
    let mut totals = [0; 4];
    let mut payload_bytes = 0;
    let mut transaction_bytes = 0;
    for (name, client) in view.state.clients.iter() {
        let mut counts = [0; 4];
        let mut unfinished_bytes = 0;
        for (id, txn) in &client.unfinished {
            if let Some(count) = unfinished_index(txn.record.state).and_then(|i| counts.get_mut(i)) {
                *count += 1;
            }
            let payload_len = txn.payload.as_ref().map_or(0, |payload| payload.len() as u64);
            transaction_bytes += txn.estimated_bytes();
            unfinished_bytes += txn.estimated_bytes() + payload_len;
            // The last commit's payload is counted once, below.
            if !client.is_last_committed(*id) {
                payload_bytes += payload_len;
            }
        }
        payload_bytes += client.last_payload.as_ref().map_or(0, |payload| payload.len() as u64);
        ensure(client.unfinished_counts == counts, || format!("{name} has {counts:?} transactions by state"))?;
        ensure(client.unfinished_bytes == unfinished_bytes, || format!("the memory of {name}"))?;
        // An OPEN transaction is superseded once its client has a newer epoch.
        let superseded = client.unfinished.values().filter(|txn| client.has_superseded(txn)).count() as u64;
        ensure(client.superseded_open_count == superseded, || {
            format!("{name} has {superseded} superseded OPEN transactions")
        })?;
        for (total, count) in totals.iter_mut().zip(counts) {
            *total += count;
        }
    }
    ensure(view.state.unfinished_counts == totals, || format!("found {totals:?} transactions by state"))?;
    ensure(view.state.payload_bytes == payload_bytes, || format!("found {payload_bytes} payload bytes"))?;
    ensure(view.state.transaction_bytes == transaction_bytes, || "the memory of transactions".to_owned())?;
    ensure(view.state.stats.stray_index_entries == 0, || "stray index entries".to_owned())
}

/// Checks that waiting requests are within `max_waiting`, and that no long poll has missed the event it waits for.
fn parked_requests_are_pending(view: &InvariantView<'_>) -> CheckResult {
    let waiting = view.parked.len() + view.paged.waiting_count();
    ensure(waiting <= view.state.limits.max_waiting, || "too many waiting requests".to_owned())?;
    for (wake_time, wait_for) in view.parked.iter() {
        match wait_for {
            WaitFor::Terminal { client, txn_id, .. } => {
                let is_unfinished =
                    view.state.clients.get(client).is_some_and(|client| client.unfinished.contains_key(txn_id));
                ensure(is_unfinished, || format!("{client}/{txn_id}"))?;
            }
            WaitFor::Decision { participant, after } => {
                let has_no_decision = view.state.participants.unacked_decisions(participant, *after).next().is_none();
                ensure(has_no_decision, || participant.to_string())?;
            }
            WaitFor::Check(poll) => {
                let next_check = view.state.next_check_time(&poll.group);
                let wakes_in_time = *wake_time <= poll.deadline && next_check.is_none_or(|due| *wake_time <= due);
                ensure(wakes_in_time, || poll.group.to_string())?;
            }
        }
    }
    Ok(())
}

fn idle_clients_are_indexed(view: &InvariantView<'_>) -> CheckResult {
    if view.state.limits.client_retention_ms.is_none() {
        return Ok(());
    }
    let idle = view.state.clients.names().filter(|name| view.state.is_idle(name)).count();
    ensure(view.state.timers.idle_clients().count() == idle, || format!("found {idle} idle clients"))?;
    for (since, name) in view.state.timers.idle_clients() {
        let is_correct = view.state.is_idle(name)
            && view.state.clients.get(name).is_some_and(|client| client.last_changed == *since);
        ensure(is_correct, || name.to_string())?;
    }
    Ok(())
}

fn audit_log_is_ordered(view: &InvariantView<'_>) -> CheckResult {
    let numbers = view.state.audit_numbers();
    ensure(view.state.audit_log.times().is_sorted(), || format!("records {numbers:?} are not in time order"))?;
    let has_positive_numbers = numbers.is_empty() || numbers.start > 0;
    ensure(has_positive_numbers, || format!("records {numbers:?} include number 0"))?;
    let newest = view.state.audit_log.times().last();
    ensure(newest <= Some(view.state.uptime), || format!("the newest timestamp, {newest:?}, is in the future"))
}

#[cfg(test)]
mod tests;
