//! A fuzzing client. It sends any call, with any transaction id and epoch, in any order.
//!
//! A correct caller first opens a client name, which is like a Kafka transactional id, and uses the returned epoch in
//! later calls. Purely random ids and epochs would nearly all be rejected. All fuzzing clients therefore share a
//! history of the ids and epochs used so far, and usually pick from it.
//!
//! This file checks no response: the simulation's reference model does that. `rng.permille(n)` is true with a
//! probability of n in 1,000.

use std::{cell::RefCell, rc::Rc};

use ratified_core::{ClientNames, MachineResponse, Page, Request, TxnCall, TxnFilter};
use ratified_protocol::{
    AckRequest, BatchItem, BatchOp, BeginRequest, CheckBack, CheckpointId, ClientName, CommitRequest, Epoch,
    EpochRequest, Incarnation, NameSet, OpenRequest, Outcome, ParticipantName, Payload, PrepareRequest, Problem, TxnId,
    TxnState,
};

use super::{check_back_group::GROUP, client_name, handle_payload, participant_name, txn_id_from_number, txn_number};
use crate::model::{rng::Rng, world::World};

/// The values that any random client has used so far, oldest first.
#[derive(Debug, Default)]
pub struct SharedHistory {
    /// The transactions for which a `begin` was sent, whether or not it succeeded.
    txns: RefCell<Vec<(ClientName, TxnId)>>,
    /// The epochs that `open` has returned.
    epochs: RefCell<Vec<(ClientName, Epoch)>>,
    /// The incarnations sent so far. An incarnation is the idempotency key of an `open` request.
    incarnations: RefCell<Vec<Incarnation>>,
}

impl SharedHistory {
    /// Picks a transaction for which a `begin` was sent. Returns `None` if there is none yet.
    pub fn pick_txn(&self, rng: &mut Rng) -> Option<(ClientName, TxnId)> {
        let txns = self.txns.borrow();
        // Half of the picks are among the four newest, which are the most likely to be unfinished.
        let candidates = if rng.coin() { txns.len().min(4) } else { txns.len() };
        let from_end = rng.below(candidates as u64) as usize;
        txns.iter().nth_back(from_end).cloned()
    }
}

/// Starts fuzzing client `number`, which runs until the faults stop. Clients 0 and 2 both use the name `r0`, so they
/// fence each other.
pub fn start(world: &Rc<World>, number: u64, history: &Rc<SharedHistory>) {
    let process = world.new_killable_process();
    let name = client_name(&format!("r{}", number % 2));
    world.spawn(process, send_random_requests(world.clone(), name, history.clone()));
}

async fn send_random_requests(world: Rc<World>, name: ClientName, history: Rc<SharedHistory>) {
    while !world.is_healed.get() {
        let request = world.draw(|rng| random_request(rng, &name, &history, world.mix.participants));
        let timeout_ms = world.draw(|rng| *rng.pick(&[0, 20, 90]));
        let response = world.call_with_timeout(&request, timeout_ms).await;
        // Add each new epoch and each attempted `begin` to the history, for later requests.
        match (response, &request) {
            (Some(MachineResponse::Open(opened)), _) => {
                history.epochs.borrow_mut().push((name.clone(), opened.epoch));
            }
            (_, Request::Txn { client, txn_id, call: TxnCall::Begin(_), .. }) => {
                let key = (client.clone(), *txn_id);
                if history.txns.borrow().last() != Some(&key) {
                    history.txns.borrow_mut().push(key);
                }
            }
            _ => {}
        }
        let pause = world.draw(|rng| *rng.pick(&[0, 1, 5, 20]));
        world.sleep(pause).await;
    }
}

/// Builds a request for the client `name`. Three in four are a call on one transaction. `participant_count` is the
/// number of external systems (`p0`, `p1`) that a transaction can name as its participants.
fn random_request(rng: &mut Rng, name: &ClientName, history: &SharedHistory, participant_count: u64) -> Request {
    match rng.below(24) {
        0 => random_open(rng, name, history),
        // These two read the table of finished transactions' outcomes, which is called the preserver.
        1 => Request::Preserver { client: name.clone() },
        2 => Request::PreserverLookup { client: name.clone(), txn_id: random_txn_id(rng, name, history) },
        3 => Request::Txns {
            filter: TxnFilter {
                state: rng.coin().then(|| *rng.pick(&TxnState::ALL)),
                client_prefix: rng.coin().then(|| "r".to_owned()),
                ..TxnFilter::default()
            },
            visible: NameSet::all(),
            page: Page::default(),
        },
        4 => random_batch(rng, name, history, participant_count),
        5 => Request::Clients { names: ClientNames::All, visible: NameSet::all(), page: Page::default() },
        _ => {
            // No transaction can begin until an `open` has succeeded.
            if history.epochs.borrow().is_empty() {
                return random_open(rng, name, history);
            }
            let (client, txn_id) = random_txn(rng, name, history);
            let call = random_call(rng, &client, txn_id, history, participant_count);
            // A nonzero `wait_ms` makes the call a long poll.
            let wait_ms = *rng.pick(&[0, 0, 15, 70]);
            Request::Txn { client, txn_id, call, wait_ms }
        }
    }
}

/// Builds an `open` request. It sometimes reuses an incarnation, the request's idempotency key. The request then looks
/// like a retry by the current owner, or like a delayed request of an earlier one.
fn random_open(rng: &mut Rng, name: &ClientName, history: &SharedHistory) -> Request {
    let mut used = history.incarnations.borrow_mut();
    let incarnation = if !used.is_empty() && rng.permille(400) {
        *rng.pick(&used)
    } else {
        // The high bit keeps the id from being zero.
        let new = Incarnation::new(uuid::Uuid::from_u128(u128::from(rng.next()) | 1 << 120));
        used.push(new);
        new
    };
    // One request in five clears `create`, and is then rejected if the client does not exist.
    let body = OpenRequest { incarnation, owner: None, create: !rng.permille(200), generation: None, if_epoch: None };
    Request::Open { client: name.clone(), body, by: None }
}

/// Usually returns a transaction from the history, which may belong to another client. Otherwise returns an id of this
/// client that is near a known id: mostly above it, and sometimes below.
fn random_txn(rng: &mut Rng, name: &ClientName, history: &SharedHistory) -> (ClientName, TxnId) {
    let known = history.pick_txn(rng);
    if let Some(key) = &known
        && rng.permille(750)
    {
        return key.clone();
    }
    // Each id encodes a number, and the ids sort like their numbers.
    let known_number = known.map_or(0, |(_, id)| txn_number(id));
    let increment = *rng.pick(&[1, 1, 1, 3, 60]);
    let number = if rng.permille(100) { known_number.saturating_sub(2).max(1) } else { known_number + increment };
    (name.clone(), txn_id_from_number(number))
}

fn random_txn_id(rng: &mut Rng, name: &ClientName, history: &SharedHistory) -> TxnId {
    let (_, id) = random_txn(rng, name, history);
    id
}

/// Usually returns the client's newest known epoch. Otherwise returns none, a fenced epoch, or one never issued.
fn random_epoch(rng: &mut Rng, name: &ClientName, history: &SharedHistory) -> Option<Epoch> {
    let epochs = history.epochs.borrow();
    let client_epochs = epochs.iter().filter(|(client, _)| client == name).map(|(_, epoch)| *epoch);
    let newest = client_epochs.max().unwrap_or(Epoch::FIRST);
    match rng.below(20) {
        0 => None,
        1 => Some(Epoch::new(newest.as_u64().saturating_sub(1))),
        2 if rng.permille(200) => Some(Epoch::new(newest.as_u64() + 1000)),
        _ => Some(newest),
    }
}

/// Returns a participant, which is a system that must acknowledge a transaction's outcome: one of the run's external
/// participants, or the client itself.
fn random_participant(rng: &mut Rng, name: &ClientName, participant_count: u64) -> ParticipantName {
    let number = rng.below(participant_count + 2);
    if number >= participant_count { name.into() } else { participant_name(&format!("p{number}")) }
}

/// Builds a random call on transaction `id`. `Get` reads its state, `Register` adds a participant, and `Ack` reports
/// that a participant has applied an outcome.
fn random_call(
    rng: &mut Rng,
    name: &ClientName,
    id: TxnId,
    history: &SharedHistory,
    participant_count: u64,
) -> TxnCall {
    let epoch = random_epoch(rng, name, history);
    match rng.below(20) {
        0..=4 => TxnCall::Begin(random_begin(rng, name, id, epoch, participant_count)),
        5..=7 => TxnCall::Prepare(random_prepare(rng, id, epoch)),
        8..=10 => TxnCall::Commit(random_commit(rng, id, epoch)),
        11 | 12 => TxnCall::Abort(EpochRequest { epoch }),
        13 => TxnCall::KeepAlive(EpochRequest { epoch }),
        14 | 15 => TxnCall::Get,
        16 => TxnCall::Register(random_participant(rng, name, participant_count), EpochRequest { epoch }),
        _ => {
            let outcome = *rng.pick(&Outcome::ALL);
            TxnCall::Ack(random_participant(rng, name, participant_count), AckRequest { outcome })
        }
    }
}

/// Builds a `begin` request. In 95% of the requests, the parameters derive from the id, so that a second `begin` of
/// that id is an exact retry. The rest have random parameters, to test that the coordinator rejects a reused id.
fn random_begin(
    rng: &mut Rng,
    name: &ClientName,
    id: TxnId,
    epoch: Option<Epoch>,
    participant_count: u64,
) -> BeginRequest {
    // The multiplication hashes the id, so the same id seeds the same parameters.
    let seed = if rng.permille(50) { rng.next() } else { txn_number(id).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20 };
    let mut parameter_rng = Rng::new(seed);
    let count = parameter_rng.below(3);
    let participants: Vec<_> =
        (0..count).map(|_| random_participant(&mut parameter_rng, name, participant_count)).collect();
    BeginRequest {
        epoch,
        timeout_ms: (*parameter_rng.pick(&[20, 60, 200, 700])).try_into().unwrap(),
        require_prepare: parameter_rng.permille(300),
        participants: participants.try_into().unwrap(),
        labels: Default::default(),
    }
}

/// Builds a `prepare` request. Its parameters derive from the id, so that a second `prepare` is an exact retry. Rarely,
/// the checkpoint id differs.
fn random_prepare(rng: &mut Rng, id: TxnId, epoch: Option<Epoch>) -> PrepareRequest {
    let number = txn_number(id);
    PrepareRequest {
        epoch,
        // The usual checkpoint id is 7, here and in `random_commit`. The rare 99 tests a mismatch between two calls.
        checkpoint_id: Some(CheckpointId::new(if rng.permille(30) { 99 } else { 7 })),
        // The id selects the options: half of the ids get a payload, a third a timeout, and two in five check-backs.
        payload: number.is_multiple_of(2).then(|| handle_payload(id)),
        prepared_timeout_ms: number.is_multiple_of(3).then(|| 90.try_into().unwrap()),
        check_back: (number % 5 < 2).then(|| check_back_settings(id)),
    }
}

/// Returns the settings for check-backs, in which the coordinator requests the outcome of a prepared transaction from a
/// producer group, as in RocketMQ.
fn check_back_settings(id: TxnId) -> CheckBack {
    CheckBack {
        // The first check is due after 20 ms, and further ones every 45 ms. Three ids in four allow only two checks.
        after_ms: 20.try_into().unwrap(),
        every_ms: 45.try_into().unwrap(),
        max_checks: (!txn_number(id).is_multiple_of(4)).then(|| 2.try_into().unwrap()),
        ..CheckBack::new(participant_name(GROUP))
    }
}

/// Builds a `commit` request. It may omit the epoch, and may carry a checkpoint id and a payload. Rarely, that payload
/// differs from the prepared one.
fn random_commit(rng: &mut Rng, id: TxnId, epoch: Option<Epoch>) -> CommitRequest {
    let has_checkpoint = !rng.permille(600);
    let omits_epoch = epoch.is_some() && rng.permille(200);
    let mut payload = None;
    if has_checkpoint && rng.coin() {
        payload = Some(if rng.permille(30) { Payload::new(vec![1]) } else { handle_payload(id) });
    }
    CommitRequest {
        epoch: if omits_epoch { None } else { epoch },
        checkpoint_id: has_checkpoint.then(|| CheckpointId::new(7)),
        payload,
    }
}

/// Builds a batch of calls. Consecutive calls usually address the same transaction.
fn random_batch(rng: &mut Rng, name: &ClientName, history: &SharedHistory, participant_count: u64) -> Request {
    let count = rng.between(1, 5);
    let mut items = Vec::new();
    let mut id = random_txn_id(rng, name, history);
    for _ in 0..count {
        if rng.permille(300) {
            id = random_txn_id(rng, name, history);
        }
        let op = match random_call(rng, name, id, history, participant_count) {
            TxnCall::Begin(request) => BatchOp::Begin(request),
            TxnCall::Prepare(request) => BatchOp::Prepare(request),
            TxnCall::Commit(request) => BatchOp::Commit(request),
            TxnCall::Abort(request) => BatchOp::Abort(request),
            TxnCall::Ack(participant, request) => BatchOp::Ack(participant, request),
            // A batch cannot contain a keep-alive or a registration.
            _ => BatchOp::Get,
        };
        items.push(Ok::<_, Problem>(BatchItem { txn_id: id, op }));
    }
    Request::Batch { client: name.clone(), items, ordered: rng.coin() }
}
