//! `GET /v1/audit`: lists the recorded operator actions.

use ratified_protocol::{AuditActor, AuditItem, Code, Feed, NameSet, Problem, ShortText, Subject};

use crate::{
    requests::context::{MAX_SCANNED, Rejection, Step, invalid_page_token, page_size},
    types::{AuditFrom, AuditRecord, ByRecord, Revision, SubjectRecord},
};

impl Step<'_> {
    /// Acts on what the caller may be told of, oldest first.
    pub(crate) fn list_audit(
        &self,
        from: &AuditFrom,
        visible: &NameSet,
        size: Option<u64>,
    ) -> Result<(Feed<AuditItem>, Revision), Rejection> {
        let (size, kept) = (page_size(size), self.state().audit_numbers());
        let next = match from {
            AuditFrom::Oldest => kept.start,
            AuditFrom::Newest => return Ok((self.acts_before(kept.end, visible, size), self.latest_revision())),
            AuditFrom::Before(token) => {
                let end = token.parse().map_err(|_| invalid_page_token())?;
                return Ok((self.acts_before(end, visible, size), self.latest_revision()));
            }
            AuditFrom::After(cursor) => cursor.parse::<u64>().map_err(|_| bad_cursor())?.saturating_add(1),
        };
        // One of the future belongs to a store that has forgotten, and then everything is news.
        let (next, gap) = if next > kept.end.max(1) { (kept.start, true) } else { (next, next < kept.start) };
        let (mut items, mut last) = (Vec::new(), kept.end.saturating_sub(1));
        for (visits, (number, act)) in self.state().audit_records_from(next).enumerate() {
            if items.len() == size || visits == MAX_SCANNED {
                last = number - 1;
                break;
            }
            items.extend(is_told(&act.subject, visible).then(|| item(number, act)));
        }
        let mut feed = Feed::new(items, last.to_string(), gap);
        feed.visible = visible.visible_patterns("");
        Ok((feed, self.latest_revision()))
    }

    /// The newest acts with numbers below this one, and where older ones begin: a number again.
    fn acts_before(&self, end: u64, visible: &NameSet, size: usize) -> Feed<AuditItem> {
        let kept = self.state().audit_numbers();
        let end = end.min(kept.end);
        let (mut items, mut older) = (Vec::new(), None);
        for (visits, number) in (kept.start..end).rev().enumerate() {
            if items.len() == size || visits == MAX_SCANNED {
                older = Some((number + 1).to_string());
                break;
            }
            let act = self.state().audit_record(number).filter(|act| is_told(&act.subject, visible));
            items.extend(act.map(|act| item(number, act)));
        }
        items.reverse();
        let mut feed = Feed::new(items, end.saturating_sub(1).to_string(), false);
        (feed.visible, feed.next_page_token) = (visible.visible_patterns(""), older);
        feed
    }
}

fn bad_cursor() -> Rejection {
    let detail = "after: must be the cursor of an earlier response";
    Rejection { problem: Problem::new(Code::InvalidArgument, detail), depends_on: Revision::default() }
}

/// Whether a caller who may be shown these names is told of an act. What is about the store as a whole is for those who may
/// be shown everything.
fn is_told(subject: &SubjectRecord, visible: &NameSet) -> bool {
    match subject {
        SubjectRecord::Transaction(client, _) | SubjectRecord::Client(client) => visible.covers(client.as_str()),
        SubjectRecord::Participant(name) => visible.covers(name.as_str()),
        SubjectRecord::Store(_) => visible.covers_prefix(""),
    }
}

fn item(number: u64, act: &AuditRecord) -> AuditItem {
    let mut item = AuditItem::new(number, act.time, act.act, act.before, act.after);
    item.subject = told_subject(&act.subject);
    item.by = told_by(&act.by);
    item.reason = act.reason.clone().map(String::from);
    item.affected = act.affected;
    item
}

fn told_subject(subject: &SubjectRecord) -> Subject {
    let mut told = Subject::default();
    match subject {
        SubjectRecord::Transaction(client, id) => {
            (told.client_name, told.txn_id) = (Some(client.clone()), Some(*id));
        }
        SubjectRecord::Client(client) => told.client_name = Some(client.clone()),
        SubjectRecord::Participant(name) => told.participant = Some(name.clone()),
        SubjectRecord::Store(store) => told.store = Some(store.clone()),
    }
    told
}

fn told_by(by: &ByRecord) -> AuditActor {
    let text = |text: &Option<ShortText>| text.clone().map(String::from);
    let mut told = AuditActor::default();
    told.name = text(&by.name);
    told.actor = text(&by.actor);
    told.address = text(&by.address);
    told.trace = text(&by.trace);
    told
}
