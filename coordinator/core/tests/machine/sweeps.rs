//! Tests the sweeps, which are periodic cleanups: they abort timed-out transactions, remove old outcomes, and reduce
//! idle clients to tombstones. Also tests the races between a deadline and a request.
//!
//! A `Driver` (`support/mod.rs`) runs the coordinator's state machine with a manual clock and a disk in memory.
//! `Driver::opened()` starts with one client, `c`, at epoch 1. A client is a named writer, like Kafka's transactional
//! id, and `begin("c", 1, ..)` begins its transaction 1. `call` runs a request and makes its changes durable.
//! `call_read_only` asserts that the request changes no stored data.
//!
//! Some tests take the stages of `call` one by one: `submit` runs the request in memory, `seal` ends the batch of
//! writes, and `sync` makes that batch durable. `take_response` returns `None` until the response has been sent.
//!
//! A response's `summary()` has the HTTP status, any error code, the transaction's state, and what decided it. For
//! example, `200 COMMITTED CLIENT` is a commit that the client requested. The flag `replayed` marks a repeated request.
//! The flag `preserved` means that the transaction has finished, and only its outcome is retained.

use ratified_core::{Effect, Input, Limits, Sweep, Uptime};
use ratified_protocol::Outcome::Aborted;
use serde_json::{Value, json};

use crate::support::{
    Driver, abort, ack, batch, begin, commit, epoch, get, id_text, keep_alive, list_clients, list_outcomes, open, page,
    prepare,
};

/// Makes a `batch` request stop at its first failed operation.
const ORDERED: bool = true;

const TIMEOUT_MS: u64 = 1000;

/// Begins transaction 1 of client `c` at time 0, so that its deadline is `TIMEOUT_MS`.
fn with_open_txn() -> Driver {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &json!({"epoch": 1, "timeoutMs": TIMEOUT_MS})));
    driver
}

#[test]
fn commit_succeeds_before_the_deadline_and_fails_from_the_deadline_on() {
    for (arrival_ms, expected_commit, expected_get) in [
        (999, "200 COMMITTED CLIENT preserved", "200 COMMITTED CLIENT preserved"),
        (1000, "409 OUTCOME_ABORTED: ABORTED TIMEOUT preserved", "200 ABORTED TIMEOUT preserved"),
        (1001, "409 OUTCOME_ABORTED: ABORTED TIMEOUT preserved", "200 ABORTED TIMEOUT preserved"),
    ] {
        // The result must not depend on whether a sweep runs just before or just after the commit.
        for (sweep_before, sweep_after) in [(false, false), (true, false), (false, true), (true, true)] {
            let mut driver = with_open_txn();
            driver.now_ms = arrival_ms;
            if sweep_before {
                driver.sweep(Sweep::Timeouts);
            }
            let ticket = driver.submit(commit("c", 1, &epoch(1)));
            if sweep_after {
                driver.sweep(Sweep::Timeouts);
            }
            driver.seal();
            driver.sync();
            assert_eq!(driver.take_response(ticket).unwrap().summary(), expected_commit, "at {arrival_ms}");
            assert_eq!(driver.call_read_only(get("c", 1)).summary(), expected_get, "at {arrival_ms}");
        }
    }
}

#[test]
fn every_request_for_a_timed_out_transaction_aborts_it_first() {
    type BuildRequest = fn(&str, u64, &Value) -> ratified_core::Request;
    let get_ignoring_body: BuildRequest = |name, n, _| get(name, n);
    for (build_request, expected) in [
        (get_ignoring_body, "200 ABORTED TIMEOUT preserved"),
        (abort, "200 ABORTED TIMEOUT replayed preserved"),
        (begin, "200 ABORTED TIMEOUT replayed preserved"),
        (prepare, "409 OUTCOME_ABORTED: ABORTED TIMEOUT preserved"),
        (keep_alive, "409 OUTCOME_ABORTED: ABORTED TIMEOUT preserved"),
        (commit, "409 OUTCOME_ABORTED: ABORTED TIMEOUT preserved"),
    ] {
        let mut driver = with_open_txn();
        driver.now_ms = TIMEOUT_MS;
        let ticket = driver.submit(build_request("c", 1, &epoch(1)));
        assert_eq!(driver.take_response(ticket), None, "the response waits until the abort is synced");
        driver.seal();
        driver.sync();
        assert_eq!(driver.take_response(ticket).unwrap().summary(), expected);
    }
}

#[test]
fn request_is_evaluated_at_its_arrival_time() {
    let mut driver = with_open_txn();
    driver.call(begin("c", 2, &epoch(1)));
    driver.now_ms = 1500;
    driver.call(keep_alive("c", 2, &epoch(1)));
    // The commit arrived before the deadline, but was delayed in the coordinator's queue.
    driver.now_ms = 999;
    assert_eq!(driver.call(commit("c", 1, &epoch(1))).summary(), "200 COMMITTED CLIENT preserved");
    assert_eq!(driver.machine.uptime(), Uptime::from_millis(1500), "the stored uptime never decreases");
}

#[test]
fn timeout_sweep_aborts_at_the_deadline_and_not_before() {
    let mut driver = with_open_txn();
    assert_eq!(driver.machine.next_deadline(), Some(Uptime::from_millis(TIMEOUT_MS)));
    driver.now_ms = TIMEOUT_MS - 1;
    assert_eq!(driver.step(Input::Sweep(Sweep::Timeouts)), []);
    driver.now_ms = TIMEOUT_MS;
    driver.sweep(Sweep::Timeouts);
    assert_eq!(driver.call_read_only(get("c", 1)).summary(), "200 ABORTED TIMEOUT preserved");
    assert_eq!(driver.machine.next_deadline(), None);
    assert_eq!(driver.step(Input::Sweep(Sweep::Timeouts)), [], "a second sweep has nothing to do");
}

#[test]
fn timed_out_transaction_stays_aborting_until_its_participants_acknowledge() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &json!({"epoch": 1, "timeoutMs": 10, "participants": ["p"]})));
    driver.advance_time(10);
    driver.sweep(Sweep::Timeouts);
    assert_eq!(driver.call_read_only(get("c", 1)).summary(), "200 ABORTING TIMEOUT");
    driver.advance_time(1_000_000_000);
    for sweep in Sweep::ALL {
        driver.sweep(sweep);
    }
    assert_eq!(
        driver.call_read_only(get("c", 1)).summary(),
        "200 ABORTING TIMEOUT",
        "no sweep removes a transaction with a missing ack"
    );
    assert_eq!(driver.call(ack("c", 1, "p", Aborted)).summary(), "200 ABORTED TIMEOUT preserved");
}

#[test]
fn prepared_transaction_without_a_timeout_survives_every_sweep() {
    let mut driver = Driver::opened_with(Limits { client_retention_ms: Some(1), ..Limits::default() });
    driver.call(begin("c", 1, &json!({"epoch": 1, "timeoutMs": 10})));
    driver.call(prepare("c", 1, &epoch(1)));
    assert_eq!(driver.machine.next_deadline(), None);
    driver.advance_time(u64::from(u32::MAX) * 1000);
    for sweep in Sweep::ALL {
        assert_eq!(driver.step(Input::Sweep(sweep)), []);
    }
    driver.restart();
    driver.advance_time(u64::from(u32::MAX) * 1000);
    driver.sweep(Sweep::Timeouts);
    assert_eq!(driver.call(commit("c", 1, &json!({}))).summary(), "200 COMMITTED CLIENT preserved");
}

#[test]
fn prepared_timeout_counts_from_prepare() {
    let mut driver = with_open_txn();
    driver.advance_time(400);
    driver.call(prepare("c", 1, &json!({"epoch": 1, "preparedTimeoutMs": 5000})));
    driver.now_ms = 5399;
    driver.sweep(Sweep::Timeouts);
    assert_eq!(driver.call_read_only(get("c", 1)).summary(), "200 PREPARED");
    driver.now_ms = 5400;
    driver.sweep(Sweep::Timeouts);
    assert_eq!(driver.call_read_only(get("c", 1)).summary(), "200 ABORTED PREPARED_TIMEOUT preserved");
}

#[test]
fn sweep_handles_one_page_per_step_and_requests_another_step() {
    let mut driver = Driver::opened();
    // Transaction `n` times out at time `n`.
    let begins = (1..=300).map(|n| json!({"op": "begin", "txnId": id_text(n), "epoch": 1, "timeoutMs": n}));
    driver.call(batch("c", begins.collect(), ORDERED));
    driver.advance_time(300);
    // `step` runs a single step, which handles a page of at most 256 entries. `sweep` runs all remaining steps, and
    // returns their number.
    let effects = driver.step(Input::Sweep(Sweep::Timeouts));
    assert_eq!(effects.last(), Some(&Effect::SweepAgain(Sweep::Timeouts)));
    let aborted =
        effects.iter().filter(|effect| matches!(effect, Effect::Transition(change) if change.to.is_terminal())).count();
    assert_eq!(aborted, 256, "one step aborts one page, earliest deadline first");
    assert_eq!(driver.machine.next_deadline(), Some(Uptime::from_millis(257)));
    assert_eq!(driver.sweep(Sweep::Timeouts), 1);
    assert_eq!(driver.call_read_only(list_outcomes("c")).ids("outcomes").len(), 300);

    // `Gc` removes outcomes by count, and `Expiry` by age.
    driver.advance_time(Limits::default().gc_retention_ms);
    assert_eq!(driver.sweep(Sweep::Gc), 1, "the 236 outcomes beyond the newest 64 fit in one step");
    assert_eq!(driver.call_read_only(list_outcomes("c")).ids("outcomes"), (237..=300).rev().collect::<Vec<_>>());
    driver.advance_time(Limits::default().persist_time_ms);
    assert_eq!(driver.sweep(Sweep::Expiry), 1);
    assert_eq!(driver.call_read_only(list_outcomes("c")).field("outcomes"), json!([]));
}

#[test]
fn expiry_beyond_one_page_continues_in_the_next_step() {
    let mut driver = Driver::opened();
    let op = |op: &str, n: u64| json!({"op": op, "txnId": id_text(n), "epoch": 1});
    driver.call(batch("c", (1..=257).flat_map(|n| [op("begin", n), op("abort", n)]).collect(), ORDERED));
    driver.advance_time(Limits::default().persist_time_ms);
    assert_eq!(driver.sweep(Sweep::Expiry), 2);
    assert_eq!(driver.machine.stats().expired, 257);
}

#[test]
fn sweep_has_no_effect_when_nothing_is_due() {
    let mut driver = Driver::opened();
    let begins = (1..=1000).map(|n| json!({"op": "begin", "txnId": id_text(n), "epoch": 1}));
    driver.call(batch("c", begins.collect(), ORDERED));
    let revision = driver.machine.revision();
    for sweep in Sweep::ALL {
        assert_eq!(driver.step(Input::Sweep(sweep)), []);
    }
    assert_eq!(driver.machine.revision(), revision);
}

const CLIENT_RETENTION_MS: u64 = 1000;

/// Opens client `c` with limits under which idle clients and all outcomes expire quickly.
fn with_client_retention() -> Driver {
    Driver::opened_with(Limits {
        client_retention_ms: Some(CLIENT_RETENTION_MS),
        persist_time_ms: 100,
        gc_retention_ms: 0,
        min_committed_per_client: 0,
        ..Limits::default()
    })
}

/// Returns whether client `c` is a tombstone, which remains only so that no epoch or transaction id is used twice.
fn is_tombstone(driver: &mut Driver) -> bool {
    driver.call_read_only(list_clients(Some("c"), page(1, None))).body["items"][0]["forgotten"] == Value::Bool(true)
}

#[test]
fn idle_client_becomes_a_tombstone_after_its_retention() {
    let mut driver = with_client_retention();
    driver.now_ms = CLIENT_RETENTION_MS - 1;
    driver.sweep(Sweep::IdleClients);
    assert!(!is_tombstone(&mut driver));
    driver.now_ms = CLIENT_RETENTION_MS;
    driver.sweep(Sweep::IdleClients);
    assert!(is_tombstone(&mut driver));
    assert_eq!(driver.call_read_only(begin("c", 1, &epoch(1))).summary(), "404 CLIENT_NOT_FOUND");
    assert_eq!(driver.call(open("c", 2)).field("epoch"), 2, "the epoch continues from the tombstone");
}

#[test]
fn client_with_a_transaction_or_an_outcome_is_not_idle() {
    let mut driver = with_client_retention();
    driver.call(begin("c", 1, &json!({"epoch": 1, "timeoutMs": 100_000})));
    driver.now_ms = 50_000;
    driver.sweep(Sweep::IdleClients);
    assert!(!is_tombstone(&mut driver), "the client has an unfinished transaction");
    driver.call(abort("c", 1, &epoch(1)));
    driver.now_ms = 60_000;
    driver.sweep(Sweep::IdleClients);
    assert!(!is_tombstone(&mut driver), "the client has an outcome");
    driver.sweep(Sweep::Expiry);
    driver.now_ms = 60_999;
    driver.sweep(Sweep::IdleClients);
    assert!(!is_tombstone(&mut driver), "the idle time counts from the outcome's expiry");
    driver.now_ms = 61_000;
    driver.sweep(Sweep::IdleClients);
    assert!(is_tombstone(&mut driver));
    assert_eq!(driver.call_read_only(get("c", 1)).summary(), "410 OUTCOME_EXPIRED");
}

#[test]
fn client_that_has_committed_never_becomes_idle() {
    let mut driver = with_client_retention();
    driver.call(begin("c", 1, &epoch(1)));
    driver.call(commit("c", 1, &epoch(1)));
    driver.advance_time(1_000_000);
    driver.sweep(Sweep::Expiry);
    driver.advance_time(1_000_000);
    driver.sweep(Sweep::IdleClients);
    assert!(!is_tombstone(&mut driver));
    assert_eq!(driver.call_read_only(commit("c", 1, &json!({}))).summary(), "200 COMMITTED CLIENT replayed");
}

#[test]
fn idle_client_is_still_swept_after_a_restart() {
    let mut driver = with_client_retention();
    driver.restart();
    driver.now_ms = CLIENT_RETENTION_MS;
    driver.sweep(Sweep::IdleClients);
    assert!(is_tombstone(&mut driver));
}

#[test]
fn clients_are_kept_forever_by_default() {
    let mut driver = Driver::opened();
    driver.advance_time(u64::MAX / 2);
    driver.sweep(Sweep::IdleClients);
    assert!(!is_tombstone(&mut driver));
}
