//! Resumes the unfinished messages of an instance's previous process: applies the decided ones and checks the others.

use std::{collections::BTreeMap, sync::Arc};

use ratified_protocol::{Check, Txn, TxnState};

use super::{HalfError, HalfId, HalfReport, Instance, apply::DecidedMessage, check_back::CheckCallback};
use crate::connector::TwoPhaseSink;

impl<S: TwoPhaseSink> Instance<S> {
    /// Sorts by the first page of the group's decisions. The rest follows in the order in which it was sent.
    pub(super) async fn sort_by_decision_order(&self, mut unfinished: Vec<Txn>) -> Result<Vec<Txn>, HalfError> {
        if unfinished.len() > 1 {
            let page = self.coordinator.decisions(&self.group, None, None).await?;
            let own = page.decisions.iter().filter(|decision| decision.client_name == self.client);
            let ranks: BTreeMap<_, _> = own.enumerate().map(|(rank, decision)| (decision.txn_id, rank)).collect();
            unfinished.sort_by_key(|txn| (ranks.get(&txn.txn_id).copied().unwrap_or(usize::MAX), txn.txn_id));
        }
        Ok(unfinished)
    }

    /// Resumes the messages of an earlier process.
    pub(super) fn resume_unfinished(
        self: &Arc<Self>,
        unfinished: Vec<Txn>,
        witness: Option<&CheckCallback>,
    ) -> HalfReport {
        let mut report = HalfReport::default();
        for txn in unfinished {
            let id = HalfId::new(txn.client_name.clone(), txn.txn_id);
            if let Some(outcome) = txn.state.outcome() {
                report.decided += 1;
                self.enqueue_decision(DecidedMessage { id, outcome, epoch: self.epoch, payload: txn.payload }, None);
            } else if txn.state == TxnState::Prepared {
                report.unknown += 1;
                if let Some(witness) = witness {
                    self.spawn_check(check_of(txn), witness);
                }
            }
        }
        report
    }
}

/// The check that the coordinator would tell.
fn check_of(txn: Txn) -> Check {
    let answered = txn.check_back.as_ref().map_or(0, |asked| asked.unknown_answers);
    let mut check = Check::new(txn.client_name, txn.txn_id, answered + 1);
    check.labels = txn.labels.unwrap_or_default();
    check
}
