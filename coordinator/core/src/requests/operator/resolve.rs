//! resolve: an operator's decision, by the same outcome table as a client's.

use ratified_protocol::{
    ActKind, ClientName, Code, EndReason, Outcome, ParticipantName, TxnId, TxnState, deciding_sink,
};

use super::{Judged, consequences};
use crate::{
    requests::context::{Refusal, Step, TxnResult},
    state::{Book, Transaction},
    types::{Operate, Success},
};

const MAX_SINK_NAME_BYTES: usize = 200;

/// What is asked for, and in which state only.
type Asked = (Outcome, Option<TxnState>);

impl Step<'_> {
    /// Decides a transaction, whoever holds its client.
    pub(super) fn resolve(&mut self, name: &ClientName, id: TxnId, asked: Asked, operate: &Operate) -> TxnResult {
        self.about_txn(name, id, |step, name| step.resolve_settled(name, id, asked, operate))
    }

    fn resolve_settled(&mut self, name: &ClientName, id: TxnId, asked: Asked, operate: &Operate) -> TxnResult {
        let outcome = asked.0;
        if let Some(mut told) = self.tell_decided(name, id, outcome)? {
            if operate.is_dry_run {
                told.success = Success::Ok;
                told.txn.dry_run = told.txn.state.known().map(|state| repeated(state).preview());
            }
            return Ok(told);
        }
        self.check_accepted(name)?;
        let judged = self.judge(name, id, asked)?;
        let decide = |book: &mut Book| book.decide(name, id, outcome, EndReason::Operator);
        let tried = self.perform(operate, judged, decide)?;
        if tried.is_none() {
            return self.told_ending(name, id);
        }
        let mut told = self.told(name, id, Success::Ok, false)?;
        told.txn.dry_run = tried;
        Ok(told)
    }

    /// What the decision would make of an undecided transaction.
    fn judge(&self, name: &ClientName, id: TxnId, (outcome, if_state): Asked) -> Result<Judged, Refusal> {
        let Some(txn) = self.txn(name, id) else {
            return Err(self.refuse(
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
            return Err(self.refuse_with_txn(name, id, Code::InvalidTxnState, &detail));
        }
        if state == TxnState::Open && outcome == Outcome::Committed {
            let detail = "cannot commit an OPEN transaction because its data was never flushed; abort it instead";
            return Err(self.refuse_with_txn(name, id, Code::TxnNotPrepared, detail));
        }
        let members: Vec<ParticipantName> = txn.members().cloned().collect();
        let after = if members.is_empty() { outcome.terminal() } else { outcome.ending() };
        let means = means_of(txn, outcome, &members);
        Ok(Judged { kind: ActKind::Resolve, before: state.into(), after: after.into(), affected: 1, means })
    }
}

/// What a decision does to the job of an undecided transaction.
pub(super) fn means_of(txn: &Transaction, outcome: Outcome, members: &[ParticipantName]) -> String {
    let asked = txn.record().check_back.as_ref().filter(|_| outcome == Outcome::Aborted);
    match (asked, decider_of(txn)) {
        (Some(asked), _) => consequences::discard(&asked.group),
        (None, Some(sink)) => consequences::force(outcome, sink),
        (None, None) => consequences::resolve(outcome, txn.state(), txn.record().checkpoint_id, members),
    }
}

/// The sink that decides a direct commit. The name is cut, since any client can send a payload.
pub(super) fn decider_of(txn: &Transaction) -> Option<&str> {
    let name = deciding_sink(txn.payload()?)?;
    (0..=name.len().min(MAX_SINK_NAME_BYTES)).rev().find_map(|end| name.get(..end))
}

fn repeated(state: TxnState) -> Judged {
    let (before, means) = (state.into(), consequences::NOTHING.to_owned());
    Judged { kind: ActKind::Resolve, before, after: before, affected: 0, means }
}
