//! Tests when a response may be sent. Memory is ahead of the disk, so a response that reveals an unsynced change must
//! wait for the sync, even if it is a rejection. A response that depends only on synced state must not wait.
//!
//! A `Driver` (`support/mod.rs`) runs the coordinator's state machine with a manual clock and a disk in memory.
//! `Driver::opened()` starts with one client, `c`, at epoch 1. A client is a named writer, like Kafka's transactional
//! id, and `begin("c", 1, ..)` begins its transaction 1. `call` runs a request and makes its changes durable.
//!
//! Some tests take the stages of `call` one by one: `submit` runs the request in memory, `seal` ends the batch of
//! writes, and `sync` makes that batch durable. `take_response` returns `None` until the response has been sent.

use ratified_core::{Limits, Page, Request, Sweep, TxnFilter};
use ratified_protocol::Outcome::Committed;
use serde_json::json;

use crate::support::{
    Driver, abort, ack, begin, client, commit, epoch, forget, get, keep_alive, list_clients, list_outcomes, list_txns,
    lookup, only_reply, open, open_with, poll_decisions, prepare, retire,
};

/// Submits a request, and asserts that its response is held until the current batch is synced.
fn assert_held(driver: &mut Driver, request: Request) {
    let ticket = driver.submit(request);
    assert_eq!(driver.take_response(ticket), None, "the response was sent before the seal");
    // Continue on a copy, so that the batch stays unsynced for the caller's next request.
    let mut copy = driver.clone();
    copy.seal();
    assert_eq!(copy.take_response(ticket), None, "the response was sent before the sync");
    copy.sync();
    assert!(copy.take_response(ticket).is_some());
}

/// Submits a request, and asserts that its response needs no sync.
fn assert_sent_at_once(driver: &mut Driver, request: Request) {
    let ticket = driver.submit(request);
    assert!(driver.take_response(ticket).is_some());
}

#[test]
fn retries_rejections_and_listings_wait_for_an_unsynced_commit() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &json!({"epoch": 1, "participants": ["p"]})));
    assert_held(&mut driver, commit("c", 1, &epoch(1)));
    for request in [
        commit("c", 1, &epoch(1)),
        abort("c", 1, &epoch(1)),
        get("c", 1),
        lookup("c", 1),
        list_outcomes("c"),
        open("c", 1),
        begin("c", 1, &json!({"epoch": 1, "participants": ["p"]})),
        poll_decisions("p", None),
        poll_decisions("q", None),
        list_clients(None, Page::default()),
        list_txns(TxnFilter::default(), Page::default()),
        // Both of these are rejected: `stranger` is no participant, and an operator cannot forget (delete) a client
        // that has an unfinished transaction.
        ack("c", 1, "stranger", Committed),
        forget("c"),
    ] {
        assert_held(&mut driver, request);
    }
}

#[test]
fn fenced_rejection_waits_until_the_new_epoch_is_synced() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &epoch(1)));
    driver.call(prepare("c", 1, &epoch(1)));
    // A second process (number 2, named `owner-2`) takes the client over. It gets epoch 2, which fences epoch 1.
    assert_held(&mut driver, open("c", 2));
    assert_held(&mut driver, commit("c", 1, &epoch(1)));
    assert_held(&mut driver, begin("c", 2, &epoch(1)));
    assert_held(&mut driver, open("c", 1));
}

#[test]
fn expired_rejection_waits_until_the_expiry_is_synced() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &epoch(1)));
    driver.call(abort("c", 1, &epoch(1)));
    driver.advance_time(Limits::default().persist_time_ms);
    // Run the periodic cleanup that removes outcomes by age.
    driver.step(ratified_core::Input::Sweep(Sweep::Expiry));
    assert_held(&mut driver, get("c", 1));
    assert_held(&mut driver, begin("c", 1, &epoch(1)));
}

#[test]
fn responses_about_a_new_client_wait_until_its_open_is_synced() {
    let mut driver = Driver::new(Limits::default());
    assert_held(&mut driver, open("c", 1));
    assert_held(&mut driver, get("c", 1));
    assert_sent_at_once(&mut driver, get("other", 1));
    assert_sent_at_once(&mut driver, open_with("other", 1, false));
}

#[test]
fn retry_of_a_synced_commit_does_not_wait_for_other_writes() {
    let mut driver = Driver::opened();
    driver.call(open("other", 1));
    for n in [1, 2] {
        driver.call(begin("c", n, &epoch(1)));
    }
    driver.call(commit("c", 1, &epoch(1)));
    assert_held(&mut driver, abort("c", 2, &epoch(1)));
    assert_held(&mut driver, begin("other", 1, &epoch(1)));
    assert_sent_at_once(&mut driver, commit("c", 1, &json!({})));
    assert_sent_at_once(&mut driver, abort("c", 1, &epoch(1)));
    assert_sent_at_once(&mut driver, prepare("c", 1, &epoch(1)));
    assert_sent_at_once(&mut driver, begin("c", 1, &epoch(1)));
    assert_sent_at_once(&mut driver, get("c", 1));
    assert_sent_at_once(&mut driver, lookup("c", 1));
}

#[test]
fn response_without_its_payload_waits_for_the_commit_that_removed_the_payload() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &epoch(1)));
    driver.call(commit("c", 1, &json!({"epoch": 1, "payload": "eA=="})));
    driver.call(begin("c", 2, &epoch(1)));
    // A client keeps only the payload of its last commit, so this commit removes that of transaction 1.
    assert_held(&mut driver, commit("c", 2, &epoch(1)));
    assert_held(&mut driver, get("c", 1));
}

#[test]
fn keep_alive_waits_only_for_its_own_begin() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &epoch(1)));
    driver.submit(begin("c", 2, &epoch(1)));
    assert_sent_at_once(&mut driver, keep_alive("c", 1, &epoch(1)));
    assert_held(&mut driver, keep_alive("c", 2, &epoch(1)));
}

#[test]
fn transaction_finished_by_retire_is_reported_only_after_the_sync() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &json!({"epoch": 1, "participants": ["p"]})));
    driver.call(commit("c", 1, &epoch(1)));
    // An operator's `retire` declares a participant gone, so that no transaction waits for it or can add it.
    assert_held(&mut driver, retire("p"));
    assert_held(&mut driver, get("c", 1));
}

/// Each request that changes stored data gets the next *revision*, and a response waits until the revision that it
/// depends on is synced. The initial `open` has revision 1.
#[test]
fn each_step_of_a_batch_has_its_own_revision() {
    let mut driver = Driver::opened();
    let mut awaited_revision = |request| {
        let ticket = driver.next_ticket();
        only_reply(&driver.step(ratified_core::Input::Request { ticket, request })).0
    };
    assert_eq!(awaited_revision(begin("c", 1, &epoch(1))), 2);
    assert_eq!(awaited_revision(begin("c", 2, &epoch(1))), 3);
    assert_eq!(awaited_revision(get("c", 1)), 2);
    assert_eq!(awaited_revision(get("c", 2)), 3);
    assert_eq!(awaited_revision(get("c", 3)), 3, "a missing id depends on the client's latest change");
    assert_eq!(awaited_revision(list_clients(None, Page::default())), 3);
}

#[test]
fn unsynced_commit_that_a_crash_loses_was_never_reported() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &epoch(1)));
    let ticket = driver.submit(commit("c", 1, &epoch(1)));
    driver.seal();
    // The crash loses the unsynced batch.
    driver.crash(0);
    assert_eq!(driver.take_response(ticket), None);
    // The summary is the status, the state and what decided it. `preserved` means that only the outcome is retained.
    assert_eq!(driver.call(abort("c", 1, &epoch(1))).summary(), "200 ABORTED CLIENT preserved");
    assert!(driver.synced.contains_key(&ratified_core::Key::Client(client("c"))));
}

#[test]
fn unsynced_commit_that_survives_a_crash_wins_over_a_later_abort() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &epoch(1)));
    let ticket = driver.submit(commit("c", 1, &epoch(1)));
    driver.seal();
    // The unsynced batch reaches the disk despite the crash.
    driver.crash(1);
    assert_eq!(driver.take_response(ticket), None);
    assert_eq!(driver.call(abort("c", 1, &epoch(1))).summary(), "409 OUTCOME_COMMITTED: COMMITTED CLIENT preserved");
}
