//! Aborts stale transactions: those past their deadline, and those that an older epoch left OPEN.
//!
//! The first request that encounters a stale transaction aborts it, even a GET. A stale transaction therefore cannot
//! commit just because the background cleanup (`requests/sweep.rs`) has not reached it yet.

use std::ops::Bound;

use ratified_protocol::{ClientName, EndReason, Outcome, TxnId, TxnState};

use super::Step;
use crate::waiting::Cursor;

impl Step<'_> {
    pub(crate) fn abort_if_stale(&mut self, name: &ClientName, id: TxnId) -> bool {
        let Some(reason) = self.stale_reason(name, id) else { return false };
        self.update(|state| state.decide(name, id, Outcome::Aborted, reason));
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

    /// Aborts up to `entries_per_step` stale transactions of a client. Returns whether more may remain.
    pub(crate) fn abort_some_stale(&mut self, name: &ClientName) -> bool {
        let Some(client) = self.client(name) else { return false };
        let stale_ids = client.unfinished().keys().copied().filter(|id| self.stale_reason(name, *id).is_some());
        let page: Vec<_> = stale_ids.take(self.entries_per_step()).collect();
        for id in &page {
            self.abort_if_stale(name, *id);
        }
        page.len() == self.entries_per_step()
    }

    /// Scans up to `entries_per_step` transactions of a client, starting at `from`, and aborts the stale ones.
    ///
    /// Returns where to continue, or `None` if the scan reached the end.
    pub(crate) fn abort_stale_from(&mut self, name: &ClientName, from: Cursor) -> Option<Cursor> {
        let client = self.client(name)?;
        let ids = client.unfinished().range((from, Bound::Unbounded)).map(|(id, _)| *id);
        let page: Vec<_> = ids.take(self.entries_per_step()).collect();
        for id in &page {
            self.abort_if_stale(name, *id);
        }
        let next = Bound::Excluded(*page.last()?);
        let has_more = self.client(name)?.unfinished().range((next, Bound::Unbounded)).next().is_some();
        has_more.then_some(next)
    }
}
