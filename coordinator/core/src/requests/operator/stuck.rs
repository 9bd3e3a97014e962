//! What is unfinished, the longest first: who holds it, what it waits for, and what can be done.

use std::ops::Bound;

use ratified_protocol::{
    Choice, ChoiceKind, ClientName, EndReason, List, NameSet, Outcome, ParticipantName, StuckItem, TxnId, TxnState,
    WaitsFor, WaitsForKind,
};

use super::{
    consequences,
    resolve::{decider_of, means_of},
};
use crate::{
    requests::context::{MAX_VISITS, Refusal, Step, bad_token, page_of, page_size},
    state::{Since, Transaction},
    types::{Page, StuckFilter, Uptime},
};

impl Step<'_> {
    /// Unfinished transactions by how long they have been in their state.
    pub(crate) fn stuck(
        &mut self,
        filter: &StuckFilter,
        visible: &NameSet,
        page: &Page,
    ) -> Result<List<StuckItem>, Refusal> {
        let (size, cut) = (page_size(page.size), visible.cut(&filter.client_prefix));
        let place = page.token.as_deref().map(|token| parse(token).ok_or_else(bad_token)).transpose()?;
        let mut place = place.unwrap_or(Bound::Unbounded);
        let mut items = Vec::new();
        for _ in 0..MAX_VISITS {
            let now = self.now().uptime;
            let next = self.book().next_unfinished(place.as_ref());
            let Some((since, name, id)) = next.filter(|(since, ..)| now.millis_since(*since) >= filter.older_than_ms)
            else {
                return Ok(page_of(items, None, cut));
            };
            if !visible.covers(name.as_str()) {
                place = behind_hidden(visible, since, &name);
                continue;
            }
            // One that is over by itself is not stuck.
            if name.as_str().starts_with(&filter.client_prefix) && !self.settle(&name, id) {
                if items.len() == size {
                    break;
                }
                items.extend(self.stuck_item(since, &name, id));
            }
            place = Bound::Excluded((since, name, id));
        }
        Ok(page_of(items, token(&place), cut))
    }

    fn stuck_item(&self, since: Uptime, name: &ClientName, id: TxnId) -> Option<StuckItem> {
        let (now, client) = (self.now().uptime, self.client(name)?);
        let txn = client.txns().get(&id)?;
        let mut view = txn.view(name, id, now);
        view.payload_omitted = view.payload.take().is_some();
        let missing: Vec<_> = txn.missing_acks().cloned().collect();
        let (mut waits_for, choices) = if client.is_held() {
            let accept = Choice::new(ChoiceKind::Accept, consequences::ACCEPT.to_owned());
            (WaitsFor::new(WaitsForKind::Accept, Vec::new()), vec![accept])
        } else {
            (waits_for(txn, &missing), choices(txn, &missing))
        };
        waits_for.deciding_sink = decider_of(txn).map(str::to_owned);
        let mut item = StuckItem::new(view, now.millis_since(since), waits_for, choices);
        item.owner = client.owner();
        item.opened_by = client.opened_by().map(ToString::to_string);
        item.client_seen_ms = client.seen().map(|seen| now.millis_since(seen));
        Some(item)
    }
}

fn waits_for(txn: &Transaction, missing: &[ParticipantName]) -> WaitsFor {
    match txn.state() {
        TxnState::Open => WaitsFor::new(WaitsForKind::Job, Vec::new()),
        TxnState::Prepared if txn.record().check_back.is_some() => WaitsFor::new(WaitsForKind::Check, Vec::new()),
        TxnState::Prepared => WaitsFor::new(WaitsForKind::JobCommit, Vec::new()),
        _ => WaitsFor::new(WaitsForKind::Acks, missing.to_vec()),
    }
}

/// What can be done, the best first: whoever owns the transaction ends it without loss.
fn choices(txn: &Transaction, missing: &[ParticipantName]) -> Vec<Choice> {
    let members: Vec<_> = txn.members().cloned().collect();
    let asked = txn.record().check_back.as_ref().filter(|_| txn.state() == TxnState::Prepared);
    let decider = decider_of(txn);
    let is_settled = txn.record().decision.as_ref().is_some_and(|decision| decision.reason != EndReason::Operator);
    let start = match (asked, decider) {
        (Some(asked), _) => consequences::answer(&asked.group),
        (None, Some(sink)) if !is_settled => consequences::settle(txn.state(), sink),
        (None, _) => consequences::start(txn.state(), missing),
    };
    let start = Choice::new(ChoiceKind::StartJob, start);
    let abort = || Choice::new(ChoiceKind::Abort, means_of(txn, Outcome::Aborted, &members));
    let commit = || Choice::new(ChoiceKind::Commit, means_of(txn, Outcome::Committed, &members));
    match txn.state() {
        TxnState::Open => vec![start, abort()],
        TxnState::Prepared => vec![start, commit(), abort()],
        _ => {
            let retire = decider
                .map_or_else(|| consequences::retire(missing, None), |sink| consequences::retire_direct(missing, sink));
            vec![start, Choice::new(ChoiceKind::Retire, retire)]
        }
    }
}

/// The first place behind a hidden name where one may be that is not: what a token names must not be hidden.
fn behind_hidden(visible: &NameSet, since: Uptime, hidden: &ClientName) -> Bound<Since> {
    let next = match visible.seek(Bound::Included(hidden.as_str())) {
        Some(Bound::Included(name)) => name.parse().ok(),
        _ => None,
    };
    let (since, name) =
        next.map_or_else(|| (since.plus_millis(1), ClientName::first()), |name: ClientName| (since, name));
    Bound::Included((since, name, TxnId::FIRST))
}

/// A place as text: behind a transaction, or from a name on.
fn token(place: &Bound<Since>) -> Option<String> {
    match place {
        Bound::Unbounded => None,
        Bound::Included((since, name, _)) => Some(format!("{},{name}", since.as_millis())),
        Bound::Excluded((since, name, id)) => Some(format!("{},{name},{id}", since.as_millis())),
    }
}

fn parse(token: &str) -> Option<Bound<Since>> {
    let (since, rest) = token.split_once(',')?;
    let since = Uptime::from_millis(since.parse().ok()?);
    match rest.split_once(',') {
        Some((client, id)) => Some(Bound::Excluded((since, client.parse().ok()?, id.parse().ok()?))),
        None => Some(Bound::Included((since, rest.parse().ok()?, TxnId::FIRST))),
    }
}
