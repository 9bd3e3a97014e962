//! What is kept, and what goes when.

use super::*;

fn limits() -> Limits {
    Limits {
        persist_count: 2,
        persist_time_ms: 1000,
        gc_retention_ms: 100,
        max_outcomes_per_client: 4,
        min_committed_per_client: 0,
        ..Limits::default()
    }
}

fn name() -> ClientName {
    "c".parse().unwrap()
}

pub(super) fn id(n: u8) -> TxnId {
    let mut bytes = [0; 16];
    bytes[6] = 0x70;
    bytes[8] = 0x80;
    bytes[15] = n;
    TxnId::from_bytes(bytes).unwrap()
}

fn entry(outcome: Outcome) -> OutcomeEntry {
    OutcomeEntry {
        outcome,
        end_reason: EndReason::Client,
        checkpoint_id: None,
        terminal: None,
        flushed: false,
        revision: Revision(0),
    }
}

fn at(ms: u64) -> Now {
    Now { uptime: Uptime::from_millis(ms), ..Now::default() }
}

fn end(p: &mut TransactionMetadataPreserver, n: u8, outcome: Outcome, ms: u64) -> Vec<TxnId> {
    p.append(&name(), id(n), entry(outcome));
    p.mark_terminal(&name(), id(n), at(ms), Revision(1)).into_iter().map(|d| d.txn_id).collect()
}

#[test]
fn a_flush_writes_every_earlier_append_and_the_next_one_nothing() {
    let mut p = TransactionMetadataPreserver::new(limits());
    end(&mut p, 1, Outcome::Committed, 1);
    end(&mut p, 2, Outcome::Committed, 1);
    let written: Vec<_> = p.flush(&name()).into_iter().map(|(id, r)| (id, r.termination)).collect();
    assert_eq!(written, [(id(1), 1), (id(2), 2)]);
    assert_eq!(p.flush(&name()), []);
}

#[test]
fn an_appended_outcome_answers_but_is_neither_flushed_nor_dropped_before_it_is_terminal() {
    let mut p = TransactionMetadataPreserver::new(limits());
    assert!(p.append(&name(), id(1), entry(Outcome::Aborted)));
    assert!(!p.append(&name(), id(1), entry(Outcome::Aborted)));
    assert_eq!(p.lookup(&name(), id(1)).map(|e| e.outcome), Some(Outcome::Aborted));
    assert_eq!(p.flush(&name()), []);
    assert_eq!(p.expire_next(Uptime::from_millis(u64::MAX)), None);
    assert_eq!(p.evict_next(Uptime::from_millis(u64::MAX)), None);
}

#[test]
fn aborts_never_push_out_a_commit() {
    let mut p = TransactionMetadataPreserver::new(limits());
    end(&mut p, 1, Outcome::Committed, 0);
    for n in 2..=5 {
        end(&mut p, n, Outcome::Aborted, 0);
    }
    let gone: Vec<_> = std::iter::from_fn(|| p.evict_next(Uptime::from_millis(100))).map(|d| d.txn_id).collect();
    assert_eq!(gone, [id(2), id(3)]);
    assert!(p.lookup(&name(), id(1)).is_some());
}

#[test]
fn count_evicts_only_what_is_older_than_the_retention() {
    let mut p = TransactionMetadataPreserver::new(limits());
    for n in 1..=3 {
        end(&mut p, n, Outcome::Committed, 10);
    }
    assert_eq!(p.evict_next(Uptime::from_millis(109)), None);
    assert_eq!(p.evict_next(Uptime::from_millis(110)).map(|d| d.txn_id), Some(id(1)));
    assert_eq!(p.evict_next(Uptime::from_millis(110)), None);
}

#[test]
fn the_limit_drops_the_oldest_termination_at_once() {
    let mut p = TransactionMetadataPreserver::new(limits());
    assert_eq!(end(&mut p, 9, Outcome::Committed, 0), []);
    for n in 1..=3 {
        assert_eq!(end(&mut p, n, Outcome::Committed, 0), []);
    }
    assert_eq!(end(&mut p, 4, Outcome::Committed, 0), [id(9)]);
    assert_eq!(p.totals(), [4, 0]);
}

#[test]
fn expiry_takes_what_is_old_enough_in_order_of_termination() {
    let mut p = TransactionMetadataPreserver::new(limits());
    end(&mut p, 2, Outcome::Committed, 0);
    end(&mut p, 1, Outcome::Committed, 5);
    assert_eq!(p.expire_next(Uptime::from_millis(999)), None);
    assert_eq!(p.expire_next(Uptime::from_millis(1000)).map(|d| d.txn_id), Some(id(2)));
    assert_eq!(p.expire_next(Uptime::from_millis(1004)), None);
    assert_eq!(p.expire_next(Uptime::from_millis(1005)).map(|d| d.txn_id), Some(id(1)));
    assert_eq!(p.totals(), [0, 0]);
}

#[test]
fn a_count_of_zero_keeps_nothing_past_the_retention() {
    let mut p = TransactionMetadataPreserver::new(Limits { persist_count: 0, ..limits() });
    end(&mut p, 1, Outcome::Committed, 0);
    assert!(p.lookup(&name(), id(1)).is_some());
    assert_eq!(p.evict_next(Uptime::from_millis(100)).map(|d| d.txn_id), Some(id(1)));
    assert!(p.lookup(&name(), id(1)).is_none());
}
