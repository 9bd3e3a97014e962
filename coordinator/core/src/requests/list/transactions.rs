//! `GET /v1/txns`: lists transactions, ordered by client and then by id.
//!
//! It lists unfinished transactions, unless the filter's state is COMMITTED or ABORTED. Then it lists the entries of
//! the *preserver*, the table of recent outcomes. `visible` holds the clients that the caller has permission to see.
//! The page token is `<client>,<id>` of the last transaction scanned.
//!
//! A transaction is *stale* if it is past its deadline, or if an older epoch left it OPEN. The listing aborts each
//! stale transaction that it scans, so that none is reported as usable.

use std::ops::Bound;

use ratified_protocol::{ClientName, List, NameSet, Txn, TxnId, TxnState};

use crate::{
    requests::context::{
        MAX_SCANNED, PayloadBudget, Rejection, Step, invalid_page_token, list_page, start_bound, visible_names,
    },
    state::NameRange,
    types::{Page, TxnFilter, Uptime},
};

fn decode_position(token: &str) -> Option<(ClientName, TxnId)> {
    let (client, id) = token.split_once(',')?;
    Some((client.parse().ok()?, id.parse().ok()?))
}

impl TxnFilter {
    fn matches_client(&self, client: &ClientName) -> bool {
        self.client.as_ref().is_none_or(|wanted| wanted == client)
            && self.client_prefix.as_deref().is_none_or(|prefix| client.as_str().starts_with(prefix))
    }

    fn selects_finished(&self) -> bool {
        self.state.is_some_and(TxnState::is_terminal)
    }

    /// Returns the name patterns that the caller may see, or `None` if its permissions cannot hide any match.
    fn visible_patterns(&self, visible: &NameSet) -> Option<Vec<String>> {
        if self.client.as_ref().is_some_and(|client| visible.covers(client.as_str())) {
            return None;
        }
        visible.visible_patterns(self.client_prefix.as_deref().unwrap_or_default())
    }
}

impl Step<'_> {
    pub(crate) fn list_txns(
        &mut self,
        filter: &TxnFilter,
        visible: &NameSet,
        page: &Page,
    ) -> Result<List<Txn>, Rejection> {
        let size = page.size();
        let visible_patterns = filter.visible_patterns(visible);
        let mut position = page.parse_token(decode_position)?;
        // If the filter excludes the client in the token, the token came from a listing with another filter.
        if position.as_ref().is_some_and(|(client, _)| !filter.matches_client(client)) {
            return Err(invalid_page_token());
        }
        let mut items = Vec::new();
        let mut budget = PayloadBudget::new();
        for _ in 0..MAX_SCANNED {
            let Some((client, id)) = self.next_candidate(filter, visible, position.as_ref()) else {
                return Ok(list_page(items, None, visible_patterns));
            };
            self.abort_if_stale(&client, id);
            if let Some(mut txn) = self.txn_if_matching(filter, &client, id) {
                if items.len() == size {
                    break;
                }
                budget.spend_or_omit(&mut txn);
                items.push(txn);
            }
            position = Some((client, id));
        }
        let token = position.map(|(client, id)| format!("{client},{id}"));
        Ok(list_page(items, token, visible_patterns))
    }

    /// Returns the first transaction after `position` whose client matches. Its state and age are not checked yet.
    fn next_candidate(
        &self,
        filter: &TxnFilter,
        visible: &NameSet,
        position: Option<&(ClientName, TxnId)>,
    ) -> Option<(ClientName, TxnId)> {
        // Continue within the same client. Its name may come from the caller's token, so check the permission.
        if let Some((client, id)) = position
            && visible.covers(client.as_str())
            && let Some(next) = self.next_id(filter, client, Some(*id))
        {
            return Some((client.clone(), next));
        }

        let previous_client = position.map(|(client, _)| client);
        let client = self.next_client(filter, visible, previous_client)?;
        let id = self.next_id(filter, &client, None)?;
        Some((client, id))
    }

    fn next_client(&self, filter: &TxnFilter, visible: &NameSet, previous: Option<&ClientName>) -> Option<ClientName> {
        if let Some(only_client) = &filter.client {
            if previous.is_some() || !filter.matches_client(only_client) || !visible.covers(only_client.as_str()) {
                return None;
            }
            return Some(only_client.clone());
        }

        // Skip the clients that have no transaction of the selected kind.
        let first_client_in = |range: NameRange<'_>| {
            let name = if filter.selects_finished() {
                self.state().first_client_with_outcomes(range)
            } else {
                self.state().first_client_with_unfinished(range)
            };
            name.into_iter()
        };
        let prefix = filter.client_prefix.as_deref().unwrap_or_default();
        let from = start_bound(prefix, previous.map(ClientName::as_str));
        let next = visible_names(visible, from, first_client_in).next()?;
        // Names are sorted, so the first one without the prefix ends the listing.
        next.as_str().starts_with(prefix).then(|| next.clone())
    }

    /// Returns the client's next transaction id to scan. `after` is `None` at the start of the client.
    fn next_id(&self, filter: &TxnFilter, client: &ClientName, after: Option<TxnId>) -> Option<TxnId> {
        if let Some(only_id) = filter.txn_id {
            // The listing is narrowed to one id. Return that id once for each client. `txn_if_matching` then checks
            // whether the client has such a transaction.
            let is_scanned = after.is_some_and(|after| after >= only_id);
            return if is_scanned { None } else { Some(only_id) };
        }
        let range = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        if filter.selects_finished() {
            self.state().first_outcome_id(client, range)
        } else {
            self.client(client)?.unfinished().range(range).next().map(|(id, _)| *id)
        }
    }

    /// Returns the transaction if its state and age match. The age counts from its end if it has finished, and
    /// otherwise from its `begin`.
    fn txn_if_matching(&self, filter: &TxnFilter, name: &ClientName, id: TxnId) -> Option<Txn> {
        let now = self.now().uptime;
        let is_old_enough = |since: Uptime| filter.older_than_ms.is_none_or(|age| now.millis_since(since) >= age);
        if filter.selects_finished() {
            let entry = self.state().outcome(name, id)?;
            let ended = entry.terminal?.ended;
            let is_match = Some(entry.outcome.terminal()) == filter.state && is_old_enough(ended);
            return if is_match { self.find_txn(name, id).map(|(txn, _)| txn) } else { None };
        }
        let txn = self.unfinished_txn(name, id)?;
        let is_match = filter.state.is_none_or(|state| state == txn.state()) && is_old_enough(txn.record().begun);
        is_match.then(|| txn.view(name, id, now))
    }
}
