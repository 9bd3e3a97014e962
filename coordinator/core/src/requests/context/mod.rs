//! [`Step`], the context that all handlers share, and their common helpers.
//!
//! A handler reads the state through `Step::state`. It changes the state through `Step::update`, which then logs the
//! transitions and wakes the parked requests.

mod find_txn;
mod listing;
mod payload_budget;
mod preconditions;
mod replay_decision;
mod response;
mod timeout_and_fencing;

use ratified_protocol::{ClientName, TxnId};

pub(crate) use self::{
    listing::{MAX_SCANNED, invalid_page_token, list_page, page_size, start_bound, visible_names},
    payload_budget::PayloadBudget,
    response::{ListResult, Rejection, TxnResponse, TxnResult},
};
use crate::{
    state::{Client, State, StateEvent, Transaction},
    types::{AuditRecord, CheckBackEvent, Effect, Now, Ownership, OwnershipEvent, Stats, Sweep, Ticket, Uptime},
    waiting::{PagedQueue, PagedRequest, ParkedRequests, WaitFor},
};

/// A step on its way.
pub(crate) struct Step<'a> {
    state: &'a mut State,
    parked: &'a mut ParkedRequests,
    paged: &'a mut PagedQueue,
    now: Now,
    effects: &'a mut Vec<Effect>,
}

impl<'a> Step<'a> {
    pub(crate) const fn new(
        book: &'a mut State,
        waiting: &'a mut ParkedRequests,
        pages: &'a mut PagedQueue,
        now: Now,
        out: &'a mut Vec<Effect>,
    ) -> Self {
        Self { state: book, parked: waiting, paged: pages, now, effects: out }
    }

    /// What is known.
    pub(crate) const fn state(&self) -> &State {
        self.state
    }

    /// When this step is judged.
    pub(crate) const fn now(&self) -> Now {
        self.now
    }

    pub(crate) fn client(&self, name: &ClientName) -> Option<&Client> {
        self.state.client(name)
    }

    pub(crate) fn unfinished_txn(&self, name: &ClientName, id: TxnId) -> Option<&Transaction> {
        self.state.unfinished_txn(name, id)
    }

    /// See [`State::cache_client`].
    pub(crate) fn cache_client(&mut self, name: &ClientName) -> ClientName {
        self.state.cache_client(name)
    }

    /// The door: changes the book, and tells what came of it.
    pub(crate) fn update<R>(&mut self, change: impl FnOnce(&mut State) -> R) -> R {
        let result = change(self.state);
        self.dispatch_events();
        result
    }

    /// Counts what is asked and answered.
    pub(crate) const fn stats_mut(&mut self) -> &mut Stats {
        self.state.stats_mut()
    }

    /// Logs what has moved, and answers who waits for it.
    pub(crate) fn dispatch_events(&mut self) {
        while let Some(news) = self.state.pop_event() {
            let told = match news {
                StateEvent::Transition(transition) => {
                    self.effects.push(Effect::Transition(transition));
                    continue;
                }
                StateEvent::Finished(client, id) => self.parked.take_for_txn(&client, id),
                StateEvent::DecisionPending(participant) => self.parked.take_for_participant(&participant),
                StateEvent::CheckDueEarlier(group) => self.parked.take_for_group(&group),
            };
            for (ticket, what) in told {
                self.wake_parked(ticket, &what);
            }
        }
    }

    /// One line in the log about an operator's act.
    pub(crate) fn log_operator_action(&mut self, number: u64, act: AuditRecord) {
        self.effects.push(Effect::Audit(number, Box::new(act)));
    }

    /// One line in the log about the answer to a check.
    pub(crate) fn log_check(&mut self, checked: CheckBackEvent) {
        self.effects.push(Effect::Checked(Box::new(checked)));
    }

    /// A sweep has stopped at its bound.
    pub(crate) fn sweep_again(&mut self, sweep: Sweep) {
        let again = Effect::SweepAgain(sweep);
        if self.effects.last() != Some(&again) {
            self.effects.push(again);
        }
    }

    /// Whether one more request may be parked; beyond the bound the current state is answered at once.
    pub(crate) fn can_park(&self) -> bool {
        self.parked.len() + self.paged.waiting_count() < self.state.limits().max_waiting
    }

    pub(crate) fn park(&mut self, ticket: Ticket, wait_ms: u64, what: WaitFor) {
        self.park_until(ticket, self.now.uptime.plus_millis(wait_ms.min(ratified_protocol::MAX_WAIT_MS)), what);
    }

    pub(crate) fn park_until(&mut self, ticket: Ticket, until: Uptime, what: WaitFor) {
        self.parked.park(ticket, until, what);
    }

    /// A request that has waited long enough by now.
    pub(crate) fn take_expired_parked(&mut self, now: Uptime) -> Option<(Ticket, WaitFor)> {
        self.parked.take_expired(now)
    }

    /// A call is not done: it will have its turn again.
    pub(crate) fn push_paged(&mut self, rest: PagedRequest) {
        self.paged.push(rest);
        self.schedule_paged();
    }

    /// The call whose turn it is.
    pub(crate) fn pop_paged(&mut self) -> Option<PagedRequest> {
        self.paged.pop()
    }

    /// Has calls that are not done go on in a later step.
    pub(crate) fn schedule_paged(&mut self) {
        if !self.paged.is_empty() {
            self.sweep_again(Sweep::Calls);
        }
    }

    /// One line in the log about who holds a client.
    pub(crate) fn log_ownership(&mut self, name: &ClientName, event: OwnershipEvent) {
        let Some(client) = self.state.client(name) else { return };
        let record = client.record();
        let ownership = Ownership {
            client: name.clone(),
            epoch: record.epoch,
            owner: record.owner.clone(),
            previous_owner: record.previous_owner.clone(),
            event,
        };
        self.effects.push(Effect::Ownership { after: client.revision(), ownership });
    }

    /// Most entries of a page.
    pub(crate) fn entries_per_step(&self) -> usize {
        self.state().limits().page.max(1)
    }
}
