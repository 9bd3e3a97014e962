//! The batch endpoints: they run several transaction calls in one step of the state machine, so that one durable write
//! covers them all. The types `Batch*` belong to the endpoint for one client, and `Many*` to the endpoint for several.
//!
//! A batch is not atomic. Each item succeeds or fails on its own, and sees the effects of the items before it. The
//! items share a `PayloadBudget`, which limits the total size of the payloads in the response.

use ratified_protocol::{BatchItem, BatchOp, BatchResponse, BatchResult, ClientName, ManyItem, ManyResponse, Problem};

use super::context::{PayloadBudget, Rejection, Step};
use crate::types::{Revision, TxnCall};

impl Step<'_> {
    /// Handles `POST /v1/clients/{client}/batch`. If `ordered` is set, it stops at the first item that fails.
    ///
    /// An item that the coordinator could not parse arrives as an `Err`, and fails when its turn comes.
    pub(crate) fn batch(
        &mut self,
        name: &ClientName,
        items: Vec<Result<BatchItem, Problem>>,
        ordered: bool,
    ) -> Result<(BatchResponse, Revision), Rejection> {
        self.require_client(name)?;
        let mut results = Vec::with_capacity(items.len());
        let mut stopped_at = None;
        let mut revision = Revision::default();
        let mut budget = PayloadBudget::new();
        for (index, item) in items.into_iter().enumerate() {
            let (result, item_revision) = match item {
                Ok(item) => self.batch_item(name, item, &mut budget),
                Err(problem) => (BatchResult::rejected(problem), Revision::default()),
            };
            revision = revision.max(item_revision);
            let failed = result.problem.is_some();
            results.push(result);
            if failed && ordered {
                stopped_at = Some(index as u64);
                break;
            }
        }
        Ok((BatchResponse::new(results, stopped_at), revision))
    }

    /// Handles `POST /v1/batch`, in which each item names its own client. It never stops early, and an unknown client
    /// fails only that client's items.
    pub(crate) fn multi_client_batch(&mut self, items: Vec<Result<ManyItem, Problem>>) -> (ManyResponse, Revision) {
        let mut results = Vec::with_capacity(items.len());
        let mut revision = Revision::default();
        let mut budget = PayloadBudget::new();
        for item in items {
            let (result, item_revision) = match item {
                Ok(ManyItem { client_name, item }) => self.batch_item(&client_name, item, &mut budget),
                Err(problem) => (BatchResult::rejected(problem), Revision::default()),
            };
            revision = revision.max(item_revision);
            results.push(result);
        }
        (ManyResponse::new(results), revision)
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
            Ok(mut response) => {
                budget.spend_or_omit(&mut response.txn);
                let status = response.success.status();
                (BatchResult::succeeded(status, response.txn), response.depends_on)
            }
            Err(mut rejection) => {
                if let Some(txn) = rejection.problem.txn.as_deref_mut() {
                    budget.spend_or_omit(txn);
                }
                (BatchResult::rejected(rejection.problem), rejection.depends_on)
            }
        }
    }
}
