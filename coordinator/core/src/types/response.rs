//! The responses of the coordinator's state machine, before they are encoded for HTTP.

use ratified_protocol::{
    AuditItem, BatchResponse, BatchResult, ChecksResponse, ClientItem, Code, DecisionsResponse, Feed, List,
    ManyResponse, OpenResponse, ParticipantItem, ParticipantResponse, PreservedOutcome, PreserverResponse, Problem,
    StuckItem, Txn,
};

/// The status of a successful response about one transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Success {
    /// 200 OK.
    Ok,
    /// 201 Created: the request began the transaction or added a participant.
    Created,
    /// 202 Accepted: the decision is durable, but some participants have not acknowledged it yet.
    Accepted,
}

impl Success {
    /// Returns the HTTP status code.
    pub const fn status(self) -> u16 {
        match self {
            Self::Ok => 200,
            Self::Created => 201,
            Self::Accepted => 202,
        }
    }
}

/// The response to a request.
#[derive(Debug, Clone, PartialEq)]
pub enum MachineResponse {
    /// The response to a request about one transaction, such as `commit`.
    Txn(Success, Box<Txn>),
    /// The response to `open`.
    Open(Box<OpenResponse>),
    /// The response to a batch for one client.
    Batch(BatchResponse),
    /// The response to a batch for several clients.
    Many(ManyResponse),
    /// The decisions that a participant has yet to acknowledge.
    Decisions(DecisionsResponse),
    /// The check-backs that are due: PREPARED transactions whose outcome a producer group must report.
    Checks(ChecksResponse),
    /// The response to `retire` or `reinstate`.
    Participant(ParticipantResponse),
    /// The outcomes that the coordinator retains for one client.
    Preserver(Box<PreserverResponse>),
    /// One retained outcome.
    Preserved(PreservedOutcome),
    /// A page of clients.
    Clients(List<ClientItem>),
    /// A page of transactions.
    Txns(List<Txn>),
    /// The response to `forget` or `accept`.
    Client(Box<ClientItem>),
    /// A page of the audit log. For [`OperatorAction::Backup`](super::OperatorAction::Backup) it has no items, only the
    /// cursor of the newest record.
    Audit(Feed<AuditItem>),
    /// A page of unfinished transactions, longest waiting first.
    Stuck(List<StuckItem>),
    /// A page of participants.
    Participants(List<ParticipantItem>),
    /// A rejection.
    Problem(Box<Problem>),
}

impl MachineResponse {
    /// Returns whether the response reports only terminal outcomes, which can never change.
    ///
    /// Such a response stays correct even if another node has taken over the store.
    pub fn is_final(&self) -> bool {
        match self {
            Self::Txn(_, txn) => txn.state.is_terminal(),
            Self::Preserved(_) => true,
            Self::Batch(batch) => batch.results.iter().all(is_final_result),
            Self::Many(batch) => batch.results.iter().all(is_final_result),
            Self::Problem(problem) => is_final_problem(problem),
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

fn is_final_result(result: &BatchResult) -> bool {
    match (&result.txn, &result.problem) {
        (Some(txn), None) => txn.state.is_terminal(),
        (None, Some(problem)) => is_final_problem(problem),
        _ => false,
    }
}

/// Returns whether a rejection reports only a terminal outcome. One that also names the client's current epoch does not
/// qualify, because the epoch can change.
fn is_final_problem(problem: &Problem) -> bool {
    let reports_outcome = matches!(problem.code.known(), Some(Code::OutcomeCommitted | Code::OutcomeAborted));
    reports_outcome
        && problem.current_epoch.is_none()
        && problem.txn.as_ref().is_some_and(|txn| txn.state.is_terminal())
}
