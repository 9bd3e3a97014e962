//! Calls that take several steps: a page of what they have to do in each.

use ratified_core::{Effect, Input, Limits, Request, Sweep, Ticket};
use ratified_protocol::{Outcome, TxnState};
use serde_json::{Value, json};

use crate::support::{
    Driver, WireResponse, ack, batch, begin, commit, epoch, forget, get, id_text, list_outcomes, open, prepare,
    register, reinstate, retire,
};

const PAGE: usize = 2;

fn driver() -> Driver {
    Driver::opened_with(Limits { page: PAGE, ..Limits::default() })
}

/// Client `c` with so many OPEN transactions of epoch 1, each with this participant.
fn with_open(count: u64, participants: &[&str]) -> Driver {
    let mut d = driver();
    let item = |n| json!({"op": "begin", "txnId": id_text(n), "epoch": 1, "participants": participants});
    d.call(batch("c", (1..=count).map(item).collect(), true));
    d
}

/// The transactions that a step has aborted, in order.
fn aborted(effects: &[Effect]) -> Vec<String> {
    let ended = effects.iter().filter_map(|effect| match effect {
        Effect::Transition(t) if t.to == TxnState::Aborted => Some(t.txn_id.to_string()),
        _ => None,
    });
    ended.collect()
}

fn ids(numbers: std::ops::RangeInclusive<u64>) -> Vec<String> {
    numbers.map(id_text).collect()
}

/// Hands a request in, and does no more than its own step.
fn first_page(d: &mut Driver, request: Request) -> (Ticket, Vec<Effect>) {
    let ticket = d.next_ticket();
    let effects = d.step(Input::Request { ticket, request });
    d.seal();
    d.sync();
    (ticket, effects)
}

fn next_page(d: &mut Driver) -> Vec<Effect> {
    let effects = d.step(Input::Sweep(Sweep::Calls));
    d.seal();
    d.sync();
    effects
}

fn again() -> Effect {
    Effect::SweepAgain(Sweep::Calls)
}

#[test]
fn an_open_ends_a_page_in_a_step_and_is_answered_after_the_last() {
    for (count, steps) in [(0, 0), (1, 0), (2, 0), (3, 1), (4, 1), (5, 2)] {
        let mut d = with_open(count, &[]);
        let (ticket, effects) = first_page(&mut d, open("c", 2));
        assert_eq!(aborted(&effects), ids(1..=count.min(2)));
        let mut taken = 0;
        let mut is_left = effects.contains(&again());
        while is_left {
            assert_eq!(d.take_response(ticket), None);
            let effects = next_page(&mut d);
            taken += 1;
            assert_eq!(aborted(&effects), ids(2 * taken + 1..=count.min(2 * taken + 2)));
            is_left = effects.contains(&again());
        }
        assert_eq!(taken, steps, "{count}");
        let told = d.take_response(ticket).unwrap();
        assert_eq!((told.field("epoch"), told.field("unfinished")), (json!(2), json!([])), "{count}");
    }
}

#[test]
fn the_epoch_is_raised_with_the_first_page_and_nothing_older_is_decided_otherwise() {
    let mut d = with_open(6, &[]);
    let (opening, _) = first_page(&mut d, open("c", 2));
    assert_eq!(d.take_response(opening), None);
    let fenced = |told: WireResponse| (told.summary(), told.field("currentEpoch"));
    let submit = |d: &mut Driver, request| {
        let (ticket, _) = first_page(d, request);
        d.take_response(ticket).unwrap()
    };
    assert_eq!(fenced(submit(&mut d, begin("c", 9, &epoch(1)))), ("409 FENCED".to_owned(), json!(2)));
    // Whoever meets one that is still OPEN ends it, whatever epoch it says.
    let ended = "ABORTED FENCED preserved";
    assert_eq!(submit(&mut d, commit("c", 6, &epoch(2))).summary(), format!("409 OUTCOME_ABORTED: {ended}"));
    assert_eq!(submit(&mut d, prepare("c", 5, &epoch(2))).summary(), format!("409 OUTCOME_ABORTED: {ended}"));
    assert_eq!(submit(&mut d, get("c", 4)).summary(), format!("200 {ended}"));
    d.finish_paged_requests();
    d.seal();
    d.sync();
    assert_eq!(d.take_response(opening).unwrap().field("epoch"), 2);
    assert_eq!(d.call_read_only(get("c", 3)).summary(), format!("200 {ended}"));
}

#[test]
fn a_start_goes_on_with_an_open_that_was_half_done() {
    let mut d = with_open(5, &[]);
    first_page(&mut d, open("c", 2));
    d.restart();
    assert_eq!(aborted(&d.step(Input::Sweep(Sweep::Calls))), ids(3..=4));
    d.seal();
    d.sync();
    d.restart();
    // The same call again, since it was not answered.
    let told = d.call(open("c", 2));
    assert_eq!((told.field("epoch"), told.field("unfinished")), (json!(2), json!([])));
    for n in 1..=5 {
        assert_eq!(d.call_read_only(get("c", n)).summary(), "200 ABORTED FENCED preserved", "{n}");
    }
}

#[test]
fn a_second_open_between_the_pages_wins_and_the_first_is_told() {
    let mut d = with_open(5, &[]);
    let (first, _) = first_page(&mut d, open("c", 2));
    let (second, _) = first_page(&mut d, open("c", 3));
    let (repeated, _) = first_page(&mut d, open("c", 2));
    assert_eq!(d.take_response(repeated).unwrap().summary(), "409 FENCED");
    d.finish_paged_requests();
    d.seal();
    d.sync();
    let told = d.take_response(first).unwrap();
    assert_eq!((told.summary(), told.field("currentEpoch")), ("409 FENCED".to_owned(), json!(3)));
    assert_eq!(d.take_response(second).unwrap().field("epoch"), 3);
}

#[test]
fn what_is_prepared_is_looked_at_and_left_alone() {
    let mut d = with_open(5, &[]);
    for n in [1, 2, 4] {
        d.call(prepare("c", n, &epoch(1)));
    }
    let (ticket, effects) = first_page(&mut d, open("c", 2));
    assert_eq!(aborted(&effects), [] as [String; 0], "two were looked at");
    assert_eq!(aborted(&next_page(&mut d)), ids(3..=3));
    assert_eq!(aborted(&next_page(&mut d)), ids(5..=5));
    assert_eq!(d.take_response(ticket).unwrap().ids("unfinished"), [1, 2, 4]);
    let (again, effects) = first_page(&mut d, open("c", 2));
    assert_eq!(
        (effects.len(), d.take_response(again).unwrap().ids("unfinished")),
        (1, vec![1, 2, 4]),
        "nothing is left to do"
    );
}

#[test]
fn a_retirement_leaves_a_page_in_a_step_and_is_answered_after_the_last() {
    for (count, steps) in [(0, 0), (1, 0), (2, 0), (3, 1), (4, 1), (5, 2)] {
        let mut d = with_open(count, &["p"]);
        d.call(commit("c", 1, &epoch(1)));
        let (ticket, effects) = first_page(&mut d, retire("p"));
        let mut taken = 0;
        let mut is_left = effects.contains(&again());
        while is_left {
            assert_eq!(d.take_response(ticket), None);
            taken += 1;
            is_left = next_page(&mut d).contains(&again());
        }
        assert_eq!(taken, steps, "{count}");
        assert_eq!(d.take_response(ticket).unwrap().field("retired"), true);
        for n in 2..=count {
            assert_eq!(d.call_read_only(get("c", n)).field("participants"), json!([]), "{n}");
        }
    }
}

#[test]
fn between_the_pages_a_retired_participant_joins_nothing_and_may_still_acknowledge() {
    let mut d = with_open(5, &["p"]);
    d.call(commit("c", 5, &epoch(1)));
    let (ticket, _) = first_page(&mut d, retire("p"));
    let (joining, _) = first_page(&mut d, register("c", 4, "p", &epoch(1)));
    assert_eq!(d.take_response(joining).unwrap().status, 200, "it takes part in that already");
    let (beginning, _) = first_page(&mut d, begin("c", 9, &json!({"epoch": 1, "participants": ["p"]})));
    assert_eq!(d.take_response(beginning).unwrap().summary(), "409 PARTICIPANT_RETIRED");
    let (acking, _) = first_page(&mut d, ack("c", 5, "p", Outcome::Committed));
    assert_eq!(d.take_response(acking).unwrap().summary(), "200 COMMITTED CLIENT preserved");
    d.finish_paged_requests();
    d.seal();
    d.sync();
    assert_eq!(d.take_response(ticket).unwrap().field("retired"), true);
}

#[test]
fn a_start_goes_on_with_a_retirement_and_a_reinstatement_ends_it() {
    let mut d = with_open(5, &["p"]);
    d.call(commit("c", 5, &epoch(1)));
    first_page(&mut d, retire("p"));
    d.restart();
    d.finish_paged_requests();
    d.seal();
    d.sync();
    assert_eq!(d.call_read_only(get("c", 5)).summary(), "200 COMMITTED CLIENT preserved");
    assert_eq!(d.call_read_only(get("c", 4)).field("participants"), json!([]));

    let mut d = with_open(5, &["p"]);
    let (ticket, _) = first_page(&mut d, retire("p"));
    let (_, effects) = first_page(&mut d, reinstate("p"));
    assert!(!effects.contains(&again()));
    next_page(&mut d);
    assert_eq!(d.take_response(ticket).unwrap().field("retired"), false);
    let takes_part = |d: &mut Driver, n| d.call_read_only(get("c", n)).field("participants") != json!([]);
    assert_eq!([1, 2, 3, 4, 5].map(|n| takes_part(&mut d, n)), [false, false, true, true, true]);
}

#[test]
fn a_client_is_forgotten_once_all_that_is_over_of_it_is_ended() {
    for (count, steps) in [(0, 0), (1, 0), (2, 1), (3, 1), (4, 2), (5, 2)] {
        let mut d = driver();
        let item = |n| json!({"op": "begin", "txnId": id_text(n), "epoch": 1, "timeoutMs": 50});
        d.call(batch("c", (1..=count).map(item).collect(), true));
        d.advance_time(50);
        let (ticket, effects) = first_page(&mut d, forget("c"));
        assert_eq!(aborted(&effects), ids(1..=count.min(2)));
        let (mut taken, mut is_left) = (0, effects.contains(&again()));
        while is_left {
            assert_eq!(d.take_response(ticket), None);
            taken += 1;
            is_left = next_page(&mut d).contains(&again());
        }
        assert_eq!(taken, steps, "{count}");
        assert_eq!(d.take_response(ticket).unwrap().field("forgotten"), true, "{count}");
    }
}

#[test]
fn what_has_expired_between_the_pages_of_a_list_is_not_told_any_more() {
    let limits = Limits { page: PAGE, persist_time_ms: 100, min_committed_per_client: 0, ..Limits::default() };
    let mut d = Driver::opened_with(limits);
    for n in 1..=5 {
        d.call(begin("c", n, &epoch(1)));
        d.call(commit("c", n, &epoch(1)));
    }
    let (ticket, _) = first_page(&mut d, list_outcomes("c"));
    d.advance_time(100);
    d.step(Input::Sweep(Sweep::Expiry));
    let (looking, _) = first_page(&mut d, get("c", 1));
    assert_eq!(d.take_response(looking).unwrap().summary(), "410 OUTCOME_EXPIRED");
    d.finish_paged_requests();
    d.seal();
    d.sync();
    let told = d.take_response(ticket).unwrap();
    assert_eq!((told.field("outcomes"), &told.field("lastCommitted")["txnId"]), (json!([]), &json!(id_text(5))));
}

#[test]
fn a_list_of_the_preserver_is_the_same_in_pages_as_in_one() {
    let listed = |page: usize| {
        let mut d = Driver::opened_with(Limits { page, ..Limits::default() });
        for n in [4, 2, 5, 1, 3] {
            d.call(begin(
                "c",
                n,
                &json!({"epoch": 1, "timeoutMs": 50, "participants": if n == 2 { vec!["p"] } else { vec![] }}),
            ));
            if n != 3 {
                d.call(commit("c", n, &epoch(1)));
            }
        }
        d.advance_time(50);
        d.call(list_outcomes("c")).body
    };
    let whole: Value = listed(256);
    assert_eq!(whole["outcomes"].as_array().unwrap().len(), 5, "what is over is ended first");
    for page in [1, 2, 3, 4, 5, 6] {
        assert_eq!(listed(page), whole, "{page}");
    }
    assert_eq!(driver().call_read_only(list_outcomes("x")).summary(), "404 CLIENT_NOT_FOUND");
}

#[test]
fn more_calls_on_their_way_than_may_wait_are_refused_and_done_all_the_same() {
    let limits = Limits { page: PAGE, max_waiting: 0, ..Limits::default() };
    let mut d = Driver::opened_with(limits);
    let item = |n| json!({"op": "begin", "txnId": id_text(n), "epoch": 1});
    d.call(batch("c", (1..=5).map(item).collect(), true));
    let (ticket, _) = first_page(&mut d, open("c", 2));
    assert_eq!(d.take_response(ticket).unwrap().summary(), "429 OVERLOADED");
    d.finish_paged_requests();
    d.seal();
    d.sync();
    assert_eq!(d.call_read_only(get("c", 5)).summary(), "200 ABORTED FENCED preserved");
    assert_eq!(d.call(open("c", 2)).field("epoch"), 2, "the same call again");
}

#[test]
fn a_client_is_forgotten_even_if_nobody_may_wait_for_it() {
    let mut d = Driver::opened_with(Limits { page: PAGE, max_waiting: 0, ..Limits::default() });
    let item = |n| json!({"op": "begin", "txnId": id_text(n), "epoch": 1, "timeoutMs": 50});
    d.call(batch("c", (1..=3).map(item).collect(), true));
    d.advance_time(50);
    let (ticket, _) = first_page(&mut d, forget("c"));
    assert_eq!(d.take_response(ticket).unwrap().summary(), "429 OVERLOADED");
    d.finish_paged_requests();
    d.seal();
    d.sync();
    assert_eq!(d.call_read_only(forget("c")).field("forgotten"), true, "the same call again");
    assert_eq!(d.call_read_only(get("c", 3)).summary(), "410 OUTCOME_EXPIRED");
}
