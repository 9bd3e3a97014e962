//! TODO

use std::{borrow::Cow, collections::BTreeMap};

use ratified_protocol::{ClientItem, ClientName, List, NameSet, Outcome, TxnState};

use crate::{
    requests::context::{MAX_VISITS, Refusal, Step, bad_token, page_of, place, shown},
    types::{ClientNames, Page},
};

impl Page {
    fn client_position(&self) -> Result<Option<ClientName>, Refusal> {
        self.token.as_deref().map(|token| token.parse().map_err(|_| bad_token())).transpose()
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
    ) -> Result<List<ClientItem>, Refusal> {
        let size = page.size();
        let after = page.client_position()?;
        let prefix = which.prefix();
        let cut = visible.cut(&prefix);
        let names = shown(visible, place(&prefix, after.as_ref().map(ClientName::as_str)), |names| {
            self.book().clients_in(names)
        });
        let mut items = Vec::new();
        let mut seen = None;
        for (visits, name) in names.take_while(|name| name.as_str().starts_with(&*prefix)).enumerate() {
            if items.len() == size || visits == MAX_VISITS {
                return Ok(page_of(items, seen.map(ClientName::to_string), cut));
            }
            if which.takes(name) {
                items.push(self.client_item(name));
            }
            seen = Some(name);
        }
        Ok(page_of(items, None, cut))
    }

    pub(crate) fn client_item(&self, name: &ClientName) -> ClientItem {
        let unopened = self.book().unopened();
        let client = self.client(name).unwrap_or(&unopened);
        let live = [TxnState::Open, TxnState::Prepared, TxnState::Committing, TxnState::Aborting];
        let mut counts: BTreeMap<_, _> = live.into_iter().zip(client.counts()).collect();
        for outcome in Outcome::ALL {
            counts.insert(outcome.terminal(), self.book().outcome_count(name, outcome));
        }
        let mut item = ClientItem::new(name.clone(), client.record().epoch);
        item.owner = client.owner();
        item.forgotten = client.record().forgotten;
        item.unaccepted = client.is_held();
        item.last_committed = client.last_committed_brief();
        item.counts = counts.into_iter().map(|(state, count)| (state.into(), count)).collect();
        item
    }
}
