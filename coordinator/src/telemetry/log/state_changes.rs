//! Logs each change of a transaction's state or a client's owner, and each operator action, once it is durable.
//!
//! A *client* is a named producer of transactions, like a Kafka `transactional.id`. Its *owner* is the process that
//! opened it last. Each new owner gets a higher *epoch*, which fences the previous one.
//!
//! Routine changes are logged at `info`. Fenced owners, and prepared transactions that the coordinator gives up on, are
//! logged at `warn`. Text from callers is quoted and escaped.

use ratified_core::{AuditRecord, CheckBackEvent, Ownership, OwnershipEvent, SubjectRecord, Transition};
use ratified_protocol::{EndReason, Generation, Outcome, ShortText, TraceId, TxnState};

/// The `tracing` target. Operators filter by it, so it is fixed instead of derived from the module path.
const TARGET: &str = "ratified_coordinator::log";

/// Returns the message status that Pulsar's transaction proposal, PIP-31, uses for this transaction state.
const fn pip31_status(state: TxnState) -> &'static str {
    match state.outcome() {
        None => "UNKNOWN",
        Some(Outcome::Committed) => "COMMITTED",
        Some(Outcome::Aborted) => "ROLLBACK",
    }
}

/// Logs a transaction's change of state. `trace` is the trace id of the request that caused it, if it had one.
///
/// With `is_quiet`, routine changes are logged at `debug`.
pub(crate) fn transition(transition: &Transition, trace: Option<TraceId>, is_quiet: bool) {
    let Transition { client, txn_id: txn, .. } = transition;
    let from = transition.from.map_or("-", |state| state.as_str());
    let to = transition.to.as_str();
    let reason = transition.reason.map_or("-", |reason| reason.as_str());
    let status = pip31_status(transition.to);
    let trace = trace.map(tracing::field::display);
    let is_abandoned = matches!(transition.reason, Some(EndReason::PreparedTimeout | EndReason::ChecksExhausted));
    if is_abandoned && transition.from == Some(TxnState::Prepared) {
        let message = "transaction discarded: no outcome was reported in time";
        tracing::warn!(target: TARGET, %client, %txn, from, to, reason, status, trace, "{message}");
    } else if is_quiet {
        tracing::debug!(target: TARGET, %client, %txn, from, to, reason, status, trace, "transaction");
    } else {
        tracing::info!(target: TARGET, %client, %txn, from, to, reason, status, trace, "transaction");
    }
}

/// Logs the response to a *check-back*, in which the coordinator requests a prepared transaction's outcome from a group
/// of producers. `number` counts the transaction's checks, and `by` is the name that the responding producer gave.
pub(crate) fn check_result(event: &CheckBackEvent) {
    let CheckBackEvent { client, txn_id: txn, group, verdict, number, by } = event;
    let answer = verdict.as_str();
    let by = quoted_or_dash(by.as_ref());
    tracing::info!(target: TARGET, %client, %txn, %group, answer, number, by, "check result received");
}

/// Logs that a client has a new owner, or that a request from a fenced owner was rejected.
///
/// With `is_quiet`, a new owner is logged at `debug`.
pub(crate) fn ownership_change(ownership: &Ownership, is_quiet: bool) {
    let Ownership { client, epoch, owner, previous_owner, event } = ownership;
    let owner = quoted_or_dash(owner.as_ref());
    let previous_owner = quoted_or_dash(previous_owner.as_ref());
    match event {
        OwnershipEvent::Opened { .. } if is_quiet => {
            tracing::debug!(target: TARGET, %client, %epoch, owner, previous_owner, "client opened by a new owner");
        }
        // A generation is an optional fencing token that the owner supplies itself, such as an attempt number.
        OwnershipEvent::Opened { generation } => {
            let generation = generation.map(Generation::as_u64);
            tracing::info!(target: TARGET, %client, %epoch, owner, previous_owner, generation,
                "client opened by a new owner");
        }
        // `given` is the outdated epoch in the request.
        OwnershipEvent::CallFenced { given } => {
            tracing::warn!(target: TARGET, %client, %epoch, owner, previous_owner, %given,
                "rejected a request from a fenced owner");
        }
        // `by` is the process that tried to open the client.
        OwnershipEvent::OpenFenced { by, generation } => {
            let by = quoted_or_dash(by.as_ref());
            let generation = generation.map(Generation::as_u64);
            tracing::warn!(target: TARGET, %client, %epoch, owner, previous_owner, by, generation,
                "rejected an open from a fenced owner");
        }
    }
}

/// Quotes and escapes a name that a caller chose. Returns `-` if there is none.
fn quoted_or_dash(name: Option<&ShortText>) -> String {
    name.map_or_else(|| "-".to_owned(), |name| format!("{:?}", name.as_str()))
}

/// Logs an operator action that has taken effect. `number` is the sequence number of its audit record.
///
/// In the line, `act` is the kind of action, and `affected` counts the transactions or outcomes that it affected. `by`
/// is the operator's authenticated name, and `actor` is the unverified name that the operator gave.
pub(crate) fn operator_action(number: u64, record: &AuditRecord) {
    // A field whose value is `None` is left out of the line.
    let (client, txn, participant, store) = match &record.subject {
        SubjectRecord::Transaction(client, id) => (Some(client), Some(id), None, None),
        SubjectRecord::Client(client) => (Some(client), None, None, None),
        SubjectRecord::Participant(name) => (None, None, Some(name), None),
        SubjectRecord::Store(store) => (None, None, None, Some(store)),
    };
    let text_or_dash = |text: &Option<ShortText>| text.as_ref().map_or_else(|| "-".to_owned(), ShortText::to_string);
    tracing::info!(
        target: TARGET,
        audit = number,
        act = record.action.as_str(),
        client = client.map(tracing::field::display),
        txn = txn.map(tracing::field::display),
        participant = participant.map(tracing::field::display),
        store = store.map(tracing::field::display),
        before = record.before.as_str(),
        after = record.after.as_str(),
        affected = record.affected,
        reason = text_or_dash(&record.reason),
        by = text_or_dash(&record.by.name),
        actor = text_or_dash(&record.by.actor),
        address = text_or_dash(&record.by.address),
        trace = record.by.trace.as_ref().map(tracing::field::display),
        "operator action"
    );
}
