//! Detects which rare paths the coordinator has taken during a simulation run. Each path has a coverage counter, a
//! [`Probe`], which `probes.rs` describes.
//!
//! The coordinator has no such counters of its own, so these functions observe its state machine from the outside. One
//! *step* of that machine applies one `Input`: a request, or a *sweep*, which is periodic work such as timeouts. The
//! functions infer the path from the step's statistics, from a changed record, or from a response.

use ratified_core::{Input, Key, MachineResponse, OperatorAction, Record, Request, Stats, Success, Sweep};
use ratified_protocol::{ClientName, Code, EndReason, Problem, Txn, TxnId, TxnState};

use super::probes::{Probe, Probes};
use crate::invariants::{
    PendingRequest, as_client, as_txn,
    calls::{self, Call},
};

/// Counts the paths that show in the state machine's statistics before and after one step.
pub fn count_step(probes: &mut Probes, before: &Stats, after: &Stats) {
    probes.add(Probe::EvictedByCount, after.evicted_by_count - before.evicted_by_count);
    probes.add(Probe::EvictedByLimit, after.evicted_by_limit - before.evicted_by_limit);
    probes.add(Probe::Expired, after.expired - before.expired);
}

/// Counts the paths that show in the change of one record. `None` means that the record did not or does not exist.
pub fn count_change(probes: &mut Probes, input: &Input, key: &Key, before: Option<&Record>, after: Option<&Record>) {
    match key {
        Key::Transaction(client, id) => count_txn_change(probes, input, (client, *id), before, after),
        Key::Client(_) => count_client_change(probes, input, before, after),
        Key::Participant(_) if matches!(calls::operator_action(input), Some(OperatorAction::Reinstate(_))) => {
            probes.hit(Probe::Reinstated);
        }
        _ => {}
    }
}

fn count_txn_change(
    probes: &mut Probes,
    input: &Input,
    (client, id): (&ClientName, TxnId),
    before: Option<&Record>,
    after: Option<&Record>,
) {
    let old_state = as_txn(before).map(|txn| txn.state);
    let new_state = as_txn(after).map(|txn| txn.state);
    // If this step decided the transaction, the reason of that decision identifies the path.
    let was_undecided = old_state.is_some_and(|state| state.outcome().is_none());
    if was_undecided && let Some(decision) = as_txn(after).and_then(|txn| txn.decision) {
        match decision.reason {
            // A timeout is noticed either by a sweep, or by a call on the transaction that comes first.
            EndReason::Timeout if matches!(input, Input::Sweep(_)) => probes.hit(Probe::SweepAborted),
            EndReason::Timeout => probes.hit(Probe::CallAborted),
            // A new owner has opened the client, which aborts the previous owner's `OPEN` transactions.
            EndReason::Fenced => probes.hit(Probe::OpenAborted),
            EndReason::PreparedTimeout => probes.hit(Probe::PreparedTimeout),
            EndReason::Operator => probes.hit(Probe::Resolved),
            // In a check-back, the coordinator requests the outcome from a producer group, as in RocketMQ. The group
            // has either given the outcome, or has responded "unknown" too often.
            EndReason::CheckBack => probes.hit(Probe::CheckDecided),
            EndReason::ChecksExhausted => probes.hit(Probe::ChecksExhausted),
            // An ordinary commit or abort is not rare.
            EndReason::Client => {}
        }
    }
    // Count the calls that changed the record. A call is the part of a request that addresses one transaction.
    // `Register` adds a participant, which is a system that must acknowledge the outcome.
    for call in calls::of_txn(input, client, id) {
        match call {
            Call::Commit(_) if old_state == Some(TxnState::Open) => probes.hit(Probe::CommitFromOpen),
            Call::Commit(request) if old_state == Some(TxnState::Prepared) && request.epoch.is_none() => {
                probes.hit(Probe::CommitWithoutEpoch);
            }
            Call::Register(..) if old_state == new_state => probes.hit(Probe::Registered),
            _ => {}
        }
    }
    // An operator has declared a participant gone (*retired* it) while this transaction waited for its acknowledgement.
    let was_decided = old_state.is_some_and(|state| state.outcome().is_some());
    if was_decided && matches!(calls::operator_action(input), Some(OperatorAction::Retire(_))) {
        probes.hit(Probe::RetiredPending);
    }
}

fn count_client_change(probes: &mut Probes, input: &Input, before: Option<&Record>, after: Option<&Record>) {
    let Some(after) = as_client(after) else { return };
    let was_forgotten = as_client(before).is_some_and(|before| before.forgotten);
    // A forgotten client keeps only a tombstone. Either an operator or the sweep for idle clients forgets it.
    if after.forgotten && !was_forgotten {
        let is_idle_sweep = matches!(input, Input::Sweep(Sweep::IdleClients));
        probes.hit(if is_idle_sweep { Probe::IdleClientForgotten } else { Probe::Forgotten });
    }
    // An `open` request has recreated a forgotten client.
    let is_open = matches!(input, Input::Request { request: Request::Open { .. }, .. });
    if is_open && was_forgotten && !after.forgotten {
        probes.hit(Probe::TombstoneOpened);
    }
}

/// Counts the paths that show in the response to a request.
pub fn count_response(probes: &mut Probes, pending: &PendingRequest, response: &MachineResponse) {
    let request = &pending.request;
    let calls = calls::of_request(request);
    match response {
        MachineResponse::Txn(status, txn) => {
            let is_long_poll = matches!(request, Request::Txn { wait_ms, .. } if *wait_ms > 0);
            // A `replayed` response only repeats an earlier result, so it does not count as a wait that succeeded.
            if is_long_poll && txn.state.is_terminal() && !txn.replayed {
                probes.hit(Probe::WaitedTerminal);
            }
            // `Accepted` is HTTP 202: the transaction is decided, but the wait ended before all acknowledgements
            // arrived.
            if is_long_poll && *status == Success::Accepted {
                probes.hit(Probe::WaitTimedOut);
            }
            for (_, _, call) in &calls {
                count_successful_call(probes, call, txn);
            }
        }
        MachineResponse::Open(opened) => {
            // An `open` by a new owner raises the epoch, so one that changed nothing was a retry.
            if !pending.has_changed_state {
                probes.hit(Probe::OpenRepeated);
            }
            let prepared = opened.unfinished.iter().filter(|txn| txn.state == TxnState::Prepared).count();
            probes.add(Probe::OpenKeptPrepared, prepared as u64);
        }
        MachineResponse::Batch(batch) => {
            if batch.stopped_at.is_some() {
                probes.hit(Probe::BatchStopped);
            }
            for (result, (_, _, call)) in batch.results.iter().zip(&calls) {
                if let Some(problem) = &result.problem {
                    count_rejection(probes, Some(call), problem);
                }
            }
        }
        // A participant polled for decisions. `after` is its cursor from an earlier poll.
        MachineResponse::Decisions(list) => {
            let is_long_poll =
                matches!(request, Request::Decisions { wait_ms, after, .. } if *wait_ms > 0 && after.is_some());
            if is_long_poll && !list.decisions.is_empty() {
                probes.hit(Probe::WaitedDecision);
            }
        }
        // A producer group polled for check-backs.
        MachineResponse::Checks(list) => probes.add(Probe::CheckBackSent, list.checks.len() as u64),
        // A `Problem` is an error response.
        MachineResponse::Problem(problem) => {
            if matches!(request, Request::Open { .. }) && problem.code == Code::Fenced {
                probes.hit(Probe::FencedOpen);
            }
            count_rejection(probes, calls.first().map(|(_, _, call)| call), problem);
        }
        _ => {}
    }
}

/// Counts the paths of a call that succeeded. `txn` is the response, which is `replayed` if it repeats the result of an
/// earlier call.
fn count_successful_call(probes: &mut Probes, call: &Call<'_>, txn: &Txn) {
    match call {
        Call::Commit(_) if txn.replayed => probes.hit(Probe::CommitReplayed),
        // The commit came from a later owner than the one that began the transaction.
        Call::Commit(request) if request.epoch.is_some() && txn.epoch.is_some() && request.epoch != txn.epoch => {
            probes.hit(Probe::LateCommit);
        }
        Call::Begin(_) if txn.state.outcome().is_some() => probes.hit(Probe::BeginReturnedOutcome),
        Call::Ack(..) if txn.replayed => probes.hit(Probe::AckRepeated),
        Call::Check(_) if txn.replayed && txn.state == TxnState::Prepared => probes.hit(Probe::CheckRepeated),
        _ => {}
    }
    // The coordinator can know an ended commit from two places. `preserved` means that the response came from the table
    // of finished transactions' outcomes. Otherwise that entry is gone, and the response came from the client's record,
    // which keeps the greatest committed id.
    if txn.state == TxnState::Committed && !txn.preserved {
        probes.hit(Probe::LastCommittedAlone);
    }
}

/// Counts the path that an error code identifies. `call` is `None` if the rejected request addressed no transaction.
fn count_rejection(probes: &mut Probes, call: Option<&Call<'_>>, problem: &Problem) {
    let probe = match (problem.code.known(), call) {
        (Some(Code::Fenced), Some(_)) => Probe::FencedCall,
        (Some(Code::EpochUnknown), _) => Probe::EpochUnknown,
        (Some(Code::OutcomeAborted), Some(Call::Commit(_))) => Probe::CommitFoundAborted,
        (Some(Code::OutcomeCommitted), Some(Call::Abort(_))) => Probe::AbortFoundCommitted,
        (Some(Code::TxnIdTooOld), _) => Probe::TooOldRejected,
        (Some(Code::OutcomeExpired), _) => Probe::OutcomeExpired,
        (Some(Code::TxnNotFound), _) => Probe::NotFound,
        (Some(Code::InvalidTxnState), Some(Call::Ack(..))) => Probe::AckTooEarly,
        (Some(Code::InvalidTxnState), Some(Call::Register(..))) => Probe::RegisterRejected,
        (Some(Code::TxnIdReused), _) => Probe::IdReused,
        (Some(Code::TooManyOpen), _) => Probe::TooManyOpen,
        _ => return,
    };
    probes.hit(probe);
}
