//! `GET /v1/txns`: lists unfinished transactions or preserved outcomes, by client and id.

use std::ops::Bound;

use ratified_protocol::{ClientName, List, NameSet, Txn, TxnId, TxnState};

use crate::{
    requests::context::{
        MAX_SCANNED, PayloadBudget, Rejection, Step, invalid_page_token, list_page, start_bound, visible_names,
    },
    state::NameRange,
    types::{Page, TxnFilter, Uptime},
};

/// Separates a page token from the only transaction id to list.
const ONLY: char = '=';

impl Page {
    /// Narrows a listing of transactions to one id. The id travels with the token, because [`TxnFilter`] cannot gain a
    /// field without breaking its users.
    #[must_use]
    pub fn only_txn(self, id: TxnId) -> Self {
        Self { token: Some(format!("{}{ONLY}{id}", self.token.unwrap_or_default())), ..self }
    }

    /// Reverses [`only_txn`](Self::only_txn).
    fn split_only_txn(&self) -> Result<(Self, Option<TxnId>), Rejection> {
        let Some((token, id)) = self.token.as_deref().and_then(|token| token.split_once(ONLY)) else {
            return Ok((self.clone(), None));
        };
        let token = Some(token.to_owned()).filter(|token| !token.is_empty());
        Ok((Self { token, size: self.size }, Some(id.parse().map_err(|_| invalid_page_token())?)))
    }

    fn txn_position(&self) -> Result<Option<(ClientName, TxnId)>, Rejection> {
        let parse = |token: &str| {
            let (client, id) = token.split_once(',')?;
            client.parse().ok().zip(id.parse().ok())
        };
        self.token.as_deref().map(|token| parse(token).ok_or_else(invalid_page_token)).transpose()
    }
}

impl TxnFilter {
    /// Whether transactions of this client may match.
    fn takes(&self, client: &ClientName) -> bool {
        self.client.as_ref().is_none_or(|wanted| wanted == client)
            && self.client_prefix.as_deref().is_none_or(|prefix| client.as_str().starts_with(prefix))
    }

    /// What the caller may be shown, if that is not all that may match.
    fn cut(&self, visible: &NameSet) -> Option<Vec<String>> {
        if self.client.as_ref().is_some_and(|client| visible.covers(client.as_str())) {
            return None;
        }
        visible.visible_patterns(self.client_prefix.as_deref().unwrap_or_default())
    }
}

impl Step<'_> {
    /// Transactions: live headers, or what the preserver keeps when `state` asks for a terminal one.
    pub(crate) fn list_txns(
        &mut self,
        filter: &TxnFilter,
        visible: &NameSet,
        page: &Page,
    ) -> Result<List<Txn>, Rejection> {
        let (page, only) = page.split_only_txn()?;
        let size = page.size();
        let cut = filter.cut(visible);
        let mut position = page.txn_position()?;
        if position.as_ref().is_some_and(|(client, _)| !filter.takes(client)) {
            return Err(invalid_page_token());
        }
        let mut items = Vec::new();
        let mut budget = PayloadBudget::new();
        for _ in 0..MAX_SCANNED {
            let Some((client, id)) = self.next_candidate(filter, only, visible, position.as_ref()) else {
                return Ok(list_page(items, None, cut));
            };
            self.abort_if_stale(&client, id);
            if let Some(mut txn) = self.matching(filter, &client, id) {
                if items.len() == size {
                    break;
                }
                budget.spend_or_omit(&mut txn);
                items.push(txn);
            }
            position = Some((client, id));
        }
        let token = position.map(|(client, id)| format!("{client},{id}"));
        Ok(list_page(items, token, cut))
    }

    /// The first transaction behind the position that may match.
    fn next_candidate(
        &self,
        filter: &TxnFilter,
        only: Option<TxnId>,
        visible: &NameSet,
        position: Option<&(ClientName, TxnId)>,
    ) -> Option<(ClientName, TxnId)> {
        if let Some((client, id)) = position
            && visible.covers(client.as_str())
            && let Some(next) = self.next_id(filter, only, client, Some(*id))
        {
            return Some((client.clone(), next));
        }
        let after = position.map(|(client, _)| client);
        let client = match &filter.client {
            Some(client) => {
                let may_match = after.is_none() && filter.takes(client) && visible.covers(client.as_str());
                Some(client).filter(|_| may_match)?
            }
            None => {
                let prefix = filter.client_prefix.as_deref().unwrap_or_default();
                let first = |names: NameRange<'_>| {
                    let book = self.state();
                    let name = if wants_ended(filter) {
                        book.first_client_with_outcomes(names)
                    } else {
                        book.first_client_with_unfinished(names)
                    };
                    name.into_iter()
                };
                visible_names(visible, start_bound(prefix, after.map(ClientName::as_str)), first)
                    .next()
                    .filter(|name| name.as_str().starts_with(prefix))?
            }
        };
        Some((client.clone(), self.next_id(filter, only, client, None)?))
    }

    fn next_id(
        &self,
        filter: &TxnFilter,
        only: Option<TxnId>,
        client: &ClientName,
        after: Option<TxnId>,
    ) -> Option<TxnId> {
        if only.is_some() {
            // One visit per client, whether or not it has this transaction.
            return only.filter(|_| after < only);
        }
        let range = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        if wants_ended(filter) {
            self.state().first_outcome_id(client, range)
        } else {
            self.client(client)?.unfinished().range(range).next().map(|(id, _)| *id)
        }
    }

    fn matching(&self, filter: &TxnFilter, name: &ClientName, id: TxnId) -> Option<Txn> {
        let old_enough =
            |since: Uptime| filter.older_than_ms.is_none_or(|age| self.now().uptime.millis_since(since) >= age);
        if wants_ended(filter) {
            let entry = self.state().outcome(name, id)?;
            let ended = entry.terminal?.ended;
            let wanted = Some(entry.outcome.terminal()) == filter.state && old_enough(ended);
            return self.find_txn(name, id).filter(|_| wanted).map(|(txn, _)| txn);
        }
        let txn = self.unfinished_txn(name, id)?;
        let wanted = filter.state.is_none_or(|state| state == txn.state()) && old_enough(txn.record().begun);
        wanted.then(|| txn.view(name, id, self.now().uptime))
    }
}

fn wants_ended(filter: &TxnFilter) -> bool {
    filter.state.is_some_and(TxnState::is_terminal)
}
