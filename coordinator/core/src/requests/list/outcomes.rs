//! `GET /v1/preserver/{client}`: lists a client's outcomes from the *preserver*, the table of recent outcomes.
//!
//! One response holds all of them. To avoid delaying other requests, `requests/paging.rs` collects them over several
//! steps of the state machine. The share of one step is called a *page*.

use std::{cmp::Reverse, ops::Bound};

use ratified_protocol::{ClientName, PreserverResponse};

use crate::{
    requests::context::{Rejection, Step},
    types::{Revision, Ticket},
    waiting::{CollectedOutcomes, Cursor, PagedRequest},
};

impl Step<'_> {
    /// Starts the listing for the request with the id `ticket`. `run_paged` then calls [`Self::collect_outcomes`] for
    /// each page, and finally [`Self::outcomes_response`].
    pub(crate) fn list_outcomes(&mut self, ticket: Ticket, client: ClientName) {
        if let Err(rejection) = self.require_client(&client) {
            return self.reply(ticket, Err(rejection));
        }
        self.run_paged(PagedRequest::ListOutcomes { ticket, client, from: Bound::Unbounded, collected: None });
    }

    /// Adds one page of outcomes to `collected`, in id order. Returns where to continue, or `None` at the end.
    pub(crate) fn collect_outcomes(
        &self,
        name: &ClientName,
        from: Cursor,
        collected: &mut CollectedOutcomes,
    ) -> Option<Cursor> {
        let limit = self.entries_per_step();
        let mut next_cursor = None;
        for (index, (id, entry)) in self.state().outcomes_from(name, from).enumerate() {
            if index == limit {
                return next_cursor;
            }
            next_cursor = Some(Bound::Excluded(id));
            // `termination` numbers the transactions in the order in which they finished. An outcome that still awaits
            // acknowledgements has no such number, and sorts as the newest.
            let finish_order = entry.terminal.map_or(u64::MAX, |record| record.termination);
            collected.push((finish_order, self.state().preserved_outcome(id, entry)));
        }
        None
    }

    /// Returns the collected outcomes, newest first, and the number of the change that must be durable first.
    pub(crate) fn outcomes_response(
        &self,
        name: &ClientName,
        mut collected: CollectedOutcomes,
    ) -> Result<(PreserverResponse, Revision), Rejection> {
        let client = self.require_client(name)?;
        // Drop the outcomes that expired after an earlier step collected them. If this response listed one, it could
        // contradict another response that has already reported the outcome as expired.
        collected.retain(|(_, outcome)| self.state().outcome(name, outcome.txn_id).is_some());
        collected.sort_by_key(|(finish_order, outcome)| Reverse((*finish_order, outcome.txn_id)));
        let outcomes = collected.into_iter().map(|(_, outcome)| outcome).collect();
        let mut response = PreserverResponse::new(name.clone(), self.state().limits().persist_count as u64, outcomes);
        response.evicted_through = client.record().evicted_through;
        response.last_committed = client.last_committed();
        Ok((response, client.revision()))
    }
}
