//! Resumes the unfinished half messages of a previous process, when a process opens under the same name.
//!
//! A *half message* is staged in a sink before a local database transaction, and is published only if that commits.
//! Each named process of the sending service is an *instance*, and together they form a *group*.
//!
//! Decided messages are queued for the sink. Each undecided one gets a *check*: the application's callback looks up the
//! outcome of the local transaction. Normally the coordinator requests a check, but recovery runs it at once.

use std::{collections::BTreeMap, sync::Arc};

use ratified_protocol::{Check, Txn, TxnState};

use super::{HalfError, HalfId, HalfReport, Instance, apply::DecidedMessage, check_back::CheckCallback};
use crate::connector::TwoPhaseSink;

impl<S: TwoPhaseSink> Instance<S> {
    /// Sorts the transactions in the order in which they were decided, so that they are published in that order.
    ///
    /// The order comes from the coordinator's list of the group's unacknowledged decisions, of which only the first
    /// page is read. Transactions that are not on that page follow by id, which is the order in which they were sent.
    pub(super) async fn sort_by_decision_order(&self, mut unfinished: Vec<Txn>) -> Result<Vec<Txn>, HalfError> {
        if unfinished.len() > 1 {
            let page = self.coordinator.decisions(&self.group, None, None).await?;
            let own_decisions = page.decisions.iter().filter(|decision| decision.client_name == self.client);
            // A transaction's rank is its place in the list of decisions. One that is not listed sorts last.
            let ranks: BTreeMap<_, _> =
                own_decisions.enumerate().map(|(rank, decision)| (decision.txn_id, rank)).collect();
            unfinished.sort_by_key(|txn| (ranks.get(&txn.txn_id).copied().unwrap_or(usize::MAX), txn.txn_id));
        }
        Ok(unfinished)
    }

    /// Queues the decided messages, starts a check for each prepared one, and returns the counts of both.
    pub(super) fn resume_unfinished(
        self: &Arc<Self>,
        unfinished: Vec<Txn>,
        check_callback: Option<&CheckCallback>,
    ) -> HalfReport {
        let mut report = HalfReport::default();
        for txn in unfinished {
            let id = HalfId::new(txn.client_name.clone(), txn.txn_id);
            if let Some(outcome) = txn.state.outcome() {
                report.decided += 1;
                self.enqueue_decision(DecidedMessage { id, outcome, epoch: self.epoch, payload: txn.payload }, None);
            } else if txn.state == TxnState::Prepared {
                report.unknown += 1;
                if let Some(callback) = check_callback {
                    self.spawn_check(next_check(txn), callback);
                }
            }
        }
        report
    }
}

/// Builds the check that the coordinator would send next for this transaction.
fn next_check(txn: Txn) -> Check {
    // The transaction is still undecided, so every earlier result of a check was "unknown".
    let earlier_checks = txn.check_back.as_ref().map_or(0, |check_back| check_back.unknown_answers);
    let mut check = Check::new(txn.client_name, txn.txn_id, earlier_checks + 1);
    check.labels = txn.labels.unwrap_or_default();
    check
}
