//! `GET /v1/clients`: lists clients, the named writers that own transactions, in name order.
//!
//! The listing includes *forgotten* clients. These are tombstones: their history is deleted, and they remain only so
//! that no epoch or transaction id is used twice. The page token is the last name scanned.

use std::{borrow::Cow, collections::BTreeMap};

use ratified_protocol::{ClientItem, ClientName, List, NameSet, Outcome, TxnState};

use crate::{
    requests::context::{MAX_SCANNED, Rejection, Step, list_page, start_bound, visible_names},
    types::{ClientNames, Page},
};

impl ClientNames {
    fn prefix(&self) -> Cow<'_, str> {
        match self {
            Self::All => Cow::Borrowed(""),
            Self::WithPrefix(prefix) => Cow::Borrowed(prefix),
            // The clients of a sink are `orders.0`, `orders.1` and so on for the sink `orders`.
            Self::OfSink(sink) => Cow::Owned(format!("{sink}.")),
        }
    }

    /// Returns whether a name that starts with [`Self::prefix`] matches. A sink's clients are named `<sink>.<digits>`.
    fn matches(&self, name: &ClientName) -> bool {
        let Self::OfSink(sink) = self else { return true };
        let suffix = name.as_str().get(sink.as_str().len() + 1..).unwrap_or_default();
        !suffix.is_empty() && suffix.bytes().all(|byte| byte.is_ascii_digit())
    }
}

impl Step<'_> {
    /// Returns one page of the clients that match `filter`. `visible` holds those that the caller may see.
    pub(crate) fn list_clients(
        &self,
        filter: &ClientNames,
        visible: &NameSet,
        page: &Page,
    ) -> Result<List<ClientItem>, Rejection> {
        let size = page.size();
        let after: Option<ClientName> = page.parse_token(|token| token.parse().ok())?;
        let prefix = filter.prefix();
        let visible_patterns = visible.visible_patterns(&prefix);
        let from = start_bound(&prefix, after.as_ref().map(ClientName::as_str));
        let names = visible_names(visible, from, |range| self.state().clients_in(range));
        let mut items = Vec::new();
        let mut last_scanned = None;
        for (scanned, name) in names.take_while(|name| name.as_str().starts_with(&*prefix)).enumerate() {
            if items.len() == size || scanned == MAX_SCANNED {
                return Ok(list_page(items, last_scanned.map(ClientName::to_string), visible_patterns));
            }
            if filter.matches(name) {
                items.push(self.client_item(name));
            }
            last_scanned = Some(name);
        }
        Ok(list_page(items, None, visible_patterns))
    }

    /// Summarizes a client. An unknown client appears as one that was never opened.
    ///
    /// The client can be unknown after a restore from a backup that lacks it. An operator may then preview `accept`,
    /// the action that lets the client resume.
    pub(crate) fn client_item(&self, name: &ClientName) -> ClientItem {
        let unopened = self.state().unopened_client();
        let client = self.client(name).unwrap_or(&unopened);
        // `unfinished_counts` returns its counts in this order.
        let unfinished_states = [TxnState::Open, TxnState::Prepared, TxnState::Committing, TxnState::Aborting];
        let mut counts: BTreeMap<_, _> = unfinished_states.into_iter().zip(client.unfinished_counts()).collect();
        for outcome in Outcome::ALL {
            counts.insert(outcome.terminal(), self.state().outcome_count(name, outcome));
        }
        let mut item = ClientItem::new(name.clone(), client.record().epoch);
        item.owner = client.owner();
        item.forgotten = client.record().forgotten;
        item.unaccepted = client.is_awaiting_accept();
        item.last_committed = client.last_committed_summary();
        item.counts = counts.into_iter().map(|(state, count)| (state.into(), count)).collect();
        item
    }
}
