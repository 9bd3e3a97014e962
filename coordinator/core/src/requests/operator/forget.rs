//! forget: a client that will never come back.

use ratified_protocol::{ClientItem, ClientName, Code, OperatorActionKind, Outcome, SubjectState};

use super::{ActionPlan, consequences, resolve::deciding_sink_name};
use crate::{
    requests::context::{Rejection, Step},
    types::{OperatorRequest, Ticket},
    waiting::PagedRequest,
};

impl Step<'_> {
    /// Drops what is kept about a client without unfinished transactions; the tombstone stays for ever, so that no
    /// epoch is reused and no old id begins again. What is over by itself is ended first, page by page.
    pub(super) fn forget(&mut self, ticket: Ticket, name: &ClientName, operate: &OperatorRequest) {
        match self.require_client(name).map(drop).and_then(|()| self.check_accepted(name)) {
            Ok(()) => {
                let (client, operate) = (name.clone(), Box::new(operate.clone()));
                self.run_paged(PagedRequest::Forget { ticket: Some(ticket), client, operate });
            }
            Err(refusal) => self.reply(ticket, Err(refusal)),
        }
    }

    /// The same, once nothing is left of the client that is over by itself.
    pub(crate) fn finish_forget(
        &mut self,
        name: &ClientName,
        operate: &OperatorRequest,
    ) -> Result<ClientItem, Rejection> {
        let unfinished = self.client(name).map_or(0, |c| c.unfinished().len());
        if unfinished > 0 {
            let is_direct =
                self.client(name).is_some_and(|c| c.unfinished().values().any(|txn| deciding_sink_name(txn).is_some()));
            let remedy = if is_direct { "start the job once to settle them" } else { "resolve them first" };
            let detail = format!(
                "{name} has {unfinished} unfinished transactions; list them with `ratify show {name}` and {remedy}"
            );
            return Err(self.reject(name, Code::ClientBusy, detail));
        }
        let tried = self.apply_or_preview(operate, self.plan_forget(name), |book| {
            book.forget_client(name);
        })?;
        let mut item = self.client_item(name);
        item.dry_run = tried;
        Ok(item)
    }

    fn plan_forget(&self, name: &ClientName) -> ActionPlan {
        let is_forgotten = self.client(name).is_some_and(|client| client.record().forgotten);
        let affected = Outcome::ALL.into_iter().map(|outcome| self.state().outcome_count(name, outcome)).sum();
        let (before, means) = if is_forgotten {
            (SubjectState::Forgotten, consequences::NO_CHANGE.to_owned())
        } else {
            (SubjectState::Known, consequences::forget(affected))
        };
        ActionPlan {
            kind: OperatorActionKind::Forget,
            before,
            after: SubjectState::Forgotten,
            affected,
            consequence: means,
        }
    }
}
