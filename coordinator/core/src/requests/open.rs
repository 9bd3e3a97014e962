//! `open`: gives the client a new epoch, aborts what older epochs left OPEN, and returns its unfinished transactions.
//!
//! It corresponds to Kafka's `InitProducerId`.

use std::ops::Bound;

use ratified_protocol::{ClientName, Code, Epoch, OpenAnswer, OpenRequest, ShortText};

use super::context::{PayloadBudget, Rejection, Step};
use crate::{
    state::Client,
    types::{Answer, Origin, OwnershipEvent, Revision, Ticket},
    waiting::{Cursor, PagedRequest},
};

/// Most transactions in the answer to `open`; the rest by list.
const MAX_UNFINISHED: usize = 1000;

impl Step<'_> {
    pub(super) fn open(&mut self, ticket: Ticket, client: ClientName, body: OpenRequest, by: Option<ShortText>) {
        match self.claim_client(&client, &body, by) {
            Ok(epoch) => {
                let (ticket, request) = (Some(ticket), Some(Box::new(body)));
                self.run_paged(PagedRequest::Open { ticket, client, epoch, request, from: Bound::Unbounded });
            }
            Err(refusal) => self.reply(ticket, Err(refusal)),
        }
    }

    /// `open` of a client by one incarnation: who holds it from now on, and with which epoch. What older epochs have left
    /// OPEN is still to be ended before it is answered.
    pub(crate) fn claim_client(
        &mut self,
        name: &ClientName,
        request: &OpenRequest,
        by: Option<ShortText>,
    ) -> Result<Epoch, Rejection> {
        let is_there = self.client(name).is_some_and(|c| !c.record().forgotten);
        if !is_there && !request.create {
            let detail = format!(
                "unknown client {name}. For a new job, open it with create:true. Otherwise check the coordinator \
                 URL and its store: starting over would duplicate output"
            );
            return Err(self.reject(name, Code::ClientNotFound, detail));
        }
        self.check_accepted(name)?;
        self.check_generation(name, request)?;
        match self.client(name).and_then(|c| c.is_current_incarnation(request.incarnation)) {
            Some(false) => return Err(self.reject_superseded(name, request)),
            Some(true) if is_there => self.update(|book| book.raise_generation(name, request.generation)),
            Some(true) => {
                self.check_room(name, is_there)?;
                self.take_back(name, request, by);
            }
            None => {
                self.check_required_epoch(name, request)?;
                self.check_room(name, is_there)?;
                self.take_over(name, request, by)?;
            }
        }
        Ok(self.client(name).map_or(Epoch::new(0), |client| client.record().epoch))
    }

    /// Whoever knows a store that this one was restored from may go on here once its client is accepted, also if that is not
    /// known, or was opened anew.
    pub(crate) fn check_reopen_accepted(&self, name: &ClientName) -> Result<(), Rejection> {
        let is_accepted = self.client(name).is_some_and(|client| client.record().origin == Origin::Accepted);
        if is_accepted { Ok(()) } else { Err(self.reject_restored(name)) }
    }

    /// An engine that numbers its attempts cannot be overtaken back by a late `open` of an earlier one.
    fn check_generation(&mut self, name: &ClientName, request: &OpenRequest) -> Result<(), Rejection> {
        let greatest = self.client(name).and_then(|c| c.record().generation);
        let (Some(given), Some(greatest)) = (request.generation, greatest) else { return Ok(()) };
        if given >= greatest {
            return Ok(());
        }
        let detail =
            format!("generation {given} of {name} was superseded by generation {greatest}; stop this instance");
        Err(self.reject_open(name, request, detail))
    }

    fn check_required_epoch(&mut self, name: &ClientName, request: &OpenRequest) -> Result<(), Rejection> {
        let current = self.client(name).filter(|c| !c.record().forgotten).map_or(Epoch::new(0), |c| c.record().epoch);
        let Some(required) = request.incarnation.required_epoch().filter(|epoch| *epoch != current) else {
            return Ok(());
        };
        let detail = format!("{name} has epoch {current}, but ifEpoch requires {required}; stop this instance");
        Err(self.reject_open(name, request, detail))
    }

    pub(crate) fn reject_superseded(&mut self, name: &ClientName, request: &OpenRequest) -> Rejection {
        let current = self.client(name).map(|c| (c.record().epoch, c.owner()));
        let (epoch, owner) = current.unwrap_or((Epoch::new(0), None));
        let who = owner.as_deref().unwrap_or("an unnamed owner");
        self.reject_open(
            name,
            request,
            format!("this incarnation of {name} was superseded by epoch {epoch} of {who}; stop this instance"),
        )
    }

    fn reject_open(&mut self, name: &ClientName, request: &OpenRequest, detail: String) -> Rejection {
        let event = OwnershipEvent::OpenFenced { by: request.owner.clone(), generation: request.generation };
        self.reject_fenced(name, detail, event)
    }

    fn check_room(&self, name: &ClientName, is_there: bool) -> Result<(), Rejection> {
        let clients = self.state().client_count();
        if is_there {
            return Ok(());
        }
        self.check_store_space(name)?;
        if clients < self.state().limits().max_clients {
            return Ok(());
        }
        let detail = format!(
            "the limit of {clients} clients is reached; raise max_clients or remove unused clients \
             with `ratify forget`"
        );
        Err(self.reject(name, Code::TooManyClients, detail))
    }

    /// Makes the client, or hands it over.
    fn take_over(&mut self, name: &ClientName, request: &OpenRequest, by: Option<ShortText>) -> Result<(), Rejection> {
        let current =
            self.client(name).map_or_else(|| self.state().unopened_client().record().epoch, |c| c.record().epoch);
        let Some(epoch) = current.next() else {
            return Err(self.reject(
                name,
                Code::InvalidArgument,
                "epoch: the client has exhausted its epochs; use a new client name",
            ));
        };
        self.update(|book| book.start_epoch(name, epoch, request, by));
        self.log_ownership(name, OwnershipEvent::Opened { generation: request.generation });
        Ok(())
    }

    /// Revives the client: a retry of the very open that held it when it was forgotten.
    fn take_back(&mut self, name: &ClientName, request: &OpenRequest, by: Option<ShortText>) {
        self.update(|book| book.revive_client(name, request, by));
        self.log_ownership(name, OwnershipEvent::Opened { generation: request.generation });
    }

    /// Nothing that is over is told as unfinished.
    pub(crate) fn abort_stale_listed(&mut self, name: &ClientName) {
        let Some(client) = self.client(name) else { return };
        let listed: Vec<_> = client.unfinished().keys().copied().take(MAX_UNFINISHED).collect();
        for id in listed {
            self.abort_if_stale(name, id);
        }
    }

    pub(crate) fn open_response(&self, name: &ClientName) -> (OpenAnswer, Revision) {
        let unopened = self.state().unopened_client();
        let client = self.client(name).unwrap_or(&unopened);
        let last_committed = client.last_committed();
        let mut budget = PayloadBudget::new();
        budget.spend(client.last_payload().map_or(0, bytes::Bytes::len));
        let mut unfinished = Vec::new();
        for (id, txn) in client.unfinished().iter().take(MAX_UNFINISHED) {
            let mut view = txn.view(name, *id, self.now().uptime);
            budget.spend_or_omit(&mut view);
            unfinished.push(view);
        }
        let mut answer = OpenAnswer::new(client.record().epoch);
        answer.previous_epoch = client.previous_epoch();
        answer.previous_owner = client.record().previous_owner.clone().map(String::from);
        answer.unfinished = unfinished;
        answer.last_committed = last_committed;
        answer.newest_txn_id = client.record().newest_txn_id;
        answer.evicted_through = client.record().evicted_through;
        if client.record().origin == Origin::Accepted {
            answer.accepted_from = self.state().lineage().stores().to_vec();
        }
        (answer, self.client_revision(name))
    }

    /// Ends what older epochs have left OPEN among the next transactions of a client. Where to go on, if any is left.
    pub(super) fn fence_next_page(&mut self, name: &ClientName, from: Cursor) -> Option<Cursor> {
        let is_left = |step: &Self| step.client(name).is_some_and(Client::is_being_fenced);
        if !is_left(self) {
            return None;
        }
        // One that began after the walk had passed its id, under an epoch that was overtaken since: from the beginning.
        let next = self.abort_stale_from(name, from).unwrap_or(Bound::Unbounded);
        is_left(self).then_some(next)
    }

    /// Answers an `open` that has fenced all there was.
    pub(super) fn finish_open(
        &mut self,
        ticket: Option<Ticket>,
        name: &ClientName,
        epoch: Epoch,
        request: Option<&OpenRequest>,
    ) {
        let (Some(ticket), Some(request)) = (ticket, request) else { return };
        self.abort_stale_listed(name);
        let result = match self.client(name) {
            Some(client) if client.record().epoch != epoch || client.record().forgotten => {
                Err(self.reject_superseded(name, request))
            }
            _ => Ok(self.open_response(name)),
        };
        self.reply(ticket, result.map(|(answer, after)| (Answer::Open(Box::new(answer)), after)));
    }
}
