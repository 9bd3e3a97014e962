//! TODO

use ratified_protocol::{List, NameSet, ParticipantItem, ParticipantName};

use crate::{
    requests::context::{Refusal, Step, bad_token, page_of, page_size, place, shown},
    types::Page,
};

impl Step<'_> {
    /// Participants of whom anything is known, by name.
    pub(crate) fn list_participants(
        &self,
        prefix: &str,
        visible: &NameSet,
        page: &Page,
    ) -> Result<List<ParticipantItem>, Refusal> {
        let (size, cut) = (page_size(page.size), visible.cut(prefix));
        let mut after: Option<ParticipantName> =
            page.token.as_deref().map(|token| token.parse().map_err(|_| bad_token())).transpose()?;
        let mut items = Vec::new();
        loop {
            let from = place(prefix, after.as_ref().map(ParticipantName::as_str));
            let next = shown(visible, from, |names| self.book().first_participant(names).into_iter()).next();
            let Some(name) = next.filter(|name| name.as_str().starts_with(prefix)) else {
                return Ok(page_of(items, None, cut));
            };
            if items.len() == size {
                return Ok(page_of(items, after.map(String::from), cut));
            }
            items.push(self.participant_item(name));
            after = Some(name.clone());
        }
    }

    fn participant_item(&self, name: &ParticipantName) -> ParticipantItem {
        let (book, now) = (self.book(), self.now().uptime);
        let known = book.standing(name);
        let mut item = ParticipantItem::new(name.clone());
        item.retired = known.record.is_some_and(|record| record.retired);
        item.reason = known.record.and_then(|record| record.reason.clone()).map(String::from);
        item.transactions = known.transactions as u64;
        item.pending_acks = known.pending as u64;
        let oldest = known.oldest.and_then(|key| book.ending_since(key));
        item.oldest_pending_ms = oldest.map(|since| now.millis_since(since));
        item.last_poll_ms = known.polled.map(|at| now.millis_since(at));
        item
    }
}
