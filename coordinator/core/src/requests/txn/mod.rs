//! The calls about one transaction, and the checks that run before each of them.
//!
//! ```text
//! --begin--> OPEN --prepare--> PREPARED --commit--> COMMITTING --last ack--> COMMITTED
//!                                       --abort---> ABORTING   --last ack--> ABORTED
//! ```
//!
//! `prepare` is optional: `commit` and `abort` also accept an OPEN transaction. Participants, such as sinks, apply the
//! decision and `ack` it. A transaction without participants finishes at once. Every call is idempotent.

mod abort;
mod ack;
mod begin;
mod check;
mod commit;
mod get;
mod keep_alive;
mod prepare;
mod register;

use ratified_protocol::{ClientName, TxnId};

use self::check::without_payload;
use super::context::{Rejection, Step, TxnResult};
use crate::types::TxnCall;

impl Step<'_> {
    /// Passes a call about one transaction to its handler. Single requests and batch items both come here.
    pub(crate) fn dispatch_txn_call(&mut self, name: &ClientName, id: TxnId, call: &TxnCall) -> TxnResult {
        let result = self.run_txn_call(name, id, |step, name| {
            step.check_read_only(name, id, call)?;
            match call {
                TxnCall::Begin(request) => step.begin(name, id, request),
                TxnCall::Prepare(request) => step.prepare(name, id, request),
                TxnCall::Commit(request) => step.commit(name, id, request),
                TxnCall::Abort(request) => step.abort(name, id, *request),
                TxnCall::KeepAlive(request) => step.keep_alive(name, id, *request),
                TxnCall::Get => step.get(name, id),
                TxnCall::Register(participant, request) => step.register(name, id, participant, *request),
                TxnCall::Ack(participant, request) => step.ack(name, id, participant, request.outcome),
                TxnCall::Check(request) => step.check(name, id, request),
            }
        });
        if matches!(call, TxnCall::Check(_)) { without_payload(result) } else { result }
    }

    /// Runs `handler` with the steps that all calls about one transaction share, including an operator's `resolve`.
    ///
    /// It first checks that the client exists, and aborts the transaction if it has timed out or been fenced.
    /// Afterwards it counts a replay, or adds the transaction's state to a rejection.
    pub(crate) fn run_txn_call(
        &mut self,
        name: &ClientName,
        id: TxnId,
        handler: impl FnOnce(&mut Self, &ClientName) -> TxnResult,
    ) -> TxnResult {
        let name = &self.cache_client(name);
        self.require_client(name)?;
        self.abort_if_stale(name, id);
        let result = handler(self, name);
        if result.as_ref().is_ok_and(|response| response.txn.replayed) {
            self.stats_mut().replays += 1;
        }
        result.map_err(|rejection| self.attach_unfinished_txn(name, id, rejection))
    }

    /// After a restore from a backup, a client is read-only until an operator accepts it. This rejects the calls that
    /// would change such a client. A retry of a decided transaction still gets its outcome.
    fn check_read_only(&self, name: &ClientName, id: TxnId, call: &TxnCall) -> Result<(), Rejection> {
        let Err(rejection) = self.check_accepted(name) else { return Ok(()) };
        let is_decided = self.state().outcome(name, id).is_some()
            || self.client(name).is_some_and(|client| client.is_last_committed(id));
        let would_change_state = match call {
            TxnCall::Get => false,
            // A new acknowledgement is the only change that a decided transaction accepts.
            TxnCall::Ack(participant, _) if is_decided => self
                .unfinished_txn(name, id)
                .is_some_and(|txn| txn.missing_acks().any(|missing| missing == participant)),
            _ => !is_decided,
        };
        if would_change_state { Err(rejection) } else { Ok(()) }
    }
}
