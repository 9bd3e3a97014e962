//! `forget`: an operator deletes the history of a client (a named writer) that will not be used again.
//!
//! 1. The client's timed-out and fenced transactions are aborted, over several steps if needed (`requests/paging.rs`).
//! 2. The request is rejected if any transaction is still unfinished.
//! 3. The client's outcomes and its last commit are deleted. A tombstone remains forever, so that no epoch is reused
//!    and no old transaction id can begin again.

use ratified_protocol::{ClientItem, ClientName, Code, OperatorActionKind, Outcome, SubjectState};

use super::{ActionPlan, consequences, resolve::deciding_sink_name};
use crate::{
    requests::context::{Rejection, Step},
    types::{OperatorRequest, Ticket},
    waiting::PagedRequest,
};

impl Step<'_> {
    pub(super) fn forget(&mut self, ticket: Ticket, name: &ClientName, request: &OperatorRequest) {
        // The client must exist. If it was restored from a backup, an operator must have accepted it first.
        match self.require_client(name).and_then(|_| self.check_accepted(name)) {
            // This aborts the stale transactions, and then calls `finish_forget`.
            Ok(()) => self.run_paged(PagedRequest::Forget {
                ticket: Some(ticket),
                client: name.clone(),
                request: Box::new(request.clone()),
            }),
            Err(rejection) => self.reply(ticket, Err(rejection)),
        }
    }

    pub(crate) fn finish_forget(
        &mut self,
        name: &ClientName,
        request: &OperatorRequest,
    ) -> Result<ClientItem, Rejection> {
        self.check_nothing_unfinished(name)?;
        let plan = self.plan_forget(name);
        let preview = self.apply_or_preview(request, plan, |state| {
            state.forget_client(name);
        })?;
        let mut item = self.client_item(name);
        item.dry_run = preview;
        Ok(item)
    }

    fn check_nothing_unfinished(&self, name: &ClientName) -> Result<(), Rejection> {
        let Some(client) = self.client(name) else { return Ok(()) };
        let unfinished = client.unfinished().len();
        if unfinished == 0 {
            return Ok(());
        }
        // In a direct commit, a sink's own commit decides the outcome. An operator's `resolve` could contradict it.
        let has_direct_commit = client.unfinished().values().any(|txn| deciding_sink_name(txn).is_some());
        let remedy = if has_direct_commit { "start the job once to settle them" } else { "resolve them first" };
        let detail = format!(
            "{name} has {unfinished} unfinished transactions; list them with `ratify show {name}` and {remedy}"
        );
        Err(self.reject(name, Code::ClientBusy, detail))
    }

    fn plan_forget(&self, name: &ClientName) -> ActionPlan {
        let is_forgotten = self.client(name).is_some_and(|client| client.record().forgotten);
        let affected = Outcome::ALL.into_iter().map(|outcome| self.state().outcome_count(name, outcome)).sum();
        let (before, consequence) = if is_forgotten {
            (SubjectState::Forgotten, consequences::NO_CHANGE.to_owned())
        } else {
            (SubjectState::Known, consequences::forget(affected))
        };
        ActionPlan { kind: OperatorActionKind::Forget, before, after: SubjectState::Forgotten, affected, consequence }
    }
}
