//! batch: many calls of one client, or of many, in one step, so in one durable write.

use ratified_protocol::{BatchAnswer, BatchItem, BatchOp, BatchResult, ClientName, ManyAnswer, ManyItem, Problem};

use super::context::{PayloadBudget, Rejection, Step};
use crate::types::{Revision, TxnCall};

impl Step<'_> {
    /// Each item succeeds or fails alone and sees the items before it.
    pub(crate) fn batch(
        &mut self,
        name: &ClientName,
        items: Vec<Result<BatchItem, Problem>>,
        ordered: bool,
    ) -> Result<(BatchAnswer, Revision), Rejection> {
        self.require_client(name)?;
        let mut results = Vec::with_capacity(items.len());
        let mut stopped_at = None;
        let mut after = Revision::default();
        let mut budget = PayloadBudget::new();
        for (index, item) in items.into_iter().enumerate() {
            let (result, depends_on) = match item {
                Ok(item) => self.batch_item(name, item, &mut budget),
                Err(problem) => (BatchResult::rejected(problem), Revision::default()),
            };
            after = after.max(depends_on);
            let failed = result.problem.is_some();
            results.push(result);
            if failed && ordered {
                stopped_at = Some(index as u64);
                break;
            }
        }
        Ok((BatchAnswer::new(results, stopped_at), after))
    }

    /// As [`Self::batch`] over many clients: whatever ails an operation, its client included, it fails alone.
    pub(crate) fn multi_client_batch(&mut self, items: Vec<Result<ManyItem, Problem>>) -> (ManyAnswer, Revision) {
        let mut after = Revision::default();
        let mut budget = PayloadBudget::new();
        let mut one = |item: Result<ManyItem, Problem>| {
            let (result, depends_on) = match item {
                Ok(ManyItem { client_name, item }) => self.batch_item(&client_name, item, &mut budget),
                Err(problem) => (BatchResult::rejected(problem), Revision::default()),
            };
            after = after.max(depends_on);
            result
        };
        let results = items.into_iter().map(&mut one).collect();
        (ManyAnswer::new(results), after)
    }

    fn batch_item(
        &mut self,
        name: &ClientName,
        item: BatchItem,
        budget: &mut PayloadBudget,
    ) -> (BatchResult, Revision) {
        let call = match item.op {
            BatchOp::Begin(request) => TxnCall::Begin(request),
            BatchOp::Prepare(request) => TxnCall::Prepare(request),
            BatchOp::Commit(request) => TxnCall::Commit(request),
            BatchOp::Abort(request) => TxnCall::Abort(request),
            BatchOp::Ack(participant, request) => TxnCall::Ack(participant, request),
            BatchOp::Get => TxnCall::Get,
        };
        match self.dispatch_txn_call(name, item.txn_id, &call) {
            Ok(mut told) => {
                budget.spend_or_omit(&mut told.txn);
                let status = told.success.status();
                (BatchResult::succeeded(status, told.txn), told.depends_on)
            }
            Err(mut refusal) => {
                if let Some(txn) = refusal.problem.txn.as_deref_mut() {
                    budget.spend_or_omit(txn);
                }
                (BatchResult::rejected(refusal.problem), refusal.depends_on)
            }
        }
    }
}
