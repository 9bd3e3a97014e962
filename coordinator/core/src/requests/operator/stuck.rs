//! `GET /v1/stuck`: lists unfinished transactions for an operator, the longest waiting first.
//!
//! Each item shows the transaction's owner, what it waits for, and the operator's choices with their consequences.
//! The scan follows an index of [`TimedTxn`] keys: (waiting since, client, transaction id).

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
    requests::context::{MAX_SCANNED, Rejection, Step, list_page},
    state::{TimedTxn, Transaction},
    types::{Page, StuckFilter, Uptime},
};

impl Step<'_> {
    /// Returns one page of stuck transactions. `visible` holds the clients that the caller has permission to see.
    pub(crate) fn list_stuck(
        &mut self,
        filter: &StuckFilter,
        visible: &NameSet,
        page: &Page,
    ) -> Result<List<StuckItem>, Rejection> {
        let size = page.size();
        let visible_patterns = visible.visible_patterns(&filter.client_prefix);
        let mut position = page.parse_token(decode_position)?.unwrap_or(Bound::Unbounded);
        let now = self.now().uptime;
        let mut items = Vec::new();
        for _ in 0..MAX_SCANNED {
            let next = self.state().next_oldest_unfinished(position.as_ref());
            // The index is ordered by age, so the first transaction that is too recent ends the listing.
            let Some((since, name, id)) = next.filter(|(since, ..)| now.millis_since(*since) >= filter.older_than_ms)
            else {
                return Ok(list_page(items, None, visible_patterns));
            };
            if !visible.covers(name.as_str()) {
                position = skip_hidden_client(visible, since, &name);
                continue;
            }
            if name.as_str().starts_with(&filter.client_prefix) {
                // A transaction that has timed out or been fenced needs no operator, so it is aborted instead.
                let was_aborted = self.abort_if_stale(&name, id);
                if !was_aborted {
                    if items.len() == size {
                        break;
                    }
                    items.extend(self.stuck_item(since, &name, id));
                }
            }
            position = Bound::Excluded((since, name, id));
        }
        Ok(list_page(items, encode_position(&position), visible_patterns))
    }

    fn stuck_item(&self, since: Uptime, name: &ClientName, id: TxnId) -> Option<StuckItem> {
        let now = self.now().uptime;
        let client = self.client(name)?;
        let txn = client.unfinished().get(&id)?;
        let mut view = txn.view(name, id, now);
        view.payload_omitted = view.payload.is_some();
        view.payload = None;
        let missing_acks: Vec<_> = txn.missing_acks().cloned().collect();
        let (mut waits_for, choices) = if client.is_awaiting_accept() {
            // The client was restored from a backup, and is read-only until an operator accepts it.
            let accept = Choice::new(ChoiceKind::Accept, consequences::ACCEPT.to_owned());
            (WaitsFor::new(WaitsForKind::Accept, Vec::new()), vec![accept])
        } else {
            (waits_for(txn, &missing_acks), choices(txn, &missing_acks))
        };
        // This is set for a *direct commit*: one sink's own commit decides the outcome, and the coordinator records it.
        waits_for.deciding_sink = deciding_sink_name(txn).map(str::to_owned);
        let mut item = StuckItem::new(view, now.millis_since(since), waits_for, choices);
        item.owner = client.owner();
        item.opened_by = client.opened_by().map(ToString::to_string);
        item.client_seen_ms = client.last_seen().map(|seen| now.millis_since(seen));
        Some(item)
    }
}

fn waits_for(txn: &Transaction, missing_acks: &[ParticipantName]) -> WaitsFor {
    match txn.state() {
        TxnState::Open => WaitsFor::new(WaitsForKind::Job, Vec::new()),
        // The coordinator asks a group of producers for this transaction's outcome, which is called a *check-back*.
        TxnState::Prepared if txn.record().check_back.is_some() => WaitsFor::new(WaitsForKind::Check, Vec::new()),
        TxnState::Prepared => WaitsFor::new(WaitsForKind::JobCommit, Vec::new()),
        _ => WaitsFor::new(WaitsForKind::Acks, missing_acks.to_vec()),
    }
}

/// Returns the operator's choices, the safest first. That is always to start the transaction's job, because the job
/// finishes the transaction without losing data.
fn choices(txn: &Transaction, missing_acks: &[ParticipantName]) -> Vec<Choice> {
    let participants: Vec<_> = txn.active_participants().cloned().collect();
    let start = Choice::new(ChoiceKind::StartJob, start_consequence(txn, missing_acks));
    let abort = || Choice::new(ChoiceKind::Abort, decision_consequence(txn, Outcome::Aborted, &participants));
    let commit = || Choice::new(ChoiceKind::Commit, decision_consequence(txn, Outcome::Committed, &participants));
    match txn.state() {
        TxnState::Open => vec![start, abort()],
        TxnState::Prepared => vec![start, commit(), abort()],
        // The transaction is decided. The only alternative is to stop waiting for its participants.
        _ => {
            let consequence = match deciding_sink_name(txn) {
                Some(sink) => consequences::retire_from_direct_commit(missing_acks, sink),
                None => consequences::retire(missing_acks, None),
            };
            vec![start, Choice::new(ChoiceKind::Retire, consequence)]
        }
    }
}

fn start_consequence(txn: &Transaction, missing_acks: &[ParticipantName]) -> String {
    if txn.state() == TxnState::Prepared
        && let Some(check_back) = &txn.record().check_back
    {
        return consequences::start_check_back_group(&check_back.group);
    }
    // In a direct commit, a sink's own commit decides the outcome. The job has yet to read that outcome from the sink
    // if the coordinator has no decision, or only one that an operator forced.
    let is_settled = txn.record().decision.as_ref().is_some_and(|decision| decision.reason != EndReason::Operator);
    match deciding_sink_name(txn) {
        Some(sink) if !is_settled => consequences::start_job_for_direct_commit(txn.state(), sink),
        _ => consequences::start_job(txn.state(), missing_acks),
    }
}

/// Returns where the scan continues after `hidden`, a client that the caller has no permission to see.
///
/// That is the next visible name with the same `since`, or else the start of the next millisecond. The position may
/// become a page token, so it must not contain the hidden name.
fn skip_hidden_client(visible: &NameSet, since: Uptime, hidden: &ClientName) -> Bound<TimedTxn> {
    let next_visible: Option<ClientName> = match visible.seek(Bound::Included(hidden.as_str())) {
        Some(Bound::Included(name)) => name.parse().ok(),
        _ => None,
    };
    match next_visible {
        Some(name) => Bound::Included((since, name, TxnId::FIRST)),
        None => Bound::Included((since.plus_millis(1), ClientName::first(), TxnId::FIRST)),
    }
}

/// Encodes a page token. `<since>,<client>` resumes at that client, and `<since>,<client>,<id>` after that transaction.
fn encode_position(position: &Bound<TimedTxn>) -> Option<String> {
    match position {
        Bound::Unbounded => None,
        Bound::Included((since, name, _)) => Some(format!("{},{name}", since.as_millis())),
        Bound::Excluded((since, name, id)) => Some(format!("{},{name},{id}", since.as_millis())),
    }
}

fn decode_position(token: &str) -> Option<Bound<TimedTxn>> {
    let (since, rest) = token.split_once(',')?;
    let since = Uptime::from_millis(since.parse().ok()?);
    match rest.split_once(',') {
        Some((client, id)) => Some(Bound::Excluded((since, client.parse().ok()?, id.parse().ok()?))),
        None => Some(Bound::Included((since, rest.parse().ok()?, TxnId::FIRST))),
    }
}
