//! The invariants of the simulated coordinator's responses, with one function per property.
//!
//! A response is checked when it leaves the coordinator, even if the network then loses it:
//!
//! 1. It is split into statements, such as "this transaction is committed".
//! 2. Each statement must be backed by the durable records, and must agree with all earlier responses.
//! 3. The `Oracle`, the simulation's reference model, remembers the statements, so that no later response or crash can
//!    contradict them.
//!
//! The coordinator keeps the outcome of an ended transaction only for a while. It then removes (*evicts*) the outcome,
//! and raises a *watermark*, `evicted_through`, to that transaction's id. A later call on the transaction gets an
//! "expired" error.

use ratified_core::{ClientRecord, Key, MachineResponse, OperatorAction, Request, Success, TxnCall};
use ratified_protocol::{
    ClientName, Code, EndReason, Epoch, Incarnation, OpenResponse, Outcome, Payload, Problem, Txn, TxnId, TxnState,
    Verdict,
};

use super::{
    CheckResult, Oracle, PendingRequest, TxnKey, as_client, as_outcome, as_txn,
    calls::{self, Call},
    ensure,
};
use crate::coverage::{probes::Probes, rare_paths};

/// One fact that a response reports.
#[derive(Debug)]
enum Statement<'a> {
    /// The state of a transaction.
    Txn(&'a Txn),
    /// The outcome of a transaction, with the reason if the response includes it.
    Outcome(TxnKey, Outcome, Option<EndReason>),
    /// The transaction never began.
    NotFound(TxnKey),
    /// The id is too old for the coordinator to know its outcome.
    Expired(TxnKey),
    /// A process opened this client, which is like a Kafka transactional id, and received an epoch. The incarnation is
    /// the unique id of that process.
    Opened(&'a ClientName, &'a OpenResponse, Incarnation),
    /// The caller is fenced, because a newer owner has opened the client. The `Problem` is the error response, and the
    /// epoch is the one that the caller sent, if any.
    Fenced(&'a ClientName, &'a Problem, Option<Epoch>),
    /// The coordinator requests the transaction's outcome from a producer group, as in RocketMQ. This implies that the
    /// transaction is `PREPARED`.
    CheckBack(TxnKey),
    /// The coordinator never issued the caller's epoch.
    EpochUnknown(&'a ClientName, Option<Epoch>),
    /// The client does not exist.
    ClientUnknown(&'a ClientName),
}

type StatementCheck = fn(&Oracle, &Statement<'_>) -> CheckResult;

const CHECKS: &[(&str, StatementCheck)] = &[
    ("all responses about a transaction agree", agrees_with_earlier_responses),
    ("a reported outcome is durable", outcome_is_durable),
    ("a reported OPEN or PREPARED state is durable", undecided_state_is_durable),
    ("a reported terminal state is durable", terminal_state_is_durable),
    ("a payload is returned unchanged", payload_is_unchanged),
    ("NOT_FOUND is never returned for a reported transaction", not_found_is_correct),
    ("EXPIRED is returned only at or below the durable watermark", expired_is_correct),
    ("an epoch is durable and belongs to one incarnation", epoch_is_durable_and_unique),
    ("FENCED names a newer, durable epoch", fenced_is_correct),
    ("EPOCH_UNKNOWN is never returned for an issued epoch", epoch_unknown_is_correct),
    ("CLIENT_NOT_FOUND is never returned for a client in use", client_unknown_is_correct),
];

impl Oracle {
    /// Checks a response against the durable records and all earlier responses, and remembers its statements.
    ///
    /// # Errors
    /// Describes the first violated invariant.
    pub fn check_response(
        &mut self,
        pending: &PendingRequest,
        response: &MachineResponse,
        probes: &mut Probes,
    ) -> CheckResult {
        let mut statements = statements_of(&pending.request, response);
        if let Request::Batch { .. } = &pending.request {
            drop_superseded_reads(&mut statements, &pending.request);
        }
        for statement in &statements {
            for (property, check) in CHECKS {
                check(self, statement).map_err(|details| format!("{property}: {details}; response: {statement:?}"))?;
            }
        }
        status_matches_state(pending, response)?;
        replay_changes_nothing(pending, response)?;
        for statement in &statements {
            self.remember(pending, statement);
        }
        rare_paths::count_response(probes, pending, response);
        Ok(())
    }

    /// Checks a request that got the error `TRANSACTION_PRESERVER_CLOSED`. The coordinator sends it when its store has
    /// failed after the requested commit or abort became durable, so the caller may rely on that decision.
    pub fn check_preserver_closed(&self, pending: &PendingRequest) -> CheckResult {
        for (client, id, call) in calls::of_request(&pending.request) {
            let outcome = match call {
                Call::Commit(_) => Outcome::Committed,
                Call::Abort(_) => Outcome::Aborted,
                Call::Resolve(outcome) => outcome,
                _ => continue,
            };
            let key = (client.clone(), id);
            ensure(self.is_decided_durably(&key, outcome), || {
                format!("TRANSACTION_PRESERVER_CLOSED implies a durable decision: {key:?} {outcome}")
            })?;
        }
        Ok(())
    }

    /// Adds a statement to the facts that later responses must agree with. `reported.prepared` means any state after
    /// `OPEN`, so a decision sets it too.
    fn remember(&mut self, pending: &PendingRequest, statement: &Statement<'_>) {
        match statement {
            Statement::Txn(txn) => {
                let reported = self.reported_txns.entry(key_of(txn)).or_default();
                reported.exists = true;
                reported.prepared |= txn.state != TxnState::Open;
                reported.terminal |= txn.state.is_terminal();
                if let Some(outcome) = txn.state.outcome() {
                    reported.outcome = Some(outcome);
                    reported.reason = reported.reason.or(reason_of(txn));
                }
                if reported.payload.is_none() {
                    reported.payload = stored_payload(pending, txn).map(|payload| payload.to_bytes());
                }
            }
            Statement::Outcome(key, outcome, reason) => {
                let reported = self.reported_txns.entry(key.clone()).or_default();
                reported.exists = true;
                reported.prepared = true;
                reported.outcome = Some(*outcome);
                reported.reason = reported.reason.or(*reason);
            }
            Statement::CheckBack(key) => {
                let reported = self.reported_txns.entry(key.clone()).or_default();
                reported.exists = true;
                reported.prepared = true;
            }
            Statement::Expired(key) => self.reported_txns.entry(key.clone()).or_default().expired = true,
            Statement::Opened(client, opened, incarnation) => {
                let reported = self.reported_clients.entry((*client).clone()).or_default();
                reported.epochs.insert(opened.epoch, *incarnation);
                reported.evicted_through = reported.evicted_through.max(opened.evicted_through);
            }
            _ => {}
        }
    }

    fn durable_client(&self, client: &ClientName) -> Option<&ClientRecord> {
        as_client(self.durable.get(&Key::Client(client.clone())))
    }

    fn is_evicted_durably(&self, (client, id): &TxnKey) -> bool {
        let watermark = self.durable_client(client).and_then(|record| record.evicted_through);
        watermark.is_some_and(|watermark| *id <= watermark)
    }

    /// Returns the outcome on disk. It can be in three places: the outcome record of an ended transaction, the record
    /// of a decided transaction that has not ended, or the client's record, which keeps the client's greatest commit.
    fn durable_outcome(&self, (client, id): &TxnKey) -> Option<Outcome> {
        if let Some(preserved) = as_outcome(self.durable.get(&Key::Outcome(client.clone(), *id))) {
            return Some(preserved.outcome);
        }
        if let Some(txn) = as_txn(self.durable.get(&Key::Transaction(client.clone(), *id))) {
            return txn.state.outcome();
        }
        let last_committed = self.durable_client(client)?.last_committed?;
        (last_committed.txn_id == *id).then_some(Outcome::Committed)
    }

    fn is_decided_durably(&self, key: &TxnKey, outcome: Outcome) -> bool {
        match self.durable_outcome(key) {
            Some(durable) => durable == outcome,
            // The outcome may have been evicted before its response left. It can then no longer be compared.
            None => self.is_evicted_durably(key),
        }
    }
}

/// Drops the statements that a later item of the same batch request may have made stale.
///
/// For example, a batch reads a transaction as `OPEN` and then commits it. Another caller may receive the commit before
/// the batch's response leaves, and `OPEN` would then look like a contradiction. Likewise, "not found" is stale if the
/// same batch begins that transaction.
fn drop_superseded_reads(statements: &mut Vec<Statement<'_>>, batch: &Request) {
    let mut begun = Vec::new();
    let mut decided = Vec::new();
    for (_, id, call) in calls::of_request(batch) {
        match call {
            Call::Begin(_) => begun.push(id),
            Call::Commit(_) | Call::Abort(_) => decided.push(id),
            _ => {}
        }
    }
    statements.retain(|statement| match statement {
        Statement::Txn(txn) => txn.state.outcome().is_some() || !decided.contains(&txn.txn_id),
        Statement::NotFound((_, id)) => !begun.contains(id),
        _ => true,
    });
}

/// Returns the request's payload if the response shows that the coordinator has stored it.
fn stored_payload<'a>(pending: &'a PendingRequest, txn: &Txn) -> Option<&'a Payload> {
    let Request::Txn { call, .. } = &pending.request else { return None };
    let is_committed = txn.state.outcome() == Some(Outcome::Committed);
    match call {
        TxnCall::Prepare(request) if txn.state == TxnState::Prepared => request.payload.as_ref(),
        // A commit that changed nothing only repeated an earlier result, so its own payload was not stored.
        TxnCall::Commit(request) if is_committed && pending.has_changed_state => request.payload.as_ref(),
        _ => None,
    }
}

/// Splits a response into its statements. `known()` is `None` for a value that this version does not recognize.
fn statements_of<'a>(request: &'a Request, response: &'a MachineResponse) -> Vec<Statement<'a>> {
    let mut statements = Vec::new();
    let client = client_of(request);
    match response {
        MachineResponse::Txn(_, txn) => statements.push(Statement::Txn(txn)),
        MachineResponse::Open(opened) => {
            let (Some(client), Request::Open { body, .. }) = (client, request) else { return statements };
            statements.push(Statement::Opened(client, opened, body.incarnation));
            statements.extend(opened.unfinished.iter().map(Statement::Txn));
            if let Some(last) = &opened.last_committed {
                let key = (client.clone(), last.txn_id);
                statements.push(Statement::Outcome(key, Outcome::Committed, last.end_reason.known()));
            }
        }
        MachineResponse::Batch(batch) => {
            for (result, (client, id, call)) in batch.results.iter().zip(calls::of_request(request)) {
                if let Some(txn) = &result.txn {
                    statements.push(Statement::Txn(txn));
                }
                if let Some(problem) = &result.problem {
                    push_rejection(&mut statements, client, Some((id, call.epoch())), problem);
                }
            }
        }
        // A participant, which is a system that applies outcomes, polled for decisions.
        MachineResponse::Decisions(list) => {
            for decision in &list.decisions {
                let Some(outcome) = decision.outcome.known() else { continue };
                statements.push(Statement::Outcome((decision.client_name.clone(), decision.txn_id), outcome, None));
            }
        }
        // A producer group polled for check-backs.
        MachineResponse::Checks(list) => {
            for check in &list.checks {
                statements.push(Statement::CheckBack((check.client_name.clone(), check.txn_id)));
            }
        }
        // The *preserver* is the table of ended transactions' outcomes. This response lists one client's entries.
        MachineResponse::Preserver(list) => {
            for preserved in &list.outcomes {
                let Some(outcome) = preserved.outcome.known() else { continue };
                let key = (list.client_name.clone(), preserved.txn_id);
                statements.push(Statement::Outcome(key, outcome, preserved.end_reason.known()));
            }
        }
        // This is one entry of that table.
        MachineResponse::Preserved(preserved) => {
            let (Some(client), Some(outcome)) = (client, preserved.outcome.known()) else { return statements };
            let key = (client.clone(), preserved.txn_id);
            statements.push(Statement::Outcome(key, outcome, preserved.end_reason.known()));
        }
        MachineResponse::Txns(list) => statements.extend(list.items.iter().map(Statement::Txn)),
        MachineResponse::Problem(problem) => {
            let Some(client) = client else { return statements };
            let first_call = calls::of_request(request).into_iter().next();
            push_rejection(&mut statements, client, first_call.map(|(_, id, call)| (id, call.epoch())), problem);
        }
        _ => {}
    }
    statements
}

/// Adds the statements of an error response. `call` has the transaction id and the epoch of the rejected call, or is
/// `None` if the request addressed no transaction.
fn push_rejection<'a>(
    statements: &mut Vec<Statement<'a>>,
    client: &'a ClientName,
    call: Option<(TxnId, Option<Epoch>)>,
    problem: &'a Problem,
) {
    if let Some(txn) = problem.txn.as_deref() {
        statements.push(Statement::Txn(txn));
    }
    let epoch = call.and_then(|(_, epoch)| epoch);
    let key = call.map(|(id, _)| (client.clone(), id));
    match (problem.code.known(), key) {
        (Some(Code::TxnNotFound), Some(key)) => statements.push(Statement::NotFound(key)),
        (Some(Code::OutcomeExpired | Code::TxnIdTooOld), Some(key)) => statements.push(Statement::Expired(key)),
        (Some(Code::Fenced), _) => statements.push(Statement::Fenced(client, problem, epoch)),
        (Some(Code::EpochUnknown), _) => statements.push(Statement::EpochUnknown(client, epoch)),
        (Some(Code::ClientNotFound), _) => statements.push(Statement::ClientUnknown(client)),
        _ => {}
    }
}

fn client_of(request: &Request) -> Option<&ClientName> {
    match request {
        Request::Open { client, .. }
        | Request::Txn { client, .. }
        | Request::Batch { client, .. }
        | Request::Preserver { client }
        | Request::PreserverLookup { client, .. }
        | Request::OpenRestored { client, .. } => Some(client),
        Request::Operator(operate) => match &operate.action {
            OperatorAction::Resolve { client, .. } | OperatorAction::Forget(client) => Some(client),
            _ => None,
        },
        _ => None,
    }
}

fn key_of(txn: &Txn) -> TxnKey {
    (txn.client_name.clone(), txn.txn_id)
}

fn reason_of(txn: &Txn) -> Option<EndReason> {
    txn.end_reason.as_ref()?.known()
}

fn agrees_with_earlier_responses(oracle: &Oracle, statement: &Statement<'_>) -> CheckResult {
    let (key, outcome, reason) = match statement {
        Statement::Txn(txn) => (key_of(txn), txn.state.outcome(), reason_of(txn)),
        Statement::Outcome(key, outcome, reason) => (key.clone(), Some(*outcome), *reason),
        Statement::CheckBack(key) => (key.clone(), None, None),
        _ => return Ok(()),
    };
    let Some(earlier) = oracle.reported_txn(&key) else { return Ok(()) };
    // A decided transaction neither changes its outcome nor becomes undecided again.
    let keeps_outcome = earlier.outcome.is_none() || outcome == earlier.outcome;
    let keeps_reason = reason.is_none() || earlier.reason.is_none() || reason == earlier.reason;
    ensure(keeps_outcome && keeps_reason, || format!("{key:?} was reported as {earlier:?}"))?;
    // After an "expired" error, the transaction must not be reported as undecided.
    ensure(outcome.is_some() || !earlier.expired, || format!("{key:?} was reported as expired"))
}

fn outcome_is_durable(oracle: &Oracle, statement: &Statement<'_>) -> CheckResult {
    let (key, outcome) = match statement {
        Statement::Txn(txn) => (key_of(txn), txn.state.outcome()),
        Statement::Outcome(key, outcome, _) => (key.clone(), Some(*outcome)),
        _ => return Ok(()),
    };
    let Some(outcome) = outcome else { return Ok(()) };
    ensure(oracle.is_decided_durably(&key, outcome), || format!("{key:?} is not {outcome} on disk"))
}

/// The disk may be ahead of the reported state, but never behind it.
fn undecided_state_is_durable(oracle: &Oracle, statement: &Statement<'_>) -> CheckResult {
    let (key, is_reported_open) = match statement {
        Statement::Txn(txn) if txn.state.outcome().is_none() => (key_of(txn), txn.state == TxnState::Open),
        Statement::CheckBack(key) => (key.clone(), false),
        _ => return Ok(()),
    };
    let (client, id) = &key;
    let is_durable = match as_txn(oracle.durable.get(&Key::Transaction(client.clone(), *id))) {
        // Any stored record backs `OPEN`. `PREPARED` needs a record in a later state than `OPEN`.
        Some(on_disk) => is_reported_open || on_disk.state != TxnState::Open,
        // Without a record, the transaction must have ended on disk.
        None => oracle.durable_outcome(&key).is_some() || oracle.is_evicted_durably(&key),
    };
    ensure(is_durable, || format!("{key:?} has not reached this state on disk"))
}

/// A transaction's record is deleted when it ends. A response may report that end only once the deletion is durable.
fn terminal_state_is_durable(oracle: &Oracle, statement: &Statement<'_>) -> CheckResult {
    let Statement::Txn(txn) = statement else { return Ok(()) };
    let is_unfinished_on_disk = oracle.durable.contains_key(&Key::Transaction(txn.client_name.clone(), txn.txn_id));
    ensure(!(txn.state.is_terminal() && is_unfinished_on_disk), || format!("{} is unfinished on disk", txn.txn_id))
}

/// A payload is the opaque data that a prepare or commit stored. A response may lack it only if the transaction has
/// ended, or if it was omitted to limit the response's size.
fn payload_is_unchanged(oracle: &Oracle, statement: &Statement<'_>) -> CheckResult {
    let Statement::Txn(txn) = statement else { return Ok(()) };
    let key = key_of(txn);
    let Some(stored) = oracle.reported_txn(&key).and_then(|earlier| earlier.payload.as_ref()) else { return Ok(()) };
    let returned = txn.payload.as_ref().map(Payload::as_bytes);
    let is_correct = match returned {
        Some(returned) => returned == stored.as_ref(),
        None => txn.state.is_terminal() || txn.payload_omitted,
    };
    ensure(is_correct, || format!("{key:?} has {returned:?} instead of {stored:?}"))
}

fn not_found_is_correct(oracle: &Oracle, statement: &Statement<'_>) -> CheckResult {
    let Statement::NotFound(key) = statement else { return Ok(()) };
    let earlier = oracle.reported_txn(key);
    let was_reported = earlier.is_some_and(|earlier| earlier.exists || earlier.expired);
    ensure(!was_reported, || format!("{key:?} was reported as {earlier:?}"))
}

/// An "expired" error claims that the outcome is evicted, so the watermark on disk must have reached the id. Otherwise
/// a crash would undo the eviction, and the transaction would reappear.
fn expired_is_correct(oracle: &Oracle, statement: &Statement<'_>) -> CheckResult {
    let Statement::Expired(key) = statement else { return Ok(()) };
    ensure(oracle.is_evicted_durably(key), || format!("{key:?} is above it"))
}

fn epoch_is_durable_and_unique(oracle: &Oracle, statement: &Statement<'_>) -> CheckResult {
    let Statement::Opened(client, opened, incarnation) = statement else { return Ok(()) };
    let epoch = opened.epoch;
    let is_durable = oracle.durable_client(client).is_some_and(|on_disk| on_disk.epoch >= epoch);
    ensure(is_durable, || format!("epoch {epoch} of {client} is not on disk"))?;
    let Some(earlier) = oracle.reported_clients.get(*client) else { return Ok(()) };
    // A retried open gets its epoch again. Only a newly reported epoch has to be the greatest so far.
    if let Some(holder) = earlier.epochs.get(&epoch) {
        return ensure(holder == incarnation, || {
            format!("epoch {epoch} of {client} was issued to {holder} and then to {incarnation}")
        });
    }
    let newest = earlier.epochs.keys().max();
    ensure(newest <= Some(&epoch), || format!("epoch {epoch} of {client} was issued after {newest:?}"))?;
    ensure(opened.evicted_through >= earlier.evicted_through, || {
        format!("the watermark of {client} fell below {:?}", earlier.evicted_through)
    })
}

/// The error names the client's current epoch. That must be greater than the caller's, and must already be on disk.
fn fenced_is_correct(oracle: &Oracle, statement: &Statement<'_>) -> CheckResult {
    let Statement::Fenced(client, problem, caller_epoch) = statement else { return Ok(()) };
    let durable_epoch = oracle.durable_client(client).map(|on_disk| on_disk.epoch);
    let names_newer_epoch = caller_epoch.is_none_or(|epoch| Some(epoch) < problem.current_epoch);
    ensure(names_newer_epoch && problem.current_epoch <= durable_epoch, || {
        format!("{client} called with {caller_epoch:?}, and the disk has {durable_epoch:?}")
    })
}

fn epoch_unknown_is_correct(oracle: &Oracle, statement: &Statement<'_>) -> CheckResult {
    let Statement::EpochUnknown(client, Some(epoch)) = statement else { return Ok(()) };
    let was_issued = oracle.reported_clients.get(*client).is_some_and(|earlier| earlier.epochs.contains_key(epoch));
    ensure(!was_issued, || format!("{client} was issued epoch {epoch}"))
}

/// A client that was opened can become unknown only by being deleted (*forgotten*).
fn client_unknown_is_correct(oracle: &Oracle, statement: &Statement<'_>) -> CheckResult {
    let Statement::ClientUnknown(client) = statement else { return Ok(()) };
    let was_opened = oracle.reported_clients.get(*client).is_some_and(|earlier| !earlier.epochs.is_empty());
    ensure(!was_opened || oracle.was_forgotten(client), || format!("{client} was opened and never forgotten"))
}

/// A call that decides a transaction gets HTTP 202 until all participants have acknowledged. No other call gets 202.
fn status_matches_state(pending: &PendingRequest, response: &MachineResponse) -> CheckResult {
    let MachineResponse::Txn(status, txn) = response else { return Ok(()) };
    let is_decision = calls::of_request(&pending.request).iter().any(|(_, _, call)| match call {
        // A response to a check-back decides the transaction, unless it is "unknown".
        Call::Check(request) => request.verdict != Verdict::Unknown,
        call => matches!(call, Call::Commit(_) | Call::Abort(_) | Call::Resolve(_)),
    });
    // `Success::Accepted` is HTTP 202.
    let is_accepted = *status == Success::Accepted;
    let must_be_accepted = is_decision && !txn.state.is_terminal();
    ensure(is_accepted == must_be_accepted, || {
        format!(
            "a decision gets 202 while acknowledgements are missing, and 200 when terminal: {status:?} {}",
            txn.state
        )
    })
}

/// A response is `replayed` if it repeats the result of an earlier call. Such a call must change no stored record.
fn replay_changes_nothing(pending: &PendingRequest, response: &MachineResponse) -> CheckResult {
    let MachineResponse::Txn(_, txn) = response else { return Ok(()) };
    // There is one exception. Before it handles any call, the coordinator aborts the transaction if that has timed out
    // or is fenced. This changes a record, even if the call itself only repeats an earlier one.
    let was_aborted_lazily =
        matches!(reason_of(txn), Some(EndReason::Timeout | EndReason::PreparedTimeout | EndReason::Fenced));
    ensure(!(txn.replayed && pending.has_changed_state) || was_aborted_lazily, || {
        format!("a replayed call changes no stored record: {} {}", txn.txn_id, txn.state)
    })
}
