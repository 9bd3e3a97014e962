//! What must hold after every step, one function per property. Tests and simulations ask for all of them.

use ratified_protocol::{ClientName, Outcome, TxnId, TxnState};

use super::{Book, Client, Transaction, client::live_index};
use crate::waiting::{Pages, WaitFor, Waiting};

/// All that the invariants look at.
pub(crate) struct Whole<'a> {
    pub(crate) book: &'a Book,
    pub(crate) waiting: &'a Waiting,
    pub(crate) pages: &'a Pages,
}

type Verdict = Result<(), String>;

type Check = fn(&Whole<'_>) -> Verdict;

const CHECKS: &[(&str, Check)] = &[
    ("a header is live and its decision agrees with its state", headers_are_live),
    ("an ending header waits for somebody", ending_headers_wait),
    ("OPEN transactions are of the current epoch, or being fenced", open_is_current),
    ("a deadline belongs to OPEN, or to PREPARED with a timeout", deadlines_belong),
    ("timers name exactly the headers", timers_follow_headers),
    ("participants are indexed exactly", participants_follow_headers),
    ("checks are indexed exactly", checks_follow_headers),
    ("the preserver and the headers agree", preserver_follows_headers),
    ("the preserver is bounded", preserver_is_bounded),
    ("lastCommitted is the newest commit", last_committed_is_newest),
    ("nothing is due of what nobody has accepted", held_clients_rest),
    ("watermarks cover what they should", watermarks_cover),
    ("a tombstone has nothing left", tombstones_are_bare),
    ("counts are right", counts_are_right),
    ("a parked request has something to wait for", parked_requests_wait),
    ("idle clients are indexed", idle_clients_are_indexed),
    ("operators' acts are in order", acts_are_in_order),
];

impl Whole<'_> {
    /// Checks every invariant: the first that does not hold, and where.
    pub(crate) fn check_all(&self) -> Result<(), String> {
        for (name, check) in CHECKS {
            check(self).map_err(|place| format!("{name}: {place}"))?;
        }
        Ok(())
    }
}

fn ensure(holds: bool, place: impl FnOnce() -> String) -> Verdict {
    if holds { Ok(()) } else { Err(place()) }
}

fn headers<'a>(
    whole: &Whole<'a>,
) -> impl Iterator<Item = (&'a ClientName, &'a Client, TxnId, &'a Transaction)> + use<'a> {
    let book = whole.book;
    book.clients.iter().flat_map(|(name, c)| c.txns.iter().map(move |(id, txn)| (name, c, *id, txn)))
}

fn headers_are_live(whole: &Whole<'_>) -> Verdict {
    for (name, _, id, txn) in headers(whole) {
        let live = live_index(txn.record.state).is_some();
        let agrees = txn.record.state.outcome().is_some() == txn.record.decision.is_some();
        ensure(live && agrees, || format!("{name}/{id} {}", txn.record.state))?;
    }
    Ok(())
}

fn ending_headers_wait(whole: &Whole<'_>) -> Verdict {
    for (name, _, id, txn) in headers(whole) {
        let waits = txn.record.state.outcome().is_none() || txn.missing_acks().next().is_some();
        ensure(waits, || format!("{name}/{id} {}", txn.record.state))?;
    }
    Ok(())
}

fn open_is_current(whole: &Whole<'_>) -> Verdict {
    for (name, client, id, txn) in headers(whole) {
        let current = txn.record.epoch == client.record.epoch || whole.pages.fences(name);
        let not_ahead = txn.record.epoch <= client.record.epoch;
        ensure(not_ahead && (current || txn.record.state != TxnState::Open), || format!("{name}/{id}"))?;
    }
    Ok(())
}

fn deadlines_belong(whole: &Whole<'_>) -> Verdict {
    for (name, _, id, txn) in headers(whole) {
        let due = match txn.record.state {
            TxnState::Open => true,
            TxnState::Prepared => txn.record.prepared_timeout_ms.is_some(),
            _ => false,
        };
        ensure(txn.deadline.is_some() == due, || format!("{name}/{id} {}", txn.record.state))?;
    }
    Ok(())
}

fn timers_follow_headers(whole: &Whole<'_>) -> Verdict {
    let mut sizes = [0; 5];
    for (name, _, id, txn) in headers(whole) {
        ensure(whole.book.timers.names(name, id, txn), || format!("{name}/{id}"))?;
        sizes[0] += usize::from(txn.deadline.is_some());
        sizes[1] += usize::from(txn.record.state == TxnState::Open);
        sizes[2] += usize::from(txn.record.state == TxnState::Prepared);
        sizes[3] += usize::from(txn.record.decision.is_some());
        sizes[4] += usize::from(txn.record.decision.is_some());
    }
    ensure(whole.book.timers.sizes() == sizes, || format!("{:?} entries for {sizes:?}", whole.book.timers.sizes()))?;
    let busy = whole.book.clients.iter().filter(|(_, c)| !c.txns.is_empty()).map(|(name, _)| name);
    ensure(whole.book.busy.iter().eq(busy), || "busy clients".to_owned())
}

fn participants_follow_headers(whole: &Whole<'_>) -> Verdict {
    let mut members = Vec::new();
    let mut pending = Vec::new();
    for (name, _, id, txn) in headers(whole) {
        members.extend(txn.members().map(|p| (p.clone(), (name.clone(), id))));
        if let Some(decision) = txn.record.decision {
            pending.extend(txn.missing_acks().map(|p| (p.clone(), decision.number, (name.clone(), id))));
        }
        let retired = txn.members().find(|p| whole.book.participants.is_retired(p) && !whole.pages.retires(p));
        ensure(retired.is_none(), || format!("{name}/{id} has a retired participant"))?;
    }
    members.sort();
    pending.sort();
    let indexed = whole.book.participants.all_members().map(|(p, key)| (p.clone(), key.clone()));
    ensure(indexed.eq(members), || "members".to_owned())?;
    let count = pending.len() as u64;
    let indexed = whole.book.participants.all_pending().map(|(p, n, key)| (p.clone(), n, key.clone()));
    ensure(indexed.eq(pending), || "pending decisions".to_owned())?;
    ensure(whole.book.participants.pending_acks() == count, || "number of pending acks".to_owned())
}

fn checks_follow_headers(whole: &Whole<'_>) -> Verdict {
    let mut checks = Vec::new();
    for (name, _, id, txn) in headers(whole) {
        let is_asked = txn.record.state == TxnState::Prepared && txn.record.check_back.is_some();
        let next = txn.next_check();
        ensure(next.is_some() == is_asked, || format!("{name}/{id} {}", txn.record.state))?;
        let is_exhausted = txn.record.check_back.as_ref().is_some_and(|asked| asked.is_exhausted());
        ensure(!(is_asked && is_exhausted), || format!("{name}/{id} was asked for often enough"))?;
        checks.extend(next.map(|(group, at)| (group, (at, name.clone(), id))));
    }
    checks.sort();
    let indexed = whole.book.checks.all().map(|(group, check)| (group.clone(), check.clone()));
    ensure(indexed.eq(checks.iter().cloned()), || "index".to_owned())?;
    ensure(whole.book.checks.len() == checks.len() as u64, || "number of checks".to_owned())
}

fn preserver_follows_headers(whole: &Whole<'_>) -> Verdict {
    for (name, _, id, txn) in headers(whole) {
        let entry = whole.book.preserver.lookup(name, id);
        ensure(entry.map(|e| e.outcome) == txn.record.state.outcome(), || format!("{name}/{id} outcome"))?;
        ensure(entry.is_none_or(|e| e.terminal.is_none() && !e.flushed), || format!("{name}/{id} early"))?;
    }
    for (name, client) in whole.book.clients.iter() {
        for (id, entry) in whole.book.preserver.entries(name) {
            let live = client.txns.contains_key(&id);
            ensure(live == entry.terminal.is_none(), || format!("{name}/{id} live {live}"))?;
        }
    }
    Ok(())
}

fn preserver_is_bounded(whole: &Whole<'_>) -> Verdict {
    let most = whole.book.limits.max_outcomes_per_client.max(whole.book.limits.persist_count);
    for name in whole.book.clients.names() {
        for outcome in Outcome::ALL {
            let kept = whole.book.preserver.queue_len(name, outcome);
            ensure(kept <= most, || format!("{name} keeps {kept} {outcome}"))?;
        }
    }
    Ok(())
}

fn last_committed_is_newest(whole: &Whole<'_>) -> Verdict {
    for (name, client) in whole.book.clients.iter() {
        let last = client.record.last_committed.map(|last| last.txn_id);
        let entries = whole.book.preserver.entries(name).filter(|(_, e)| e.outcome == Outcome::Committed);
        let newest = entries.map(|(id, _)| id).max();
        ensure(newest <= last, || format!("{name} last {last:?}, newest {newest:?}"))?;
        let payload = last.and_then(|id| client.txns.get(&id)).is_none_or(|t| t.payload == client.last_payload);
        ensure(payload && (last.is_some() || client.last_payload.is_none()), || format!("{name} payload"))?;
    }
    Ok(())
}

fn held_clients_rest(whole: &Whole<'_>) -> Verdict {
    for (name, client) in whole.book.clients.iter().filter(|(_, client)| client.is_held()) {
        let rests = |txn: &Transaction| txn.record.state != TxnState::Open && txn.deadline.is_none();
        ensure(client.txns.values().all(rests), || name.to_string())?;
    }
    Ok(())
}

fn watermarks_cover(whole: &Whole<'_>) -> Verdict {
    for (name, client) in whole.book.clients.iter() {
        let record = &client.record;
        let ids = client.txns.keys().copied().chain(whole.book.preserver.entries(name).map(|(id, _)| id));
        let newest = ids.chain(record.last_committed.map(|l| l.txn_id)).max();
        ensure(newest <= record.newest_txn_id, || format!("{name} newest {:?}", record.newest_txn_id))?;
        ensure(record.written <= whole.book.uptime && client.active <= whole.book.uptime, || format!("{name} stamp"))?;
    }
    Ok(())
}

fn tombstones_are_bare(whole: &Whole<'_>) -> Verdict {
    let mut tombstones = 0;
    for (name, client) in whole.book.clients.iter().filter(|(_, c)| c.record.forgotten) {
        tombstones += 1;
        let record = &client.record;
        let bare = client.txns.is_empty()
            && record.last_committed.is_none()
            && record.owner.is_none()
            && whole.book.preserver.is_empty_of(name);
        ensure(bare && record.evicted_through >= record.newest_txn_id, || name.to_string())?;
    }
    ensure(tombstones == whole.book.tombstones, || format!("{tombstones} tombstones"))
}

fn counts_are_right(whole: &Whole<'_>) -> Verdict {
    let mut live = [0; 4];
    let mut payload_bytes = 0;
    for (name, client) in whole.book.clients.iter() {
        let mut own = [0; 4];
        for (id, txn) in &client.txns {
            if let Some(count) = live_index(txn.record.state).and_then(|i| own.get_mut(i)) {
                *count += 1;
            }
            let shared = client.is_last_committed(*id);
            payload_bytes += txn.payload.as_ref().filter(|_| !shared).map_or(0, |p| p.len() as u64);
        }
        payload_bytes += client.last_payload.as_ref().map_or(0, |p| p.len() as u64);
        ensure(client.counts == own, || format!("{name} {own:?}"))?;
        let overtaken = client.txns.values().filter(|txn| client.has_overtaken(txn)).count() as u64;
        ensure(client.overtaken == overtaken, || format!("{name} {overtaken} overtaken"))?;
        live.iter_mut().zip(own).for_each(|(all, own)| *all += own);
    }
    ensure(whole.book.live == live, || format!("{live:?}"))?;
    ensure(whole.book.payload_bytes == payload_bytes, || format!("{payload_bytes} payload bytes"))?;
    ensure(whole.book.stats.stray_index_entries == 0, || "stray index entries".to_owned())
}

fn parked_requests_wait(whole: &Whole<'_>) -> Verdict {
    let parked = whole.waiting.len() + whole.pages.attended();
    ensure(parked <= whole.book.limits.max_waiting, || "too many".to_owned())?;
    for (at, what) in whole.waiting.all() {
        match what {
            WaitFor::Terminal { client, txn_id, .. } => {
                let live = whole.book.clients.get(client).is_some_and(|c| c.txns.contains_key(txn_id));
                ensure(live, || format!("{client}/{txn_id}"))?;
            }
            WaitFor::Decision { participant, after } => {
                let nothing = whole.book.participants.decisions(participant, *after).next().is_none();
                ensure(nothing, || participant.to_string())?;
            }
            WaitFor::Check(poll) => {
                let first = whole.book.next_check(&poll.group);
                ensure(*at <= poll.until && first.is_none_or(|first| *at <= first), || poll.group.to_string())?;
            }
        }
    }
    Ok(())
}

fn idle_clients_are_indexed(whole: &Whole<'_>) -> Verdict {
    if whole.book.limits.client_retention_ms.is_none() {
        return Ok(());
    }
    let idle = whole.book.clients.names().filter(|name| whole.book.is_idle(name)).count();
    ensure(whole.book.timers.idle_names().count() == idle, || format!("{idle} idle clients"))?;
    for (since, name) in whole.book.timers.idle_names() {
        let right = whole.book.is_idle(name) && whole.book.clients.get(name).is_some_and(|c| c.active == *since);
        ensure(right, || name.to_string())?;
    }
    Ok(())
}

fn acts_are_in_order(whole: &Whole<'_>) -> Verdict {
    let (numbers, times) = (whole.book.act_numbers(), whole.book.audit.times());
    ensure(times.is_sorted(), || format!("{numbers:?}"))?;
    let is_numbered = numbers.is_empty() || numbers.start > 0;
    ensure(is_numbered, || format!("{numbers:?}"))?;
    let newest = whole.book.audit.times().last();
    ensure(newest <= Some(whole.book.uptime), || format!("a stamp from the future: {newest:?}"))
}

#[cfg(test)]
mod tests;
