//! What operators do is recorded in the batch of what it changes.

use super::*;

/// An operator's act of now; it concerned nothing but its subject.
fn act(
    act: OperatorActionKind,
    subject: SubjectRecord,
    reason: &str,
    [before, after]: [SubjectState; 2],
) -> AuditRecord {
    let Now { uptime: at, wall: time } = now(10);
    let by = ByRecord { actor: Some(text("op")), ..ByRecord::default() };
    AuditRecord { time, at, act, subject, by, reason: Some(text(reason)), before, after, affected: 0 }
}

fn acted(number: u64, act: AuditRecord) -> Effect {
    Effect::Audit(number, Box::new(act))
}

#[test]
fn an_operators_decision_is_logged() {
    let mut d = begun(&[]);
    d.call(prepare("c", 1, &epoch(1)));
    let operator = Some(EndReason::Operator);
    let subject = SubjectRecord::Transaction(client("c"), id(1));
    let act = AuditRecord {
        affected: 1,
        ..act(OperatorActionKind::Resolve, subject, "because", [SubjectState::Prepared, SubjectState::Aborted])
    };
    assert_effects(
        &mut d,
        resolve("c", 1, "ABORT"),
        200,
        &[
            acted(1, act.clone()),
            moved(1, PREPARED, TxnState::Aborting, operator),
            moved(1, Some(TxnState::Aborting), TxnState::Aborted, operator),
            put_outcome(Outcome::Aborted, EndReason::Operator, None, 10),
            delete_header(),
            put(Record::Audit(1, act)),
        ],
    );
    assert_eq!(split(d.effects(resolve("c", 1, "ABORT"))).0, [], "a repeat is not logged again");
}

#[test]
fn retirement_and_reinstatement_are_recorded_and_logged() {
    let mut d = begun(&["p"]);
    d.call(abort("c", 1, &epoch(1)));
    let p = || SubjectRecord::Participant(participant("p"));
    let away = AuditRecord {
        affected: 1,
        ..act(OperatorActionKind::Retire, p(), "gone", [SubjectState::Active, SubjectState::Retired])
    };
    let back = act(OperatorActionKind::Reinstate, p(), "back", [SubjectState::Retired, SubjectState::Active]);
    let retired = ParticipantRecord { retired: true, reason: Some(text("gone")) };
    assert_effects(
        &mut d,
        retire("p"),
        200,
        &[
            acted(1, away.clone()),
            moved(1, Some(TxnState::Aborting), TxnState::Aborted, CLIENT),
            put_outcome(Outcome::Aborted, EndReason::Client, None, 10),
            delete_header(),
            put(Record::Participant(participant("p"), retired)),
            put(Record::Audit(1, away)),
        ],
    );
    let reinstated = ParticipantRecord { retired: false, reason: Some(text("back")) };
    assert_effects(
        &mut d,
        reinstate("p"),
        200,
        &[acted(2, back.clone()), put(Record::Participant(participant("p"), reinstated)), put(Record::Audit(2, back))],
    );
}

#[test]
fn forget_deletes_outcomes_and_payload_and_is_logged() {
    let mut d = begun(&[]);
    d.call(commit("c", 1, &json!({"epoch": 1, "payload": "eA=="})));
    let subject = SubjectRecord::Client(client("c"));
    let over = AuditRecord {
        affected: 1,
        ..act(OperatorActionKind::Forget, subject, "over", [SubjectState::Known, SubjectState::Forgotten])
    };
    let tombstone =
        ClientRecord { owner: None, opened_by: None, evicted_through: Some(id(1)), forgotten: true, ..client_record() };
    assert_effects(
        &mut d,
        forget("c"),
        200,
        &[
            acted(1, over.clone()),
            put_client(tombstone),
            delete(Key::Payload(client("c"), id(1))),
            delete(Key::Outcome(client("c"), id(1))),
            put(Record::Audit(1, over)),
        ],
    );
}
