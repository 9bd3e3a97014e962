//! TODO

use std::ops::Bound;

use super::context::Step;
use crate::{
    types::{Answer, Request, Ticket},
    waiting::Paged,
};

impl Step<'_> {
    /// Answers a request, or parks it.
    pub(crate) fn request(&mut self, ticket: Ticket, request: Request) {
        match request {
            Request::Open { client, body, by } => self.start_open(ticket, client, body, by),
            Request::OpenRestored { client, body, by } => match self.check_taken_over(&client) {
                Ok(()) => self.start_open(ticket, client, body, by),
                Err(refusal) => self.reply(ticket, Err(refusal)),
            },
            Request::Txn { client, txn_id, call, wait_ms } => {
                let result = self.txn_call(&client, txn_id, &call);
                self.reply_or_park(ticket, &client, txn_id, (&call, wait_ms), result);
            }
            Request::Batch { client, items, ordered } => {
                let result = self.batch(&client, items, ordered);
                self.reply(ticket, result.map(|(answer, after)| (Answer::Batch(answer), after)));
            }
            Request::Many { items } => {
                let (answer, after) = self.many(items);
                self.reply(ticket, Ok((Answer::Many(answer), after)));
            }
            Request::Decisions { participant, after, wait_ms } => {
                self.decisions(ticket, participant, after.as_deref(), wait_ms);
            }
            Request::Checks { group, most, wait_ms } => self.checks(ticket, group, most, wait_ms),
            Request::Operate(operate) => self.operate(ticket, &operate),
            Request::Stuck { filter, visible, page } => {
                let answer = self.stuck(&filter, &visible, &page);
                let after = self.book().revision();
                self.reply(ticket, answer.map(|list| (Answer::Stuck(list), after)));
            }
            Request::Participants { prefix, visible, page } => {
                let answer = self.list_participants(&prefix, &visible, &page);
                let after = self.book().revision();
                self.reply(ticket, answer.map(|list| (Answer::Participants(list), after)));
            }
            Request::Audit { from, visible, size } => {
                let result = self.audit(&from, &visible, size);
                self.reply(ticket, result.map(|(feed, after)| (Answer::Audit(feed), after)));
            }
            Request::Preserver { client } => match self.require_client(&client).map(drop) {
                Ok(()) => self.go_on(Paged::List { ticket, client, from: Bound::Unbounded, collected: None }),
                Err(refusal) => self.reply(ticket, Err(refusal)),
            },
            Request::PreserverLookup { client, txn_id } => {
                let result = self.preserver_lookup(&client, txn_id);
                self.reply(ticket, result.map(|(answer, after)| (Answer::Preserved(answer), after)));
            }
            Request::Clients { names, visible, page } => {
                let answer = self.list_clients(&names, &visible, &page);
                let after = self.book().revision();
                self.reply(ticket, answer.map(|list| (Answer::Clients(list), after)));
            }
            Request::Txns { filter, visible, page } => {
                let answer = self.list_txns(&filter, &visible, &page);
                let after = self.book().revision();
                self.reply(ticket, answer.map(|list| (Answer::Txns(list), after)));
            }
        }
    }
}
