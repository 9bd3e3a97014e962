//! Handles long polls: requests that carry `waitMs` and wait for an event.
//!
//! A waiting request is *parked* (`waiting/parked.rs`) under its id, the `Ticket`. Its event or its deadline wakes it.
//! Either way, its response reports the state at that moment, so a timeout is not an error.

use ratified_protocol::{ClientName, TxnId};

use super::context::{Step, TxnResult};
use crate::{
    types::{MachineResponse, Success, Ticket, TxnCall},
    waiting::WaitFor,
};

impl Step<'_> {
    /// Sends the `result` of a call about one transaction. A successful commit, abort or get with `wait_ms` is parked
    /// instead, until the transaction is COMMITTED or ABORTED.
    pub(crate) fn reply_or_park(
        &mut self,
        ticket: Ticket,
        name: &ClientName,
        id: TxnId,
        call: &TxnCall,
        wait_ms: u64,
        result: TxnResult,
    ) {
        let is_commit_or_abort = matches!(call, TxnCall::Commit(_) | TxnCall::Abort(_));
        let wants_to_wait = wait_ms > 0 && (is_commit_or_abort || matches!(call, TxnCall::Get));
        match result {
            Ok(response) if wants_to_wait && !response.txn.state.is_terminal() && self.can_park() => {
                // `replayed` marks the response to a retry. Keep it for the response that is built on waking.
                let replayed = response.txn.replayed;
                let wait_for = WaitFor::Terminal { client: name.clone(), txn_id: id, replayed, is_commit_or_abort };
                self.park(ticket, wait_ms, wait_for);
            }
            result => self.reply_txn(ticket, result),
        }
    }

    pub(crate) fn wake_parked(&mut self, ticket: Ticket, wait_for: &WaitFor) {
        match wait_for {
            WaitFor::Terminal { client, txn_id, replayed, is_commit_or_abort } => {
                let mut result = if *is_commit_or_abort {
                    self.decision_response(client, *txn_id)
                } else {
                    self.txn_response(client, *txn_id, Success::Ok)
                };
                if let Ok(response) = &mut result {
                    response.txn.replayed = *replayed;
                }
                self.reply_txn(ticket, result);
            }
            // A participant waited for a commit or abort to apply.
            WaitFor::Decision { participant, after } => {
                let response = self.pending_decisions(participant, *after);
                self.reply_at_latest_revision(ticket, MachineResponse::Decisions(response));
            }
            // A producer waited for a *check-back*, in which the coordinator asks for the outcome of a PREPARED
            // transaction. Only this kind of poll may be parked again.
            WaitFor::Check(poll) => self.reply_or_park_checks(ticket, poll.clone()),
        }
    }
}
