//! The calls about one transaction, and the checks that run before each of them.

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
    /// Any call about one transaction.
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

    /// What every call about one transaction has in common, whoever makes it.
    pub(crate) fn run_txn_call(
        &mut self,
        name: &ClientName,
        id: TxnId,
        call: impl FnOnce(&mut Self, &ClientName) -> TxnResult,
    ) -> TxnResult {
        let name = &self.cache_client(name);
        self.require_client(name)?;
        self.abort_if_stale(name, id);
        let result = call(self, name);
        self.stats_mut().replays += u64::from(result.as_ref().is_ok_and(|told| told.txn.replayed));
        result.map_err(|refusal| self.attach_unfinished_txn(name, id, refusal))
    }

    /// Of a client that was restored and not accepted what is decided is told, and nothing is changed.
    fn check_read_only(&self, name: &ClientName, id: TxnId, call: &TxnCall) -> Result<(), Rejection> {
        let Err(refusal) = self.check_accepted(name) else { return Ok(()) };
        let is_decided = self.state().outcome(name, id).is_some()
            || self.client(name).is_some_and(|client| client.is_last_committed(id));
        let changes = match call {
            TxnCall::Get => false,
            TxnCall::Ack(participant, _) if is_decided => self
                .unfinished_txn(name, id)
                .is_some_and(|txn| txn.missing_acks().any(|missing| missing == participant)),
            _ => !is_decided,
        };
        if changes { Err(refusal) } else { Ok(()) }
    }
}
