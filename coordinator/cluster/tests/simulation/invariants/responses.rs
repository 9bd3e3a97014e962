//! Checks each response that a simulated user receives against the history of earlier responses, and adds it to that
//! history. A user either acts as a client that decides transactions, lists all clients, or polls for all commit and
//! abort decisions. `mod.rs` lists the invariants.

use ratified_cluster::routing::Listed;
use ratified_protocol::{ClientItem, DecisionsResponse, List, Outcome};

use super::History;
use crate::model::{
    request::MergedResponse,
    state_machine::{Call, Response, txn_id},
    user::{TXNS_PER_CLIENT, User},
};

impl User {
    /// Ends the pending request with its response. `merged` combines the responses of all partitions that took part.
    ///
    /// # Errors
    /// The response violates an invariant.
    pub(crate) fn check_response(&mut self, merged: MergedResponse, history: &mut History) -> Result<(), String> {
        // `at_send` is the history when the request was sent. The response must be at least that recent.
        let Some((_, at_send)) = self.request.take() else { return Ok(()) };
        // For each partition, the response reports the owning node's epoch, its *load number*. It must not be lower
        // than one that a user had seen before the request was sent.
        for (partition, load) in merged.loads {
            let min_load = at_send.loads.get(&partition).copied().unwrap_or_default();
            if load < min_load {
                return Err(format!("the load number of partition {partition} decreased from {min_load} to {load}"));
            }
            let highest_load = history.loads.entry(partition).or_default();
            *highest_load = load.max(*highest_load);
        }
        if merged.response == Response::Unknown {
            // The request failed or timed out. `self.call` stays set, so the user retries it.
            return Ok(());
        }
        let Some(call) = self.call.take() else { return Ok(()) };
        // Only a user that acts as a client has a client name. `txn` below is a transaction's number in that client.
        let client = self.client.clone();
        match (merged.response, &client, call) {
            // Opening a client must return an epoch that is higher than before, and that no other user got.
            (Response::Epoch(epoch), Some(client), _) => {
                if epoch <= at_send.epoch {
                    return Err(format!("{client} got epoch {epoch} after it had epoch {}", at_send.epoch));
                }
                if !history.issued_epochs.insert((client.clone(), epoch)) {
                    return Err(format!("epoch {epoch} of {client} was issued twice"));
                }
                let highest_epoch = history.epochs.entry(client.clone()).or_default();
                *highest_epoch = epoch.max(*highest_epoch);
            }
            // A read (`Get`) or a commit or abort (`Decide`) returned an outcome. Note that it was read, because the
            // end of the run requires that of every outcome. It must agree with any earlier outcome of the transaction.
            (Response::Outcome(is_committed), Some(client), Call::Get(txn) | Call::Decide(txn, _)) => {
                history.reread_outcomes.insert((client.clone(), txn));
                history.check_outcome((client.clone(), txn), is_committed)?;
            }
            // A transaction may be reported as undecided only if no user knew its outcome when the request was sent.
            (Response::Absent, Some(client), Call::Get(txn)) => {
                if let Some(was_committed) = at_send.outcome {
                    return Err(format!("{client}/{txn} is absent, but had the outcome committed={was_committed}"));
                }
            }
            (Response::Clients(page), ..) => self.check_page(page, history)?,
            (Response::Decisions(response), ..) => self.check_decisions(response, history)?,
            // Anything else is a violation, including `StoreChanged`, with which an owner reports that data was lost.
            (response, client, call) => {
                return Err(format!("unexpected response {response:?} to {call:?} of client {client:?}"));
            }
        }
        Ok(())
    }

    /// Checks that a page continues the listing in order, and that a finished listing has every expected client.
    fn check_page(&mut self, page: List<ClientItem>, history: &mut History) -> Result<(), String> {
        for item in &page.items {
            // Names must strictly increase, also across pages. `item.mark()` returns the item's name.
            if self.listed.last().is_some_and(|last| *last >= item.client_name) {
                return Err(format!("{} is listed out of order, after {:?}", item.mark(), self.listed));
            }
            self.listed.push(item.client_name.clone());
        }
        self.page_token = page.next_page_token;
        // After the last page, the listing must have every client that was opened before it began (`expected`).
        if self.page_token.is_none() {
            history.listings += 1;
            if let Some(missing) = self.expected.iter().find(|name| !self.listed.contains(name)) {
                return Err(format!("{missing} is missing from the listing {:?}", self.listed));
            }
        }
        Ok(())
    }

    /// Checks each polled decision against the known outcomes, and advances the cursor.
    fn check_decisions(&mut self, response: DecisionsResponse, history: &mut History) -> Result<(), String> {
        for decision in response.decisions {
            // Convert the transaction's id back to its number.
            let txn = (0..TXNS_PER_CLIENT).find(|txn| txn_id(*txn) == decision.txn_id).unwrap();
            let is_committed = decision.outcome.known() == Some(Outcome::Committed);
            history.check_outcome((decision.client_name.clone(), txn), is_committed)?;
            history.delivered_decisions.insert((decision.client_name, decision.txn_id));
        }
        self.cursor = Some(response.cursor);
        Ok(())
    }
}
