//! `backup`: records in the audit log that a backup has begun. The server writes the backup itself.

use ratified_protocol::{ActKind, AuditItem, Feed, Standing};

use super::ActionPlan;
use crate::{
    requests::context::{Rejection, Step},
    types::{Operate, Revision},
};

impl Step<'_> {
    /// Records that a backup is begun. Tells how far the records go, and none of them.
    pub(super) fn record_backup(&mut self, operate: &Operate) -> Result<(Feed<AuditItem>, Revision), Rejection> {
        let (before, after) = (Standing::Active, Standing::BackedUp);
        let judged = ActionPlan { kind: ActKind::Backup, before, after, affected: 0, consequence: String::new() };
        self.apply_or_preview(operate, judged, |_| {})?;
        let newest = self.state().audit_numbers().end.saturating_sub(1);
        Ok((Feed::new(Vec::new(), newest.to_string(), false), self.latest_revision()))
    }
}
