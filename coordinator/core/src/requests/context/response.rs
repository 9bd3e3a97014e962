//! Builds responses and rejections. Each carries the revision that must be durable before the server sends it.

use ratified_protocol::{ClientName, Code, Problem, Txn, TxnId};

use super::Step;
use crate::{
    state::Client,
    types::{Answer, Effect, Revision, Success, Ticket},
};

/// A transaction, told to a caller.
#[derive(Debug)]
pub(crate) struct TxnResponse {
    pub(crate) success: Success,
    pub(crate) txn: Txn,
    /// The newest step the answer depends on.
    pub(crate) depends_on: Revision,
}

/// A refusal, and the newest step it depends on.
#[derive(Debug)]
pub(crate) struct Rejection {
    pub(crate) problem: Problem,
    pub(crate) depends_on: Revision,
}

/// What a call about one transaction comes to.
pub(crate) type TxnResult = Result<TxnResponse, Rejection>;

/// What a listing comes to; as any answer it leaves when the step it depends on is synced.
pub(crate) type ListResult<T> = Result<(T, Revision), Rejection>;

impl Step<'_> {
    pub(crate) fn reply(&mut self, ticket: Ticket, result: Result<(Answer, Revision), Rejection>) {
        let (answer, after) = match result {
            Ok(told) => told,
            Err(refusal) => (Answer::Problem(Box::new(refusal.problem)), refusal.depends_on),
        };
        self.effects.push(Effect::Reply { ticket, after, answer });
    }

    /// Answers with what depends on everything that has happened.
    pub(crate) fn reply_at_latest_revision(&mut self, ticket: Ticket, answer: Answer) {
        self.effects.push(Effect::Reply { ticket, after: self.state.revision(), answer });
    }

    pub(crate) fn reply_txn(&mut self, ticket: Ticket, result: TxnResult) {
        self.reply(ticket, result.map(|told| (Answer::Txn(told.success, Box::new(told.txn)), told.depends_on)));
    }

    /// The transaction as it stands, in the answer to a call that succeeded.
    pub(crate) fn txn_response(&mut self, name: &ClientName, id: TxnId, success: Success, replayed: bool) -> TxnResult {
        let Some((mut txn, after)) = self.find_txn(name, id) else { return Err(self.reject_missing(name, id)) };
        txn.replayed = replayed;
        Ok(TxnResponse { success, txn, depends_on: after })
    }

    /// The same after a decision: 202 while acknowledgements are missing.
    pub(crate) fn decision_response(&mut self, name: &ClientName, id: TxnId) -> TxnResult {
        let mut told = self.txn_response(name, id, Success::Ok, false)?;
        if !told.txn.state.is_terminal() {
            told.success = Success::Accepted;
        }
        Ok(told)
    }

    /// A refusal that depends on the client's newest change.
    pub(crate) fn reject(&self, name: &ClientName, code: Code, detail: impl Into<String>) -> Rejection {
        Rejection { problem: Problem::new(code, detail), depends_on: self.client_revision(name) }
    }

    /// The newest step of a client.
    pub(crate) fn client_revision(&self, name: &ClientName) -> Revision {
        self.client(name).map_or(Revision::default(), Client::revision)
    }

    /// A refusal that tells the live transaction.
    pub(crate) fn reject_with_txn(&self, name: &ClientName, id: TxnId, code: Code, detail: &str) -> Rejection {
        let mut refusal = self.reject(name, code, detail);
        if let Some(txn) = self.unfinished_txn(name, id) {
            refusal.problem = refusal.problem.with_txn(txn.view(name, id, self.now().uptime));
        }
        refusal
    }

    /// Every refusal about a transaction that is there tells it, one for the epoch too.
    pub(crate) fn attach_unfinished_txn(&self, name: &ClientName, id: TxnId, mut refusal: Rejection) -> Rejection {
        if let Some(txn) = self.unfinished_txn(name, id).filter(|_| refusal.problem.txn.is_none()) {
            refusal.problem = refusal.problem.with_txn(txn.view(name, id, self.now().uptime));
            refusal.depends_on = refusal.depends_on.max(txn.revision());
        }
        refusal
    }

    pub(crate) fn reject_invalid_state(&self, name: &ClientName, id: TxnId, detail: &str) -> Rejection {
        let mut refusal = self.reject(name, Code::InvalidTxnState, detail);
        if let Some((txn, after)) = self.find_txn(name, id) {
            refusal.depends_on = refusal.depends_on.max(after);
            refusal.problem = refusal.problem.with_txn(txn);
        }
        refusal
    }
}
