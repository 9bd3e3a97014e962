//! `check`: responds to a check-back (PIP-31) with COMMIT, ABORT or UNKNOWN.
//!
//! A check-back asks a group of producers for the outcome of a transaction that one of them prepared. The group
//! receives it through `requests/poll_checks.rs`.

use ratified_protocol::{
    CheckRequest, ClientName, Code, EndReason, Outcome, ParticipantName, TxnId, TxnState, Verdict,
};

use crate::{
    requests::context::{Rejection, Step, TxnResponse, TxnResult},
    types::{CheckBackEvent, Success},
};

impl Step<'_> {
    /// `check`: the answer of one of the group. Whoever answers is no owner, so it needs no epoch and is told no payload.
    pub(super) fn check(&mut self, name: &ClientName, id: TxnId, request: &CheckRequest) -> TxnResult {
        let outcome = match request.answer {
            Verdict::Commit => Outcome::Committed,
            Verdict::Abort => Outcome::Aborted,
            Verdict::Unknown => return self.check_unknown(name, id, request),
        };
        if let Some(told) = self.replay_decision(name, id, outcome)? {
            return Ok(told);
        }
        let number = self.asked_for(name, id, &request.group)?;
        self.tell_checked(name, id, request, number);
        self.update(|book| book.decide(name, id, outcome, EndReason::CheckBack));
        self.decision_response(name, id)
    }

    /// An answer that decides nothing counts once, and as many as `maxChecks` end the transaction.
    fn check_unknown(&mut self, name: &ClientName, id: TxnId, request: &CheckRequest) -> TxnResult {
        let Some((txn, after)) = self.find_txn(name, id) else { return Err(self.reject_missing(name, id)) };
        if txn.state.outcome().is_some() {
            self.stats_mut().lookup_hits += 1;
            return Ok(TxnResponse { success: Success::Ok, txn, depends_on: after });
        }
        let number = self.asked_for(name, id, &request.group)?;
        let given = request.number.unwrap_or_default();
        if given < number {
            return self.txn_response(name, id, Success::Ok, true);
        }
        if given > number {
            let detail = format!("number: expected check {number}, not {given}; poll for checks again");
            return Err(self.reject_with_txn(name, id, Code::InvalidTxnState, &detail));
        }
        self.tell_checked(name, id, request, number);
        self.stats_mut().checks_unknown += 1;
        let is_last =
            self.update(|book| book.update_txn(name, id, |txn| txn.count_unknown_answer())).unwrap_or_default();
        if is_last {
            self.update(|book| book.decide(name, id, Outcome::Aborted, EndReason::ChecksExhausted));
        }
        self.txn_response(name, id, Success::Ok, false)
    }

    /// The number of the check that is to be answered, if this group is asked for the transaction.
    fn asked_for(&mut self, name: &ClientName, id: TxnId, group: &ParticipantName) -> Result<u64, Rejection> {
        let Some(txn) = self.unfinished_txn(name, id) else { return Err(self.reject_missing(name, id)) };
        if txn.state() == TxnState::Open {
            let detail = "an OPEN transaction cannot be checked; prepare it with checkBack first";
            return Err(self.reject_with_txn(name, id, Code::TxnNotPrepared, detail));
        }
        match txn.record().check_back.as_ref().filter(|asked| asked.group == *group) {
            Some(asked) => Ok(asked.unknown_answers + 1),
            None => {
                let detail = format!("group: {group} is not the checkBack group of this transaction");
                Err(self.reject_with_txn(name, id, Code::InvalidTxnState, &detail))
            }
        }
    }

    fn tell_checked(&mut self, name: &ClientName, id: TxnId, request: &CheckRequest, number: u64) {
        let CheckRequest { group, answer, by, .. } = request.clone();
        self.log_check(CheckBackEvent { client: name.clone(), txn_id: id, group, answer, number, by });
    }
}

/// The answer to somebody who needs no payload, and may have no right to it.
pub(super) fn without_payload(mut result: TxnResult) -> TxnResult {
    let txn = match &mut result {
        Ok(told) => Some(&mut told.txn),
        Err(refusal) => refusal.problem.txn.as_deref_mut(),
    };
    if let Some(txn) = txn {
        txn.payload_omitted |= txn.payload.take().is_some();
    }
    result
}
