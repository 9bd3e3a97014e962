//! `accept`: an operator lets a client resume after the store was restored from a backup.
//!
//! The backup may lack the client's latest commits, so resuming could duplicate output. A restored client is therefore
//! read-only until an operator accepts that risk.

use ratified_protocol::{ClientItem, ClientName, OperatorActionKind, SubjectState};

use super::{ActionPlan, consequences};
use crate::{
    requests::context::{Rejection, Step},
    types::{OperatorRequest, Origin},
};

impl Step<'_> {
    /// Makes the client writable, and creates it if the backup lacks it. In a store that was never restored, the client
    /// must exist and nothing changes.
    pub(super) fn accept(&mut self, name: &ClientName, request: &OperatorRequest) -> Result<ClientItem, Rejection> {
        if !self.is_restored_store() {
            self.require_client(name)?;
        }
        let plan = self.plan_accept(name);
        // A dry run only returns the plan as a preview. Otherwise this applies the change and returns `None`.
        let preview = self.apply_or_preview(request, plan, |state| state.accept_client(name))?;
        let mut item = self.client_item(name);
        item.dry_run = preview;
        Ok(item)
    }

    /// Returns whether this store was restored from a backup. Its *lineage* then lists the stores that it replaces.
    fn is_restored_store(&self) -> bool {
        !self.state().lineage().stores().is_empty()
    }

    fn plan_accept(&self, name: &ClientName) -> ActionPlan {
        let client = self.client(name);
        let affected = client.map_or(0, |client| client.unfinished().len() as u64);
        let is_accepted = client.is_some_and(|client| client.record().origin == Origin::Accepted);
        let (before, consequence) = if self.is_restored_store() && !is_accepted {
            (SubjectState::Restored, consequences::ACCEPT.to_owned())
        } else {
            (SubjectState::Accepted, consequences::NO_CHANGE.to_owned())
        };
        ActionPlan { kind: OperatorActionKind::Accept, before, after: SubjectState::Accepted, affected, consequence }
    }
}
