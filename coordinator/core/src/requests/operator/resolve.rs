//! `resolve`: an operator forces the outcome of an undecided transaction.
//!
//! It needs no epoch. As with a client's commit or abort, repeating a decision succeeds and reversing one is rejected.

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

impl Step<'_> {
    /// Decides the transaction, or previews the decision in a dry run.
    ///
    /// `if_state` is the state that the operator saw. It guards against a change since then.
    pub(super) fn resolve(
        &mut self,
        name: &ClientName,
        id: TxnId,
        outcome: Outcome,
        if_state: Option<TxnState>,
        request: &OperatorRequest,
    ) -> TxnResult {
        // If the transaction already has this outcome, return it. If it has the opposite or is unknown, `?` rejects.
        if let Some(mut response) = self.replay_decision(name, id, outcome)? {
            if request.is_dry_run {
                response.success = Success::Ok;
                response.txn.dry_run = response.txn.state.known().map(|state| no_change_plan(state).into_preview());
            }
            return Ok(response);
        }
        // A client that was restored from a backup is read-only until an operator accepts it.
        self.check_accepted(name)?;
        let plan = self.plan_resolve(name, id, outcome, if_state)?;
        let decide = |state: &mut State| state.decide(name, id, outcome, EndReason::Operator);
        let Some(preview) = self.apply_or_preview(request, plan, decide)? else {
            return self.decision_response(name, id);
        };
        let mut response = self.txn_response(name, id, Success::Ok)?;
        response.txn.dry_run = Some(preview);
        Ok(response)
    }

    fn plan_resolve(
        &self,
        name: &ClientName,
        id: TxnId,
        outcome: Outcome,
        if_state: Option<TxnState>,
    ) -> Result<ActionPlan, Rejection> {
        let Some(txn) = self.unfinished_txn(name, id) else {
            let detail = format!("transaction {id} not found; check the id and the client name");
            return Err(self.reject(name, Code::TxnNotFound, detail));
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
        let participants: Vec<ParticipantName> = txn.active_participants().cloned().collect();
        // With participants, the transaction stays COMMITTING or ABORTING until they acknowledge.
        let next_state = if participants.is_empty() { outcome.terminal() } else { outcome.ending() };
        Ok(ActionPlan {
            kind: OperatorActionKind::Resolve,
            before: state.into(),
            after: next_state.into(),
            affected: 1,
            consequence: decision_consequence(txn, outcome, &participants),
        })
    }
}

pub(super) fn decision_consequence(txn: &Transaction, outcome: Outcome, participants: &[ParticipantName]) -> String {
    // A transaction with a check-back group is a *half message*: it is published only if its producer's local
    // transaction commits.
    if outcome == Outcome::Aborted
        && let Some(check_back) = &txn.record().check_back
    {
        return consequences::discard_half_message(&check_back.group);
    }
    match deciding_sink_name(txn) {
        Some(sink) => consequences::force_direct_commit(outcome, sink),
        None => consequences::resolve(outcome, txn.state(), txn.record().checkpoint_id, participants),
    }
}

/// Returns the sink's name if the transaction is a *direct commit*: one that the sink's own commit decides, while the
/// coordinator only records the outcome.
///
/// The name comes from the payload, which any client can set, so it is truncated at a character boundary.
pub(super) fn deciding_sink_name(txn: &Transaction) -> Option<&str> {
    let name = deciding_sink(txn.payload()?)?;
    let max_len = name.len().min(MAX_SINK_NAME_BYTES);
    (0..=max_len).rev().find_map(|len| name.get(..len))
}

fn no_change_plan(state: TxnState) -> ActionPlan {
    ActionPlan {
        kind: OperatorActionKind::Resolve,
        before: state.into(),
        after: state.into(),
        affected: 0,
        consequence: consequences::NO_CHANGE.to_owned(),
    }
}
