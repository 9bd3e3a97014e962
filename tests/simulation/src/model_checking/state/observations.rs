//! What the search remembers of answers: the least that can make a difference.

use ratified_core::{Answer, Request};
use ratified_protocol::{Code, Epoch, Outcome, ParticipantName, Txn, TxnId, TxnState};

/// Something that was told to somebody.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Observation {
    /// It began.
    Began(TxnId),
    /// It is prepared.
    Prepared(TxnId),
    /// Its outcome.
    Outcome(TxnId, Outcome),
    /// It has ended, with this outcome.
    Terminal(TxnId, Outcome),
    /// It never began.
    NotFound(TxnId),
    /// It is no longer known.
    Expired(TxnId),
    /// Who was given which epoch.
    Opened(u128, Epoch),
    /// Somebody was fenced.
    Fenced,
}

/// How much was told about a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ReportedStatus {
    /// That it began.
    Began,
    /// Its outcome.
    Outcome(Outcome),
    /// That it has ended.
    Terminal(Outcome),
    /// That it is no longer known, after its end or before.
    Expired,
    /// Both outcomes.
    BothOutcomes,
}

#[derive(Debug, Clone, Default, PartialEq, Hash)]
pub(super) struct HeldResponses {
    /// In order: what is told once the batch is synced.
    pub(super) observations: Vec<Observation>,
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
    pub(super) fn extend(&mut self, other: Self) {
        // Told again is told.
        self.observations.extend(other.observations);
        self.observations.sort_unstable();
        self.observations.dedup();
        self.decisions.extend(other.decisions);
        self.decisions.sort_unstable();
        self.decisions.dedup();
    }
}

pub(super) fn observations_of(request: Option<&Request>, answer: Answer) -> HeldResponses {
    let mut held = HeldResponses::default();
    match (request, answer) {
        (Some(Request::Open { body, .. }), Answer::Open(open)) => {
            held.observations.push(Observation::Opened(body.incarnation.as_uuid().as_u128(), open.epoch));
        }
        (_, Answer::Txn(_, txn)) => held.observations.extend(about(&txn)),
        (Some(Request::Decisions { participant, .. }), Answer::Decisions(answer)) => {
            held.decisions.extend(
                answer.decisions.into_iter().filter_map(|d| Some((participant.clone(), d.txn_id, d.outcome.known()?))),
            );
        }
        (Some(Request::Txn { txn_id, .. }), Answer::Problem(problem)) => {
            held.observations.extend(problem.txn.as_deref().into_iter().flat_map(about));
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

fn about(txn: &Txn) -> Vec<Observation> {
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
