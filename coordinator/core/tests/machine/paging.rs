//! Tests the requests that can have too much work to run at once. The state machine does one *page* of that work per
//! *step*, so that other requests can run in between. Here a page is two transactions. The requests are:
//!
//! - `open`, with which a new process takes a client over, and which aborts the previous owner's OPEN transactions;
//! - `retire`, with which an operator removes a participant from all its transactions;
//! - `forget`, with which an operator deletes a client's history;
//! - the listing of a client's outcomes.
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
//! example, `200 COMMITTED CLIENT` is a commit that the client requested. The flag `preserved` means that the
//! transaction has finished, and only its outcome is retained.

use ratified_core::{Effect, Input, Limits, Request, Sweep, Ticket};
use ratified_protocol::{Outcome, TxnState};
use serde_json::{Value, json};

use crate::support::{
    Driver, WireResponse, ack, batch, begin, commit, dry_run, epoch, forget, get, id_text, list_outcomes, open,
    prepare, register, reinstate, retire,
};

/// Makes a `batch` request stop at its first failed operation.
const ORDERED: bool = true;

const PAGE_SIZE: usize = 2;

fn with_small_pages() -> Driver {
    Driver::opened_with(Limits { page: PAGE_SIZE, ..Limits::default() })
}

/// Begins transactions 1 to `count` of client `c` at epoch 1, each with the given participants.
fn with_open_txns(count: u64, participants: &[&str]) -> Driver {
    let mut driver = with_small_pages();
    let item = |n| json!({"op": "begin", "txnId": id_text(n), "epoch": 1, "participants": participants});
    driver.call(batch("c", (1..=count).map(item).collect(), ORDERED));
    driver
}

/// Returns the ids of the transactions that became ABORTED in a step, in order.
fn aborted_ids(effects: &[Effect]) -> Vec<String> {
    let ids = effects.iter().filter_map(|effect| match effect {
        Effect::Transition(transition) if transition.to == TxnState::Aborted => Some(transition.txn_id.to_string()),
        _ => None,
    });
    ids.collect()
}

fn ids(numbers: std::ops::RangeInclusive<u64>) -> Vec<String> {
    numbers.map(id_text).collect()
}

/// Runs and syncs only the first step of a request. Returns the request's ticket, for `take_response`, and that step's
/// effects.
fn run_first_step(driver: &mut Driver, request: Request) -> (Ticket, Vec<Effect>) {
    let ticket = driver.next_ticket();
    let effects = driver.step(Input::Request { ticket, request });
    driver.seal();
    driver.sync();
    (ticket, effects)
}

/// Runs and syncs one more page of the queued request whose turn is next. `Sweep::Calls` is the background task that
/// does this. Returns that step's effects.
fn run_next_page(driver: &mut Driver) -> Vec<Effect> {
    let effects = driver.step(Input::Sweep(Sweep::Calls));
    driver.seal();
    driver.sync();
    effects
}

/// Returns the effect with which a step signals that pages remain.
fn more_pages() -> Effect {
    Effect::SweepAgain(Sweep::Calls)
}

#[test]
fn open_aborts_one_page_per_step_and_responds_after_the_last() {
    for (count, expected_extra_steps) in [(0, 0), (1, 0), (2, 0), (3, 1), (4, 1), (5, 2)] {
        let mut driver = with_open_txns(count, &[]);
        // Process 2 takes over from process 1. The first step aborts transactions 1 and 2, the next 3 and 4, and so on.
        let (ticket, effects) = run_first_step(&mut driver, open("c", 2));
        assert_eq!(aborted_ids(&effects), ids(1..=count.min(2)));
        let mut extra_steps = 0;
        let mut has_more = effects.contains(&more_pages());
        while has_more {
            assert_eq!(driver.take_response(ticket), None);
            let effects = run_next_page(&mut driver);
            extra_steps += 1;
            assert_eq!(aborted_ids(&effects), ids(2 * extra_steps + 1..=count.min(2 * extra_steps + 2)));
            has_more = effects.contains(&more_pages());
        }
        assert_eq!(extra_steps, expected_extra_steps, "{count}");
        let response = driver.take_response(ticket).unwrap();
        assert_eq!((response.field("epoch"), response.field("unfinished")), (json!(2), json!([])), "{count}");
    }
}

#[test]
fn open_fences_from_its_first_page_on() {
    let mut driver = with_open_txns(6, &[]);
    let (opening, _) = run_first_step(&mut driver, open("c", 2));
    assert_eq!(driver.take_response(opening), None);
    let summary_and_epoch = |response: WireResponse| (response.summary(), response.field("currentEpoch"));
    let respond_in_one_step = |driver: &mut Driver, request| {
        let (ticket, _) = run_first_step(driver, request);
        driver.take_response(ticket).unwrap()
    };
    assert_eq!(
        summary_and_epoch(respond_in_one_step(&mut driver, begin("c", 9, &epoch(1)))),
        ("409 FENCED".to_owned(), json!(2))
    );
    // These transactions are still OPEN. Any request for one aborts it, even a request with the new epoch.
    let fenced = "ABORTED FENCED preserved";
    assert_eq!(
        respond_in_one_step(&mut driver, commit("c", 6, &epoch(2))).summary(),
        format!("409 OUTCOME_ABORTED: {fenced}")
    );
    assert_eq!(
        respond_in_one_step(&mut driver, prepare("c", 5, &epoch(2))).summary(),
        format!("409 OUTCOME_ABORTED: {fenced}")
    );
    assert_eq!(respond_in_one_step(&mut driver, get("c", 4)).summary(), format!("200 {fenced}"));
    driver.finish_paged_requests();
    driver.seal();
    driver.sync();
    assert_eq!(driver.take_response(opening).unwrap().field("epoch"), 2);
    assert_eq!(driver.call_read_only(get("c", 3)).summary(), format!("200 {fenced}"));
}

#[test]
fn restart_resumes_an_interrupted_open() {
    let mut driver = with_open_txns(5, &[]);
    run_first_step(&mut driver, open("c", 2));
    driver.restart();
    assert_eq!(aborted_ids(&driver.step(Input::Sweep(Sweep::Calls))), ids(3..=4));
    driver.seal();
    driver.sync();
    driver.restart();
    // The caller never got a response, so it retries.
    let response = driver.call(open("c", 2));
    assert_eq!((response.field("epoch"), response.field("unfinished")), (json!(2), json!([])));
    for n in 1..=5 {
        assert_eq!(driver.call_read_only(get("c", n)).summary(), "200 ABORTED FENCED preserved", "{n}");
    }
}

#[test]
fn second_open_between_pages_fences_the_first() {
    let mut driver = with_open_txns(5, &[]);
    let (first, _) = run_first_step(&mut driver, open("c", 2));
    let (second, _) = run_first_step(&mut driver, open("c", 3));
    let (retry_of_first, _) = run_first_step(&mut driver, open("c", 2));
    assert_eq!(driver.take_response(retry_of_first).unwrap().summary(), "409 FENCED");
    driver.finish_paged_requests();
    driver.seal();
    driver.sync();
    let response = driver.take_response(first).unwrap();
    assert_eq!((response.summary(), response.field("currentEpoch")), ("409 FENCED".to_owned(), json!(3)));
    assert_eq!(driver.take_response(second).unwrap().field("epoch"), 3);
}

#[test]
fn open_scans_prepared_transactions_but_does_not_abort_them() {
    let mut driver = with_open_txns(5, &[]);
    for n in [1, 2, 4] {
        driver.call(prepare("c", n, &epoch(1)));
    }
    let (ticket, effects) = run_first_step(&mut driver, open("c", 2));
    assert_eq!(aborted_ids(&effects), [] as [String; 0], "the first page has only PREPARED transactions");
    assert_eq!(aborted_ids(&run_next_page(&mut driver)), ids(3..=3));
    assert_eq!(aborted_ids(&run_next_page(&mut driver)), ids(5..=5));
    assert_eq!(driver.take_response(ticket).unwrap().ids("unfinished"), [1, 2, 4]);
    let (retry, effects) = run_first_step(&mut driver, open("c", 2));
    assert_eq!(
        (effects.len(), driver.take_response(retry).unwrap().ids("unfinished")),
        (1, vec![1, 2, 4]),
        "a retry has no effect besides its reply"
    );
}

#[test]
fn retire_handles_one_page_per_step_and_responds_after_the_last() {
    for (count, expected_extra_steps) in [(0, 0), (1, 0), (2, 0), (3, 1), (4, 1), (5, 2)] {
        let mut driver = with_open_txns(count, &["p"]);
        driver.call(commit("c", 1, &epoch(1)));
        let (ticket, effects) = run_first_step(&mut driver, retire("p"));
        let mut extra_steps = 0;
        let mut has_more = effects.contains(&more_pages());
        while has_more {
            assert_eq!(driver.take_response(ticket), None);
            extra_steps += 1;
            has_more = run_next_page(&mut driver).contains(&more_pages());
        }
        assert_eq!(extra_steps, expected_extra_steps, "{count}");
        assert_eq!(driver.take_response(ticket).unwrap().field("retired"), true);
        for n in 2..=count {
            assert_eq!(driver.call_read_only(get("c", n)).field("participants"), json!([]), "{n}");
        }
    }
}

#[test]
fn participant_being_retired_cannot_join_but_can_still_ack() {
    let mut driver = with_open_txns(5, &["p"]);
    driver.call(commit("c", 5, &epoch(1)));
    // The first page removes `p` from transactions 1 and 2 only.
    let (ticket, _) = run_first_step(&mut driver, retire("p"));
    let (joining, _) = run_first_step(&mut driver, register("c", 4, "p", &epoch(1)));
    assert_eq!(driver.take_response(joining).unwrap().status, 200, "p is still a participant of transaction 4");
    let (beginning, _) = run_first_step(&mut driver, begin("c", 9, &json!({"epoch": 1, "participants": ["p"]})));
    assert_eq!(driver.take_response(beginning).unwrap().summary(), "409 PARTICIPANT_RETIRED");
    let (acking, _) = run_first_step(&mut driver, ack("c", 5, "p", Outcome::Committed));
    assert_eq!(driver.take_response(acking).unwrap().summary(), "200 COMMITTED CLIENT preserved");
    driver.finish_paged_requests();
    driver.seal();
    driver.sync();
    assert_eq!(driver.take_response(ticket).unwrap().field("retired"), true);
}

#[test]
fn restart_resumes_an_interrupted_retire_and_reinstate_stops_it() {
    let mut driver = with_open_txns(5, &["p"]);
    driver.call(commit("c", 5, &epoch(1)));
    run_first_step(&mut driver, retire("p"));
    driver.restart();
    driver.finish_paged_requests();
    driver.seal();
    driver.sync();
    assert_eq!(driver.call_read_only(get("c", 5)).summary(), "200 COMMITTED CLIENT preserved");
    assert_eq!(driver.call_read_only(get("c", 4)).field("participants"), json!([]));

    let mut driver = with_open_txns(5, &["p"]);
    // Start again, and this time allow `p` again (`reinstate`) after the first page. It stays in transactions 3 to 5.
    let (ticket, _) = run_first_step(&mut driver, retire("p"));
    let (_, effects) = run_first_step(&mut driver, reinstate("p"));
    assert!(!effects.contains(&more_pages()));
    run_next_page(&mut driver);
    assert_eq!(driver.take_response(ticket).unwrap().field("retired"), false);
    let has_participant =
        |driver: &mut Driver, n| driver.call_read_only(get("c", n)).field("participants") != json!([]);
    assert_eq!([1, 2, 3, 4, 5].map(|n| has_participant(&mut driver, n)), [false, false, true, true, true]);
}

#[test]
fn forget_first_aborts_timed_out_transactions_one_page_per_step() {
    // Here a step that aborts a full page is always followed by another step.
    for (count, expected_extra_steps) in [(0, 0), (1, 0), (2, 1), (3, 1), (4, 2), (5, 2)] {
        let mut driver = with_small_pages();
        let item = |n| json!({"op": "begin", "txnId": id_text(n), "epoch": 1, "timeoutMs": 50});
        driver.call(batch("c", (1..=count).map(item).collect(), ORDERED));
        driver.advance_time(50);
        let (ticket, effects) = run_first_step(&mut driver, forget("c"));
        assert_eq!(aborted_ids(&effects), ids(1..=count.min(2)));
        let mut extra_steps = 0;
        let mut has_more = effects.contains(&more_pages());
        while has_more {
            assert_eq!(driver.take_response(ticket), None);
            extra_steps += 1;
            has_more = run_next_page(&mut driver).contains(&more_pages());
        }
        assert_eq!(extra_steps, expected_extra_steps, "{count}");
        assert_eq!(driver.take_response(ticket).unwrap().field("forgotten"), true, "{count}");
    }
}

#[test]
fn outcome_that_expires_between_pages_is_not_listed() {
    let limits = Limits { page: PAGE_SIZE, persist_time_ms: 100, min_committed_per_client: 0, ..Limits::default() };
    let mut driver = Driver::opened_with(limits);
    for n in 1..=5 {
        driver.call(begin("c", n, &epoch(1)));
        driver.call(commit("c", n, &epoch(1)));
    }
    let (ticket, _) = run_first_step(&mut driver, list_outcomes("c"));
    driver.advance_time(100);
    // Run the periodic cleanup that removes outcomes by age.
    driver.step(Input::Sweep(Sweep::Expiry));
    let (getting, _) = run_first_step(&mut driver, get("c", 1));
    assert_eq!(driver.take_response(getting).unwrap().summary(), "410 OUTCOME_EXPIRED");
    driver.finish_paged_requests();
    driver.seal();
    driver.sync();
    let response = driver.take_response(ticket).unwrap();
    assert_eq!(
        (response.field("outcomes"), &response.field("lastCommitted")["txnId"]),
        (json!([]), &json!(id_text(5)))
    );
}

#[test]
fn outcome_listing_is_the_same_for_every_page_size() {
    let list_with_page_size = |page: usize| {
        let mut driver = Driver::opened_with(Limits { page, ..Limits::default() });
        // The transactions commit out of id order. 2 keeps waiting for an ack, and 3 is left to time out.
        for n in [4, 2, 5, 1, 3] {
            let participants = if n == 2 { vec!["p"] } else { vec![] };
            driver.call(begin("c", n, &json!({"epoch": 1, "timeoutMs": 50, "participants": participants})));
            if n != 3 {
                driver.call(commit("c", n, &epoch(1)));
            }
        }
        driver.advance_time(50);
        driver.call(list_outcomes("c")).body
    };
    let single_page: Value = list_with_page_size(256);
    assert_eq!(single_page["outcomes"].as_array().unwrap().len(), 5, "the timed-out transaction is aborted and listed");
    for page in [1, 2, 3, 4, 5, 6] {
        assert_eq!(list_with_page_size(page), single_page, "{page}");
    }
    assert_eq!(with_small_pages().call_read_only(list_outcomes("x")).summary(), "404 CLIENT_NOT_FOUND");
}

#[test]
fn open_beyond_max_waiting_gets_429_but_completes_in_the_background() {
    let limits = Limits { page: PAGE_SIZE, max_waiting: 0, ..Limits::default() };
    let mut driver = Driver::opened_with(limits);
    let item = |n| json!({"op": "begin", "txnId": id_text(n), "epoch": 1});
    driver.call(batch("c", (1..=5).map(item).collect(), ORDERED));
    let (ticket, _) = run_first_step(&mut driver, open("c", 2));
    assert_eq!(driver.take_response(ticket).unwrap().summary(), "429 OVERLOADED");
    driver.finish_paged_requests();
    driver.seal();
    driver.sync();
    assert_eq!(driver.call_read_only(get("c", 5)).summary(), "200 ABORTED FENCED preserved");
    assert_eq!(driver.call(open("c", 2)).field("epoch"), 2, "a retry gets the result");
}

#[test]
fn forget_beyond_max_waiting_gets_429_but_completes_in_the_background() {
    let mut driver = Driver::opened_with(Limits { page: PAGE_SIZE, max_waiting: 0, ..Limits::default() });
    let item = |n| json!({"op": "begin", "txnId": id_text(n), "epoch": 1, "timeoutMs": 50});
    driver.call(batch("c", (1..=3).map(item).collect(), ORDERED));
    driver.advance_time(50);
    let (ticket, _) = run_first_step(&mut driver, forget("c"));
    assert_eq!(driver.take_response(ticket).unwrap().summary(), "429 OVERLOADED");
    driver.finish_paged_requests();
    driver.seal();
    driver.sync();
    assert_eq!(driver.call_read_only(forget("c")).field("forgotten"), true, "a retry gets the result");
    assert_eq!(driver.call_read_only(get("c", 3)).summary(), "410 OUTCOME_EXPIRED");
}

#[test]
fn dry_run_does_not_replace_a_forget_in_the_background() {
    let mut driver = Driver::opened_with(Limits { page: PAGE_SIZE, max_waiting: 0, ..Limits::default() });
    let item = |n| json!({"op": "begin", "txnId": id_text(n), "epoch": 1, "timeoutMs": 50});
    driver.call(batch("c", (1..=12).map(item).collect(), ORDERED));
    driver.advance_time(50);
    for request in [forget("c"), dry_run(forget("c"))] {
        let (ticket, _) = run_first_step(&mut driver, request);
        assert_eq!(driver.take_response(ticket).unwrap().summary(), "429 OVERLOADED");
    }
    driver.finish_paged_requests();
    driver.seal();
    driver.sync();
    assert_eq!(driver.call_read_only(get("c", 12)).summary(), "410 OUTCOME_EXPIRED");
}
