//! Logs each change of a transaction's state or a client's owner, and each operator action, once it is durable (PIP-31).
//!
//! State changes, new owners and check-back verdicts are logged at `info`. Fenced owners, and prepared transactions that time
//! out or exhaust their checks, are logged at `warn`. Text from callers is quoted and escaped.

use ratified_core::{AuditRecord, CheckBackEvent, Ownership, OwnershipEvent, SubjectRecord, Transition};
use ratified_protocol::{EndReason, Generation, Outcome, ShortText, TraceId, TxnState};

/// The target of these lines. Operators filter by it, so it does not follow the module's path.
const TARGET: &str = "ratified_coordinator::log";

/// What PIP-31 calls the status of a message.
const fn status(state: TxnState) -> &'static str {
    match state.outcome() {
        None => "UNKNOWN",
        Some(Outcome::Committed) => "COMMITTED",
        Some(Outcome::Aborted) => "ROLLBACK",
    }
}

/// A transaction changed its state, by a call of this trace.
pub(crate) fn transition(transition: &Transition, trace: Option<TraceId>, is_quiet: bool) {
    let Transition { client, txn_id: txn, .. } = transition;
    let (from, to) = (transition.from.map_or("-", |state| state.as_str()), transition.to.as_str());
    let (reason, status) = (transition.reason.map_or("-", |reason| reason.as_str()), status(transition.to));
    let trace = trace.map(tracing::field::display);
    let is_given_up = matches!(transition.reason, Some(EndReason::PreparedTimeout | EndReason::ChecksExhausted));
    if is_given_up && transition.from == Some(TxnState::Prepared) {
        let what = "transaction discarded: no outcome was reported in time";
        tracing::warn!(target: TARGET, %client, %txn, from, to, reason, status, trace, "{what}");
    } else if is_quiet {
        tracing::debug!(target: TARGET, %client, %txn, from, to, reason, status, trace, "transaction");
    } else {
        tracing::info!(target: TARGET, %client, %txn, from, to, reason, status, trace, "transaction");
    }
}

/// A check was answered. Which instance did is text of callers: shown escaped.
pub(crate) fn check_result(checked: &CheckBackEvent) {
    let CheckBackEvent { client, txn_id: txn, group, answer, number, by } = checked;
    let (answer, by) = (answer.as_str(), shown(by.as_ref()));
    tracing::info!(target: TARGET, %client, %txn, %group, answer, number, by, "check result received");
}

/// A client has a new owner, or an old one was refused. Owners are text of callers: shown escaped.
pub(crate) fn ownership_change(ownership: &Ownership, is_quiet: bool) {
    let Ownership { client, epoch, owner, previous_owner, event } = ownership;
    let (owner, previous_owner) = (shown(owner.as_ref()), shown(previous_owner.as_ref()));
    match event {
        OwnershipEvent::Opened { .. } if is_quiet => {
            tracing::debug!(target: TARGET, %client, %epoch, owner, previous_owner, "client opened by a new owner");
        }
        OwnershipEvent::Opened { generation } => {
            let generation = generation.map(Generation::as_u64);
            tracing::info!(target: TARGET, %client, %epoch, owner, previous_owner, generation, "client opened by a new owner");
        }
        OwnershipEvent::CallFenced { given } => {
            tracing::warn!(target: TARGET, %client, %epoch, owner, previous_owner, %given, "rejected a request from a fenced owner");
        }
        OwnershipEvent::OpenFenced { by, generation } => {
            let (by, generation) = (shown(by.as_ref()), generation.map(Generation::as_u64));
            tracing::warn!(target: TARGET, %client, %epoch, owner, previous_owner, by, generation, "rejected an open from a fenced owner");
        }
    }
}

fn shown(owner: Option<&ShortText>) -> String {
    owner.map_or_else(|| "-".to_owned(), |owner| format!("{:?}", owner.as_str()))
}

/// An operator's call took effect.
pub(crate) fn operator_action(number: u64, record: &AuditRecord) {
    let (client, txn, participant, store) = match &record.subject {
        SubjectRecord::Transaction(client, id) => (Some(client), Some(id), None, None),
        SubjectRecord::Client(client) => (Some(client), None, None, None),
        SubjectRecord::Participant(name) => (None, None, Some(name), None),
        SubjectRecord::Store(store) => (None, None, None, Some(store)),
    };
    let text = |text: &Option<ShortText>| text.as_ref().map_or_else(|| "-".to_owned(), ShortText::to_string);
    tracing::info!(
        target: TARGET,
        audit = number,
        act = record.act.as_str(),
        client = client.map(tracing::field::display),
        txn = txn.map(tracing::field::display),
        participant = participant.map(tracing::field::display),
        store = store.map(tracing::field::display),
        before = record.before.as_str(),
        after = record.after.as_str(),
        affected = record.affected,
        reason = text(&record.reason),
        by = text(&record.by.name),
        actor = text(&record.by.actor),
        address = text(&record.by.address),
        trace = record.by.trace.as_ref().map(tracing::field::display),
        "operator action"
    );
}
