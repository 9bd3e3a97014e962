//! resolve: an operator's decision, by the same outcome table as a client's.

use ratified_protocol::{
    ClientName, Code, EndReason, OperatorActionKind, Outcome, ParticipantName, TxnId, TxnState, deciding_sink,
};

use super::{ActionPlan, consequences};
use crate::{
    requests::context::{Rejection, Step, TxnResult},
    state::{State, Transaction},
    types::{OperatorRequest, Success},
};

const MAX_SINK_NAME_BYTES: usize = 200;

/// What is asked for, and in which state only.
type Asked = (Outcome, Option<TxnState>);

impl Step<'_> {
    /// Decides a transaction, whoever holds its client.
    pub(super) fn resolve(
        &mut self,
        name: &ClientName,
        id: TxnId,
        asked: Asked,
        operate: &OperatorRequest,
    ) -> TxnResult {
        self.run_txn_call(name, id, |step, name| step.resolve_settled(name, id, asked, operate))
    }

    fn resolve_settled(&mut self, name: &ClientName, id: TxnId, asked: Asked, operate: &OperatorRequest) -> TxnResult {
        let outcome = asked.0;
        if let Some(mut told) = self.replay_decision(name, id, outcome)? {
            if operate.is_dry_run {
                told.success = Success::Ok;
                told.txn.dry_run = told.txn.state.known().map(|state| repeated(state).preview());
            }
            return Ok(told);
        }
        self.check_accepted(name)?;
        let judged = self.plan_resolve(name, id, asked)?;
        let decide = |book: &mut State| book.decide(name, id, outcome, EndReason::Operator);
        let tried = self.apply_or_preview(operate, judged, decide)?;
        if tried.is_none() {
            return self.decision_response(name, id);
        }
        let mut told = self.txn_response(name, id, Success::Ok, false)?;
        told.txn.dry_run = tried;
        Ok(told)
    }

    /// What the decision would make of an undecided transaction.
    fn plan_resolve(&self, name: &ClientName, id: TxnId, (outcome, if_state): Asked) -> Result<ActionPlan, Rejection> {
        let Some(txn) = self.unfinished_txn(name, id) else {
            return Err(self.reject(
                name,
                Code::TxnNotFound,
                format!("transaction {id} not found; check the id and the client name"),
            ));
        };
        let state = txn.state();
        if let Some(expected) = if_state.filter(|expected| *expected != state) {
            let detail = format!(
                "ifState: the transaction is {state}, not {expected}; review its current state before retrying"
            );
            return Err(self.reject_with_txn(name, id, Code::InvalidTxnState, &detail));
        }
        if state == TxnState::Open && outcome == Outcome::Committed {
            let detail = "cannot commit an OPEN transaction because its data was never flushed; abort it instead";
            return Err(self.reject_with_txn(name, id, Code::TxnNotPrepared, detail));
        }
        let members: Vec<ParticipantName> = txn.active_participants().cloned().collect();
        let after = if members.is_empty() { outcome.terminal() } else { outcome.ending() };
        let means = decision_consequence(txn, outcome, &members);
        Ok(ActionPlan {
            kind: OperatorActionKind::Resolve,
            before: state.into(),
            after: after.into(),
            affected: 1,
            consequence: means,
        })
    }
}

/// What a decision does to the job of an undecided transaction.
pub(super) fn decision_consequence(txn: &Transaction, outcome: Outcome, members: &[ParticipantName]) -> String {
    let asked = txn.record().check_back.as_ref().filter(|_| outcome == Outcome::Aborted);
    match (asked, deciding_sink_name(txn)) {
        (Some(asked), _) => consequences::discard_half_message(&asked.group),
        (None, Some(sink)) => consequences::force_direct_commit(outcome, sink),
        (None, None) => consequences::resolve(outcome, txn.state(), txn.record().checkpoint_id, members),
    }
}

/// The sink that decides a direct commit. The name is cut, since any client can send a payload.
pub(super) fn deciding_sink_name(txn: &Transaction) -> Option<&str> {
    let name = deciding_sink(txn.payload()?)?;
    (0..=name.len().min(MAX_SINK_NAME_BYTES)).rev().find_map(|end| name.get(..end))
}

fn repeated(state: TxnState) -> ActionPlan {
    let (before, means) = (state.into(), consequences::NO_CHANGE.to_owned());
    ActionPlan { kind: OperatorActionKind::Resolve, before, after: before, affected: 0, consequence: means }
}
