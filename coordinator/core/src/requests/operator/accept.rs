//! accept: a client of a restored backup goes on.

use ratified_protocol::{ClientItem, ClientName, OperatorActionKind, SubjectState};

use super::{ActionPlan, consequences};
use crate::{
    requests::context::{Rejection, Step},
    types::{OperatorRequest, Origin},
};

impl Step<'_> {
    /// Lets a client go on in a store that was restored from a backup, whether the backup knew it or not. In any other store
    /// there is nothing to accept.
    pub(super) fn accept(&mut self, name: &ClientName, operate: &OperatorRequest) -> Result<ClientItem, Rejection> {
        if self.state().lineage().stores().is_empty() {
            self.require_client(name)?;
        }
        let tried = self.apply_or_preview(operate, self.plan_accept(name), |book| book.accept_client(name))?;
        let mut item = self.client_item(name);
        item.dry_run = tried;
        Ok(item)
    }

    fn plan_accept(&self, name: &ClientName) -> ActionPlan {
        let client = self.client(name);
        let affected = client.map_or(0, |client| client.unfinished().len() as u64);
        let is_done = self.state().lineage().stores().is_empty()
            || client.is_some_and(|client| client.record().origin == Origin::Accepted);
        let (before, means) = if is_done {
            (SubjectState::Accepted, consequences::NO_CHANGE.to_owned())
        } else {
            (SubjectState::Restored, consequences::ACCEPT.to_owned())
        };
        ActionPlan {
            kind: OperatorActionKind::Accept,
            before,
            after: SubjectState::Accepted,
            affected,
            consequence: means,
        }
    }
}
