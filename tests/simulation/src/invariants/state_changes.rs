//! The invariants of a changed record, with one function per property. `client_changes.rs` has those of clients.
//!
//! In one *step*, the coordinator's state machine applies one input: a request, or a *sweep* (periodic work). Each
//! record that the step changes must make a legal transition, and the input must justify it.
//!
//! The records follow a transaction's life:
//!
//! 1. A *client*, which is like a Kafka transactional id, begins it with the client's current epoch.
//! 2. After the decision, each *participant*, a system that applies the outcome, acknowledges it.
//! 3. The transaction then ends. A small *preserved outcome* replaces its record, so that a retried commit gets the
//!    same result.
//! 4. Later, that outcome is removed (*evicted*). This raises the client's *watermark*, the greatest evicted id. No id
//!    at or below the watermark may begin again.

use std::collections::BTreeMap;

use ratified_core::{
    CheckBackRecord, ClientRecord, Input, Key, Now, OperatorAction, OutcomeRecord, Record, Request, StateMachine,
    Sweep, TransactionRecord,
};
use ratified_protocol::{
    ClientName, EndReason, OperatorActionKind, Outcome, ParticipantName, TxnId, TxnState, Verdict,
};

use super::{
    CheckResult, Oracle, as_outcome, as_txn,
    calls::{self, Call},
    client_changes, ensure,
};

/// An audit record is kept for at least a day, whatever the limits are.
const MIN_AUDIT_AGE_MS: u64 = 24 * 3_600_000;

/// One record that a step has changed, with the context of that step.
#[derive(Debug, Clone, Copy)]
pub struct RecordChange<'a> {
    /// The time that the state machine was given for the step.
    pub now: Now,
    /// The step's request or sweep.
    pub input: &'a Input,
    /// The record's key.
    pub key: &'a Key,
    /// The record before the step, or `None` if the step created it.
    pub before: Option<&'a Record>,
    /// The record after the step, or `None` if the step deleted it.
    pub after: Option<&'a Record>,
    /// The state machine after the step.
    pub machine: &'a StateMachine,
    /// The reference model before the step.
    pub oracle: &'a Oracle,
}

/// A change of a transaction's record.
#[derive(Clone, Copy)]
struct TxnChange<'a> {
    step: &'a RecordChange<'a>,
    client: &'a ClientName,
    id: TxnId,
    /// `None` if the step began the transaction.
    before: Option<&'a TransactionRecord>,
    /// `None` if the step ended the transaction.
    after: Option<&'a TransactionRecord>,
}

type TxnCheck = fn(&TxnChange<'_>) -> CheckResult;

const TXN_CHECKS: &[(&str, TxnCheck)] = &[
    ("a transaction makes only legal state transitions", transition_is_legal),
    ("only begin creates a transaction, and only once", only_begin_creates),
    ("the parameters of begin, prepare and the decision never change", parameters_never_change),
    ("prepare needs the current epoch", prepare_needs_current_epoch),
    ("an UNKNOWN response to a check-back counts once", unknown_responses_count_once),
    ("every decision has a valid cause", decision_has_valid_cause),
    ("a transaction ends only after every participant has acknowledged", ends_only_when_all_acked),
    ("participants join only an OPEN transaction, and leave only by retirement", participants_change_legally),
];

/// Checks one changed record against the properties of its kind.
///
/// # Errors
/// Describes the first violated property.
pub fn check(step: &RecordChange<'_>) -> CheckResult {
    match step.key {
        Key::Transaction(client, id) => {
            let change = TxnChange { step, client, id: *id, before: as_txn(step.before), after: as_txn(step.after) };
            for (property, check) in TXN_CHECKS {
                check(&change).map_err(|details| format!("{property}: {client}/{id} {details}"))?;
            }
            Ok(())
        }
        Key::Outcome(client, id) => match (as_outcome(step.before), as_outcome(step.after)) {
            (None, Some(added)) => check_added_outcome(step, client, *id, added),
            (Some(removed), None) => check_removed_outcome(step, client, *id, removed),
            _ => Err(format!("a preserved outcome never changes: {client}/{id}")),
        },
        Key::Ack(client, id, participant) => {
            check_ack(step, client, *id).map_err(|property| format!("{property}: {client}/{id} {participant}"))
        }
        Key::Payload(client, id) => check_payload(step, client, *id),
        Key::Client(client) => client_changes::check(step, client),
        // This record says whether an operator has declared the participant gone (*retired* it).
        Key::Participant(name) => {
            let action = calls::operator_action(step.input);
            let is_requested = matches!(
                action,
                Some(OperatorAction::Retire(target) | OperatorAction::Reinstate(target)) if target == name
            );
            ensure(is_requested, || format!("only an operator retires or reinstates a participant: {name}"))
        }
        Key::Audit(number) => check_audit_record(step, *number),
    }
}

impl RecordChange<'_> {
    fn txn_after_step(&self, client: &ClientName, id: TxnId) -> Option<TransactionRecord> {
        match self.machine.record_at(&Key::Transaction(client.clone(), id)) {
            Some(Record::Transaction(_, _, txn)) => Some(txn),
            _ => None,
        }
    }

    fn client_after_step(&self, client: &ClientName) -> Option<ClientRecord> {
        match self.machine.record_at(&Key::Client(client.clone())) {
            Some(Record::Client(_, record)) => Some(record),
            _ => None,
        }
    }

    fn outcome_after_step(&self, client: &ClientName, id: TxnId) -> Option<OutcomeRecord> {
        match self.machine.record_at(&Key::Outcome(client.clone(), id)) {
            Some(Record::Outcome(_, _, outcome)) => Some(outcome),
            _ => None,
        }
    }

    /// Returns all outcomes of a client: the earlier ones that remain, and those that this step has added.
    fn outcomes_after_step(&self, client: &ClientName) -> BTreeMap<TxnId, OutcomeRecord> {
        // The dirty keys are those changed since the last write batch. They include the transactions that just ended.
        let touched_ids = self.machine.dirty_keys().filter_map(|key| match key {
            Key::Transaction(name, id) if name == client => Some(*id),
            _ => None,
        });
        let ids = self.oracle.outcomes(client).map(|(id, _)| id).chain(touched_ids);
        ids.filter_map(|id| Some((id, self.outcome_after_step(client, id)?))).collect()
    }

    fn is_retired_after_step(&self, participant: &ParticipantName) -> bool {
        let record = self.machine.record_at(&Key::Participant(participant.clone()));
        matches!(record, Some(Record::Participant(_, record)) if record.retired)
    }
}

impl TxnChange<'_> {
    /// Returns the step's calls on this transaction.
    fn calls(&self) -> impl Iterator<Item = Call<'_>> {
        calls::of_txn(self.step.input, self.client, self.id)
    }

    fn has_current_epoch(&self, call: &Call<'_>) -> bool {
        let current_epoch = self.step.oracle.client(self.client).map(|client| client.epoch);
        call.epoch().is_some() && call.epoch() == current_epoch
    }

    /// Returns the decision that this step has made. Returns `None` if it made none, or if the step has already
    /// evicted the outcome again.
    fn new_decision(&self) -> Option<(Outcome, EndReason)> {
        if self.before.is_some_and(|before| before.state.outcome().is_some()) {
            return None;
        }
        match self.after {
            Some(after) => Some((after.state.outcome()?, after.decision?.reason)),
            None => {
                let preserved = self.step.outcome_after_step(self.client, self.id)?;
                Some((preserved.outcome, preserved.end_reason))
            }
        }
    }

    /// Returns the check-back that was pending before the step. In a check-back, the coordinator requests the outcome
    /// of a prepared transaction from a producer group, as RocketMQ does for a half message.
    fn pending_check_back(&self) -> Option<&CheckBackRecord> {
        self.before.filter(|before| before.state == TxnState::Prepared)?.check_back.as_deref()
    }

    /// Returns whether the step carries this response to the pending check-back, from the right group. `number` is the
    /// sequence number that the response must have, or `None` for any.
    fn has_check_back_response(&self, response: Verdict, number: Option<u64>) -> bool {
        let Some(check_back) = self.pending_check_back() else { return false };
        self.calls().any(|call| {
            let Call::Check(request) = call else { return false };
            let has_number = number.is_none() || request.number == number;
            request.verdict == response && request.group == check_back.group && has_number
        })
    }

    fn has_timed_out_in(&self, state: TxnState) -> bool {
        self.before.is_some_and(|before| before.state == state)
            && self.step.oracle.has_timed_out(&(self.client.clone(), self.id), self.step.now)
    }

    /// Returns whether the transaction was `OPEN` under an epoch that a new owner's `open` request has superseded. That
    /// request may have come in an earlier step, because it aborts only a limited number of transactions per step.
    fn is_fenced(&self) -> bool {
        let Some(client) = self.step.client_after_step(self.client) else { return false };
        self.before.is_some_and(|before| before.state == TxnState::Open && before.epoch < client.epoch)
    }
}

/// Orders the states: `OPEN`, then `PREPARED`, then decided.
const fn phase(state: TxnState) -> u8 {
    match state {
        TxnState::Open => 0,
        TxnState::Prepared => 1,
        _ => 2,
    }
}

fn transition_is_legal(change: &TxnChange<'_>) -> CheckResult {
    let (Some(before), Some(after)) = (change.before, change.after) else {
        // The transaction began or ended. If it was already decided, its preserved outcome must match.
        let decided = change.before.and_then(|before| before.state.outcome());
        let preserved = change.step.outcome_after_step(change.client, change.id).map(|record| record.outcome);
        let agrees = decided.is_none() || preserved.is_none() || decided == preserved;
        return ensure(agrees, || format!("{decided:?} became {preserved:?}"));
    };
    let moves_forward = phase(after.state) >= phase(before.state);
    let keeps_decision = before.state.outcome().is_none() || before.state == after.state;
    ensure(moves_forward && keeps_decision, || format!("{} became {}", before.state, after.state))
}

/// A new record needs a `begin` with the current epoch, and an id that no ended transaction has used. Otherwise a
/// delayed `begin` could give one id two outcomes.
fn only_begin_creates(change: &TxnChange<'_>) -> CheckResult {
    if change.before.is_some() {
        return Ok(());
    }
    let oracle = change.step.oracle;
    let has_begin = change.calls().any(|call| matches!(call, Call::Begin(_)) && change.has_current_epoch(&call));
    ensure(has_begin, || "appeared without a begin of the current epoch".to_owned())?;
    let key = (change.client.clone(), change.id);
    ensure(!oracle.was_evicted(&key), || "began at or below the eviction watermark".to_owned())?;
    let has_ended = oracle.reported_txn(&key).is_some_and(|reported| reported.outcome.is_some() || reported.expired)
        || oracle.memory.contains_key(&Key::Outcome(change.client.clone(), change.id))
        || oracle.last_committed_id(change.client) == Some(change.id);
    ensure(!has_ended, || "began again after it had ended".to_owned())
}

fn parameters_never_change(change: &TxnChange<'_>) -> CheckResult {
    let (Some(before), Some(after)) = (change.before, change.after) else { return Ok(()) };
    let keeps_begin = before.epoch == after.epoch
        && before.timeout_ms == after.timeout_ms
        && before.require_prepare == after.require_prepare
        && before.labels == after.labels
        && before.begun == after.begun;
    ensure(keeps_begin, || "changed a parameter of its begin".to_owned())?;
    // `settings()` returns the check-back's settings, without its progress. An `OPEN` transaction is exempt, because
    // this step may be the prepare that sets these parameters.
    let check_back_settings = |txn: &TransactionRecord| txn.check_back.as_ref().map(|check_back| check_back.settings());
    let keeps_prepare = before.checkpoint_id == after.checkpoint_id
        && before.prepared_timeout_ms == after.prepared_timeout_ms
        && check_back_settings(before) == check_back_settings(after);
    ensure(keeps_prepare || before.state == TxnState::Open, || "changed a parameter of its prepare".to_owned())?;
    ensure(before.decision.is_none() || before.decision == after.decision, || "changed its decision".to_owned())
}

fn prepare_needs_current_epoch(change: &TxnChange<'_>) -> CheckResult {
    let was_prepared = change.before.is_some_and(|before| before.state == TxnState::Prepared);
    let is_prepared = change.after.is_some_and(|after| after.state == TxnState::Prepared);
    if was_prepared || !is_prepared {
        return Ok(());
    }
    let has_prepare = change.calls().any(|call| matches!(call, Call::Prepare(_)) && change.has_current_epoch(&call));
    ensure(has_prepare, || "became PREPARED without a prepare of the current epoch".to_owned())
}

/// A producer group may respond to a check-back with `UNKNOWN` only a limited number of times. Check-backs are
/// numbered, and the count may rise only for the response to the next number. A duplicated response therefore counts
/// once.
fn unknown_responses_count_once(change: &TxnChange<'_>) -> CheckResult {
    let Some(before) = change.pending_check_back() else { return Ok(()) };
    let Some(after) = change.after.and_then(|after| after.check_back.as_ref()) else { return Ok(()) };
    let old_count = before.unknown_verdicts;
    let new_count = after.unknown_verdicts;
    let counts_next = new_count == old_count + 1 && change.has_check_back_response(Verdict::Unknown, Some(new_count));
    ensure(new_count == old_count || counts_next, || format!("count {old_count} became {new_count}"))
}

/// The reason that a new decision records must really apply.
fn decision_has_valid_cause(change: &TxnChange<'_>) -> CheckResult {
    let Some((outcome, reason)) = change.new_decision() else { return Ok(()) };
    let is_commit = outcome == Outcome::Committed;
    let is_valid = match reason {
        // The client itself requested the commit or abort.
        EndReason::Client if is_commit => has_valid_client_commit(change),
        EndReason::Client => {
            change.calls().any(|call| matches!(call, Call::Abort(_)) && change.has_current_epoch(&call))
        }
        EndReason::Operator => {
            let has_resolve = change.calls().any(|call| matches!(call, Call::Resolve(forced) if forced == outcome));
            // An operator may abort an OPEN transaction, but may commit only a prepared one.
            let was_open = change.before.is_none_or(|before| before.state == TxnState::Open);
            has_resolve && !(was_open && is_commit)
        }
        EndReason::Timeout => !is_commit && change.has_timed_out_in(TxnState::Open),
        EndReason::PreparedTimeout => !is_commit && change.has_timed_out_in(TxnState::Prepared),
        EndReason::Fenced => !is_commit && change.is_fenced(),
        EndReason::CheckBack => {
            let response = if is_commit { Verdict::Commit } else { Verdict::Abort };
            change.has_check_back_response(response, None)
        }
        // The step must carry an `UNKNOWN` response to the last allowed check-back, which aborts the transaction.
        EndReason::ChecksExhausted => {
            let check_back = change.pending_check_back();
            let max_checks = check_back.and_then(|check_back| check_back.max_checks).map(u64::from);
            let is_last_check = check_back.map(|check_back| check_back.unknown_verdicts + 1) == max_checks;
            !is_commit && is_last_check && change.has_check_back_response(Verdict::Unknown, max_checks)
        }
    };
    let old_state = change.before.map(|before| before.state);
    ensure(is_valid, || format!("went from {old_state:?} to {outcome}, but the reason {reason:?} does not apply"))
}

/// A commit needs the current epoch, or no epoch at all once the transaction is prepared. A transaction that began
/// with `require_prepare` must be prepared first, which an earlier item of the same batch may do.
fn has_valid_client_commit(change: &TxnChange<'_>) -> bool {
    if change.is_fenced() {
        return false;
    }
    let requires_prepare = change.before.or(change.after).is_some_and(|txn| txn.require_prepare);
    let is_prepared = change.before.is_some_and(|before| before.state == TxnState::Prepared)
        || change.calls().any(|call| matches!(call, Call::Prepare(_)));
    if requires_prepare && !is_prepared {
        return false;
    }
    change.calls().any(|call| {
        let Call::Commit(request) = call else { return false };
        change.has_current_epoch(&call) || (is_prepared && request.epoch.is_none())
    })
}

/// A retired participant, which an operator has declared gone, does not have to acknowledge.
fn ends_only_when_all_acked(change: &TxnChange<'_>) -> CheckResult {
    let (Some(before), None) = (change.before, change.after) else { return Ok(()) };
    let key = (change.client.clone(), change.id);
    let missing = before.participants.iter().find(|participant| {
        let name = &participant.name;
        let is_ack_recorded = change.step.oracle.acks.contains(&(key.clone(), name.clone()));
        // One step can both abort a timed-out or fenced transaction and acknowledge that abort.
        let acks_in_this_step = change.calls().any(|call| matches!(call, Call::Ack(sender, _) if sender == name));
        let is_retired = participant.retired || change.step.is_retired_after_step(name);
        !is_ack_recorded && !acks_in_this_step && !is_retired
    });
    ensure(missing.is_none(), || format!("ended without the acknowledgement of {missing:?}"))
}

/// A participant joins only by a `Register` call with the current epoch, while the transaction is `OPEN`. Its entry is
/// never removed: an operator's action only marks it as retired.
fn participants_change_legally(change: &TxnChange<'_>) -> CheckResult {
    let (Some(before), Some(after)) = (change.before, change.after) else { return Ok(()) };
    if before.participants == after.participants {
        return Ok(());
    }
    for entry in &after.participants {
        let name = &entry.name;
        let old_entry = before.participants.iter().find(|old| old.name == *name);
        // A retired participant that becomes active again also counts as joining.
        let has_joined = old_entry.is_none_or(|old| old.retired && !entry.retired);
        let has_retired = old_entry.is_some_and(|old| !old.retired && entry.retired);
        if has_joined {
            let has_register = change.calls().any(|call| {
                matches!(call, Call::Register(joining, _) if joining == name) && change.has_current_epoch(&call)
            });
            ensure(has_register && before.state == TxnState::Open, || {
                format!("gained {name} in state {} without a valid registration", before.state)
            })?;
        } else if has_retired {
            let is_requested = match change.step.input {
                // A retirement updates only a limited number of transactions per step. `Sweep::Calls` is the input that
                // continues such a request in later steps.
                Input::Sweep(Sweep::Calls) => change.step.is_retired_after_step(name),
                input => {
                    matches!(calls::operator_action(input), Some(OperatorAction::Retire(target)) if target == name)
                }
            };
            ensure(is_requested, || format!("retired {name} without an operator action"))?;
        }
    }
    ensure(before.participants.len() <= after.participants.len(), || "lost a participant".to_owned())
}

/// An acknowledgement's record may be added only to a decided transaction, and deleted only when that transaction ends.
fn check_ack(step: &RecordChange<'_>, client: &ClientName, id: TxnId) -> CheckResult {
    let txn = step.txn_after_step(client, id);
    if step.after.is_some() {
        let is_decided = txn.is_some_and(|txn| txn.state.outcome().is_some());
        ensure(is_decided, || "an acknowledgement follows the decision".to_owned())
    } else {
        ensure(txn.is_none(), || "an acknowledgement is kept until its transaction ends".to_owned())
    }
}

/// A payload is the opaque data that a prepare or commit stores. It is written once. It is kept while its transaction
/// is unfinished or is the client's greatest commit, because a restarted job reads it in those two cases.
fn check_payload(step: &RecordChange<'_>, client: &ClientName, id: TxnId) -> CheckResult {
    ensure(step.before.is_none() || step.after.is_none(), || format!("a payload never changes: {client}/{id}"))?;
    let is_unfinished = step.txn_after_step(client, id).is_some();
    let last_committed = step.client_after_step(client).and_then(|record| record.last_committed);
    let is_needed = is_unfinished || last_committed.is_some_and(|last| last.txn_id == id);
    ensure(step.after.is_some() == is_needed, || {
        format!("a payload is kept exactly as long as it is needed: {client}/{id}, needed = {is_needed}")
    })
}

/// The step in which an operator action takes effect appends one audit record. Records are removed oldest first, and
/// only once they are old enough.
fn check_audit_record(step: &RecordChange<'_>, number: u64) -> CheckResult {
    let describe = |details: &str| format!("the audit log is complete: record {number} {details}");
    let numbers_before = step.oracle.memory.keys().filter_map(|key| match key {
        Key::Audit(number) => Some(*number),
        _ => None,
    });
    match (step.before, step.after) {
        (None, Some(Record::Audit(_, added))) => {
            // Deleting (*forgetting*) a client can take several steps. The action takes effect in the last one, whose
            // input is then `Sweep::Calls` instead of the operator's request.
            let completes_forget =
                added.action == OperatorActionKind::Forget && matches!(step.input, Input::Sweep(Sweep::Calls));
            let has_action = completes_forget || calls::operator_action(step.input).is_some();
            ensure(has_action, || describe("was added without an operator action"))?;
            ensure(numbers_before.max().unwrap_or(0) + 1 == number, || describe("does not follow the previous one"))
        }
        (Some(Record::Audit(_, removed)), None) => {
            ensure(numbers_before.min() == Some(number), || describe("was removed before an older one"))?;
            let age_ms = step.now.uptime.millis_since(removed.at);
            ensure(age_ms >= MIN_AUDIT_AGE_MS, || describe("was removed within a day"))
        }
        _ => Err(describe("was overwritten")),
    }
}

/// Checks a new preserved outcome: it matches the decision, replaces the transaction's record, and is the client's
/// newest.
fn check_added_outcome(step: &RecordChange<'_>, client: &ClientName, id: TxnId, added: &OutcomeRecord) -> CheckResult {
    let txn_before = step.oracle.unfinished_txn(client, id);
    let matches_txn = match txn_before {
        Some(TransactionRecord { state, decision: Some(decision), .. }) => {
            state.outcome() == Some(added.outcome) && decision.reason == added.end_reason
        }
        // This step decided the transaction, which `decision_has_valid_cause` checks.
        Some(_) => true,
        // One batch request can both begin and end a transaction.
        None => calls::of_txn(step.input, client, id).any(|call| matches!(call, Call::Begin(_))),
    };
    ensure(matches_txn, || format!("a preserved outcome matches the decision: {client}/{id} {added:?}"))?;
    ensure(step.txn_after_step(client, id).is_none(), || {
        format!("an unfinished transaction has no preserved outcome: {client}/{id}")
    })?;
    ensure(added.ended <= step.machine.uptime(), || format!("an end time is not in the future: {client}/{id}"))?;

    // `termination` is a sequence number: it counts a client's outcomes in the order in which they ended. The added
    // outcome must therefore have a higher number than every outcome from an earlier step. The check applies only to
    // requests, and tolerates an outcome whose transaction the same request addresses.
    let ended_later = step
        .oracle
        .outcomes(client)
        .find(|(other_id, other)| *other_id != id && other.termination >= added.termination);
    let is_in_order =
        ended_later.is_none_or(|(other_id, _)| calls::of_txn(step.input, client, other_id).next().is_some());
    let is_request = matches!(step.input, Input::Request { .. });
    ensure(is_in_order || !is_request, || format!("outcomes are numbered in the order they ended: {client}/{id}"))
}

/// Checks that the retention rules allowed the removal of a preserved outcome.
fn check_removed_outcome(
    step: &RecordChange<'_>,
    client: &ClientName,
    id: TxnId,
    removed: &OutcomeRecord,
) -> CheckResult {
    let describe = |details: &str| format!("eviction follows the retention rules: {client}/{id} {removed:?} {details}");
    let record = step.client_after_step(client).ok_or_else(|| describe("has no client"))?;
    // The client's record must still account for the id. Otherwise a retried commit would get NOT_FOUND, and the id
    // could begin again.
    let is_below_watermark = record.evicted_through.is_some_and(|watermark| id <= watermark);
    let is_last_committed = record.last_committed.is_some_and(|last| last.txn_id == id);
    ensure(is_below_watermark || is_last_committed, || describe("did not raise the watermark"))?;
    // An operator who deletes (*forgets*) a client removes all its outcomes, whatever the retention rules say.
    if record.forgotten && step.oracle.may_forget(step.input, client) {
        return Ok(());
    }

    // Commits and aborts have separate quotas, so `kept` has only the remaining outcomes of the same kind.
    let kept: Vec<_> =
        step.outcomes_after_step(client).into_values().filter(|other| other.outcome == removed.outcome).collect();
    let keeps_older = kept.iter().any(|other| other.termination < removed.termination);
    ensure(!keeps_older, || describe("was removed before an older one"))?;
    let age_ms = step.now.uptime.millis_since(removed.ended);
    let limits = step.oracle.limits;
    match step.input {
        // This sweep evicts by age.
        Input::Sweep(Sweep::Expiry) => {
            // The newest commits never expire by age. A job that restores a checkpoint repeats the commits in it,
            // however old they are, and must get the same result.
            let is_protected = removed.outcome == Outcome::Committed && kept.len() < limits.min_committed_per_client;
            ensure(!is_protected, || describe("expired although a checkpoint may still list it"))?;
            ensure(age_ms >= limits.persist_time_ms, || describe("expired too early"))
        }
        // This sweep evicts by count.
        Input::Sweep(Sweep::Gc) => {
            // `persist_count` is the number of outcomes to keep, and `gc_retention_ms` is the minimum age for eviction.
            let is_surplus = kept.len() >= limits.persist_count;
            ensure(is_surplus && age_ms >= limits.gc_retention_ms, || {
                describe("was within persist_count, or too young")
            })
        }
        // Any other step evicts only to enforce the hard limit.
        _ => {
            let hard_limit = limits.max_outcomes_per_client.max(limits.persist_count);
            ensure(kept.len() >= hard_limit, || describe("was evicted below max_outcomes_per_client"))
        }
    }
}

/// Checks the transaction timeouts after a step, even if the step changed no record.
///
/// # Errors
/// Describes the first violated property.
pub fn check_after_step(oracle: &Oracle, now: Now, input: &Input, machine: &StateMachine) -> CheckResult {
    // A call on a timed-out transaction must abort it, which removes its deadline from the model. So no transaction
    // that this step addressed may still be past its deadline. A batch request is exempt, because it can stop at a
    // failed item and never execute the rest.
    if !matches!(input, Input::Request { request: Request::Batch { .. }, .. }) {
        for (client, id, _) in calls::of_input(input) {
            ensure(!oracle.has_timed_out(&(client.clone(), id), now), || {
                format!("a call on a timed-out transaction aborts it: {client}/{id}")
            })?;
        }
    }
    let next_wake_up = machine.next_deadline();
    if matches!(input, Input::Sweep(Sweep::Timeouts)) {
        let missed = oracle.deadlines.keys().find(|key| oracle.has_timed_out(key, now));
        ensure(missed.is_none(), || format!("the timeout sweep aborts every timed-out transaction: {missed:?}"))?;
        // A deadline in the past would make the coordinator wake up again at once, in a busy loop.
        ensure(next_wake_up.is_none_or(|next| next > now.uptime), || {
            format!("the timeout sweep leaves no deadline in the past: {next_wake_up:?} at {now:?}")
        })?;
    }
    // The coordinator must plan to wake up by the earliest deadline that the model has computed.
    let Some(earliest) = oracle.deadlines.values().min().copied() else { return Ok(()) };
    ensure(next_wake_up.is_some_and(|next| next <= earliest), || {
        format!("the coordinator wakes by the earliest deadline: it is {earliest:?}, not {next_wake_up:?}")
    })
}
