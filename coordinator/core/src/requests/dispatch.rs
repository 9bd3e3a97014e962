//! Passes each request to its handler, and turns the result into a response.

use std::ops::Bound;

use super::context::Step;
use crate::{
    types::{Answer, Request, Ticket},
    waiting::PagedRequest,
};

impl Step<'_> {
    /// Answers a request, or parks it.
    pub(crate) fn dispatch(&mut self, ticket: Ticket, request: Request) {
        match request {
            Request::Open { client, body, by } => self.open(ticket, client, body, by),
            Request::OpenRestored { client, body, by } => match self.check_reopen_accepted(&client) {
                Ok(()) => self.open(ticket, client, body, by),
                Err(refusal) => self.reply(ticket, Err(refusal)),
            },
            Request::Txn { client, txn_id, call, wait_ms } => {
                let result = self.dispatch_txn_call(&client, txn_id, &call);
                self.reply_or_park(ticket, &client, txn_id, (&call, wait_ms), result);
            }
            Request::Batch { client, items, ordered } => {
                let result = self.batch(&client, items, ordered);
                self.reply(ticket, result.map(|(answer, after)| (Answer::Batch(answer), after)));
            }
            Request::Many { items } => {
                let (answer, after) = self.multi_client_batch(items);
                self.reply(ticket, Ok((Answer::Many(answer), after)));
            }
            Request::Decisions { participant, after, wait_ms } => {
                self.poll_decisions(ticket, participant, after.as_deref(), wait_ms);
            }
            Request::Checks { group, most, wait_ms } => self.poll_checks(ticket, group, most, wait_ms),
            Request::Operate(operate) => self.dispatch_operator_action(ticket, &operate),
            Request::Stuck { filter, visible, page } => {
                let answer = self.list_stuck(&filter, &visible, &page);
                let after = self.state().revision();
                self.reply(ticket, answer.map(|list| (Answer::Stuck(list), after)));
            }
            Request::Participants { prefix, visible, page } => {
                let answer = self.list_participants(&prefix, &visible, &page);
                let after = self.state().revision();
                self.reply(ticket, answer.map(|list| (Answer::Participants(list), after)));
            }
            Request::Audit { from, visible, size } => {
                let result = self.list_audit(&from, &visible, size);
                self.reply(ticket, result.map(|(feed, after)| (Answer::Audit(feed), after)));
            }
            Request::Preserver { client } => match self.require_client(&client).map(drop) {
                Ok(()) => self.run_paged(PagedRequest::ListOutcomes {
                    ticket,
                    client,
                    from: Bound::Unbounded,
                    collected: None,
                }),
                Err(refusal) => self.reply(ticket, Err(refusal)),
            },
            Request::PreserverLookup { client, txn_id } => {
                let result = self.get_outcome(&client, txn_id);
                self.reply(ticket, result.map(|(answer, after)| (Answer::Preserved(answer), after)));
            }
            Request::Clients { names, visible, page } => {
                let answer = self.list_clients(&names, &visible, &page);
                let after = self.state().revision();
                self.reply(ticket, answer.map(|list| (Answer::Clients(list), after)));
            }
            Request::Txns { filter, visible, page } => {
                let answer = self.list_txns(&filter, &visible, &page);
                let after = self.state().revision();
                self.reply(ticket, answer.map(|list| (Answer::Txns(list), after)));
            }
        }
    }
}
