//! Tests of the preserver, the table of recent transaction outcomes: when it writes them, and when it removes them.
//!
//! Three rules remove outcomes, separately for commits and aborts. With the `limits()` of these tests:
//!
//! - *Expiry* removes an outcome after 1000 ms (`persist_time_ms`).
//! - *Eviction* removes those beyond the newest 2 (`persist_count`), after 100 ms (`gc_retention_ms`).
//! - *Trimming* removes those beyond the newest 4 (`max_outcomes_per_client`) at once.
//!
//! `finish(.., 2, Outcome::Committed, 5)` finishes transaction 2 at 5 ms.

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

fn client() -> ClientName {
    "c".parse().unwrap()
}

/// Returns a valid UUIDv7 that sorts by `n`.
pub(super) fn id(n: u8) -> TxnId {
    let mut bytes = [0; 16];
    // Bytes 6 and 8 hold the UUID's version and variant.
    bytes[6] = 0x70;
    bytes[8] = 0x80;
    bytes[15] = n;
    TxnId::from_bytes(bytes).unwrap()
}

/// Returns an outcome that still awaits acknowledgements.
fn pending_entry(outcome: Outcome) -> OutcomeEntry {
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

/// Decides and finishes transaction `n` at uptime `ms`. Returns the ids that trimming removed as a result.
fn finish(preserver: &mut TransactionMetadataPreserver, n: u8, outcome: Outcome, ms: u64) -> Vec<TxnId> {
    preserver.append(&client(), id(n), pending_entry(outcome));
    preserver.mark_terminal(&client(), id(n), at(ms), Revision(1)).into_iter().map(|removed| removed.txn_id).collect()
}

#[test]
fn flush_returns_each_finished_outcome_once() {
    let mut preserver = TransactionMetadataPreserver::new(limits());
    finish(&mut preserver, 1, Outcome::Committed, 1);
    finish(&mut preserver, 2, Outcome::Committed, 1);
    // `termination` numbers the transactions in the order in which they finished.
    let written: Vec<_> = preserver.flush(&client()).into_iter().map(|(id, record)| (id, record.termination)).collect();
    assert_eq!(written, [(id(1), 1), (id(2), 2)]);
    assert_eq!(preserver.flush(&client()), []);
}

#[test]
fn unacknowledged_outcome_is_found_but_not_flushed_or_removed() {
    let mut preserver = TransactionMetadataPreserver::new(limits());
    assert!(preserver.append(&client(), id(1), pending_entry(Outcome::Aborted)));
    assert!(!preserver.append(&client(), id(1), pending_entry(Outcome::Aborted)));
    assert_eq!(preserver.lookup(&client(), id(1)).map(|entry| entry.outcome), Some(Outcome::Aborted));
    assert_eq!(preserver.flush(&client()), []);
    assert_eq!(preserver.expire_next(Uptime::from_millis(u64::MAX)), None);
    assert_eq!(preserver.evict_next(Uptime::from_millis(u64::MAX)), None);
}

#[test]
fn aborts_never_evict_a_commit() {
    let mut preserver = TransactionMetadataPreserver::new(limits());
    finish(&mut preserver, 1, Outcome::Committed, 0);
    for n in 2..=5 {
        finish(&mut preserver, n, Outcome::Aborted, 0);
    }
    let evicted: Vec<_> =
        std::iter::from_fn(|| preserver.evict_next(Uptime::from_millis(100))).map(|removed| removed.txn_id).collect();
    assert_eq!(evicted, [id(2), id(3)]);
    assert!(preserver.lookup(&client(), id(1)).is_some());
}

#[test]
fn eviction_waits_for_the_gc_retention() {
    let mut preserver = TransactionMetadataPreserver::new(limits());
    for n in 1..=3 {
        finish(&mut preserver, n, Outcome::Committed, 10);
    }
    assert_eq!(preserver.evict_next(Uptime::from_millis(109)), None);
    assert_eq!(preserver.evict_next(Uptime::from_millis(110)).map(|removed| removed.txn_id), Some(id(1)));
    assert_eq!(preserver.evict_next(Uptime::from_millis(110)), None);
}

#[test]
fn trimming_removes_the_earliest_finished_outcome_immediately() {
    let mut preserver = TransactionMetadataPreserver::new(limits());
    assert_eq!(finish(&mut preserver, 9, Outcome::Committed, 0), []);
    for n in 1..=3 {
        assert_eq!(finish(&mut preserver, n, Outcome::Committed, 0), []);
    }
    assert_eq!(finish(&mut preserver, 4, Outcome::Committed, 0), [id(9)]);
    // Four commits remain, and no aborts.
    assert_eq!(preserver.totals(), [4, 0]);
}

#[test]
fn outcomes_expire_after_the_persist_time_in_finishing_order() {
    let mut preserver = TransactionMetadataPreserver::new(limits());
    finish(&mut preserver, 2, Outcome::Committed, 0);
    finish(&mut preserver, 1, Outcome::Committed, 5);
    assert_eq!(preserver.expire_next(Uptime::from_millis(999)), None);
    assert_eq!(preserver.expire_next(Uptime::from_millis(1000)).map(|removed| removed.txn_id), Some(id(2)));
    assert_eq!(preserver.expire_next(Uptime::from_millis(1004)), None);
    assert_eq!(preserver.expire_next(Uptime::from_millis(1005)).map(|removed| removed.txn_id), Some(id(1)));
    assert_eq!(preserver.totals(), [0, 0]);
}

#[test]
fn zero_persist_count_keeps_outcomes_only_for_the_gc_retention() {
    let mut preserver = TransactionMetadataPreserver::new(Limits { persist_count: 0, ..limits() });
    finish(&mut preserver, 1, Outcome::Committed, 0);
    assert!(preserver.lookup(&client(), id(1)).is_some());
    assert_eq!(preserver.evict_next(Uptime::from_millis(100)).map(|removed| removed.txn_id), Some(id(1)));
    assert!(preserver.lookup(&client(), id(1)).is_none());
}

#[test]
fn memory_gauge_returns_to_zero_when_the_last_outcome_is_removed() {
    let mut preserver = TransactionMetadataPreserver::new(limits());
    finish(&mut preserver, 1, Outcome::Committed, 1);
    finish(&mut preserver, 2, Outcome::Aborted, 1);
    assert_ne!(preserver.bytes(), 0);
    assert_eq!(preserver.remove_client(&client()).len(), 2);
    assert_eq!(preserver.bytes(), 0);
}
