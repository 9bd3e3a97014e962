//! What must hold after every step, one function per property. Tests and simulations ask for all of them.

use ratified_protocol::{ClientName, Outcome, TxnId, TxnState};

use super::{Client, State, Transaction, client::unfinished_index};
use crate::waiting::{PagedQueue, ParkedRequests, WaitFor};

/// All that the invariants look at.
pub(crate) struct InvariantView<'a> {
    pub(crate) state: &'a State,
    pub(crate) parked: &'a ParkedRequests,
    pub(crate) paged: &'a PagedQueue,
}

type CheckResult = Result<(), String>;

type Invariant = fn(&InvariantView<'_>) -> CheckResult;

const INVARIANTS: &[(&str, Invariant)] = &[
    ("a header is live and its decision agrees with its state", states_match_decisions),
    ("an ending header waits for somebody", decided_txns_await_acks),
    ("OPEN transactions are of the current epoch, or being fenced", open_txns_have_current_epoch),
    ("a deadline belongs to OPEN, or to PREPARED with a timeout", deadlines_match_states),
    ("timers name exactly the headers", timers_match_txns),
    ("participants are indexed exactly", participant_index_matches_txns),
    ("checks are indexed exactly", check_index_matches_txns),
    ("the preserver and the headers agree", preserver_matches_txns),
    ("the preserver is bounded", preserver_is_bounded),
    ("lastCommitted is the newest commit", last_committed_is_newest),
    ("nothing is due of what nobody has accepted", restored_clients_have_no_deadlines),
    ("watermarks cover what they should", watermarks_cover_ids_and_times),
    ("a tombstone has nothing left", tombstones_are_empty),
    ("counts are right", counts_match_contents),
    ("a parked request has something to wait for", parked_requests_are_pending),
    ("idle clients are indexed", idle_clients_are_indexed),
    ("operators' acts are in order", audit_log_is_ordered),
];

impl InvariantView<'_> {
    /// Checks every invariant: the first that does not hold, and where.
    pub(crate) fn check_all(&self) -> Result<(), String> {
        for (name, check) in INVARIANTS {
            check(self).map_err(|place| format!("{name}: {place}"))?;
        }
        Ok(())
    }
}

fn ensure(holds: bool, place: impl FnOnce() -> String) -> CheckResult {
    if holds { Ok(()) } else { Err(place()) }
}

fn unfinished_txns<'a>(
    whole: &InvariantView<'a>,
) -> impl Iterator<Item = (&'a ClientName, &'a Client, TxnId, &'a Transaction)> + use<'a> {
    let book = whole.state;
    book.clients.iter().flat_map(|(name, c)| c.unfinished.iter().map(move |(id, txn)| (name, c, *id, txn)))
}

fn states_match_decisions(whole: &InvariantView<'_>) -> CheckResult {
    for (name, _, id, txn) in unfinished_txns(whole) {
        let live = unfinished_index(txn.record.state).is_some();
        let agrees = txn.record.state.outcome().is_some() == txn.record.decision.is_some();
        ensure(live && agrees, || format!("{name}/{id} {}", txn.record.state))?;
    }
    Ok(())
}

fn decided_txns_await_acks(whole: &InvariantView<'_>) -> CheckResult {
    for (name, _, id, txn) in unfinished_txns(whole) {
        let waits = txn.record.state.outcome().is_none() || txn.missing_acks().next().is_some();
        ensure(waits, || format!("{name}/{id} {}", txn.record.state))?;
    }
    Ok(())
}

fn open_txns_have_current_epoch(whole: &InvariantView<'_>) -> CheckResult {
    for (name, client, id, txn) in unfinished_txns(whole) {
        let current = txn.record.epoch == client.record.epoch || whole.paged.is_fencing(name);
        let not_ahead = txn.record.epoch <= client.record.epoch;
        ensure(not_ahead && (current || txn.record.state != TxnState::Open), || format!("{name}/{id}"))?;
    }
    Ok(())
}

fn deadlines_match_states(whole: &InvariantView<'_>) -> CheckResult {
    for (name, _, id, txn) in unfinished_txns(whole) {
        let due = match txn.record.state {
            TxnState::Open => true,
            TxnState::Prepared => txn.record.prepared_timeout_ms.is_some(),
            _ => false,
        };
        ensure(txn.deadline.is_some() == due, || format!("{name}/{id} {}", txn.record.state))?;
    }
    Ok(())
}

fn timers_match_txns(whole: &InvariantView<'_>) -> CheckResult {
    let mut sizes = [0; 5];
    for (name, _, id, txn) in unfinished_txns(whole) {
        ensure(whole.state.timers.has_entries_for(name, id, txn), || format!("{name}/{id}"))?;
        sizes[0] += usize::from(txn.deadline.is_some());
        sizes[1] += usize::from(txn.record.state == TxnState::Open);
        sizes[2] += usize::from(txn.record.state == TxnState::Prepared);
        sizes[3] += usize::from(txn.record.decision.is_some());
        sizes[4] += usize::from(txn.record.decision.is_some());
    }
    ensure(whole.state.timers.sizes() == sizes, || format!("{:?} entries for {sizes:?}", whole.state.timers.sizes()))?;
    let busy = whole.state.clients.iter().filter(|(_, c)| !c.unfinished.is_empty()).map(|(name, _)| name);
    ensure(whole.state.clients_with_unfinished.iter().eq(busy), || "busy clients".to_owned())
}

fn participant_index_matches_txns(whole: &InvariantView<'_>) -> CheckResult {
    let mut members = Vec::new();
    let mut pending = Vec::new();
    for (name, _, id, txn) in unfinished_txns(whole) {
        members.extend(txn.active_participants().map(|p| (p.clone(), (name.clone(), id))));
        if let Some(decision) = txn.record.decision {
            pending.extend(txn.missing_acks().map(|p| (p.clone(), decision.number, (name.clone(), id))));
        }
        let retired =
            txn.active_participants().find(|p| whole.state.participants.is_retired(p) && !whole.paged.is_retiring(p));
        ensure(retired.is_none(), || format!("{name}/{id} has a retired participant"))?;
    }
    members.sort();
    pending.sort();
    let indexed = whole.state.participants.all_members().map(|(p, key)| (p.clone(), key.clone()));
    ensure(indexed.eq(members), || "members".to_owned())?;
    let count = pending.len() as u64;
    let indexed = whole.state.participants.all_pending().map(|(p, n, key)| (p.clone(), n, key.clone()));
    ensure(indexed.eq(pending), || "pending decisions".to_owned())?;
    ensure(whole.state.participants.pending_acks() == count, || "number of pending acks".to_owned())
}

fn check_index_matches_txns(whole: &InvariantView<'_>) -> CheckResult {
    let mut checks = Vec::new();
    for (name, _, id, txn) in unfinished_txns(whole) {
        let is_asked = txn.record.state == TxnState::Prepared && txn.record.check_back.is_some();
        let next = txn.next_check();
        ensure(next.is_some() == is_asked, || format!("{name}/{id} {}", txn.record.state))?;
        let is_exhausted = txn.record.check_back.as_ref().is_some_and(|asked| asked.is_exhausted());
        ensure(!(is_asked && is_exhausted), || format!("{name}/{id} was asked for often enough"))?;
        checks.extend(next.map(|(group, at)| (group, (at, name.clone(), id))));
    }
    checks.sort();
    let indexed = whole.state.checks.iter().map(|(group, check)| (group.clone(), check.clone()));
    ensure(indexed.eq(checks.iter().cloned()), || "index".to_owned())?;
    ensure(whole.state.checks.len() == checks.len() as u64, || "number of checks".to_owned())
}

fn preserver_matches_txns(whole: &InvariantView<'_>) -> CheckResult {
    for (name, _, id, txn) in unfinished_txns(whole) {
        let entry = whole.state.preserver.lookup(name, id);
        ensure(entry.map(|e| e.outcome) == txn.record.state.outcome(), || format!("{name}/{id} outcome"))?;
        ensure(entry.is_none_or(|e| e.terminal.is_none() && !e.flushed), || format!("{name}/{id} early"))?;
    }
    for (name, client) in whole.state.clients.iter() {
        for (id, entry) in whole.state.preserver.entries(name) {
            let live = client.unfinished.contains_key(&id);
            ensure(live == entry.terminal.is_none(), || format!("{name}/{id} live {live}"))?;
        }
    }
    Ok(())
}

fn preserver_is_bounded(whole: &InvariantView<'_>) -> CheckResult {
    let most = whole.state.limits.max_outcomes_per_client.max(whole.state.limits.persist_count);
    for name in whole.state.clients.names() {
        for outcome in Outcome::ALL {
            let kept = whole.state.preserver.terminal_count(name, outcome);
            ensure(kept <= most, || format!("{name} keeps {kept} {outcome}"))?;
        }
    }
    Ok(())
}

fn last_committed_is_newest(whole: &InvariantView<'_>) -> CheckResult {
    for (name, client) in whole.state.clients.iter() {
        let last = client.record.last_committed.map(|last| last.txn_id);
        let entries = whole.state.preserver.entries(name).filter(|(_, e)| e.outcome == Outcome::Committed);
        let newest = entries.map(|(id, _)| id).max();
        ensure(newest <= last, || format!("{name} last {last:?}, newest {newest:?}"))?;
        let payload = last.and_then(|id| client.unfinished.get(&id)).is_none_or(|t| t.payload == client.last_payload);
        ensure(payload && (last.is_some() || client.last_payload.is_none()), || format!("{name} payload"))?;
    }
    Ok(())
}

fn restored_clients_have_no_deadlines(whole: &InvariantView<'_>) -> CheckResult {
    for (name, client) in whole.state.clients.iter().filter(|(_, client)| client.is_awaiting_accept()) {
        let rests = |txn: &Transaction| txn.record.state != TxnState::Open && txn.deadline.is_none();
        ensure(client.unfinished.values().all(rests), || name.to_string())?;
    }
    Ok(())
}

fn watermarks_cover_ids_and_times(whole: &InvariantView<'_>) -> CheckResult {
    for (name, client) in whole.state.clients.iter() {
        let record = &client.record;
        let ids = client.unfinished.keys().copied().chain(whole.state.preserver.entries(name).map(|(id, _)| id));
        let newest = ids.chain(record.last_committed.map(|l| l.txn_id)).max();
        ensure(newest <= record.newest_txn_id, || format!("{name} newest {:?}", record.newest_txn_id))?;
        ensure(record.written <= whole.state.uptime && client.last_changed <= whole.state.uptime, || {
            format!("{name} stamp")
        })?;
    }
    Ok(())
}

fn tombstones_are_empty(whole: &InvariantView<'_>) -> CheckResult {
    let mut tombstones = 0;
    for (name, client) in whole.state.clients.iter().filter(|(_, c)| c.record.forgotten) {
        tombstones += 1;
        let record = &client.record;
        let bare = client.unfinished.is_empty()
            && record.last_committed.is_none()
            && record.owner.is_none()
            && whole.state.preserver.has_no_outcomes(name);
        ensure(bare && record.evicted_through >= record.newest_txn_id, || name.to_string())?;
    }
    ensure(tombstones == whole.state.tombstone_count, || format!("{tombstones} tombstones"))
}

fn counts_match_contents(whole: &InvariantView<'_>) -> CheckResult {
    let mut live = [0; 4];
    let mut payload_bytes = 0;
    for (name, client) in whole.state.clients.iter() {
        let mut own = [0; 4];
        for (id, txn) in &client.unfinished {
            if let Some(count) = unfinished_index(txn.record.state).and_then(|i| own.get_mut(i)) {
                *count += 1;
            }
            let shared = client.is_last_committed(*id);
            payload_bytes += txn.payload.as_ref().filter(|_| !shared).map_or(0, |p| p.len() as u64);
        }
        payload_bytes += client.last_payload.as_ref().map_or(0, |p| p.len() as u64);
        ensure(client.unfinished_counts == own, || format!("{name} {own:?}"))?;
        let overtaken = client.unfinished.values().filter(|txn| client.has_superseded(txn)).count() as u64;
        ensure(client.superseded_open_count == overtaken, || format!("{name} {overtaken} overtaken"))?;
        live.iter_mut().zip(own).for_each(|(all, own)| *all += own);
    }
    ensure(whole.state.unfinished_counts == live, || format!("{live:?}"))?;
    ensure(whole.state.payload_bytes == payload_bytes, || format!("{payload_bytes} payload bytes"))?;
    ensure(whole.state.stats.stray_index_entries == 0, || "stray index entries".to_owned())
}

fn parked_requests_are_pending(whole: &InvariantView<'_>) -> CheckResult {
    let parked = whole.parked.len() + whole.paged.waiting_count();
    ensure(parked <= whole.state.limits.max_waiting, || "too many".to_owned())?;
    for (at, what) in whole.parked.iter() {
        match what {
            WaitFor::Terminal { client, txn_id, .. } => {
                let live = whole.state.clients.get(client).is_some_and(|c| c.unfinished.contains_key(txn_id));
                ensure(live, || format!("{client}/{txn_id}"))?;
            }
            WaitFor::Decision { participant, after } => {
                let nothing = whole.state.participants.unacked_decisions(participant, *after).next().is_none();
                ensure(nothing, || participant.to_string())?;
            }
            WaitFor::Check(poll) => {
                let first = whole.state.next_check_time(&poll.group);
                ensure(*at <= poll.deadline && first.is_none_or(|first| *at <= first), || poll.group.to_string())?;
            }
        }
    }
    Ok(())
}

fn idle_clients_are_indexed(whole: &InvariantView<'_>) -> CheckResult {
    if whole.state.limits.client_retention_ms.is_none() {
        return Ok(());
    }
    let idle = whole.state.clients.names().filter(|name| whole.state.is_idle(name)).count();
    ensure(whole.state.timers.idle_clients().count() == idle, || format!("{idle} idle clients"))?;
    for (since, name) in whole.state.timers.idle_clients() {
        let right =
            whole.state.is_idle(name) && whole.state.clients.get(name).is_some_and(|c| c.last_changed == *since);
        ensure(right, || name.to_string())?;
    }
    Ok(())
}

fn audit_log_is_ordered(whole: &InvariantView<'_>) -> CheckResult {
    let (numbers, times) = (whole.state.audit_numbers(), whole.state.audit_log.times());
    ensure(times.is_sorted(), || format!("{numbers:?}"))?;
    let is_numbered = numbers.is_empty() || numbers.start > 0;
    ensure(is_numbered, || format!("{numbers:?}"))?;
    let newest = whole.state.audit_log.times().last();
    ensure(newest <= Some(whole.state.uptime), || format!("a stamp from the future: {newest:?}"))
}

#[cfg(test)]
mod tests;
