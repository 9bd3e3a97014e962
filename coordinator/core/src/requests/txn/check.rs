//! `check`: a producer responds to a check-back (Pulsar's PIP-31) with COMMIT, ABORT or UNKNOWN.
//!
//! A check-back asks a group of producers for the outcome of a PREPARED transaction (`requests/poll_checks.rs`). COMMIT
//! and ABORT decide it. After UNKNOWN, the coordinator repeats the check-back later, with the next number.

use ratified_protocol::{
    CheckRequest, ClientName, Code, EndReason, Outcome, ParticipantName, TxnId, TxnState, Verdict,
};

use crate::{
    requests::context::{Rejection, Step, TxnResponse, TxnResult},
    types::{CheckBackEvent, Success},
};

impl Step<'_> {
    /// Applies a producer's response. It needs no epoch, because any member of the group may respond.
    pub(super) fn check(&mut self, name: &ClientName, id: TxnId, request: &CheckRequest) -> TxnResult {
        let outcome = match request.verdict {
            Verdict::Commit => Outcome::Committed,
            Verdict::Abort => Outcome::Aborted,
            Verdict::Unknown => return self.record_unknown_response(name, id, request),
        };
        // If the transaction already has this outcome, return it. If it has the opposite or is unknown, `?` rejects.
        if let Some(response) = self.replay_decision(name, id, outcome)? {
            return Ok(response);
        }
        let number = self.current_check_number(name, id, &request.group)?;
        self.log_check_response(name, id, request, number);
        self.update(|state| state.decide(name, id, outcome, EndReason::CheckBack));
        self.decision_response(name, id)
    }

    /// Counts an UNKNOWN response, once per check-back number. Aborts the transaction at `maxChecks` such responses.
    fn record_unknown_response(&mut self, name: &ClientName, id: TxnId, request: &CheckRequest) -> TxnResult {
        let Some((txn, revision)) = self.find_txn(name, id) else { return Err(self.reject_missing(name, id)) };
        if txn.state.outcome().is_some() {
            // UNKNOWN contradicts neither outcome, so the caller just gets the decision.
            self.stats_mut().lookup_hits += 1;
            return Ok(TxnResponse { success: Success::Ok, txn, depends_on: revision });
        }
        let number = self.current_check_number(name, id, &request.group)?;
        let given = request.number.unwrap_or_default();
        if given < number {
            // That check-back is already counted. Validation of the request rejects UNKNOWN without a number.
            return self.replayed_response(name, id);
        }
        if given > number {
            let detail = format!("number: expected check {number}, not {given}; poll for checks again");
            return Err(self.reject_with_txn(name, id, Code::InvalidTxnState, &detail));
        }
        self.log_check_response(name, id, request, number);
        self.stats_mut().checks_unknown += 1;
        let reached_max_checks =
            self.update(|state| state.update_txn(name, id, |txn| txn.count_unknown_answer())).unwrap_or_default();
        if reached_max_checks {
            self.update(|state| state.decide(name, id, Outcome::Aborted, EndReason::ChecksExhausted));
        }
        self.txn_response(name, id, Success::Ok)
    }

    /// Returns the number of the check-back that awaits a response. Rejects the request unless the transaction was
    /// prepared with `group` as its check-back group.
    fn current_check_number(
        &mut self,
        name: &ClientName,
        id: TxnId,
        group: &ParticipantName,
    ) -> Result<u64, Rejection> {
        let Some(txn) = self.unfinished_txn(name, id) else { return Err(self.reject_missing(name, id)) };
        if txn.state() == TxnState::Open {
            let detail = "an OPEN transaction cannot be checked; prepare it with checkBack first";
            return Err(self.reject_with_txn(name, id, Code::TxnNotPrepared, detail));
        }
        match &txn.record().check_back {
            Some(check_back) if check_back.group == *group => Ok(check_back.unknown_verdicts + 1),
            _ => {
                let detail = format!("group: {group} is not the checkBack group of this transaction");
                Err(self.reject_with_txn(name, id, Code::InvalidTxnState, &detail))
            }
        }
    }

    fn log_check_response(&mut self, name: &ClientName, id: TxnId, request: &CheckRequest, number: u64) {
        let CheckRequest { group, verdict, by, .. } = request.clone();
        self.log_check(CheckBackEvent { client: name.clone(), txn_id: id, group, verdict, number, by });
    }
}

/// Removes the transaction's payload from the result of a `check`. The caller does not own the client, so it does not
/// need the payload and may lack permission to read it.
pub(super) fn without_payload(mut result: TxnResult) -> TxnResult {
    let txn = match &mut result {
        Ok(response) => Some(&mut response.txn),
        Err(rejection) => rejection.problem.txn.as_deref_mut(),
    };
    if let Some(txn) = txn
        && txn.payload.is_some()
    {
        txn.payload = None;
        txn.payload_omitted = true;
    }
    result
}
