//! Passes each request to its handler, and turns the handler's result into a response.
//!
//! There are three kinds of handler:
//!
//! - Some take the [`Ticket`] and send their own response, possibly in a later step.
//! - Some return a result together with the revision that it must wait for.
//! - The others return only a result, which waits for the latest revision.

use super::context::Step;
use crate::types::{MachineResponse, Request, Ticket};

impl Step<'_> {
    /// Handles a request. Every request gets exactly one response, in this step or a later one.
    pub(crate) fn dispatch(&mut self, ticket: Ticket, request: Request) {
        match request {
            Request::Open { client, body, by } => self.open(ticket, client, body, by),
            // This store was restored from a backup, and the caller last used the original store.
            Request::OpenRestored { client, body, by } => match self.check_reopen_accepted(&client) {
                Ok(()) => self.open(ticket, client, body, by),
                Err(rejection) => self.reply(ticket, Err(rejection)),
            },
            Request::Txn { client, txn_id, call, wait_ms } => {
                let result = self.dispatch_txn_call(&client, txn_id, &call);
                self.reply_or_park(ticket, &client, txn_id, &call, wait_ms, result);
            }
            // `Batch` holds several operations of one client, and `Many` those of several clients.
            Request::Batch { client, items, ordered } => {
                let result = self.batch(&client, items, ordered);
                self.reply(ticket, result.map(|(response, revision)| (MachineResponse::Batch(response), revision)));
            }
            Request::Many { items } => {
                let (response, revision) = self.multi_client_batch(items);
                self.reply(ticket, Ok((MachineResponse::Many(response), revision)));
            }
            Request::Decisions { participant, after, wait_ms } => {
                self.poll_decisions(ticket, participant, after.as_deref(), wait_ms);
            }
            // A poll for check-backs: PREPARED transactions whose outcome a group of producers must report.
            Request::Checks { group, max_checks, wait_ms } => {
                self.poll_checks(ticket, group, max_checks, wait_ms);
            }
            Request::Operator(request) => self.dispatch_operator_action(ticket, &request),
            // In each listing, `visible` holds the names that the caller has permission to see.
            Request::Stuck { filter, visible, page } => {
                let result = self.list_stuck(&filter, &visible, &page);
                self.reply_result_at_latest_revision(ticket, result.map(MachineResponse::Stuck));
            }
            Request::Participants { prefix, visible, page } => {
                let result = self.list_participants(&prefix, &visible, &page);
                self.reply_result_at_latest_revision(ticket, result.map(MachineResponse::Participants));
            }
            Request::Audit { from, visible, size } => {
                let result = self.list_audit(&from, &visible, size);
                self.reply_result_at_latest_revision(ticket, result.map(MachineResponse::Audit));
            }
            // The preserver is the table of recent outcomes.
            Request::Preserver { client } => self.list_outcomes(ticket, client),
            Request::PreserverLookup { client, txn_id } => {
                let result = self.get_outcome(&client, txn_id);
                self.reply(ticket, result.map(|(outcome, revision)| (MachineResponse::Preserved(outcome), revision)));
            }
            Request::Clients { names, visible, page } => {
                let result = self.list_clients(&names, &visible, &page);
                self.reply_result_at_latest_revision(ticket, result.map(MachineResponse::Clients));
            }
            Request::Txns { filter, visible, page } => {
                let result = self.list_txns(&filter, &visible, &page);
                self.reply_result_at_latest_revision(ticket, result.map(MachineResponse::Txns));
            }
        }
    }
}
