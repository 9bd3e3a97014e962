//! Each invariant can fail: one thing is broken in a state machine that is in order, and the invariant names the place.

use bytes::Bytes;
use ratified_protocol::{
    BeginRequest, EndReason, Epoch, Incarnation, OpenRequest, ParticipantName, RequestBody, ShortText, decode_body,
};
use serde_json::{Value, json};
use uuid::Uuid;

use super::*;
use crate::{
    machine::{StateMachine, check_invariants},
    preserver::OutcomeEntry,
    recovery::Recovery,
    state::timers::TxnTimes,
    types::{
        DecisionRecord, Effect, Input, LastCommittedRecord, Limits, Now, OperatorAction, OperatorRequest,
        ParticipantRecord, Request, Revision, Ticket, TxnCall, Uptime,
    },
};

const HELD: u64 = 1;
const LEASED: u64 = 2;
const COMMITTED: u64 = 4;
const COMMITTING: u64 = 5;
const ABORTED: u64 = 6;
const ABORTING: u64 = 7;
const OPEN: u64 = 8;
const ABSENT: u64 = 9;

fn name(name: &str) -> ClientName {
    name.parse().unwrap()
}

fn participant(name: &str) -> ParticipantName {
    name.parse().unwrap()
}

fn id(n: u64) -> TxnId {
    format!("00000000-0000-7000-8000-{n:012}").parse().unwrap()
}

fn body<T: RequestBody>(json: &Value) -> T {
    decode_body(&serde_json::to_vec(json).unwrap()).unwrap()
}

/// A state machine, and the number of the next request.
struct Scene(StateMachine, u64);

impl Scene {
    fn ask(&mut self, request: Request) {
        self.1 += 1;
        let mut effects = Vec::new();
        self.0.step(Now::default(), Input::Request { ticket: Ticket(self.1), request }, &mut effects);
        let refused = effects.iter().find(|e| matches!(e, Effect::Reply { answer: crate::Answer::Problem(_), .. }));
        assert_eq!(refused, None);
    }

    fn open(&mut self, client: &str, by: u128) {
        let body = OpenRequest {
            incarnation: Incarnation::new(Uuid::from_u128(by)),
            owner: None,
            create: true,
            generation: None,
        };
        self.ask(Request::Open { client: name(client), body, by: None });
    }

    fn call(&mut self, client: &str, n: u64, call: TxnCall, wait_ms: u64) {
        self.ask(Request::Txn { client: name(client), txn_id: id(n), call, wait_ms });
    }

    fn begin(&mut self, client: &str, n: u64, epoch: u64, participants: &[&str]) {
        let begin: BeginRequest = body(&json!({"epoch": epoch, "participants": participants}));
        self.call(client, n, TxnCall::Begin(begin), 0);
    }
}

/// Client `c` with a transaction in every state, a parked commit and two parked polls, one for the checks of `g`; `gone`
/// is a tombstone, `idle` idle.
fn machine() -> StateMachine {
    let limits = Limits {
        persist_count: 1,
        max_outcomes_per_client: 1,
        client_retention_ms: Some(1000),
        max_waiting: 3,
        ..Limits::default()
    };
    let (machine, _) = Recovery::new(limits, 1).finish(Now::default()).unwrap();
    let mut scene = Scene(machine, 0);
    scene.open("idle", 1);
    scene.open("gone", 1);
    scene.begin("gone", 1, 1, &[]);
    scene.call("gone", 1, TxnCall::Abort(body(&json!({"epoch": 1}))), 0);
    scene.ask(Request::Operate(Box::new(OperatorRequest::new(OperatorAction::Forget(name("gone")), None))));

    scene.open("c", 1);
    scene.begin("c", HELD, 1, &[]);
    let asked = json!({"group": "g", "afterMs": 1000});
    scene.call("c", HELD, TxnCall::Prepare(body(&json!({"epoch": 1, "payload": "aGVsZA==", "checkBack": asked}))), 0);
    scene.open("c", 2);
    scene.begin("c", LEASED, 2, &[]);
    scene.call("c", LEASED, TxnCall::Prepare(body(&json!({"epoch": 2, "preparedTimeoutMs": 60_000}))), 0);
    scene.begin("c", COMMITTED, 2, &[]);
    scene.call("c", COMMITTED, TxnCall::Commit(body(&json!({"epoch": 2}))), 0);
    scene.begin("c", COMMITTING, 2, &["p"]);
    scene.call("c", COMMITTING, TxnCall::Commit(body(&json!({"epoch": 2, "payload": "bGFzdA=="}))), 1000);
    scene.begin("c", ABORTED, 2, &[]);
    scene.call("c", ABORTED, TxnCall::Abort(body(&json!({"epoch": 2}))), 0);
    scene.begin("c", ABORTING, 2, &["p"]);
    scene.call("c", ABORTING, TxnCall::Abort(body(&json!({"epoch": 2}))), 0);
    scene.begin("c", OPEN, 2, &[]);
    scene.ask(Request::Decisions { participant: participant("q"), after: None, wait_ms: 1000 });
    scene.ask(Request::Checks { group: participant("g"), most: None, wait_ms: 2000 });
    scene.0.seal(&mut Vec::new());
    scene.0
}

fn client<'a>(book: &'a mut State, of: &str) -> &'a mut Client {
    book.clients.get_mut(&name(of)).unwrap()
}

fn txn(book: &mut State, n: u64) -> &mut Transaction {
    client(book, "c").unfinished.get_mut(&id(n)).unwrap()
}

fn entry(outcome: Outcome, flushed: bool) -> OutcomeEntry {
    let end_reason = EndReason::Client;
    OutcomeEntry { outcome, end_reason, checkpoint_id: None, terminal: None, flushed, revision: Revision::default() }
}

fn last(n: u64) -> LastCommittedRecord {
    let end_time = Now::default().wall;
    LastCommittedRecord { txn_id: id(n), checkpoint_id: None, end_time, end_reason: EndReason::Client }
}

/// What an invariant says of a state machine in which one thing is broken.
#[track_caller]
fn assert_broken(check: Invariant, place: &str, break_it: impl FnOnce(&mut State)) {
    let mut machine = machine();
    assert_eq!(check(&machine.invariant_view()), Ok(()), "before it is broken");
    break_it(machine.state_mut());
    assert_eq!(check(&machine.invariant_view()), Err(place.to_owned()));
}

#[test]
fn a_state_machine_in_order_passes_and_the_first_broken_invariant_is_named() {
    let mut machine = machine();
    assert_eq!(check_invariants(&machine), Ok(()));
    let book = machine.state_mut();
    assert_eq!(book.unfinished_counts, [1, 2, 1, 1]);
    book.tombstone_count = 2;
    book.unfinished_counts = [0; 4];
    assert_eq!(check_invariants(&machine), Err("a tombstone has nothing left: 1 tombstones".to_owned()));
}

#[test]
fn a_header_that_is_terminal_or_has_a_decision_of_no_outcome_is_found() {
    assert_broken(states_match_decisions, "c/00000000-0000-7000-8000-000000000005 COMMITTED", |book| {
        txn(book, COMMITTING).record.state = TxnState::Committed;
    });
    assert_broken(states_match_decisions, "c/00000000-0000-7000-8000-000000000005 COMMITTING", |book| {
        txn(book, COMMITTING).record.decision = None;
    });
}

#[test]
fn an_ending_header_that_waits_for_nobody_is_found() {
    assert_broken(decided_txns_await_acks, "c/00000000-0000-7000-8000-000000000005 COMMITTING", |book| {
        txn(book, COMMITTING).acks.insert(participant("p"));
    });
}

#[test]
fn an_open_transaction_of_an_older_epoch_and_any_of_a_newer_one_is_found() {
    assert_broken(open_txns_have_current_epoch, "c/00000000-0000-7000-8000-000000000008", |book| {
        client(book, "c").record.epoch = Epoch::new(3);
    });
    assert_broken(open_txns_have_current_epoch, "c/00000000-0000-7000-8000-000000000001", |book| {
        txn(book, HELD).record.epoch = Epoch::new(3);
    });
}

#[test]
fn a_missing_and_a_needless_deadline_are_found() {
    assert_broken(deadlines_match_states, "c/00000000-0000-7000-8000-000000000008 OPEN", |book| {
        txn(book, OPEN).deadline = None;
    });
    assert_broken(deadlines_match_states, "c/00000000-0000-7000-8000-000000000001 PREPARED", |book| {
        txn(book, HELD).deadline = Some(Uptime::from_millis(1));
    });
}

#[test]
fn a_missing_and_a_needless_timer_are_found() {
    assert_broken(timers_match_txns, "c/00000000-0000-7000-8000-000000000008", |book| {
        let header = txn(book, OPEN).clone();
        book.timers.remove(&name("c"), id(OPEN), TxnTimes::of(&header));
    });
    // One of two entries, the other is there.
    for (n, place) in
        [(OPEN, "c/00000000-0000-7000-8000-000000000008"), (LEASED, "c/00000000-0000-7000-8000-000000000002")]
    {
        assert_broken(timers_match_txns, place, |book| {
            let mut since = txn(book, n).clone();
            since.deadline = None;
            book.timers.remove(&name("c"), id(n), TxnTimes::of(&since));
        });
        assert_broken(timers_match_txns, place, |book| {
            let mut since = txn(book, n).clone();
            book.timers.remove(&name("c"), id(n), TxnTimes::of(&since));
            since.deadline = None;
            book.timers.add(&name("c"), id(n), TxnTimes::of(&since));
        });
    }
    assert_broken(timers_match_txns, "[2, 2, 2, 2, 2] entries for [2, 1, 2, 2, 2]", |book| {
        let mut stranger = txn(book, OPEN).clone();
        stranger.deadline = None;
        book.timers.add(&name("idle"), id(OPEN), TxnTimes::of(&stranger));
    });
    assert_broken(timers_match_txns, "c/00000000-0000-7000-8000-000000000005", |book| {
        let header = txn(book, COMMITTING).clone();
        book.timers.remove(&name("c"), id(COMMITTING), TxnTimes::of(&header));
    });
    assert_broken(timers_match_txns, "c/00000000-0000-7000-8000-000000000007", |book| {
        txn(book, ABORTING).awaiting_acks_since = None;
    });
    assert_broken(timers_match_txns, "busy clients", |book| {
        book.clients_with_unfinished.insert(name("idle"));
    });
}

#[test]
fn a_participant_that_is_indexed_wrongly_is_found() {
    assert_broken(participant_index_matches_txns, "members", |book| {
        book.participants.leave(&participant("p"), &name("c"), id(COMMITTING));
    });
    assert_broken(participant_index_matches_txns, "pending decisions", |book| {
        let number = txn(book, COMMITTING).record.decision.unwrap().number;
        book.participants.remove_expected_ack(&participant("p"), number);
    });
    let place = "c/00000000-0000-7000-8000-000000000005 has a retired participant";
    assert_broken(participant_index_matches_txns, place, |book| {
        book.participants.set_record(participant("p"), ParticipantRecord { retired: true, reason: None });
    });
}

#[test]
fn a_check_that_is_indexed_wrongly_or_follows_the_last_one_is_found() {
    let next = (participant("g"), Uptime::from_millis(1000));
    assert_broken(check_index_matches_txns, "index", |book| book.checks.remove(&next, &name("c"), id(HELD)));
    assert_broken(check_index_matches_txns, "index", |book| book.checks.add(&next, &name("c"), id(LEASED)));
    let place = "c/00000000-0000-7000-8000-000000000001 was asked for often enough";
    assert_broken(check_index_matches_txns, place, |book| {
        let asked = txn(book, HELD).record.check_back.as_mut().unwrap();
        (asked.max_checks, asked.unknown_answers) = (1.try_into().ok(), 1);
    });
}

#[test]
fn an_outcome_without_its_header_and_one_that_is_early_are_found() {
    assert_broken(preserver_matches_txns, "c/00000000-0000-7000-8000-000000000008 outcome", |book| {
        book.preserver.append(&name("c"), id(OPEN), entry(Outcome::Committed, false));
    });
    assert_broken(preserver_matches_txns, "c/00000000-0000-7000-8000-000000000008 early", |book| {
        let header = txn(book, OPEN);
        header.record.state = TxnState::Aborting;
        header.record.decision = Some(DecisionRecord { reason: EndReason::Client, number: 3 });
        book.preserver.append(&name("c"), id(OPEN), entry(Outcome::Aborted, true));
    });
    assert_broken(preserver_matches_txns, "c/00000000-0000-7000-8000-000000000009 live false", |book| {
        book.preserver.append(&name("c"), id(ABSENT), entry(Outcome::Committed, false));
    });
}

#[test]
fn more_outcomes_than_the_limit_are_found() {
    assert_broken(preserver_is_bounded, "c keeps 1 COMMITTED", |book| {
        (book.limits.persist_count, book.limits.max_outcomes_per_client) = (0, 0);
    });
}

#[test]
fn a_last_commit_that_is_not_the_newest_or_has_another_payload_is_found() {
    let older = format!("c last {:?}, newest {:?}", Some(id(COMMITTED)), Some(id(COMMITTING)));
    assert_broken(last_committed_is_newest, &older, |book| {
        client(book, "c").record.last_committed = Some(last(COMMITTED));
    });
    assert_broken(last_committed_is_newest, "c payload", |book| client(book, "c").last_payload = None);
    assert_broken(last_committed_is_newest, "idle payload", |book| {
        client(book, "idle").last_payload = Some(Bytes::from_static(b"whose?"));
    });
}

#[test]
fn a_newest_id_that_is_not_and_a_stamp_of_the_future_are_found() {
    assert_broken(watermarks_cover_ids_and_times, &format!("c newest {:?}", Some(id(ABORTING))), |book| {
        client(book, "c").record.newest_txn_id = Some(id(ABORTING));
    });
    assert_broken(watermarks_cover_ids_and_times, "c stamp", |book| {
        client(book, "c").record.written = Uptime::from_millis(1);
    });
    assert_broken(watermarks_cover_ids_and_times, "c stamp", |book| {
        client(book, "c").last_changed = Uptime::from_millis(1)
    });
}

#[test]
fn a_tombstone_with_anything_left_is_found() {
    assert_broken(tombstones_are_empty, "gone", |book| {
        let header = txn(book, OPEN).clone();
        client(book, "gone").unfinished.insert(id(OPEN), header);
    });
    assert_broken(tombstones_are_empty, "gone", |book| client(book, "gone").record.last_committed = Some(last(1)));
    assert_broken(tombstones_are_empty, "gone", |book| {
        client(book, "gone").record.owner = Some(ShortText::try_from("somebody".to_owned()).unwrap());
    });
    assert_broken(tombstones_are_empty, "gone", |book| {
        book.preserver.append(&name("gone"), id(1), entry(Outcome::Aborted, false));
    });
    assert_broken(tombstones_are_empty, "gone", |book| client(book, "gone").record.evicted_through = None);
    assert_broken(tombstones_are_empty, "1 tombstones", |book| book.tombstone_count = 2);
}

#[test]
fn a_wrong_count_is_found() {
    assert_broken(counts_match_contents, "c [1, 2, 1, 1]", |book| client(book, "c").unfinished_counts = [1, 2, 1, 2]);
    assert_broken(counts_match_contents, "[1, 2, 1, 1]", |book| book.unfinished_counts = [1, 2, 1, 2]);
    assert_broken(counts_match_contents, "8 payload bytes", |book| book.payload_bytes = 12);
    assert_broken(counts_match_contents, "stray index entries", |book| book.stats.stray_index_entries = 1);
}

#[test]
fn a_parked_request_with_nothing_to_wait_for_is_found() {
    assert_broken(parked_requests_are_pending, "too many", |book| book.limits.max_waiting = 1);
    assert_broken(parked_requests_are_pending, "c/00000000-0000-7000-8000-000000000005", |book| {
        client(book, "c").unfinished.remove(&id(COMMITTING));
    });
    assert_broken(parked_requests_are_pending, "q", |book| {
        book.participants.expect_ack(&participant("q"), 3, &name("c"), id(COMMITTING));
    });
    assert_broken(parked_requests_are_pending, "g", |book| {
        let sooner = (participant("g"), Uptime::from_millis(999));
        book.checks.add(&sooner, &name("c"), id(HELD));
    });
}

#[test]
fn an_idle_client_that_is_not_indexed_or_under_another_time_is_found() {
    assert_broken(idle_clients_are_indexed, "1 idle clients", |book| {
        book.timers.set_idle(Some(Uptime::default()), None, &name("idle"));
    });
    assert_broken(idle_clients_are_indexed, "idle", |book| client(book, "idle").last_changed = Uptime::from_millis(1));
}
