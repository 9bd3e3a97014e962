//! The responses of the state machine, before the server encodes them.

use ratified_protocol::{
    AuditItem, BatchAnswer, BatchResult, ChecksAnswer, ClientItem, Code, DecisionsAnswer, Feed, List, ManyAnswer,
    OpenAnswer, ParticipantAnswer, ParticipantItem, PreservedOutcome, PreserverAnswer, Problem, StuckItem, Txn,
};

/// How a transaction answer succeeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Success {
    /// 200
    Ok,
    /// 201
    Created,
    /// 202: decided and durable, acknowledgements are missing.
    Accepted,
}

impl Success {
    /// The HTTP status.
    pub const fn status(self) -> u16 {
        match self {
            Self::Ok => 200,
            Self::Created => 201,
            Self::Accepted => 202,
        }
    }
}

/// The answer to a request.
#[derive(Debug, Clone, PartialEq)]
pub enum Answer {
    /// A transaction.
    Txn(Success, Box<Txn>),
    /// `open`
    Open(Box<OpenAnswer>),
    /// `batch`
    Batch(BatchAnswer),
    /// `batch` over many clients
    Many(ManyAnswer),
    /// `decisions`
    Decisions(DecisionsAnswer),
    /// `checks`
    Checks(ChecksAnswer),
    /// `retire`, `reinstate`
    Participant(ParticipantAnswer),
    /// The preserver's list.
    Preserver(Box<PreserverAnswer>),
    /// The preserver's lookup.
    Preserved(PreservedOutcome),
    /// Clients.
    Clients(List<ClientItem>),
    /// Transactions.
    Txns(List<Txn>),
    /// `forget`, `accept`
    Client(Box<ClientItem>),
    /// Operators' acts; to [`Act::Backup`](super::Act::Backup) only how far they go.
    Audit(Feed<AuditItem>),
    /// What is unfinished.
    Stuck(List<StuckItem>),
    /// Participants.
    Participants(List<ParticipantItem>),
    /// A refusal.
    Problem(Box<Problem>),
}

impl Answer {
    /// Whether it stays true whatever happens to the store and to whoever owns it: it tells a terminal outcome, and nothing
    /// that may change.
    pub fn is_final(&self) -> bool {
        match self {
            Self::Txn(_, txn) => txn.state.is_terminal(),
            Self::Preserved(_) => true,
            Self::Batch(batch) => batch.results.iter().all(is_lasting_result),
            Self::Many(batch) => batch.results.iter().all(is_lasting_result),
            Self::Problem(problem) => is_lasting_problem(problem),
            Self::Open(_)
            | Self::Decisions(_)
            | Self::Checks(_)
            | Self::Participant(_)
            | Self::Preserver(_)
            | Self::Clients(_)
            | Self::Txns(_)
            | Self::Client(_)
            | Self::Audit(_)
            | Self::Stuck(_)
            | Self::Participants(_) => false,
        }
    }
}

fn is_lasting_result(result: &BatchResult) -> bool {
    match (&result.txn, &result.problem) {
        (Some(txn), None) => txn.state.is_terminal(),
        (None, Some(problem)) => is_lasting_problem(problem),
        _ => false,
    }
}

/// A refusal that names the current owner of the client tells more than the outcome.
fn is_lasting_problem(problem: &Problem) -> bool {
    let tells_outcome = matches!(problem.code.known(), Some(Code::OutcomeCommitted | Code::OutcomeAborted));
    tells_outcome && problem.current_epoch.is_none() && problem.txn.as_ref().is_some_and(|txn| txn.state.is_terminal())
}
