//! Aborts stale transactions: those past their deadline, and those that an older epoch left OPEN.
//!
//! The first step that encounters a stale transaction aborts it, even if that step is only a GET.

use std::ops::Bound;

use ratified_protocol::{ClientName, EndReason, Outcome, TxnId, TxnState};

use super::Step;
use crate::waiting::Cursor;

impl Step<'_> {
    /// Aborts a transaction that is over: its deadline has passed, or a newer epoch than its own was opened and it is
    /// OPEN.
    pub(crate) fn abort_if_stale(&mut self, name: &ClientName, id: TxnId) -> bool {
        let Some(reason) = self.stale_reason(name, id) else { return false };
        self.update(|book| book.decide(name, id, Outcome::Aborted, reason));
        true
    }

    fn stale_reason(&self, name: &ClientName, id: TxnId) -> Option<EndReason> {
        let client = self.client(name)?;
        let txn = client.unfinished().get(&id)?;
        let is_open = txn.state() == TxnState::Open;
        if txn.is_past_deadline(self.now().uptime) {
            return Some(if is_open { EndReason::Timeout } else { EndReason::PreparedTimeout });
        }
        client.has_superseded(txn).then_some(EndReason::Fenced)
    }

    /// Aborts transactions of a client that are over, a page of them at most; whether there may be more.
    pub(crate) fn abort_some_stale(&mut self, name: &ClientName) -> bool {
        let Some(client) = self.client(name) else { return false };
        let over = client.unfinished().keys().copied().filter(|id| self.stale_reason(name, *id).is_some());
        let page: Vec<_> = over.take(self.entries_per_step()).collect();
        for id in &page {
            self.abort_if_stale(name, *id);
        }
        page.len() == self.entries_per_step()
    }

    /// Ends what is over among the next transactions of a client. Where to go on, if there are more.
    pub(crate) fn abort_stale_from(&mut self, name: &ClientName, from: Cursor) -> Option<Cursor> {
        let client = self.client(name)?;
        let page: Vec<_> = client
            .unfinished()
            .range((from, Bound::Unbounded))
            .map(|(id, _)| *id)
            .take(self.entries_per_step())
            .collect();
        for id in &page {
            self.abort_if_stale(name, *id);
        }
        let last = *page.last()?;
        let rest = (Bound::Excluded(last), Bound::Unbounded);
        let is_more = self.client(name).is_some_and(|client| client.unfinished().range(rest).next().is_some());
        is_more.then_some(Bound::Excluded(last))
    }
}
