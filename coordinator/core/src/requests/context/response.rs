//! TODO

use ratified_protocol::{ClientName, Code, Problem, Txn, TxnId};

use super::Step;
use crate::{
    state::Client,
    types::{Answer, Effect, Revision, Success, Ticket},
};

/// A transaction, told to a caller.
#[derive(Debug)]
pub(crate) struct Told {
    pub(crate) success: Success,
    pub(crate) txn: Txn,
    /// The newest step the answer depends on.
    pub(crate) after: Revision,
}

/// A refusal, and the newest step it depends on.
#[derive(Debug)]
pub(crate) struct Refusal {
    pub(crate) problem: Problem,
    pub(crate) after: Revision,
}

/// What a call about one transaction comes to.
pub(crate) type TxnResult = Result<Told, Refusal>;

/// What a listing comes to; as any answer it leaves when the step it depends on is synced.
pub(crate) type Listed<T> = Result<(T, Revision), Refusal>;

impl Step<'_> {
    pub(crate) fn reply(&mut self, ticket: Ticket, result: Result<(Answer, Revision), Refusal>) {
        let (answer, after) = match result {
            Ok(told) => told,
            Err(refusal) => (Answer::Problem(Box::new(refusal.problem)), refusal.after),
        };
        self.out.push(Effect::Reply { ticket, after, answer });
    }

    /// Answers with what depends on everything that has happened.
    pub(crate) fn reply_now(&mut self, ticket: Ticket, answer: Answer) {
        self.out.push(Effect::Reply { ticket, after: self.book.revision(), answer });
    }

    pub(crate) fn reply_txn(&mut self, ticket: Ticket, result: TxnResult) {
        self.reply(ticket, result.map(|told| (Answer::Txn(told.success, Box::new(told.txn)), told.after)));
    }

    /// The transaction as it stands, in the answer to a call that succeeded.
    pub(crate) fn told(&mut self, name: &ClientName, id: TxnId, success: Success, replayed: bool) -> TxnResult {
        let Some((mut txn, after)) = self.tell(name, id) else { return Err(self.absent(name, id)) };
        txn.replayed = replayed;
        Ok(Told { success, txn, after })
    }

    /// The same after a decision: 202 while acknowledgements are missing.
    pub(crate) fn told_ending(&mut self, name: &ClientName, id: TxnId) -> TxnResult {
        let mut told = self.told(name, id, Success::Ok, false)?;
        if !told.txn.state.is_terminal() {
            told.success = Success::Accepted;
        }
        Ok(told)
    }

    /// A refusal that depends on the client's newest change.
    pub(crate) fn refuse(&self, name: &ClientName, code: Code, detail: impl Into<String>) -> Refusal {
        Refusal { problem: Problem::new(code, detail), after: self.client_revision(name) }
    }

    /// The newest step of a client.
    pub(crate) fn client_revision(&self, name: &ClientName) -> Revision {
        self.client(name).map_or(Revision::default(), Client::changed)
    }

    /// A refusal that tells the live transaction.
    pub(crate) fn refuse_with_txn(&self, name: &ClientName, id: TxnId, code: Code, detail: &str) -> Refusal {
        let mut refusal = self.refuse(name, code, detail);
        if let Some(txn) = self.txn(name, id) {
            refusal.problem = refusal.problem.with_txn(txn.view(name, id, self.now().uptime));
        }
        refusal
    }

    /// Every refusal about a transaction that is there tells it, one for the epoch too.
    pub(crate) fn with_live_txn(&self, name: &ClientName, id: TxnId, mut refusal: Refusal) -> Refusal {
        if let Some(txn) = self.txn(name, id).filter(|_| refusal.problem.txn.is_none()) {
            refusal.problem = refusal.problem.with_txn(txn.view(name, id, self.now().uptime));
            refusal.after = refusal.after.max(txn.changed());
        }
        refusal
    }

    pub(crate) fn refuse_ended_or_live(&self, name: &ClientName, id: TxnId, detail: &str) -> Refusal {
        let mut refusal = self.refuse(name, Code::InvalidTxnState, detail);
        if let Some((txn, after)) = self.tell(name, id) {
            refusal.after = refusal.after.max(after);
            refusal.problem = refusal.problem.with_txn(txn);
        }
        refusal
    }
}
