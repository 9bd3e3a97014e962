//! Builds responses and rejections, and emits them as effects for the coordinator to send.
//!
//! Memory is ahead of the disk, so a response may report a change that a crash would undo. Each response therefore
//! carries a [`Revision`], the number of the latest change that it depends on, and is held until that is durable.

use ratified_protocol::{ClientName, Code, Problem, Txn, TxnId};

use super::Step;
use crate::{
    state::Client,
    types::{Effect, MachineResponse, Revision, Success, Ticket},
};

#[derive(Debug)]
pub(crate) struct TxnResponse {
    /// The HTTP status: 200, 201 or 202.
    pub(crate) success: Success,
    pub(crate) txn: Txn,
    pub(crate) depends_on: Revision,
}

/// An error response. It waits for its revision too, because an error such as `FENCED` also reveals state.
#[derive(Debug)]
pub(crate) struct Rejection {
    pub(crate) problem: Problem,
    pub(crate) depends_on: Revision,
}

pub(crate) type TxnResult = Result<TxnResponse, Rejection>;

impl Step<'_> {
    pub(crate) fn reply(&mut self, ticket: Ticket, result: Result<(MachineResponse, Revision), Rejection>) {
        let (response, after) = match result {
            Ok(response) => response,
            Err(rejection) => (MachineResponse::Problem(Box::new(rejection.problem)), rejection.depends_on),
        };
        self.effects.push(Effect::Reply { ticket, after, response });
    }

    pub(crate) fn reply_at_latest_revision(&mut self, ticket: Ticket, response: MachineResponse) {
        self.effects.push(Effect::Reply { ticket, after: self.latest_revision(), response });
    }

    /// Emits a success like [`Self::reply_at_latest_revision`]. A rejection keeps its own revision.
    pub(crate) fn reply_result_at_latest_revision(
        &mut self,
        ticket: Ticket,
        result: Result<MachineResponse, Rejection>,
    ) {
        let revision = self.latest_revision();
        self.reply(ticket, result.map(|response| (response, revision)));
    }

    pub(crate) fn reply_txn(&mut self, ticket: Ticket, result: TxnResult) {
        let result = result.map(|TxnResponse { success, txn, depends_on }| {
            let response = MachineResponse::Txn(success, Box::new(txn));
            (response, depends_on)
        });
        self.reply(ticket, result);
    }

    pub(crate) fn txn_response(&mut self, name: &ClientName, id: TxnId, success: Success) -> TxnResult {
        let Some((txn, revision)) = self.find_txn(name, id) else { return Err(self.reject_missing(name, id)) };
        Ok(TxnResponse { success, txn, depends_on: revision })
    }

    /// Builds the response to a request that had already taken effect: status 200, with the `replayed` flag set.
    pub(crate) fn replayed_response(&mut self, name: &ClientName, id: TxnId) -> TxnResult {
        let mut response = self.txn_response(name, id, Success::Ok)?;
        response.txn.replayed = true;
        Ok(response)
    }

    /// Builds the response to a new decision: status 200 if the transaction is finished, or 202 while acknowledgements
    /// are missing.
    pub(crate) fn decision_response(&mut self, name: &ClientName, id: TxnId) -> TxnResult {
        let mut response = self.txn_response(name, id, Success::Ok)?;
        if !response.txn.state.is_terminal() {
            response.success = Success::Accepted;
        }
        Ok(response)
    }

    pub(crate) const fn latest_revision(&self) -> Revision {
        self.state().revision()
    }

    pub(crate) fn client_revision(&self, name: &ClientName) -> Revision {
        self.client(name).map_or(Revision::default(), Client::revision)
    }

    /// Builds a rejection that depends on the client's latest change.
    pub(crate) fn reject(&self, name: &ClientName, code: Code, detail: impl Into<String>) -> Rejection {
        Rejection { problem: Problem::new(code, detail), depends_on: self.client_revision(name) }
    }

    pub(crate) fn reject_with_txn(&self, name: &ClientName, id: TxnId, code: Code, detail: &str) -> Rejection {
        let mut rejection = self.reject(name, code, detail);
        if let Some(txn) = self.unfinished_txn(name, id) {
            rejection.problem = rejection.problem.with_txn(txn.view(name, id, self.now().uptime));
        }
        rejection
    }

    /// Adds the unfinished transaction to a rejection that lacks it. Every rejection about an unfinished transaction
    /// includes its state, even a rejection for a wrong epoch.
    pub(crate) fn attach_unfinished_txn(&self, name: &ClientName, id: TxnId, mut rejection: Rejection) -> Rejection {
        if rejection.problem.txn.is_none()
            && let Some(txn) = self.unfinished_txn(name, id)
        {
            rejection.problem = rejection.problem.with_txn(txn.view(name, id, self.now().uptime));
            rejection.depends_on = rejection.depends_on.max(txn.revision());
        }
        rejection
    }

    /// Builds an `INVALID_TXN_STATE` rejection that includes the transaction, even if it is finished.
    pub(crate) fn reject_invalid_state(&self, name: &ClientName, id: TxnId, detail: &str) -> Rejection {
        let mut rejection = self.reject(name, Code::InvalidTxnState, detail);
        if let Some((txn, revision)) = self.find_txn(name, id) {
            rejection.depends_on = rejection.depends_on.max(revision);
            rejection.problem = rejection.problem.with_txn(txn);
        }
        rejection
    }
}
