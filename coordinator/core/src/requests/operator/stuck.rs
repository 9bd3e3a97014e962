//! What is unfinished, the longest first: who holds it, what it waits for, and what can be done.

use std::ops::Bound;

use ratified_protocol::{
    Choice, ChoiceKind, ClientName, EndReason, List, NameSet, Outcome, ParticipantName, StuckItem, TxnId, TxnState,
    WaitsFor, WaitsForKind,
};

use super::{
    consequences,
    resolve::{deciding_sink_name, decision_consequence},
};
use crate::{
    requests::context::{MAX_SCANNED, Rejection, Step, invalid_page_token, list_page, page_size},
    state::{TimedTxn, Transaction},
    types::{Page, StuckFilter, Uptime},
};

impl Step<'_> {
    /// Unfinished transactions by how long they have been in their state.
    pub(crate) fn list_stuck(
        &mut self,
        filter: &StuckFilter,
        visible: &NameSet,
        page: &Page,
    ) -> Result<List<StuckItem>, Rejection> {
        let (size, cut) = (page_size(page.size), visible.visible_patterns(&filter.client_prefix));
        let place = page.token.as_deref().map(|token| parse(token).ok_or_else(invalid_page_token)).transpose()?;
        let mut place = place.unwrap_or(Bound::Unbounded);
        let mut items = Vec::new();
        for _ in 0..MAX_SCANNED {
            let now = self.now().uptime;
            let next = self.state().next_oldest_unfinished(place.as_ref());
            let Some((since, name, id)) = next.filter(|(since, ..)| now.millis_since(*since) >= filter.older_than_ms)
            else {
                return Ok(list_page(items, None, cut));
            };
            if !visible.covers(name.as_str()) {
                place = behind_hidden(visible, since, &name);
                continue;
            }
            // One that is over by itself is not stuck.
            if name.as_str().starts_with(&filter.client_prefix) && !self.abort_if_stale(&name, id) {
                if items.len() == size {
                    break;
                }
                items.extend(self.stuck_item(since, &name, id));
            }
            place = Bound::Excluded((since, name, id));
        }
        Ok(list_page(items, token(&place), cut))
    }

    fn stuck_item(&self, since: Uptime, name: &ClientName, id: TxnId) -> Option<StuckItem> {
        let (now, client) = (self.now().uptime, self.client(name)?);
        let txn = client.unfinished().get(&id)?;
        let mut view = txn.view(name, id, now);
        view.payload_omitted = view.payload.take().is_some();
        let missing: Vec<_> = txn.missing_acks().cloned().collect();
        let (mut waits_for, choices) = if client.is_awaiting_accept() {
            let accept = Choice::new(ChoiceKind::Accept, consequences::ACCEPT.to_owned());
            (WaitsFor::new(WaitsForKind::Accept, Vec::new()), vec![accept])
        } else {
            (waits_for(txn, &missing), choices(txn, &missing))
        };
        waits_for.deciding_sink = deciding_sink_name(txn).map(str::to_owned);
        let mut item = StuckItem::new(view, now.millis_since(since), waits_for, choices);
        item.owner = client.owner();
        item.opened_by = client.opened_by().map(ToString::to_string);
        item.client_seen_ms = client.last_seen().map(|seen| now.millis_since(seen));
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
    let members: Vec<_> = txn.active_participants().cloned().collect();
    let asked = txn.record().check_back.as_ref().filter(|_| txn.state() == TxnState::Prepared);
    let decider = deciding_sink_name(txn);
    let is_settled = txn.record().decision.as_ref().is_some_and(|decision| decision.reason != EndReason::Operator);
    let start = match (asked, decider) {
        (Some(asked), _) => consequences::start_check_back_group(&asked.group),
        (None, Some(sink)) if !is_settled => consequences::start_job_for_direct_commit(txn.state(), sink),
        (None, _) => consequences::start_job(txn.state(), missing),
    };
    let start = Choice::new(ChoiceKind::StartJob, start);
    let abort = || Choice::new(ChoiceKind::Abort, decision_consequence(txn, Outcome::Aborted, &members));
    let commit = || Choice::new(ChoiceKind::Commit, decision_consequence(txn, Outcome::Committed, &members));
    match txn.state() {
        TxnState::Open => vec![start, abort()],
        TxnState::Prepared => vec![start, commit(), abort()],
        _ => {
            let retire = decider.map_or_else(
                || consequences::retire(missing, None),
                |sink| consequences::retire_from_direct_commit(missing, sink),
            );
            vec![start, Choice::new(ChoiceKind::Retire, retire)]
        }
    }
}

/// The first place behind a hidden name where one may be that is not: what a token names must not be hidden.
fn behind_hidden(visible: &NameSet, since: Uptime, hidden: &ClientName) -> Bound<TimedTxn> {
    let next = match visible.seek(Bound::Included(hidden.as_str())) {
        Some(Bound::Included(name)) => name.parse().ok(),
        _ => None,
    };
    let (since, name) =
        next.map_or_else(|| (since.plus_millis(1), ClientName::first()), |name: ClientName| (since, name));
    Bound::Included((since, name, TxnId::FIRST))
}

/// A place as text: behind a transaction, or from a name on.
fn token(place: &Bound<TimedTxn>) -> Option<String> {
    match place {
        Bound::Unbounded => None,
        Bound::Included((since, name, _)) => Some(format!("{},{name}", since.as_millis())),
        Bound::Excluded((since, name, id)) => Some(format!("{},{name},{id}", since.as_millis())),
    }
}

fn parse(token: &str) -> Option<Bound<TimedTxn>> {
    let (since, rest) = token.split_once(',')?;
    let since = Uptime::from_millis(since.parse().ok()?);
    match rest.split_once(',') {
        Some((client, id)) => Some(Bound::Excluded((since, client.parse().ok()?, id.parse().ok()?))),
        None => Some(Bound::Included((since, rest.parse().ok()?, TxnId::FIRST))),
    }
}
