//! Tests that a stray index entry, which only a bug can leave, is counted and does not block the entries after it.
//!
//! Each test adds an entry that matches no transaction or idle client, and then runs the code that reads that index: a
//! periodic cleanup (a *sweep*) or an operator action.

use ratified_protocol::{BeginRequest, Epoch, EpochRequest, Incarnation, OpenRequest, ParticipantName};
use uuid::Uuid;

use super::*;
use crate::{
    machine::StateMachine,
    recovery::Recovery,
    types::{Effect, Input, OperatorAction, OperatorRequest, Request, Sweep, Ticket, TxnCall},
};

fn at(ms: u64) -> Now {
    Now { uptime: Uptime::from_millis(ms), ..Now::default() }
}

fn step(machine: &mut StateMachine, ms: u64, input: Input) -> Vec<Effect> {
    let mut effects = Vec::new();
    machine.step(at(ms), input, &mut effects);
    effects
}

/// Builds a state machine with client `c` and one OPEN transaction that times out at 60,000 ms.
fn machine() -> (StateMachine, ClientName, TxnId) {
    let limits = Limits { client_retention_ms: Some(1000), ..Limits::default() };
    let (mut machine, _) = Recovery::new(limits, 1).finish(at(0)).unwrap();
    let client: ClientName = "c".parse().unwrap();
    let txn_id: TxnId = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f".parse().unwrap();
    let body = OpenRequest {
        incarnation: Incarnation::new(Uuid::from_u128(1)),
        owner: None,
        create: true,
        generation: None,
        if_epoch: None,
    };
    let open = Request::Open { client: client.clone(), body, by: None };
    step(&mut machine, 0, Input::Request { ticket: Ticket(1), request: open });
    let call = TxnCall::Begin(BeginRequest { epoch: Some(Epoch::FIRST), ..BeginRequest::default() });
    let begin = Request::Txn { client: client.clone(), txn_id, call, wait_ms: 0 };
    step(&mut machine, 0, Input::Request { ticket: Ticket(2), request: begin });
    (machine, client, txn_id)
}

#[test]
fn timeout_sweep_counts_and_removes_stray_deadlines_and_continues() {
    let (mut machine, client, txn_id) = machine();
    // Two stray deadlines precede the real one: one of an unknown client, and one with the wrong time.
    let unknown_client = "stranger".parse().unwrap();
    machine.state_mut().timers.insert_deadline((Uptime::from_millis(1), unknown_client, txn_id));
    machine.state_mut().timers.insert_deadline((Uptime::from_millis(2), client.clone(), txn_id));
    step(&mut machine, 60_000, Input::Sweep(Sweep::Timeouts));
    assert_eq!(machine.stats().stray_index_entries, 2);
    assert!(machine.state_mut().clients.get(&client).unwrap().unfinished.is_empty());
    assert_eq!(step(&mut machine, 60_000, Input::Sweep(Sweep::Timeouts)), []);
}

#[test]
fn retirement_counts_a_stray_membership_and_continues() {
    let (mut machine, client, txn_id) = machine();
    let participant: ParticipantName = "p".parse().unwrap();
    // Record `p` as a member of a transaction that does not exist. This entry sorts before the real one of client `c`.
    machine.state_mut().participants.join(&participant, &"a-stranger".parse().unwrap(), txn_id);
    let call = TxnCall::Register(participant.clone(), EpochRequest { epoch: Some(Epoch::FIRST) });
    let register = Request::Txn { client: client.clone(), txn_id, call, wait_ms: 0 };
    step(&mut machine, 0, Input::Request { ticket: Ticket(3), request: register });
    // Retiring `p` must remove it from all its transactions.
    let retire = Request::Operator(Box::new(OperatorRequest::new(OperatorAction::Retire(participant), None)));
    step(&mut machine, 0, Input::Request { ticket: Ticket(4), request: retire });
    assert_eq!(machine.stats().stray_index_entries, 1);
    let txn = machine.state_mut().clients.get(&client).unwrap().unfinished.get(&txn_id).unwrap();
    assert_eq!(txn.active_participants().count(), 0);
}

#[test]
fn idle_sweep_counts_and_removes_stray_entries_and_continues() {
    let (mut machine, client, _) = machine();
    // List two clients as idle: one that has a transaction, and one that does not exist.
    machine.state_mut().timers.set_idle(None, Some(Uptime::from_millis(0)), &client);
    machine.state_mut().timers.set_idle(None, Some(Uptime::from_millis(0)), &"stranger".parse().unwrap());
    step(&mut machine, 1000, Input::Sweep(Sweep::IdleClients));
    assert_eq!(machine.stats().stray_index_entries, 2);
    assert!(!machine.state_mut().clients.get(&client).unwrap().record.forgotten, "it has an unfinished transaction");
    assert_eq!(machine.state_mut().timers.idle_clients().count(), 0);
}
