//! Reduces a response to the few facts that the properties check.
//!
//! The search stores these observations instead of whole responses. Irrelevant details would multiply the states.

use ratified_core::{MachineResponse, Request};
use ratified_protocol::{Code, Epoch, Outcome, ParticipantName, Txn, TxnId, TxnState};

/// One fact that a response reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Observation {
    /// The transaction exists.
    Began(TxnId),
    /// The transaction is prepared.
    Prepared(TxnId),
    /// The transaction is decided.
    Outcome(TxnId, Outcome),
    /// The transaction is decided, and all its participants have acknowledged.
    Terminal(TxnId, Outcome),
    /// The transaction never began.
    NotFound(TxnId),
    /// The id is too old for the coordinator to know its outcome.
    Expired(TxnId),
    /// The incarnation (the opening process's unique id) with this number received this epoch.
    Opened(u128, Epoch),
    /// The caller's epoch is superseded.
    Fenced,
}

/// The furthest status that responses have reported for a transaction. A later variant supersedes an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ReportedStatus {
    /// It exists.
    Began,
    /// It is decided.
    Outcome(Outcome),
    /// It is decided, and all its participants have acknowledged.
    Terminal(Outcome),
    /// Its id is too old, whether or not its outcome was reported before.
    Expired,
    /// Responses have reported both a commit and an abort, which is a violation.
    BothOutcomes,
}

/// The contents of responses that may have to wait for a sync before they are sent.
#[derive(Debug, Clone, Default, PartialEq, Hash)]
pub(super) struct HeldResponses {
    pub(super) observations: Vec<Observation>,
    /// The decisions that polling participants receive.
    pub(super) decisions: Vec<(ParticipantName, TxnId, Outcome)>,
}

impl ReportedStatus {
    pub(super) const fn outcome(self) -> Option<Outcome> {
        match self {
            Self::Outcome(outcome) | Self::Terminal(outcome) => Some(outcome),
            _ => None,
        }
    }
}

impl HeldResponses {
    /// Adds `other`. The result is sorted and has no duplicates, so that order and repetition create no new states.
    pub(super) fn extend(&mut self, other: Self) {
        self.observations.extend(other.observations);
        self.observations.sort_unstable();
        self.observations.dedup();
        self.decisions.extend(other.decisions);
        self.decisions.sort_unstable();
        self.decisions.dedup();
    }
}

/// Extracts the facts from a response. `request` is `None` if a sweep produced the response.
pub(super) fn observations_of(request: Option<&Request>, response: MachineResponse) -> HeldResponses {
    let mut held = HeldResponses::default();
    match (request, response) {
        (Some(Request::Open { body, .. }), MachineResponse::Open(opened)) => {
            held.observations.push(Observation::Opened(body.incarnation.as_uuid().as_u128(), opened.epoch));
        }
        (_, MachineResponse::Txn(_, txn)) => held.observations.extend(observations_of_txn(&txn)),
        (Some(Request::Decisions { participant, .. }), MachineResponse::Decisions(list)) => {
            for decision in list.decisions {
                if let Some(outcome) = decision.outcome.known() {
                    held.decisions.push((participant.clone(), decision.txn_id, outcome));
                }
            }
        }
        (Some(Request::Txn { txn_id, .. }), MachineResponse::Problem(problem)) => {
            if let Some(txn) = problem.txn.as_deref() {
                held.observations.extend(observations_of_txn(txn));
            }
            match problem.code.known() {
                Some(Code::TxnNotFound) => held.observations.push(Observation::NotFound(*txn_id)),
                Some(Code::OutcomeExpired | Code::TxnIdTooOld) => held.observations.push(Observation::Expired(*txn_id)),
                Some(Code::Fenced) => held.observations.push(Observation::Fenced),
                _ => {}
            }
        }
        _ => {}
    }
    held
}

fn observations_of_txn(txn: &Txn) -> Vec<Observation> {
    let id = txn.txn_id;
    match (txn.state.known(), txn.state.outcome()) {
        (Some(TxnState::Open), _) => vec![Observation::Began(id)],
        (Some(TxnState::Prepared), _) => vec![Observation::Began(id), Observation::Prepared(id)],
        (Some(state), Some(outcome)) if state.is_terminal() => {
            vec![Observation::Began(id), Observation::Outcome(id, outcome), Observation::Terminal(id, outcome)]
        }
        (_, Some(outcome)) => vec![Observation::Began(id), Observation::Outcome(id, outcome)],
        _ => Vec::new(),
    }
}
