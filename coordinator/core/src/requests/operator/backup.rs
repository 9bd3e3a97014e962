//! TODO

use ratified_protocol::{ActKind, AuditItem, Feed, Standing};

use super::Judged;
use crate::{
    requests::context::{Refusal, Step},
    types::{Operate, Revision},
};

impl Step<'_> {
    /// Records that a backup is begun. Tells how far the records go, and none of them.
    pub(super) fn note_backup(&mut self, operate: &Operate) -> Result<(Feed<AuditItem>, Revision), Refusal> {
        let (before, after) = (Standing::Active, Standing::BackedUp);
        let judged = Judged { kind: ActKind::Backup, before, after, affected: 0, means: String::new() };
        self.perform(operate, judged, |_| {})?;
        let newest = self.book().act_numbers().end.saturating_sub(1);
        Ok((Feed::new(Vec::new(), newest.to_string(), false), self.everything()))
    }
}
