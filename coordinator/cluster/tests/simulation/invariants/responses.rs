//! Checks each response that a user receives against the history, and adds it to the history.

use ratified_cluster::routing::Listed;
use ratified_protocol::{DecisionsAnswer, Outcome};

use super::History;
use crate::model::{
    request::MergedResponse,
    state_machine::{Call, Response, txn_id},
    user::{TXNS_PER_CLIENT, User},
};

impl User {
    /// Takes the answer, and says what cannot be.
    pub(crate) fn check_response(&mut self, answer: MergedResponse, known: &mut History) -> Result<(), String> {
        let Some((_, before)) = self.request.take() else { return Ok(()) };
        for (partition, loads) in answer.loads {
            let least = before.loads.get(&partition).copied().unwrap_or_default();
            if loads < least {
                return Err(format!("partition {partition} was loaded {least} times and now {loads}"));
            }
            let known = known.loads.entry(partition).or_default();
            *known = loads.max(*known);
        }
        if answer.response == Response::Unknown {
            return Ok(());
        }
        let Some(call) = self.call.take() else { return Ok(()) };
        let client = self.client.clone();
        match (answer.response, &client, call) {
            (Response::Epoch(epoch), Some(client), _) => {
                if epoch <= before.epoch {
                    return Err(format!("{client} had epoch {} and is given {epoch}", before.epoch));
                }
                if !known.issued_epochs.insert((client.clone(), epoch)) {
                    return Err(format!("epoch {epoch} of {client} is given to two"));
                }
                let newest = known.epochs.entry(client.clone()).or_default();
                *newest = epoch.max(*newest);
            }
            (Response::Outcome(outcome), Some(client), Call::Get(txn) | Call::Decide(txn, _)) => {
                known.reread_outcomes.insert((client.clone(), txn));
                known.check_outcome((client.clone(), txn), outcome)?;
            }
            (Response::Absent, Some(client), Call::Get(txn)) => {
                if let Some(outcome) = before.outcome {
                    return Err(format!("{client}/{txn} was {outcome} and is told to be absent"));
                }
            }
            (Response::Clients(page), ..) => {
                for item in &page.items {
                    if self.listed.last().is_some_and(|last| *last >= item.client_name) {
                        return Err(format!("{} is listed behind {:?}", item.mark(), self.listed));
                    }
                    self.listed.push(item.client_name.clone());
                }
                self.page_token = page.next_page_token;
                if self.page_token.is_none() {
                    known.listings += 1;
                    if let Some(missing) = self.expected.iter().find(|name| !self.listed.contains(name)) {
                        return Err(format!("{missing} is not listed among {:?}", self.listed));
                    }
                }
            }
            (Response::Decisions(answer), ..) => self.check_decisions(answer, known)?,
            (told, client, call) => return Err(format!("{client:?} is answered {told:?} to {call:?}")),
        }
        Ok(())
    }

    fn check_decisions(&mut self, answer: DecisionsAnswer, known: &mut History) -> Result<(), String> {
        for decision in answer.decisions {
            let txn = (0..TXNS_PER_CLIENT).find(|txn| txn_id(*txn) == decision.txn_id).unwrap();
            let is_committed = decision.outcome.known() == Some(Outcome::Committed);
            known.check_outcome((decision.client_name.clone(), txn), is_committed)?;
            known.delivered_decisions.insert((decision.client_name, decision.txn_id));
        }
        self.cursor = Some(answer.cursor);
        Ok(())
    }
}
