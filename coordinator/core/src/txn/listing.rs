//! Listings: a bounded number of entries per step, and a token that leads on.

use std::{
    borrow::{Borrow, Cow},
    collections::BTreeMap,
    ops::Bound,
};

use ratified_protocol::{ClientItem, ClientName, Code, List, NameSet, Outcome, Problem, Txn, TxnId, TxnState};

use crate::{
    book::Names,
    effect::{ClientNames, Page, Revision, TxnFilter},
    step::{Refusal, Step},
    time::Uptime,
    txn::open::PayloadBudget,
};

const DEFAULT_PAGE_SIZE: u64 = 50;
const MAX_PAGE_SIZE: u64 = 1000;
/// Most entries one step looks at; a page may come out short, or empty, with a token.
pub(crate) const MAX_VISITS: usize = 5000;

/// How many items a page has that was asked for with this `pageSize`.
pub(crate) fn page_size(asked: Option<u64>) -> usize {
    asked.unwrap_or(DEFAULT_PAGE_SIZE).clamp(1, MAX_PAGE_SIZE) as usize
}

pub(crate) fn bad_token() -> Refusal {
    let detail = "pageToken: must be the nextPageToken of an earlier response";
    Refusal { problem: Problem::new(Code::InvalidArgument, detail), after: Revision::default() }
}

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
    fn split_only_txn(&self) -> Result<(Self, Option<TxnId>), Refusal> {
        let Some((token, id)) = self.token.as_deref().and_then(|token| token.split_once(ONLY)) else {
            return Ok((self.clone(), None));
        };
        let token = Some(token.to_owned()).filter(|token| !token.is_empty());
        Ok((Self { token, size: self.size }, Some(id.parse().map_err(|_| bad_token())?)))
    }

    fn size(&self) -> usize {
        page_size(self.size)
    }

    fn client_position(&self) -> Result<Option<ClientName>, Refusal> {
        self.token.as_deref().map(|token| token.parse().map_err(|_| bad_token())).transpose()
    }

    fn txn_position(&self) -> Result<Option<(ClientName, TxnId)>, Refusal> {
        let parse = |token: &str| {
            let (client, id) = token.split_once(',')?;
            client.parse().ok().zip(id.parse().ok())
        };
        self.token.as_deref().map(|token| parse(token).ok_or_else(bad_token)).transpose()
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
        visible.cut(self.client_prefix.as_deref().unwrap_or_default())
    }
}

/// The place of the first name with a prefix, behind the last one seen.
pub(crate) fn place<'a>(prefix: &'a str, after: Option<&'a str>) -> Bound<&'a str> {
    match after {
        Some(after) if after >= prefix => Bound::Excluded(after),
        _ => Bound::Included(prefix),
    }
}

/// What the caller may be shown of the names from a place on. What lies between its ranges is not walked through: a step
/// looks at one hidden name per range at most. `names` gives what there is in a range, in order.
pub(crate) fn shown<'a, N: Borrow<str> + 'a, I: Iterator<Item = &'a N>>(
    visible: &NameSet,
    from: Bound<&str>,
    names: impl Fn(Names<'_>) -> I,
) -> impl Iterator<Item = &'a N> {
    let jump = move |from: Bound<&str>| visible.seek(from).map(|from| names((from, Bound::Unbounded)));
    let mut range = jump(from);
    std::iter::from_fn(move || {
        loop {
            let next = range.as_mut()?.next()?;
            if visible.covers(next.borrow()) {
                return Some(next);
            }
            range = jump(Bound::Included(next.borrow()));
        }
    })
}

/// A page, and what the caller may be shown if that is not all it asked for.
pub(crate) fn page_of<T>(items: Vec<T>, token: Option<String>, visible: Option<Vec<String>>) -> List<T> {
    let mut list = List::new(items, token);
    list.visible = visible;
    list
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

    /// Transactions: live headers, or what the preserver keeps when `state` asks for a terminal one.
    pub(crate) fn list_txns(
        &mut self,
        filter: &TxnFilter,
        visible: &NameSet,
        page: &Page,
    ) -> Result<List<Txn>, Refusal> {
        let (page, only) = page.split_only_txn()?;
        let size = page.size();
        let cut = filter.cut(visible);
        let mut position = page.txn_position()?;
        if position.as_ref().is_some_and(|(client, _)| !filter.takes(client)) {
            return Err(bad_token());
        }
        let mut items = Vec::new();
        let mut budget = PayloadBudget::new();
        for _ in 0..MAX_VISITS {
            let Some((client, id)) = self.next_candidate(filter, only, visible, position.as_ref()) else {
                return Ok(page_of(items, None, cut));
            };
            self.settle(&client, id);
            if let Some(mut txn) = self.matching(filter, &client, id) {
                if items.len() == size {
                    break;
                }
                budget.fit(&mut txn);
                items.push(txn);
            }
            position = Some((client, id));
        }
        let token = position.map(|(client, id)| format!("{client},{id}"));
        Ok(page_of(items, token, cut))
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
                let first = |names: Names<'_>| {
                    let book = self.book();
                    let name = if wants_ended(filter) { book.first_decided(names) } else { book.first_busy(names) };
                    name.into_iter()
                };
                shown(visible, place(prefix, after.map(ClientName::as_str)), first)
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
            self.book().first_outcome(client, range)
        } else {
            self.client(client)?.txns().range(range).next().map(|(id, _)| *id)
        }
    }

    fn matching(&self, filter: &TxnFilter, name: &ClientName, id: TxnId) -> Option<Txn> {
        let old_enough =
            |since: Uptime| filter.older_than_ms.is_none_or(|age| self.now().uptime.millis_since(since) >= age);
        if wants_ended(filter) {
            let entry = self.book().outcome(name, id)?;
            let ended = entry.terminal?.ended;
            let wanted = Some(entry.outcome.terminal()) == filter.state && old_enough(ended);
            return self.tell(name, id).filter(|_| wanted).map(|(txn, _)| txn);
        }
        let txn = self.txn(name, id)?;
        let wanted = filter.state.is_none_or(|state| state == txn.state()) && old_enough(txn.record().begun);
        wanted.then(|| txn.view(name, id, self.now().uptime))
    }
}

fn wants_ended(filter: &TxnFilter) -> bool {
    filter.state.is_some_and(TxnState::is_terminal)
}
