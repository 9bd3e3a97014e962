//! `backup`: records in the audit log that a backup has begun. The server writes the backup itself.

use ratified_protocol::{AuditItem, Feed, OperatorActionKind, SubjectState};

use super::ActionPlan;
use crate::{
    requests::context::{Rejection, Step},
    types::{OperatorRequest, Revision},
};

impl Step<'_> {
    /// Records that a backup is begun. Tells how far the records go, and none of them.
    pub(super) fn record_backup(
        &mut self,
        operate: &OperatorRequest,
    ) -> Result<(Feed<AuditItem>, Revision), Rejection> {
        let (before, after) = (SubjectState::Active, SubjectState::BackedUp);
        let judged =
            ActionPlan { kind: OperatorActionKind::Backup, before, after, affected: 0, consequence: String::new() };
        self.apply_or_preview(operate, judged, |_| {})?;
        let newest = self.state().audit_numbers().end.saturating_sub(1);
        Ok((Feed::new(Vec::new(), newest.to_string(), false), self.latest_revision()))
    }
}
