//! Requests that wait: parked with `waitMs`, and answered with how things stand when their time has come.

use ratified_protocol::{ClientName, TxnId};

use super::context::{Step, TxnResponse, TxnResult};
use crate::{
    types::{Answer, Success, Ticket, TxnCall},
    waiting::WaitFor,
};

impl Step<'_> {
    /// Answers a call about one transaction, or parks it until the transaction is terminal.
    pub(crate) fn reply_or_park(
        &mut self,
        ticket: Ticket,
        name: &ClientName,
        id: TxnId,
        (call, wait_ms): (&TxnCall, u64),
        result: TxnResult,
    ) {
        let is_commit_or_abort = matches!(call, TxnCall::Commit(_) | TxnCall::Abort(_));
        let waits = wait_ms > 0 && (is_commit_or_abort || matches!(call, TxnCall::Get));
        match result {
            Ok(told) if waits && !told.txn.state.is_terminal() && self.can_park() => {
                let replayed = told.txn.replayed;
                let what = WaitFor::Terminal { client: name.clone(), txn_id: id, replayed, is_commit_or_abort };
                self.park(ticket, wait_ms, what);
            }
            result => self.reply_txn(ticket, result),
        }
    }

    /// Answers a parked request with how things stand now.
    pub(crate) fn wake_parked(&mut self, ticket: Ticket, what: &WaitFor) {
        match what {
            WaitFor::Terminal { client, txn_id, replayed, is_commit_or_abort } => {
                let result = self.txn_response(client, *txn_id, Success::Ok, *replayed).map(|told| {
                    let success = if *is_commit_or_abort && !told.txn.state.is_terminal() {
                        Success::Accepted
                    } else {
                        Success::Ok
                    };
                    TxnResponse { success, ..told }
                });
                self.reply_txn(ticket, result);
            }
            WaitFor::Decision { participant, after } => {
                let answer = self.pending_decisions(participant, *after);
                self.reply_at_latest_revision(ticket, Answer::Decisions(answer));
            }
            WaitFor::Check(poll) => self.reply_or_park_checks(ticket, poll.clone()),
        }
    }
}
