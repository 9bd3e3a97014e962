//! `GET /v1/audit`: lists the recorded operator actions.
//!
//! Audit records have consecutive numbers, and old ones expire. A caller either follows the log forwards with a cursor,
//! or pages backwards from the newest record. `visible` holds the client and participant names that it may see.

use ratified_protocol::{AuditActor, AuditItem, Code, Feed, NameSet, Problem, ShortText, Subject};

use crate::{
    requests::context::{MAX_SCANNED, Rejection, Step, invalid_page_token, page_size},
    types::{ActorRecord, AuditFrom, AuditRecord, Revision, SubjectRecord},
};

impl Step<'_> {
    /// Returns one page of the audit log. Its items are oldest first, in either direction of paging.
    pub(crate) fn list_audit(
        &self,
        from: &AuditFrom,
        visible: &NameSet,
        size: Option<u64>,
    ) -> Result<Feed<AuditItem>, Rejection> {
        let size = page_size(size);
        let retained = self.state().audit_numbers();
        match from {
            AuditFrom::Oldest => Ok(self.audit_page_from(retained.start, visible, size)),
            AuditFrom::After(cursor) => {
                let last_seen: u64 = cursor.parse().map_err(|_| invalid_cursor())?;
                Ok(self.audit_page_from(last_seen.saturating_add(1), visible, size))
            }
            AuditFrom::Newest => Ok(self.audit_page_before(retained.end, visible, size)),
            AuditFrom::Before(token) => {
                let end = token.parse().map_err(|_| invalid_page_token())?;
                Ok(self.audit_page_before(end, visible, size))
            }
        }
    }

    /// Scans forwards from record number `start`. The returned cursor is the number of the last record scanned.
    fn audit_page_from(&self, start: u64, visible: &NameSet, size: usize) -> Feed<AuditItem> {
        let retained = self.state().audit_numbers();
        // A cursor beyond the end means that the store has lost records, for example in a restore. The caller then gets
        // the whole log again. Numbers start at 1, even though the range of an empty log ends at 0.
        let is_beyond_end = start > retained.end.max(1);
        let has_gap = is_beyond_end || start < retained.start;
        let start = if is_beyond_end { retained.start } else { start };

        let mut items = Vec::new();
        let mut cursor = retained.end.saturating_sub(1);
        for (scanned, (number, record)) in self.state().audit_records_from(start).enumerate() {
            if items.len() == size || scanned == MAX_SCANNED {
                cursor = number - 1;
                break;
            }
            if is_visible(&record.subject, visible) {
                items.push(audit_item(number, record));
            }
        }
        let mut feed = Feed::new(items, cursor.to_string(), has_gap);
        // Report the caller's name patterns if they may have hidden records. The empty prefix means all names.
        feed.visible = visible.visible_patterns("");
        feed
    }

    /// Scans backwards through the records with numbers below `end`. The page token is the `end` of the next page.
    fn audit_page_before(&self, end: u64, visible: &NameSet, size: usize) -> Feed<AuditItem> {
        let retained = self.state().audit_numbers();
        let end = end.min(retained.end);
        let mut items = Vec::new();
        let mut next_page_token = None;
        for (scanned, number) in (retained.start..end).rev().enumerate() {
            if items.len() == size || scanned == MAX_SCANNED {
                next_page_token = Some((number + 1).to_string());
                break;
            }
            if let Some(record) = self.state().audit_record(number)
                && is_visible(&record.subject, visible)
            {
                items.push(audit_item(number, record));
            }
        }
        items.reverse();
        // With this cursor, the caller can follow the log forwards from the newest record that the scan covered.
        let cursor = end.saturating_sub(1);
        let has_gap = false;
        let mut feed = Feed::new(items, cursor.to_string(), has_gap);
        feed.visible = visible.visible_patterns("");
        feed.next_page_token = next_page_token;
        feed
    }
}

fn invalid_cursor() -> Rejection {
    let detail = "after: must be the cursor of an earlier response";
    Rejection { problem: Problem::new(Code::InvalidArgument, detail), depends_on: Revision::default() }
}

/// Returns whether the caller may see actions on this subject. Actions on the whole store need access to every name.
fn is_visible(subject: &SubjectRecord, visible: &NameSet) -> bool {
    match subject {
        SubjectRecord::Transaction(client, _) | SubjectRecord::Client(client) => visible.covers(client.as_str()),
        SubjectRecord::Participant(name) => visible.covers(name.as_str()),
        SubjectRecord::Store(_) => visible.covers_prefix(""),
    }
}

fn audit_item(number: u64, record: &AuditRecord) -> AuditItem {
    let mut item = AuditItem::new(number, record.time, record.action, record.before, record.after);
    item.subject = audit_subject(&record.subject);
    item.by = audit_actor(&record.by);
    item.reason = record.reason.clone().map(String::from);
    item.affected = record.affected;
    item
}

fn audit_subject(record: &SubjectRecord) -> Subject {
    let mut subject = Subject::default();
    match record {
        SubjectRecord::Transaction(client, id) => {
            subject.client_name = Some(client.clone());
            subject.txn_id = Some(*id);
        }
        SubjectRecord::Client(client) => subject.client_name = Some(client.clone()),
        SubjectRecord::Participant(name) => subject.participant = Some(name.clone()),
        SubjectRecord::Store(store) => subject.store = Some(store.clone()),
    }
    subject
}

fn audit_actor(record: &ActorRecord) -> AuditActor {
    let to_string = |text: &Option<ShortText>| text.clone().map(String::from);
    let mut actor = AuditActor::default();
    actor.name = to_string(&record.name);
    actor.actor = to_string(&record.actor);
    actor.address = to_string(&record.address);
    actor.trace = to_string(&record.trace);
    actor
}
