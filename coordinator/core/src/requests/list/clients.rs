//! `GET /v1/clients`: lists clients by name.

use std::{borrow::Cow, collections::BTreeMap};

use ratified_protocol::{ClientItem, ClientName, List, NameSet, Outcome, TxnState};

use crate::{
    requests::context::{MAX_SCANNED, Rejection, Step, invalid_page_token, list_page, start_bound, visible_names},
    types::{ClientNames, Page},
};

impl Page {
    fn client_position(&self) -> Result<Option<ClientName>, Rejection> {
        self.token.as_deref().map(|token| token.parse().map_err(|_| invalid_page_token())).transpose()
    }
}

impl ClientNames {
    fn prefix(&self) -> Cow<'_, str> {
        match self {
            Self::All => Cow::Borrowed(""),
            Self::From(prefix) => Cow::Borrowed(prefix),
            Self::Of(sink) => Cow::Owned(format!("{sink}.")),
        }
    }

    /// Whether it is one of these, given that it begins with their prefix.
    fn takes(&self, name: &ClientName) -> bool {
        let Self::Of(sink) = self else { return true };
        let slot = name.as_str().get(sink.as_str().len() + 1..).unwrap_or_default();
        !slot.is_empty() && slot.bytes().all(|b| b.is_ascii_digit())
    }
}

impl Step<'_> {
    /// These clients, tombstones included.
    pub(crate) fn list_clients(
        &self,
        which: &ClientNames,
        visible: &NameSet,
        page: &Page,
    ) -> Result<List<ClientItem>, Rejection> {
        let size = page.size();
        let after = page.client_position()?;
        let prefix = which.prefix();
        let cut = visible.visible_patterns(&prefix);
        let names = visible_names(visible, start_bound(&prefix, after.as_ref().map(ClientName::as_str)), |names| {
            self.state().clients_in(names)
        });
        let mut items = Vec::new();
        let mut seen = None;
        for (visits, name) in names.take_while(|name| name.as_str().starts_with(&*prefix)).enumerate() {
            if items.len() == size || visits == MAX_SCANNED {
                return Ok(list_page(items, seen.map(ClientName::to_string), cut));
            }
            if which.takes(name) {
                items.push(self.client_item(name));
            }
            seen = Some(name);
        }
        Ok(list_page(items, None, cut))
    }

    pub(crate) fn client_item(&self, name: &ClientName) -> ClientItem {
        let unopened = self.state().unopened_client();
        let client = self.client(name).unwrap_or(&unopened);
        let live = [TxnState::Open, TxnState::Prepared, TxnState::Committing, TxnState::Aborting];
        let mut counts: BTreeMap<_, _> = live.into_iter().zip(client.unfinished_counts()).collect();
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
