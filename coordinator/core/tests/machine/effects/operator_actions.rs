//! Tests the exact effects of operator actions. Each action is logged, and its audit record is written in the same
//! batch as its changes. The helpers are in `effects/mod.rs`.
//!
//! `assert_effects` runs a request, and compares its HTTP status and its effects: first the log events, then the
//! writes. `with_open_txn(participants)` begins transaction 1 of client `c`, and advances the clock to 10. The request
//! builders supply the operator's name, `op`, and fixed reasons: "because", "gone", "back" and "over".

use super::*;

/// Returns the audit record of an action at time 10 that affected no transaction or outcome.
fn audit_record(
    kind: OperatorActionKind,
    subject: SubjectRecord,
    reason: &str,
    [before, after]: [SubjectState; 2],
) -> AuditRecord {
    let Now { uptime: at, wall: time } = now(10);
    let by = ActorRecord { actor: Some(text("op")), ..ActorRecord::default() };
    AuditRecord { time, at, action: kind, subject, by, reason: Some(text(reason)), before, after, affected: 0 }
}

/// Returns the log event for the audit record with this number.
fn audit_event(number: u64, record: AuditRecord) -> Effect {
    Effect::Audit(number, Box::new(record))
}

/// With `resolve`, an operator decides a transaction in place of its client.
#[test]
fn resolve_is_audited_once() {
    let mut driver = with_open_txn(&[]);
    driver.call(prepare("c", 1, &epoch(1)));
    let operator = Some(EndReason::Operator);
    let subject = SubjectRecord::Transaction(client("c"), id(1));
    let record = AuditRecord {
        affected: 1,
        ..audit_record(OperatorActionKind::Resolve, subject, "because", [SubjectState::Prepared, SubjectState::Aborted])
    };
    assert_effects(
        &mut driver,
        resolve("c", 1, "ABORT"),
        200,
        &[
            audit_event(1, record.clone()),
            transition(1, PREPARED, TxnState::Aborting, operator),
            transition(1, Some(TxnState::Aborting), TxnState::Aborted, operator),
            put_outcome(Outcome::Aborted, EndReason::Operator, None, 10),
            delete_txn(),
            put(Record::Audit(1, record)),
        ],
    );
    assert_eq!(split_replies(driver.effects(resolve("c", 1, "ABORT"))).0, [], "a retry is not logged again");
}

/// `retire` stops transactions from waiting for a participant, which here finishes the aborting transaction.
/// `reinstate` allows that participant again.
#[test]
fn retire_and_reinstate_are_audited() {
    let mut driver = with_open_txn(&["p"]);
    driver.call(abort("c", 1, &epoch(1)));
    let subject = || SubjectRecord::Participant(participant("p"));
    let retire_record = AuditRecord {
        affected: 1,
        ..audit_record(OperatorActionKind::Retire, subject(), "gone", [SubjectState::Active, SubjectState::Retired])
    };
    let reinstate_record =
        audit_record(OperatorActionKind::Reinstate, subject(), "back", [SubjectState::Retired, SubjectState::Active]);
    let retired = ParticipantRecord { retired: true, reason: Some(text("gone")) };
    assert_effects(
        &mut driver,
        retire("p"),
        200,
        &[
            audit_event(1, retire_record.clone()),
            transition(1, Some(TxnState::Aborting), TxnState::Aborted, CLIENT),
            put_outcome(Outcome::Aborted, EndReason::Client, None, 10),
            delete_txn(),
            put(Record::Participant(participant("p"), retired)),
            put(Record::Audit(1, retire_record)),
        ],
    );
    let reinstated = ParticipantRecord { retired: false, reason: Some(text("back")) };
    assert_effects(
        &mut driver,
        reinstate("p"),
        200,
        &[
            audit_event(2, reinstate_record.clone()),
            put(Record::Participant(participant("p"), reinstated)),
            put(Record::Audit(2, reinstate_record)),
        ],
    );
}

/// `forget` reduces a client to a tombstone, which remains only so that no epoch or transaction id is used twice.
#[test]
fn forget_deletes_the_outcomes_and_payload_and_is_audited() {
    let mut driver = with_open_txn(&[]);
    driver.call(commit("c", 1, &json!({"epoch": 1, "payload": "eA=="})));
    let subject = SubjectRecord::Client(client("c"));
    let forget_record = AuditRecord {
        affected: 1,
        ..audit_record(OperatorActionKind::Forget, subject, "over", [SubjectState::Known, SubjectState::Forgotten])
    };
    let tombstone =
        ClientRecord { owner: None, opened_by: None, evicted_through: Some(id(1)), forgotten: true, ..client_record() };
    assert_effects(
        &mut driver,
        forget("c"),
        200,
        &[
            audit_event(1, forget_record.clone()),
            put_client(tombstone),
            delete(Key::Payload(client("c"), id(1))),
            delete(Key::Outcome(client("c"), id(1))),
            put(Record::Audit(1, forget_record)),
        ],
    );
}
