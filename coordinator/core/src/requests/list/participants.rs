//! `GET /v1/participants`: lists participants with their pending acknowledgements.

use ratified_protocol::{List, NameSet, ParticipantItem, ParticipantName};

use crate::{
    requests::context::{Rejection, Step, invalid_page_token, list_page, page_size, start_bound, visible_names},
    types::Page,
};

impl Step<'_> {
    /// Participants of whom anything is known, by name.
    pub(crate) fn list_participants(
        &self,
        prefix: &str,
        visible: &NameSet,
        page: &Page,
    ) -> Result<List<ParticipantItem>, Rejection> {
        let (size, cut) = (page_size(page.size), visible.visible_patterns(prefix));
        let mut after: Option<ParticipantName> =
            page.token.as_deref().map(|token| token.parse().map_err(|_| invalid_page_token())).transpose()?;
        let mut items = Vec::new();
        loop {
            let from = start_bound(prefix, after.as_ref().map(ParticipantName::as_str));
            let next = visible_names(visible, from, |names| self.state().first_participant(names).into_iter()).next();
            let Some(name) = next.filter(|name| name.as_str().starts_with(prefix)) else {
                return Ok(list_page(items, None, cut));
            };
            if items.len() == size {
                return Ok(list_page(items, after.map(String::from), cut));
            }
            items.push(self.participant_item(name));
            after = Some(name.clone());
        }
    }

    fn participant_item(&self, name: &ParticipantName) -> ParticipantItem {
        let (book, now) = (self.state(), self.now().uptime);
        let known = book.participant_status(name);
        let mut item = ParticipantItem::new(name.clone());
        item.retired = known.record.is_some_and(|record| record.retired);
        item.reason = known.record.and_then(|record| record.reason.clone()).map(String::from);
        item.transactions = known.transactions as u64;
        item.pending_acks = known.pending_acks as u64;
        let oldest = known.oldest_pending.and_then(|key| book.awaiting_acks_since(key));
        item.oldest_pending_ms = oldest.map(|since| now.millis_since(since));
        item.last_poll_ms = known.last_poll.map(|at| now.millis_since(at));
        item
    }
}
