//! `open`: makes the caller the owner of a client, which is a named writer. It corresponds to Kafka's `InitProducerId`.
//!
//! 1. Claim. The client gets a new epoch, which fences its previous owner.
//! 2. Fence. The transactions that older epochs left OPEN are aborted. Each step of the state machine handles a bounded
//!    number of them, called a *page* (`paging.rs`).
//! 3. Respond. The response has the epoch, the last commit, and the unfinished transactions, such as PREPARED ones.
//!
//! The request carries an *incarnation*, a random id that the caller reuses only to retry. A retry therefore gets the
//! same epoch again. It may also carry a *generation*, a fencing token of the caller's own, such as an attempt number.

use std::ops::Bound;

use ratified_protocol::{ClientName, Code, Epoch, OpenRequest, OpenResponse, ShortText};

use super::context::{PayloadBudget, Rejection, Step};
use crate::{
    state::Client,
    types::{MachineResponse, Origin, OwnershipEvent, Revision, Ticket},
    waiting::{Cursor, PagedRequest},
};

/// The maximum number of unfinished transactions in the response. The caller gets the rest from `GET /v1/txns`.
const MAX_UNFINISHED: usize = 1000;

impl Step<'_> {
    /// `ticket` is the request's id. `opened_by` describes the caller's credential and address, for operators.
    pub(super) fn open(
        &mut self,
        ticket: Ticket,
        client: ClientName,
        request: OpenRequest,
        opened_by: Option<ShortText>,
    ) {
        match self.claim_client(&client, &request, opened_by) {
            // This calls `fence_next_page` until it is done, and then `finish_open`.
            Ok(epoch) => self.run_paged(PagedRequest::Open {
                ticket: Some(ticket),
                client,
                epoch,
                request: Some(Box::new(request)),
                from: Bound::Unbounded,
            }),
            Err(rejection) => self.reply(ticket, Err(rejection)),
        }
    }

    /// Makes the request's incarnation the client's owner, and returns its epoch.
    fn claim_client(
        &mut self,
        name: &ClientName,
        request: &OpenRequest,
        opened_by: Option<ShortText>,
    ) -> Result<Epoch, Rejection> {
        // A *forgotten* client counts as absent. It is only a tombstone, which keeps epochs and ids from being reused.
        let exists = self.client(name).is_some_and(|client| !client.record().forgotten);
        if !exists && !request.create {
            let detail = format!(
                "unknown client {name}. For a new job, open it with create:true. Otherwise check the coordinator \
                 URL and its store: starting over would duplicate output"
            );
            return Err(self.reject(name, Code::ClientNotFound, detail));
        }
        // A client that was restored from a backup is read-only until an operator accepts it.
        self.check_accepted(name)?;
        self.check_generation(name, request)?;
        match self.client(name).and_then(|client| client.is_current_incarnation(request.incarnation)) {
            // A delayed duplicate from an earlier owner must not fence the current one.
            Some(false) => return Err(self.reject_superseded(name, request)),
            // A retry by the current owner keeps its epoch.
            Some(true) if exists => self.update(|state| state.raise_generation(name, request.generation)),
            // A retry by the last owner of a forgotten client revives it, with the same epoch.
            Some(true) => {
                self.check_client_capacity(name)?;
                self.update(|state| state.revive_client(name, request, opened_by));
                self.log_ownership(name, OwnershipEvent::Opened { generation: request.generation });
            }
            // A new incarnation takes the client over.
            None => {
                self.check_required_epoch(name, request)?;
                if !exists {
                    self.check_client_capacity(name)?;
                }
                self.start_next_epoch(name, request, opened_by)?;
            }
        }
        Ok(self.client(name).map_or(Epoch::new(0), |client| client.record().epoch))
    }

    /// Checks an `open` in a store that was restored from a backup, if the caller last used the original store.
    ///
    /// The backup may lack that caller's latest commits, so an operator must first accept the client. This also applies
    /// if the client is missing from the backup, or was created again after the restore.
    pub(super) fn check_reopen_accepted(&self, name: &ClientName) -> Result<(), Rejection> {
        let is_accepted = self.client(name).is_some_and(|client| client.record().origin == Origin::Accepted);
        if is_accepted { Ok(()) } else { Err(self.reject_restored(name)) }
    }

    /// Rejects a generation below the greatest one seen, so that a delayed attempt cannot fence its successor.
    fn check_generation(&mut self, name: &ClientName, request: &OpenRequest) -> Result<(), Rejection> {
        let Some(given) = request.generation else { return Ok(()) };
        let Some(greatest) = self.client(name).and_then(|client| client.record().generation) else { return Ok(()) };
        if given >= greatest {
            return Ok(());
        }
        let detail =
            format!("generation {given} of {name} was superseded by generation {greatest}; stop this instance");
        Err(self.reject_fenced_open(name, request, detail))
    }

    /// Checks the optional `ifEpoch` condition. An unknown or forgotten client counts as epoch 0.
    fn check_required_epoch(&mut self, name: &ClientName, request: &OpenRequest) -> Result<(), Rejection> {
        let Some(required) = request.if_epoch else { return Ok(()) };
        let current = match self.client(name) {
            Some(client) if !client.record().forgotten => client.record().epoch,
            _ => Epoch::new(0),
        };
        if required == current {
            return Ok(());
        }
        let detail = format!("{name} has epoch {current}, but ifEpoch requires {required}; stop this instance");
        Err(self.reject_fenced_open(name, request, detail))
    }

    fn check_client_capacity(&self, name: &ClientName) -> Result<(), Rejection> {
        self.check_store_space(name)?;
        if !self.state().has_memory_for_client() {
            let total = self.state().process_memory_bytes();
            let max = self.state().max_memory_bytes();
            let detail = format!(
                "transactions and payloads use {total} of {max} bytes (max_transaction_bytes), and the rest is \
                 reserved for existing clients; raise the limit or remove unused clients with `ratify forget`"
            );
            return Err(self.reject(name, Code::TooManyClients, detail));
        }
        let clients = self.state().client_count();
        if clients < self.state().limits().max_clients {
            return Ok(());
        }
        let detail = format!(
            "the limit of {clients} clients is reached; raise max_clients or remove unused clients \
             with `ratify forget`"
        );
        Err(self.reject(name, Code::TooManyClients, detail))
    }

    fn reject_superseded(&mut self, name: &ClientName, request: &OpenRequest) -> Rejection {
        let client = self.client(name);
        let epoch = client.map_or(Epoch::new(0), |client| client.record().epoch);
        let owner = client.and_then(Client::owner);
        let who = owner.as_deref().unwrap_or("an unnamed owner");
        let detail = format!("this incarnation of {name} was superseded by epoch {epoch} of {who}; stop this instance");
        self.reject_fenced_open(name, request, detail)
    }

    fn reject_fenced_open(&mut self, name: &ClientName, request: &OpenRequest, detail: String) -> Rejection {
        let event = OwnershipEvent::OpenFenced { by: request.owner.clone(), generation: request.generation };
        self.reject_fenced(name, detail, event)
    }

    fn start_next_epoch(
        &mut self,
        name: &ClientName,
        request: &OpenRequest,
        opened_by: Option<ShortText>,
    ) -> Result<(), Rejection> {
        let current = match self.client(name) {
            Some(client) => client.record().epoch,
            // This is 0, unless the store was restored. Then it is above any epoch that the lost store issued.
            None => self.state().unopened_client().record().epoch,
        };
        let Some(epoch) = current.next() else {
            let detail = "epoch: the client has exhausted its epochs; use a new client name";
            return Err(self.reject(name, Code::InvalidArgument, detail));
        };
        self.update(|state| state.start_epoch(name, epoch, request, opened_by));
        self.log_ownership(name, OwnershipEvent::Opened { generation: request.generation });
        Ok(())
    }

    /// Scans one page of the client's transactions, and aborts those that older epochs left OPEN.
    ///
    /// Returns where to continue, or `None` when no such transaction remains.
    pub(super) fn fence_next_page(&mut self, name: &ClientName, from: Cursor) -> Option<Cursor> {
        let has_more_to_fence = |step: &Self| step.client(name).is_some_and(Client::is_being_fenced);
        if !has_more_to_fence(self) {
            return None;
        }
        // If the scan reaches the last id and there is still more to fence, it starts over. That happens if, between
        // two pages, a transaction began at an id that the scan had passed, and then another `open` raised the epoch.
        let next = self.abort_stale_from(name, from).unwrap_or(Bound::Unbounded);
        has_more_to_fence(self).then_some(next)
    }

    /// Responds to an `open` whose fencing is complete. `epoch` is the epoch that it claimed.
    pub(super) fn finish_open(&mut self, ticket: Ticket, name: &ClientName, epoch: Epoch, request: &OpenRequest) {
        self.abort_stale_listed(name);
        let result = match self.client(name) {
            // Another `open` or a `forget` ran between this request's pages.
            Some(client) if client.record().epoch != epoch || client.record().forgotten => {
                Err(self.reject_superseded(name, request))
            }
            _ => Ok(self.open_response(name)),
        };
        self.reply(ticket, result.map(|(response, revision)| (MachineResponse::Open(Box::new(response)), revision)));
    }

    /// Aborts any timed-out transaction among those that the response will list, so that none is reported as usable.
    fn abort_stale_listed(&mut self, name: &ClientName) {
        let Some(client) = self.client(name) else { return };
        let listed: Vec<_> = client.unfinished().keys().copied().take(MAX_UNFINISHED).collect();
        for id in listed {
            self.abort_if_stale(name, id);
        }
    }

    fn open_response(&self, name: &ClientName) -> (OpenResponse, Revision) {
        let unopened = self.state().unopened_client();
        let client = self.client(name).unwrap_or(&unopened);
        let last_committed = client.last_committed();

        // The last commit's payload is always included, so it is counted first.
        let mut budget = PayloadBudget::new();
        budget.spend(client.last_payload().map_or(0, bytes::Bytes::len));
        let mut unfinished = Vec::new();
        for (id, txn) in client.unfinished().iter().take(MAX_UNFINISHED) {
            let mut view = txn.view(name, *id, self.now().uptime);
            budget.spend_or_omit(&mut view);
            unfinished.push(view);
        }

        let mut response = OpenResponse::new(client.record().epoch);
        response.previous_epoch = client.previous_epoch();
        response.previous_owner = client.record().previous_owner.clone().map(String::from);
        response.unfinished = unfinished;
        response.last_committed = last_committed;
        response.newest_txn_id = client.record().newest_txn_id;
        response.evicted_through = client.record().evicted_through;
        // `Accepted` means that an operator let this client resume after the store was restored from a backup.
        if client.record().origin == Origin::Accepted {
            // These are the stores that this one replaces. A caller that used one of them may switch to this one.
            response.accepted_from = self.state().lineage().stores().to_vec();
        }
        (response, self.client_revision(name))
    }
}
