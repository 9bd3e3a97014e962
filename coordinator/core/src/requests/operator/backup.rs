//! `backup`: records in the audit log that a backup has begun. The backup file is written outside the state machine.
//!
//! The response only needs to carry a position in the audit log. It reuses the type of the audit listing, with no
//! items.

use ratified_protocol::{AuditItem, Feed, OperatorActionKind, SubjectState};

use super::ActionPlan;
use crate::{
    requests::context::{Rejection, Step},
    types::OperatorRequest,
};

impl Step<'_> {
    /// Appends the audit record. Returns an empty audit feed whose cursor is the number of the newest record.
    pub(super) fn record_backup(&mut self, request: &OperatorRequest) -> Result<Feed<AuditItem>, Rejection> {
        // The plan supplies the audit record's fields. `before` and `after` describe the whole store.
        let plan = ActionPlan {
            kind: OperatorActionKind::Backup,
            before: SubjectState::Active,
            after: SubjectState::BackedUp,
            affected: 0,
            consequence: String::new(),
        };
        self.apply_or_preview(request, plan, |_| {})?;
        let newest = self.state().audit_numbers().end.saturating_sub(1);
        let has_gap = false;
        Ok(Feed::new(Vec::new(), newest.to_string(), has_gap))
    }
}
