//! Tests that each invariant of the coordinator's state can fail. Each test corrupts one part of a valid state, and
//! expects the invariant to report the location, often as `client/transaction id`.
//!
//! `machine()` builds the valid state. Its times are all 0. Counts such as `[1, 2, 1, 1]` are those of OPEN, PREPARED,
//! COMMITTING and ABORTING transactions.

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

// The numbers of client `c`'s transactions, named after their states. `id` turns a number into a transaction id.
const PREPARED: u64 = 1;
const PREPARED_WITH_TIMEOUT: u64 = 2;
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

/// Sends requests to a state machine, each with a new ticket (correlation id).
struct Driver {
    machine: StateMachine,
    last_ticket: u64,
}

impl Driver {
    /// Sends a request, and asserts that it is not rejected.
    fn send(&mut self, request: Request) {
        self.last_ticket += 1;
        let mut effects = Vec::new();
        self.machine.step(Now::default(), Input::Request { ticket: Ticket(self.last_ticket), request }, &mut effects);
        let rejection =
            effects.iter().find(|e| matches!(e, Effect::Reply { response: crate::MachineResponse::Problem(_), .. }));
        assert_eq!(rejection, None);
    }

    /// Opens a client. Each new `incarnation` (the idempotency key of an `open`) raises the epoch by one.
    fn open(&mut self, client: &str, incarnation: u128) {
        let body = OpenRequest {
            incarnation: Incarnation::new(Uuid::from_u128(incarnation)),
            owner: None,
            create: true,
            generation: None,
            if_epoch: None,
        };
        self.send(Request::Open { client: name(client), body, by: None });
    }

    /// Sends a call about transaction `n`. With a `wait_ms` above 0, a commit waits for its acknowledgements.
    fn call(&mut self, client: &str, n: u64, call: TxnCall, wait_ms: u64) {
        self.send(Request::Txn { client: name(client), txn_id: id(n), call, wait_ms });
    }

    fn begin(&mut self, client: &str, n: u64, epoch: u64, participants: &[&str]) {
        let begin: BeginRequest = body(&json!({"epoch": epoch, "participants": participants}));
        self.call(client, n, TxnCall::Begin(begin), 0);
    }
}

/// Builds a valid state machine with:
///
/// - client `c`, which has a transaction in every state;
/// - client `gone`, which an operator has forgotten, so that only a tombstone remains;
/// - client `idle`, which has no transactions;
/// - three waiting requests: a commit that participant `p` has not acknowledged, a poll for the decisions of
///   participant `q`, and a poll for the check-backs of producer group `g`.
fn machine() -> StateMachine {
    let limits = Limits {
        persist_count: 1,
        max_outcomes_per_client: 1,
        client_retention_ms: Some(1000),
        max_waiting: 3,
        ..Limits::default()
    };
    let (machine, _) = Recovery::new(limits, 1).finish(Now::default()).unwrap();
    let mut driver = Driver { machine, last_ticket: 0 };
    driver.open("idle", 1);
    driver.open("gone", 1);
    driver.begin("gone", 1, 1, &[]);
    driver.call("gone", 1, TxnCall::Abort(body(&json!({"epoch": 1}))), 0);
    driver.send(Request::Operator(Box::new(OperatorRequest::new(OperatorAction::Forget(name("gone")), None))));

    driver.open("c", 1);
    driver.begin("c", PREPARED, 1, &[]);
    // With this check-back, the coordinator asks group `g` for the outcome 1000 ms after the prepare. The two payloads
    // below are "held" and "last" in base64.
    let check_back = json!({"group": "g", "afterMs": 1000});
    driver.call(
        "c",
        PREPARED,
        TxnCall::Prepare(body(&json!({"epoch": 1, "payload": "aGVsZA==", "checkBack": check_back}))),
        0,
    );
    driver.open("c", 2);
    driver.begin("c", PREPARED_WITH_TIMEOUT, 2, &[]);
    driver.call(
        "c",
        PREPARED_WITH_TIMEOUT,
        TxnCall::Prepare(body(&json!({"epoch": 2, "preparedTimeoutMs": 60_000}))),
        0,
    );
    driver.begin("c", COMMITTED, 2, &[]);
    driver.call("c", COMMITTED, TxnCall::Commit(body(&json!({"epoch": 2}))), 0);
    driver.begin("c", COMMITTING, 2, &["p"]);
    driver.call("c", COMMITTING, TxnCall::Commit(body(&json!({"epoch": 2, "payload": "bGFzdA=="}))), 1000);
    driver.begin("c", ABORTED, 2, &[]);
    driver.call("c", ABORTED, TxnCall::Abort(body(&json!({"epoch": 2}))), 0);
    driver.begin("c", ABORTING, 2, &["p"]);
    driver.call("c", ABORTING, TxnCall::Abort(body(&json!({"epoch": 2}))), 0);
    driver.begin("c", OPEN, 2, &[]);
    driver.send(Request::Decisions { participant: participant("q"), after: None, wait_ms: 1000 });
    driver.send(Request::Checks { group: participant("g"), max_checks: None, wait_ms: 2000 });
    driver.machine.seal(&mut Vec::new());
    driver.machine
}

fn client<'a>(state: &'a mut State, client_name: &str) -> &'a mut Client {
    state.clients.get_mut(&name(client_name)).unwrap()
}

fn txn(state: &mut State, n: u64) -> &mut Transaction {
    client(state, "c").unfinished.get_mut(&id(n)).unwrap()
}

/// Returns an entry for the preserver, the table of outcomes, whose transaction still awaits acknowledgements.
/// `flushed` claims that the entry was written to the store.
fn outcome_entry(outcome: Outcome, flushed: bool) -> OutcomeEntry {
    let end_reason = EndReason::Client;
    OutcomeEntry { outcome, end_reason, checkpoint_id: None, terminal: None, flushed, revision: Revision::default() }
}

fn last_commit(n: u64) -> LastCommittedRecord {
    let end_time = Now::default().wall;
    LastCommittedRecord { txn_id: id(n), checkpoint_id: None, end_time, end_reason: EndReason::Client }
}

/// Asserts that `check` passes on the valid state, and reports `location` after `corrupt` has changed that state.
#[track_caller]
fn assert_violation(check: Invariant, location: &str, corrupt: impl FnOnce(&mut State)) {
    let mut machine = machine();
    assert_eq!(check(&machine.invariant_view()), Ok(()), "the invariant holds before the corruption");
    corrupt(machine.state_mut());
    assert_eq!(check(&machine.invariant_view()), Err(location.to_owned()));
}

#[test]
fn valid_state_passes_and_the_first_violation_is_reported() {
    let mut machine = machine();
    assert_eq!(check_invariants(&machine), Ok(()));
    let state = machine.state_mut();
    assert_eq!(state.unfinished_counts, [1, 2, 1, 1]);
    state.tombstone_count = 2;
    state.unfinished_counts = [0; 4];
    assert_eq!(check_invariants(&machine), Err("tombstones must be empty and counted: found 1 tombstones".to_owned()));
}

#[test]
fn detects_a_terminal_state_or_missing_decision_in_an_unfinished_txn() {
    assert_violation(states_match_decisions, "c/00000000-0000-7000-8000-000000000005 COMMITTED", |state| {
        txn(state, COMMITTING).record.state = TxnState::Committed;
    });
    assert_violation(states_match_decisions, "c/00000000-0000-7000-8000-000000000005 COMMITTING", |state| {
        txn(state, COMMITTING).record.decision = None;
    });
}

#[test]
fn detects_a_fully_acknowledged_txn_that_is_still_unfinished() {
    assert_violation(decided_txns_await_acks, "c/00000000-0000-7000-8000-000000000005 COMMITTING", |state| {
        txn(state, COMMITTING).acks.insert(participant("p"));
    });
}

#[test]
fn detects_an_open_txn_of_an_older_epoch_and_any_txn_of_a_newer_epoch() {
    assert_violation(open_txns_have_current_epoch, "c/00000000-0000-7000-8000-000000000008", |state| {
        client(state, "c").record.epoch = Epoch::new(3);
    });
    assert_violation(open_txns_have_current_epoch, "c/00000000-0000-7000-8000-000000000001", |state| {
        txn(state, PREPARED).record.epoch = Epoch::new(3);
    });
}

#[test]
fn detects_a_missing_or_extra_deadline() {
    assert_violation(deadlines_match_states, "c/00000000-0000-7000-8000-000000000008 OPEN", |state| {
        txn(state, OPEN).deadline = None;
    });
    assert_violation(deadlines_match_states, "c/00000000-0000-7000-8000-000000000001 PREPARED", |state| {
        txn(state, PREPARED).deadline = Some(Uptime::from_millis(1));
    });
}

#[test]
fn detects_a_missing_or_extra_timer_entry() {
    assert_violation(timers_match_txns, "c/00000000-0000-7000-8000-000000000008", |state| {
        let copy = txn(state, OPEN).clone();
        state.timers.remove(&name("c"), id(OPEN), TxnTimes::of(&copy));
    });
    // These transactions each have two entries: one for the age and one for the deadline. Remove only one at a time.
    for (n, location) in [
        (OPEN, "c/00000000-0000-7000-8000-000000000008"),
        (PREPARED_WITH_TIMEOUT, "c/00000000-0000-7000-8000-000000000002"),
    ] {
        assert_violation(timers_match_txns, location, |state| {
            // Remove only the age entry: a copy without a deadline has no deadline entry to remove.
            let mut copy = txn(state, n).clone();
            copy.deadline = None;
            state.timers.remove(&name("c"), id(n), TxnTimes::of(&copy));
        });
        assert_violation(timers_match_txns, location, |state| {
            // Remove only the deadline entry: remove both, and add the age entry back.
            let mut copy = txn(state, n).clone();
            state.timers.remove(&name("c"), id(n), TxnTimes::of(&copy));
            copy.deadline = None;
            state.timers.add(&name("c"), id(n), TxnTimes::of(&copy));
        });
    }
    // Add an extra entry to the second index. The five indexes are: deadlines, OPEN, PREPARED, awaiting
    // acknowledgements, and decided but stuck.
    assert_violation(timers_match_txns, "index sizes are [2, 2, 2, 2, 2], expected [2, 1, 2, 2, 2]", |state| {
        let mut copy = txn(state, OPEN).clone();
        copy.deadline = None;
        state.timers.add(&name("idle"), id(OPEN), TxnTimes::of(&copy));
    });
    assert_violation(timers_match_txns, "c/00000000-0000-7000-8000-000000000005", |state| {
        let copy = txn(state, COMMITTING).clone();
        state.timers.remove(&name("c"), id(COMMITTING), TxnTimes::of(&copy));
    });
    assert_violation(timers_match_txns, "c/00000000-0000-7000-8000-000000000007", |state| {
        txn(state, ABORTING).awaiting_acks_since = None;
    });
    assert_violation(timers_match_txns, "clients with unfinished transactions", |state| {
        state.clients_with_unfinished.insert(name("idle"));
    });
}

#[test]
fn detects_a_wrong_participant_index() {
    assert_violation(participant_index_matches_txns, "participants of unfinished transactions", |state| {
        state.participants.leave(&participant("p"), &name("c"), id(COMMITTING));
    });
    assert_violation(participant_index_matches_txns, "pending decisions", |state| {
        let number = txn(state, COMMITTING).record.decision.unwrap().number;
        state.participants.remove_expected_ack(&participant("p"), number);
    });
    let location = "c/00000000-0000-7000-8000-000000000005 has a retired participant";
    assert_violation(participant_index_matches_txns, location, |state| {
        state.participants.set_record(participant("p"), ParticipantRecord { retired: true, reason: None });
    });
}

#[test]
fn detects_a_wrong_check_index_or_a_check_beyond_max_checks() {
    let next = (participant("g"), Uptime::from_millis(1000));
    assert_violation(check_index_matches_txns, "scheduled checks", |state| {
        state.checks.remove(&next, &name("c"), id(PREPARED))
    });
    assert_violation(check_index_matches_txns, "scheduled checks", |state| {
        state.checks.add(&next, &name("c"), id(PREPARED_WITH_TIMEOUT))
    });
    let location = "c/00000000-0000-7000-8000-000000000001 is still PREPARED after maxChecks";
    assert_violation(check_index_matches_txns, location, |state| {
        let check_back = txn(state, PREPARED).record.check_back.as_mut().unwrap();
        check_back.max_checks = 1.try_into().ok();
        check_back.unknown_verdicts = 1;
    });
}

#[test]
fn detects_an_outcome_that_lacks_a_decision_or_is_flushed_early() {
    let location = "c/00000000-0000-7000-8000-000000000008 has a different outcome";
    assert_violation(preserver_matches_txns, location, |state| {
        state.preserver.append(&name("c"), id(OPEN), outcome_entry(Outcome::Committed, false));
    });
    let location = "c/00000000-0000-7000-8000-000000000008 is unfinished, but its outcome is terminal or flushed";
    assert_violation(preserver_matches_txns, location, |state| {
        let record = &mut txn(state, OPEN).record;
        record.state = TxnState::Aborting;
        record.decision = Some(DecisionRecord { reason: EndReason::Client, number: 3 });
        state.preserver.append(&name("c"), id(OPEN), outcome_entry(Outcome::Aborted, true));
    });
    let location = "c/00000000-0000-7000-8000-000000000009 has unfinished=false, but its outcome disagrees";
    assert_violation(preserver_matches_txns, location, |state| {
        state.preserver.append(&name("c"), id(ABSENT), outcome_entry(Outcome::Committed, false));
    });
}

#[test]
fn detects_more_outcomes_than_the_limit() {
    assert_violation(preserver_is_bounded, "c has 1 COMMITTED outcomes", |state| {
        state.limits.persist_count = 0;
        state.limits.max_outcomes_per_client = 0;
    });
}

#[test]
fn detects_a_stale_last_commit_or_a_wrong_payload() {
    let location = format!("c has last commit {:?}, but retains {:?}", Some(id(COMMITTED)), Some(id(COMMITTING)));
    assert_violation(last_committed_is_newest, &location, |state| {
        client(state, "c").record.last_committed = Some(last_commit(COMMITTED));
    });
    assert_violation(last_committed_is_newest, "c has the wrong payload", |state| {
        client(state, "c").last_payload = None
    });
    assert_violation(last_committed_is_newest, "idle has the wrong payload", |state| {
        client(state, "idle").last_payload = Some(Bytes::from_static(b"whose?"));
    });
}

#[test]
fn detects_a_stale_newest_id_or_a_future_timestamp() {
    assert_violation(watermarks_cover_ids_and_times, &format!("c has an id above {:?}", Some(id(ABORTING))), |state| {
        client(state, "c").record.newest_txn_id = Some(id(ABORTING));
    });
    assert_violation(watermarks_cover_ids_and_times, "c has a timestamp in the future", |state| {
        client(state, "c").record.written = Uptime::from_millis(1);
    });
    assert_violation(watermarks_cover_ids_and_times, "c has a timestamp in the future", |state| {
        client(state, "c").last_changed = Uptime::from_millis(1)
    });
}

#[test]
fn detects_a_tombstone_that_is_not_empty() {
    assert_violation(tombstones_are_empty, "gone", |state| {
        let copy = txn(state, OPEN).clone();
        client(state, "gone").unfinished.insert(id(OPEN), copy);
    });
    assert_violation(tombstones_are_empty, "gone", |state| {
        client(state, "gone").record.last_committed = Some(last_commit(1))
    });
    assert_violation(tombstones_are_empty, "gone", |state| {
        client(state, "gone").record.owner = Some(ShortText::try_from("somebody".to_owned()).unwrap());
    });
    assert_violation(tombstones_are_empty, "gone", |state| {
        state.preserver.append(&name("gone"), id(1), outcome_entry(Outcome::Aborted, false));
    });
    assert_violation(tombstones_are_empty, "gone", |state| client(state, "gone").record.evicted_through = None);
    assert_violation(tombstones_are_empty, "found 1 tombstones", |state| state.tombstone_count = 2);
}

#[test]
fn detects_a_wrong_count() {
    assert_violation(counts_match_contents, "c has [1, 2, 1, 1] transactions by state", |state| {
        client(state, "c").unfinished_counts = [1, 2, 1, 2]
    });
    assert_violation(counts_match_contents, "found [1, 2, 1, 1] transactions by state", |state| {
        state.unfinished_counts = [1, 2, 1, 2]
    });
    // The two payloads have 4 bytes each. 12 would count the last commit's payload twice.
    assert_violation(counts_match_contents, "found 8 payload bytes", |state| state.payload_bytes = 12);
    assert_violation(counts_match_contents, "the memory of c", |state| client(state, "c").unfinished_bytes += 1);
    assert_violation(counts_match_contents, "the memory of transactions", |state| state.transaction_bytes += 1);
    assert_violation(counts_match_contents, "stray index entries", |state| state.stats.stray_index_entries = 1);
}

#[test]
fn detects_a_parked_request_that_missed_its_event() {
    assert_violation(parked_requests_are_pending, "too many waiting requests", |state| state.limits.max_waiting = 1);
    assert_violation(parked_requests_are_pending, "c/00000000-0000-7000-8000-000000000005", |state| {
        client(state, "c").unfinished.remove(&id(COMMITTING));
    });
    // A decision (number 3) exists for `q`, but its poll is still waiting.
    assert_violation(parked_requests_are_pending, "q", |state| {
        state.participants.expect_ack(&participant("q"), 3, &name("c"), id(COMMITTING));
    });
    // A check-back is due at 999 ms, but the poll of `g` sleeps until 1000 ms.
    assert_violation(parked_requests_are_pending, "g", |state| {
        let sooner = (participant("g"), Uptime::from_millis(999));
        state.checks.add(&sooner, &name("c"), id(PREPARED));
    });
}

#[test]
fn detects_a_missing_or_outdated_idle_entry() {
    assert_violation(idle_clients_are_indexed, "found 1 idle clients", |state| {
        state.timers.set_idle(Some(Uptime::default()), None, &name("idle"));
    });
    assert_violation(idle_clients_are_indexed, "idle", |state| {
        client(state, "idle").last_changed = Uptime::from_millis(1)
    });
}
