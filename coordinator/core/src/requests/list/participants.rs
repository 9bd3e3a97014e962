//! `GET /v1/participants`: lists participants with their pending acknowledgements, in name order.
//!
//! A participant, such as a sink, applies the outcomes of transactions and acknowledges them. It is listed if it is in
//! an unfinished transaction, has polled recently, or has ever been *retired*, which means that an operator declared it
//! permanently gone. The page token is the last name returned.

use ratified_protocol::{List, NameSet, ParticipantItem, ParticipantName};

use crate::{
    requests::context::{Rejection, Step, list_page, start_bound, visible_names},
    types::Page,
};

impl Step<'_> {
    /// Returns one page of the participants with this prefix. `visible` holds those that the caller may see.
    pub(crate) fn list_participants(
        &self,
        prefix: &str,
        visible: &NameSet,
        page: &Page,
    ) -> Result<List<ParticipantItem>, Rejection> {
        let size = page.size();
        let visible_patterns = visible.visible_patterns(prefix);
        let mut after: Option<ParticipantName> = page.parse_token(|token| token.parse().ok())?;
        let mut items = Vec::new();
        loop {
            // The names come from several indexes, so each iteration seeks to the next name.
            let from = start_bound(prefix, after.as_ref().map(ParticipantName::as_str));
            let next = visible_names(visible, from, |range| self.state().first_participant(range).into_iter()).next();
            let Some(name) = next.filter(|name| name.as_str().starts_with(prefix)) else {
                return Ok(list_page(items, None, visible_patterns));
            };
            if items.len() == size {
                return Ok(list_page(items, after.map(String::from), visible_patterns));
            }
            items.push(self.participant_item(name));
            after = Some(name.clone());
        }
    }

    fn participant_item(&self, name: &ParticipantName) -> ParticipantItem {
        let now = self.now().uptime;
        let status = self.state().participant_status(name);
        let mut item = ParticipantItem::new(name.clone());
        item.retired = status.record.is_some_and(|record| record.retired);
        item.reason = status.record.and_then(|record| record.reason.clone()).map(String::from);
        item.transactions = status.transactions as u64;
        item.pending_acks = status.pending_acks as u64;
        let pending_since = status.oldest_pending.and_then(|txn| self.state().awaiting_acks_since(txn));
        item.oldest_pending_ms = pending_since.map(|since| now.millis_since(since));
        item.last_poll_ms = status.last_poll.map(|polled_at| now.millis_since(polled_at));
        item
    }
}
