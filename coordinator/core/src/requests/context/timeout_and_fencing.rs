//! What is over by itself: the first step that meets it ends it, a GET included.

use std::ops::Bound;

use ratified_protocol::{ClientName, EndReason, Outcome, TxnId, TxnState};

use super::Step;
use crate::waiting::From;

impl Step<'_> {
    /// Aborts a transaction that is over: its deadline has passed, or a newer epoch than its own was opened and it is
    /// OPEN.
    pub(crate) fn settle(&mut self, name: &ClientName, id: TxnId) -> bool {
        let Some(reason) = self.over(name, id) else { return false };
        self.enter(|book| book.decide(name, id, Outcome::Aborted, reason));
        true
    }

    fn over(&self, name: &ClientName, id: TxnId) -> Option<EndReason> {
        let client = self.client(name)?;
        let txn = client.txns().get(&id)?;
        let is_open = txn.state() == TxnState::Open;
        if txn.is_due(self.now().uptime) {
            return Some(if is_open { EndReason::Timeout } else { EndReason::PreparedTimeout });
        }
        client.has_overtaken(txn).then_some(EndReason::Fenced)
    }

    /// Aborts transactions of a client that are over, a page of them at most; whether there may be more.
    pub(crate) fn settle_some(&mut self, name: &ClientName) -> bool {
        let Some(client) = self.client(name) else { return false };
        let over = client.txns().keys().copied().filter(|id| self.over(name, *id).is_some());
        let page: Vec<_> = over.take(self.page_len()).collect();
        for id in &page {
            self.settle(name, *id);
        }
        page.len() == self.page_len()
    }

    /// Ends what is over among the next transactions of a client. Where to go on, if there are more.
    pub(crate) fn settle_page(&mut self, name: &ClientName, from: From) -> Option<From> {
        let client = self.client(name)?;
        let page: Vec<_> =
            client.txns().range((from, Bound::Unbounded)).map(|(id, _)| *id).take(self.page_len()).collect();
        for id in &page {
            self.settle(name, *id);
        }
        let last = *page.last()?;
        let rest = (Bound::Excluded(last), Bound::Unbounded);
        let is_more = self.client(name).is_some_and(|client| client.txns().range(rest).next().is_some());
        is_more.then_some(Bound::Excluded(last))
    }
}
