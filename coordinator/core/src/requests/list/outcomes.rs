//! `GET /v1/preserver/{client}`: lists a client's outcomes from the preserver, which keeps the recent ones.
//!
//! One response holds all of them. To avoid delaying other requests, `requests/paging.rs` collects them over several
//! steps of the state machine.
//!
//! Here a *page* is the work of one step, not a part of the response. A *ticket* is the server's id for a request, with
//! which it routes the response. A *revision* numbers a step of the state machine that changed stored data. A response
//! is held until the revision that it depends on is durable.

use std::{cmp::Reverse, ops::Bound};

use ratified_protocol::{ClientName, PreserverAnswer};

use crate::{
    requests::context::{Rejection, Step},
    types::{Revision, Ticket},
    waiting::{CollectedOutcomes, Cursor, PagedRequest},
};

impl Step<'_> {
    /// Starts the listing. It calls [`Self::collect_outcomes`] for each page, and then [`Self::outcomes_response`].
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
            // An outcome that still awaits acknowledgements sorts as newer than every finished one.
            let finish_order = entry.terminal.map_or(u64::MAX, |record| record.termination);
            collected.push((finish_order, self.state().preserved_outcome(id, entry)));
        }
        None
    }

    /// Returns the collected outcomes, newest first, and the revision that must be durable before they are sent.
    pub(crate) fn outcomes_response(
        &self,
        name: &ClientName,
        mut collected: CollectedOutcomes,
    ) -> Result<(PreserverAnswer, Revision), Rejection> {
        let client = self.require_client(name)?;
        // Drop the outcomes that expired after an earlier step collected them. If this response listed one, it could
        // contradict another response that has already reported the outcome as expired.
        collected.retain(|(_, outcome)| self.state().outcome(name, outcome.txn_id).is_some());
        collected.sort_by_key(|(finish_order, outcome)| Reverse((*finish_order, outcome.txn_id)));
        let outcomes = collected.into_iter().map(|(_, outcome)| outcome).collect();
        let mut response = PreserverAnswer::new(name.clone(), self.state().limits().persist_count as u64, outcomes);
        response.evicted_through = client.record().evicted_through;
        response.last_committed = client.last_committed();
        Ok((response, client.revision()))
    }
}
