//! Tests the exact effects (outputs) of each request: its log events in order, and then its writes to the store.
//!
//! A transaction has a transaction record until it finishes, and an outcome record afterwards. Most tests follow
//! transaction 1 of client `c`, which begins at time 0 and changes at time 10. The payloads `eA==` and `eQ==` are "x"
//! and "y" in base64.
//!
//! A `Driver` (`support/mod.rs`) runs the coordinator's state machine with a manual clock and a disk in memory.
//! `Driver::opened()` starts with one client, `c`, at epoch 1. A client is a named writer, like Kafka's transactional
//! id, and `begin("c", 1, ..)` begins its transaction 1. `call` runs a request and makes its changes durable.
//!
//! Each request that changes stored data gets the next *revision*, and a reply waits until its revision is durable. The
//! initial `open` has revision 1, and the `begin` after it has revision 2.

mod operator_actions;

use ratified_core::{
    ActorRecord, AuditRecord, ClientRecord, DecisionRecord, Effect, Input, Key, LastCommittedRecord, Now,
    OutcomeRecord, Ownership, OwnershipEvent, ParticipantEntry, ParticipantRecord, Record, Request, Revision,
    SubjectRecord, Sweep, Ticket, TransactionRecord, Transition, Uptime, Write,
};
use ratified_protocol::{
    CheckpointId, EndReason, Epoch, Generation, OperatorActionKind, Outcome, SubjectState, TimeoutMs, TxnState,
    WallTime,
};
use serde_json::json;

use crate::support::{
    Driver, WireResponse, abort, ack, begin, client, commit, epoch, forget, get, id, incarnation, keep_alive, now,
    open, open_with_generation, participant, prepare, register, reinstate, replies, resolve, retire, text,
};

/// Separates the replies from the other effects. Returns each reply as its ticket (correlation id), the revision that
/// it waits for, and its status code.
fn split_replies(effects: Vec<Effect>) -> (Vec<Effect>, Vec<(u64, u64, String)>) {
    let summarize = |(ticket, after, response): (Ticket, Revision, _)| {
        (ticket.0, after.0, WireResponse::from_response(response).status.to_string())
    };
    let reply_summaries = replies(&effects).into_iter().map(summarize).collect();
    let other_effects = effects.into_iter().filter(|effect| !matches!(effect, Effect::Reply { .. })).collect();
    (other_effects, reply_summaries)
}

/// Runs a request, and asserts its status and its effects besides the reply. Also asserts that the request raises the
/// revision by one, and that the reply waits for exactly that revision.
fn assert_effects(driver: &mut Driver, request: Request, status: u16, expected: &[Effect]) {
    let previous_revision = driver.machine.revision().0;
    // The clone predicts the request's ticket without using it up.
    let ticket = driver.clone().next_ticket().0;
    let (effects, reply_summaries) = split_replies(driver.effects(request));
    assert_eq!(effects, expected);
    assert_eq!(reply_summaries, [(ticket, previous_revision + 1, status.to_string())]);
    assert_eq!(driver.machine.revision().0, previous_revision + 1, "the request takes one revision");
}

fn put(record: Record) -> Effect {
    Effect::Persist(Write::Put(record))
}

fn delete(key: Key) -> Effect {
    Effect::Persist(Write::Delete(key))
}

/// Returns the log event for a change of state of transaction `n`.
fn transition(n: u64, from: Option<TxnState>, to: TxnState, reason: Option<EndReason>) -> Effect {
    Effect::Transition(Transition { client: client("c"), txn_id: id(n), from, to, reason })
}

fn wall(ms: u64) -> WallTime {
    WallTime::from_unix_millis(ms)
}

/// Returns the record of client `c` at epoch 1 after transaction 1 has begun, as written at time 10.
///
/// `open("c", 1)` comes from process number 1. That number gives its idempotency key (the incarnation) and its owner
/// name. `open("c", 2)` is a takeover by another process.
fn client_record() -> ClientRecord {
    ClientRecord {
        epoch: Epoch::FIRST,
        incarnations: vec![incarnation(1)],
        owner: Some(text("owner-1")),
        previous_owner: None,
        evicted_through: None,
        newest_txn_id: Some(id(1)),
        last_committed: None,
        forgotten: false,
        written: Uptime::from_millis(10),
        generation: None,
        opened_by: Some(text("10.0.0.7")),
        origin: ratified_core::Origin::Opened,
    }
}

fn put_client(record: ClientRecord) -> Effect {
    put(Record::Client(client("c"), record))
}

/// Returns [`client_record`] with transaction 1 as its last commit, at time 10.
fn client_after_commit(checkpoint: Option<u64>) -> ClientRecord {
    let last = LastCommittedRecord {
        txn_id: id(1),
        checkpoint_id: checkpoint.map(CheckpointId::new),
        end_time: wall(10),
        end_reason: EndReason::Client,
    };
    ClientRecord { last_committed: Some(last), ..client_record() }
}

fn participant_entry(name: &str) -> ParticipantEntry {
    ParticipantEntry { name: participant(name), at_begin: true, retired: false }
}

/// Returns the record of a transaction that began at time 0 with participant `p`.
fn txn_record(state: TxnState) -> TransactionRecord {
    TransactionRecord {
        state,
        epoch: Epoch::FIRST,
        timeout_ms: TimeoutMs::DEFAULT,
        prepared_timeout_ms: None,
        require_prepare: false,
        checkpoint_id: None,
        labels: ratified_protocol::Labels::default(),
        participants: vec![participant_entry("p")],
        begin_time: wall(0),
        prepare_time: None,
        begun: Uptime::from_millis(0),
        prepared: None,
        decision: None,
        check_back: None,
    }
}

/// Returns an ownership event of client `c`, which is logged once `revision` is synced.
fn ownership_event(revision: u64, epoch: u64, previous_owner: Option<&str>, event: OwnershipEvent) -> Effect {
    let ownership = Ownership {
        client: client("c"),
        epoch: Epoch::new(epoch),
        owner: Some(text(&format!("owner-{epoch}"))),
        previous_owner: previous_owner.map(text),
        event,
    };
    Effect::Ownership { after: Revision(revision), ownership }
}

/// Returns the event of an `open` that started `epoch`, which is logged once `revision` is synced.
fn opened_event(revision: u64, epoch: u64, previous_owner: Option<&str>) -> Effect {
    ownership_event(revision, epoch, previous_owner, OwnershipEvent::Opened { generation: None })
}

fn put_txn(record: TransactionRecord) -> Effect {
    put(Record::Transaction(client("c"), id(1), record))
}

fn decided_record(state: TxnState, reason: EndReason) -> TransactionRecord {
    TransactionRecord { decision: Some(DecisionRecord { reason, number: 1 }), ..txn_record(state) }
}

/// Returns the write of transaction 1's outcome. `termination: 1` says that it is the first transaction to finish.
fn put_outcome(outcome: Outcome, end_reason: EndReason, checkpoint: Option<u64>, end_ms: u64) -> Effect {
    let record = OutcomeRecord {
        outcome,
        end_reason,
        checkpoint_id: checkpoint.map(CheckpointId::new),
        end_time: wall(end_ms),
        ended: Uptime::from_millis(end_ms),
        termination: 1,
    };
    put(Record::Outcome(client("c"), id(1), record))
}

fn delete_txn() -> Effect {
    delete(Key::Transaction(client("c"), id(1)))
}

/// Begins transaction 1 of client `c` at time 0, and advances the clock to 10.
fn with_open_txn(participants: &[&str]) -> Driver {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &json!({"epoch": 1, "participants": participants})));
    driver.advance_time(10);
    driver
}

const OPEN: Option<TxnState> = Some(TxnState::Open);
const PREPARED: Option<TxnState> = Some(TxnState::Prepared);
const CLIENT: Option<EndReason> = Some(EndReason::Client);

#[test]
fn open_writes_the_client_record() {
    let mut driver = Driver::new(ratified_core::Limits::default());
    driver.advance_time(10);
    let record = ClientRecord { newest_txn_id: None, ..client_record() };
    // The arguments of `opened_event` are the revision, the new epoch and the previous owner.
    assert_effects(&mut driver, open("c", 1), 200, &[opened_event(1, 1, None), put_client(record)]);
}

#[test]
fn takeover_writes_the_new_epoch_and_aborts_the_open_transaction() {
    let mut driver = with_open_txn(&["p"]);
    let record = ClientRecord {
        epoch: Epoch::new(2),
        incarnations: vec![incarnation(1), incarnation(2)],
        owner: Some(text("owner-2")),
        previous_owner: Some(text("owner-1")),
        ..client_record()
    };
    assert_effects(
        &mut driver,
        open("c", 2),
        200,
        &[
            opened_event(3, 2, Some("owner-1")),
            transition(1, OPEN, TxnState::Aborting, Some(EndReason::Fenced)),
            put_client(record),
            put_txn(decided_record(TxnState::Aborting, EndReason::Fenced)),
        ],
    );
}

fn effects_without_reply(driver: &mut Driver, request: Request) -> Vec<Effect> {
    split_replies(driver.effects(request)).0
}

#[test]
fn fenced_request_logs_both_owners_once_the_takeover_is_synced() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &epoch(1)));
    driver.call(open("c", 2));
    // The takeover has revision 3 and epoch 2. Each request from the old owner is logged with those values.
    let given = Epoch::FIRST;
    let fenced = [ownership_event(3, 2, Some("owner-1"), OwnershipEvent::CallFenced { given })];
    assert_eq!(effects_without_reply(&mut driver, begin("c", 2, &epoch(1))), fenced);
    let rejected_open = OwnershipEvent::OpenFenced { by: Some(text("owner-1")), generation: None };
    assert_eq!(
        effects_without_reply(&mut driver, open("c", 1)),
        [ownership_event(3, 2, Some("owner-1"), rejected_open)],
        "a superseded incarnation"
    );
    // A generation is the caller's own fencing token. Process 3 takes over with generation 7 (revision 4, epoch 3), so
    // process 4 is rejected with generation 6.
    let rejected_open = OwnershipEvent::OpenFenced { by: Some(text("owner-4")), generation: Some(Generation::new(6)) };
    driver.call(open_with_generation("c", 3, 7));
    assert_eq!(
        effects_without_reply(&mut driver, open_with_generation("c", 4, 6)),
        [ownership_event(4, 3, Some("owner-2"), rejected_open)],
        "a smaller generation"
    );
    assert_eq!(driver.machine.stats().fenced_calls, 3);
}

#[test]
fn begin_writes_the_transaction_record() {
    let mut driver = Driver::opened();
    assert_effects(
        &mut driver,
        begin("c", 1, &json!({"epoch": 1, "participants": ["p"]})),
        201,
        &[transition(1, None, TxnState::Open, None), put_txn(txn_record(TxnState::Open))],
    );
}

#[test]
fn prepare_writes_the_transaction_record_and_the_payload() {
    let mut driver = with_open_txn(&["p"]);
    let record = TransactionRecord {
        checkpoint_id: Some(CheckpointId::new(4)),
        prepared_timeout_ms: TimeoutMs::try_from(70).ok(),
        prepare_time: Some(wall(10)),
        prepared: Some(Uptime::from_millis(10)),
        ..txn_record(TxnState::Prepared)
    };
    assert_effects(
        &mut driver,
        prepare("c", 1, &json!({"epoch": 1, "checkpointId": 4, "payload": "eA==", "preparedTimeoutMs": 70})),
        200,
        &[
            transition(1, OPEN, TxnState::Prepared, None),
            put_txn(record),
            put(Record::Payload(client("c"), id(1), "x".into())),
        ],
    );
}

#[test]
fn keep_alive_and_get_write_nothing() {
    let mut driver = with_open_txn(&[]);
    for request in [keep_alive("c", 1, &epoch(1)), get("c", 1)] {
        let (effects, reply_summaries) = split_replies(driver.effects(request));
        assert_eq!(effects, []);
        assert_eq!(reply_summaries.len(), 1);
        assert_eq!(reply_summaries[0].1, 2, "the reply depends on begin, which has revision 2");
    }
}

#[test]
fn register_writes_the_transaction_record() {
    let mut driver = with_open_txn(&["p"]);
    let mut record = txn_record(TxnState::Open);
    record.participants.push(ParticipantEntry { at_begin: false, ..participant_entry("q") });
    assert_effects(&mut driver, register("c", 1, "q", &epoch(1)), 201, &[put_txn(record)]);
}

#[test]
fn commit_with_participants_writes_the_decision_and_the_last_commit() {
    let mut driver = with_open_txn(&["p"]);
    let record = TransactionRecord {
        checkpoint_id: Some(CheckpointId::new(4)),
        ..decided_record(TxnState::Committing, EndReason::Client)
    };
    assert_effects(
        &mut driver,
        commit("c", 1, &json!({"epoch": 1, "checkpointId": 4, "payload": "eA=="})),
        202,
        &[
            transition(1, OPEN, TxnState::Committing, CLIENT),
            put_client(client_after_commit(Some(4))),
            put_txn(record),
            put(Record::Payload(client("c"), id(1), "x".into())),
        ],
    );
}

#[test]
fn commit_without_participants_finishes_in_one_batch() {
    let mut driver = with_open_txn(&[]);
    assert_effects(
        &mut driver,
        commit("c", 1, &json!({"epoch": 1, "checkpointId": 4, "payload": "eA=="})),
        200,
        &[
            transition(1, OPEN, TxnState::Committing, CLIENT),
            transition(1, Some(TxnState::Committing), TxnState::Committed, CLIENT),
            put_outcome(Outcome::Committed, EndReason::Client, Some(4), 10),
            put_client(client_after_commit(Some(4))),
            delete_txn(),
            put(Record::Payload(client("c"), id(1), "x".into())),
        ],
    );
}

#[test]
fn commit_of_a_prepared_transaction_keeps_its_stored_payload() {
    let mut driver = with_open_txn(&[]);
    driver.call(prepare("c", 1, &json!({"epoch": 1, "payload": "eA=="})));
    assert_effects(
        &mut driver,
        commit("c", 1, &json!({})),
        200,
        &[
            transition(1, PREPARED, TxnState::Committing, CLIENT),
            transition(1, Some(TxnState::Committing), TxnState::Committed, CLIENT),
            put_outcome(Outcome::Committed, EndReason::Client, None, 10),
            put_client(client_after_commit(None)),
            delete_txn(),
        ],
    );
}

#[test]
fn abort_of_a_prepared_transaction_deletes_its_record_and_payload() {
    let mut driver = with_open_txn(&[]);
    driver.call(prepare("c", 1, &json!({"epoch": 1, "payload": "eA=="})));
    assert_effects(
        &mut driver,
        abort("c", 1, &epoch(1)),
        200,
        &[
            transition(1, PREPARED, TxnState::Aborting, CLIENT),
            transition(1, Some(TxnState::Aborting), TxnState::Aborted, CLIENT),
            put_outcome(Outcome::Aborted, EndReason::Client, None, 10),
            delete_txn(),
            delete(Key::Payload(client("c"), id(1))),
        ],
    );
}

#[test]
fn abort_with_participants_writes_the_decision() {
    let mut driver = with_open_txn(&["p"]);
    assert_effects(
        &mut driver,
        abort("c", 1, &epoch(1)),
        202,
        &[
            transition(1, OPEN, TxnState::Aborting, CLIENT),
            put_txn(decided_record(TxnState::Aborting, EndReason::Client)),
        ],
    );
}

#[test]
fn each_ack_has_its_own_record_and_the_last_ack_finishes_the_transaction() {
    let mut driver = with_open_txn(&["p", "q"]);
    driver.call(commit("c", 1, &epoch(1)));
    let ack_record = Record::Ack(client("c"), id(1), participant("q"));
    assert_effects(&mut driver, ack("c", 1, "q", Outcome::Committed), 200, &[put(ack_record)]);
    driver.advance_time(5);
    let mut record = client_after_commit(None);
    record.written = Uptime::from_millis(15);
    record.last_committed.as_mut().unwrap().end_time = wall(15);

    assert_effects(
        &mut driver,
        ack("c", 1, "p", Outcome::Committed),
        200,
        &[
            transition(1, Some(TxnState::Committing), TxnState::Committed, CLIENT),
            put_outcome(Outcome::Committed, EndReason::Client, None, 15),
            put_client(record),
            delete_txn(),
            delete(Key::Ack(client("c"), id(1), participant("q"))),
        ],
    );
}

#[test]
fn newer_commit_deletes_the_previous_commits_payload() {
    let mut driver = with_open_txn(&[]);
    driver.call(commit("c", 1, &json!({"epoch": 1, "payload": "eA=="})));
    driver.call(begin("c", 2, &epoch(1)));
    let effects = driver.effects(commit("c", 2, &json!({"epoch": 1, "payload": "eQ=="})));
    assert!(effects.contains(&delete(Key::Payload(client("c"), id(1)))));
    assert!(effects.contains(&put(Record::Payload(client("c"), id(2), "y".into()))));
}

#[test]
fn timeout_sweep_writes_the_abort() {
    let mut driver = with_open_txn(&["p"]);
    // The default timeout is 60 s. A sweep is a periodic task, and this one aborts timed-out transactions.
    driver.now_ms = 60_000;
    let mut effects = driver.step(Input::Sweep(Sweep::Timeouts));
    effects.extend(driver.seal().into_iter().map(Effect::Persist));
    driver.sync();
    assert_eq!(
        effects,
        [
            transition(1, OPEN, TxnState::Aborting, Some(EndReason::Timeout)),
            put_txn(decided_record(TxnState::Aborting, EndReason::Timeout))
        ]
    );
}

#[test]
fn expiry_deletes_the_outcome_and_raises_the_watermark_in_the_same_batch() {
    let mut driver = with_open_txn(&[]);
    driver.call(abort("c", 1, &epoch(1)));
    // An outcome expires after 72 hours by default. The watermark, `evicted_through`, is the client's greatest removed
    // transaction id.
    driver.advance_time(72 * 3_600_000);
    let now = driver.now();
    assert_eq!(driver.step(Input::Sweep(Sweep::Expiry)), []);
    let Now { uptime, .. } = now;
    let record = ClientRecord { evicted_through: Some(id(1)), written: uptime, ..client_record() };
    assert_eq!(
        driver.seal(),
        [Write::Put(Record::Client(client("c"), record)), Write::Delete(Key::Outcome(client("c"), id(1)))]
    );
    driver.sync();
}

#[test]
fn dirty_keys_lists_the_changed_keys_until_the_batch_is_sealed() {
    let mut driver = Driver::opened();
    assert_eq!(driver.machine.dirty_keys().count(), 0);
    driver.submit(begin("c", 1, &epoch(1)));
    driver.submit(prepare("c", 1, &json!({"epoch": 1, "payload": "eA=="})));
    let keys: Vec<_> = driver.machine.dirty_keys().cloned().collect();
    assert_eq!(keys, [Key::Transaction(client("c"), id(1)), Key::Payload(client("c"), id(1))]);
    driver.seal();
    assert_eq!(driver.machine.dirty_keys().count(), 0);
}
