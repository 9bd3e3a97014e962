//! Which rare paths a step or an answer has taken.

use ratified_core::{Act, Answer, Input, Key, Record, Request, Stats, Success, Sweep, TransactionRecord};
use ratified_protocol::{Code, EndReason, Problem, TxnState};

use super::probes::{Probe, Probes};
use crate::invariants::{PendingRequest, calls, calls::Call};

/// Paths that the state machine counts itself.
pub fn count_step(probes: &mut Probes, before: &Stats, after: &Stats) {
    probes.add(Probe::EvictedByCount, after.evicted_by_count - before.evicted_by_count);
    probes.add(Probe::EvictedByLimit, after.evicted_by_limit - before.evicted_by_limit);
    probes.add(Probe::Expired, after.expired - before.expired);
}

/// Paths that a change shows.
pub fn count_change(probes: &mut Probes, change: &ChangeSummary<'_>) {
    let sweep = matches!(change.input, Input::Sweep(_));
    let open = matches!(change.input, Input::Request { request: Request::Open { .. }, .. });
    match change.key {
        Key::Transaction(client, id) => {
            match change.reason.filter(|_| change.from.is_some_and(|f| f.outcome().is_none())) {
                Some(EndReason::Timeout) if sweep => probes.hit(Probe::SweepAborted),
                Some(EndReason::Timeout) => probes.hit(Probe::CallAborted),
                Some(EndReason::Fenced) => probes.hit(Probe::OpenAborted),
                Some(EndReason::PreparedTimeout) => probes.hit(Probe::PreparedTimeout),
                Some(EndReason::Operator) => probes.hit(Probe::Resolved),
                Some(EndReason::CheckBack) => probes.hit(Probe::CheckDecided),
                Some(EndReason::ChecksExhausted) => probes.hit(Probe::ChecksExhausted),
                _ => {}
            }
            for call in calls::of_txn(change.input, client, *id) {
                match call {
                    Call::Commit(_) if change.from == Some(TxnState::Open) => probes.hit(Probe::CommitFromOpen),
                    Call::Commit(request) if change.from == Some(TxnState::Prepared) && request.epoch.is_none() => {
                        probes.hit(Probe::CommitWithoutEpoch);
                    }
                    Call::Register(..) if change.from == change.to => probes.hit(Probe::Registered),
                    _ => {}
                }
            }
            if let Some(Act::Retire(_)) = calls::operator_action(change.input) {
                probes.add(Probe::RetiredPending, u64::from(change.from.is_some_and(|f| f.outcome().is_some())));
            }
        }
        Key::Client(_) => of_client(probes, change, open),
        Key::Participant(_) => {
            let back = matches!(calls::operator_action(change.input), Some(Act::Reinstate(_)));
            probes.add(Probe::Reinstated, u64::from(back));
        }
        _ => {}
    }
}

fn of_client(probes: &mut Probes, change: &ChangeSummary<'_>, open: bool) {
    let Some(Record::Client(_, after)) = change.after else { return };
    let before = match change.before {
        Some(Record::Client(_, before)) => Some(before),
        _ => None,
    };
    let was_forgotten = before.is_some_and(|b| b.forgotten);
    if after.forgotten && !was_forgotten {
        let idle = matches!(change.input, Input::Sweep(Sweep::IdleClients));
        probes.hit(if idle { Probe::IdleClientForgotten } else { Probe::Forgotten });
    }
    probes.add(Probe::TombstoneOpened, u64::from(open && was_forgotten && !after.forgotten));
}

/// Paths that an answer shows.
pub fn count_response(probes: &mut Probes, asked: &PendingRequest, answer: &Answer) {
    let calls = calls::of_request(&asked.request);
    match answer {
        Answer::Txn(success, txn) => {
            let waited = matches!(&asked.request, Request::Txn { wait_ms, .. } if *wait_ms > 0);
            if waited && txn.state.is_terminal() && !txn.replayed {
                probes.hit(Probe::WaitedTerminal);
            }
            probes.add(Probe::WaitTimedOut, u64::from(waited && *success == Success::Accepted));
            for (_, _, call) in &calls {
                match call {
                    Call::Commit(_) if txn.replayed => probes.hit(Probe::CommitReplayed),
                    Call::Commit(request) if request.epoch.is_some() && request.epoch != txn.epoch => {
                        probes.add(Probe::LateCommit, u64::from(txn.epoch.is_some() && !txn.replayed));
                    }
                    Call::Begin(_) if txn.state.outcome().is_some() => probes.hit(Probe::BeginReturnedOutcome),
                    Call::Ack(..) if txn.replayed => probes.hit(Probe::AckRepeated),
                    Call::Check(_) if txn.replayed && txn.state == TxnState::Prepared => {
                        probes.hit(Probe::CheckRepeated)
                    }
                    _ => {}
                }
                let alone = txn.state == TxnState::Committed && !txn.preserved;
                probes.add(Probe::LastCommittedAlone, u64::from(alone));
            }
        }
        Answer::Open(open) => {
            probes.add(Probe::OpenRepeated, u64::from(!asked.has_changed_state));
            let prepared = open.unfinished.iter().filter(|t| t.state == TxnState::Prepared).count() as u64;
            probes.add(Probe::OpenKeptPrepared, prepared);
        }
        Answer::Batch(batch) => {
            probes.add(Probe::BatchStopped, u64::from(batch.stopped_at.is_some()));
            for (result, (_, _, call)) in batch.results.iter().zip(&calls) {
                if let Some(problem) = &result.problem {
                    of_problem(probes, Some(call), problem);
                }
            }
        }
        Answer::Decisions(all) => {
            let waited = matches!(&asked.request, Request::Decisions { wait_ms, after, .. }
                if *wait_ms > 0 && after.is_some());
            probes.add(Probe::WaitedDecision, u64::from(waited && !all.decisions.is_empty()));
        }
        Answer::Checks(all) => probes.add(Probe::CheckBackSent, all.checks.len() as u64),
        Answer::Problem(problem) => {
            let open = matches!(asked.request, Request::Open { .. });
            probes.add(Probe::FencedOpen, u64::from(open && problem.code == Code::Fenced));
            of_problem(probes, calls.first().map(|(_, _, call)| call), problem);
        }
        _ => {}
    }
}

fn of_problem(probes: &mut Probes, call: Option<&Call<'_>>, problem: &Problem) {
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

/// A change, for the counting of rare paths.
#[derive(Debug)]
pub struct ChangeSummary<'a> {
    /// What lies behind it.
    pub input: &'a Input,
    /// The header before.
    pub from: Option<TxnState>,
    /// The header after; `None` = gone.
    pub to: Option<TxnState>,
    /// The decision after.
    pub reason: Option<EndReason>,
    /// What kind of record changed.
    pub key: &'a Key,
    /// The record before.
    pub before: Option<&'a Record>,
    /// The record after.
    pub after: Option<&'a Record>,
}

/// Describes one changed record for [`count_change`].
pub fn summarize_change<'a>(
    key: &'a Key,
    before: Option<&'a Record>,
    after: Option<&'a Record>,
    input: &'a Input,
) -> ChangeSummary<'a> {
    fn header(record: Option<&Record>) -> Option<&TransactionRecord> {
        match record {
            Some(Record::Transaction(_, _, header)) => Some(header),
            _ => None,
        }
    }
    let (from, to) = (header(before), header(after));
    let reason = to.and_then(|h| h.decision).map(|d| d.reason);
    ChangeSummary { input, from: from.map(|h| h.state), to: to.map(|h| h.state), reason, key, before, after }
}
