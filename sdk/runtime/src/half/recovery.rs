//! Resumes the half messages that a process left unfinished, when its successor opens under the same name.
//!
//! A decided message is queued for the sink. An undecided one is checked at once, without the coordinator's delay.

use std::{collections::BTreeMap, sync::Arc};

use ratified_protocol::{Check, Txn, TxnState};

use super::{HalfError, HalfId, HalfReport, Instance, apply::DecidedMessage, check_back::CheckCallback};
use crate::connector::TwoPhaseSink;

impl<S: TwoPhaseSink> Instance<S> {
    /// Sorts the transactions in the order in which they were decided, so that they are published in that order.
    ///
    /// The coordinator lists unacknowledged decisions in that order, for all processes of the service (`group`). Only
    /// the first page of that list is read. Transactions that are not on it come last, sorted by id, which is the order
    /// in which they were sent.
    pub(super) async fn sort_by_decision_order(&self, mut unfinished: Vec<Txn>) -> Result<Vec<Txn>, HalfError> {
        if unfinished.len() > 1 {
            let page = self.coordinator.decisions(&self.group, None, None).await?;
            let own_decisions = page.decisions.iter().filter(|decision| decision.client_name == self.client);
            let ranks: BTreeMap<_, _> =
                own_decisions.enumerate().map(|(rank, decision)| (decision.txn_id, rank)).collect();
            unfinished.sort_by_key(|txn| (ranks.get(&txn.txn_id).copied().unwrap_or(usize::MAX), txn.txn_id));
        }
        Ok(unfinished)
    }

    /// Queues the decided messages, starts a check for each prepared one, and counts both kinds.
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
                // `None` makes a commit wait for all commits queued before it, which keeps the sorted order.
                self.enqueue_decision(DecidedMessage { id, outcome, epoch: self.epoch, payload: txn.payload }, None);
            } else if txn.state == TxnState::Prepared {
                report.unknown += 1;
                // Without a callback, the message waits for the coordinator to send its check to another process.
                if let Some(callback) = check_callback {
                    self.spawn_check(next_check(txn), callback);
                }
            }
        }
        report
    }
}

fn next_check(txn: Txn) -> Check {
    // A check carries its attempt number. The transaction is still undecided, so every earlier result was "unknown",
    // and the count of those results gives the number of earlier attempts.
    let earlier_checks = txn.check_back.as_ref().map_or(0, |check_back| check_back.unknown_verdicts);
    let mut check = Check::new(txn.client_name, txn.txn_id, earlier_checks + 1);
    check.labels = txn.labels.unwrap_or_default();
    check
}
