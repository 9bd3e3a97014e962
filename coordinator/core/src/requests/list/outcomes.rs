//! `GET /v1/preserver/{client}`: lists a client's preserved outcomes. `requests/paging.rs` collects them in pages.

use std::ops::Bound;

use ratified_protocol::{ClientName, PreserverAnswer};

use crate::{
    requests::context::{ListResult, Step},
    state::Client,
    waiting::{CollectedOutcomes, Cursor},
};

impl Step<'_> {
    pub(crate) fn collect_outcomes(
        &self,
        name: &ClientName,
        from: Cursor,
        collected: &mut CollectedOutcomes,
    ) -> Option<Cursor> {
        let mut last = None;
        let entries = self.state().outcomes_from(name, from).take(self.entries_per_step() + 1);
        for (n, (id, entry)) in entries.enumerate() {
            if n == self.entries_per_step() {
                return last;
            }
            last = Some(Bound::Excluded(id));
            // What is not terminal yet is newer than anything that is.
            let order = entry.terminal.map_or(u64::MAX, |terminal| terminal.termination);
            collected.push((order, self.state().preserved_outcome(id, entry)));
        }
        None
    }

    /// All outcomes of a client that were collected and are still kept, newest first.
    pub(crate) fn outcomes_response(
        &self,
        name: &ClientName,
        mut collected: CollectedOutcomes,
    ) -> ListResult<PreserverAnswer> {
        self.require_client(name)?;
        // Somebody may have been told since that one of them is no longer known.
        collected.retain(|(_, outcome)| self.state().outcome(name, outcome.txn_id).is_some());
        collected.sort_by_key(|(order, outcome)| std::cmp::Reverse((*order, outcome.txn_id)));
        let outcomes = collected.into_iter().map(|(_, outcome)| outcome).collect();
        let client = self.client(name);
        let mut answer = PreserverAnswer::new(name.clone(), self.state().limits().persist_count as u64, outcomes);
        answer.evicted_through = client.and_then(|c| c.record().evicted_through);
        answer.last_committed = client.and_then(Client::last_committed);
        Ok((answer, self.client_revision(name)))
    }
}
