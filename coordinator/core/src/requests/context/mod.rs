//! [`Step`], the context that all request handlers share, and their common helpers.
//!
//! A handler reads the state through `Step::state`. It changes the state through `Step::update`, which then logs the
//! transitions and wakes the long polls that wait for them. A handler does no I/O: it appends responses and log events
//! to a list of effects, which the coordinator carries out.
//!
//! Each request has an id, its *ticket*, by which its response is routed. Most requests get their response in the same
//! step. Two kinds outlast it:
//!
//! - A long poll is *parked* until its event occurs or its deadline passes.
//! - A *paged* request, such as an `open` that aborts many transactions, does one bounded piece of its work per step.

mod find_txn;
mod listing;
mod payload_budget;
mod preconditions;
mod replay_decision;
mod response;
mod timeout_and_fencing;

use ratified_protocol::{ClientName, MAX_WAIT_MS, TxnId};

pub(crate) use self::{
    listing::{MAX_SCANNED, invalid_page_token, list_page, page_size, start_bound, visible_names},
    payload_budget::PayloadBudget,
    response::{Rejection, TxnResponse, TxnResult},
};
use crate::{
    state::{Client, State, StateEvent, Transaction},
    types::{AuditRecord, CheckBackEvent, Effect, Now, Ownership, OwnershipEvent, Stats, Sweep, Ticket, Uptime},
    waiting::{PagedQueue, PagedRequest, ParkedRequests, WaitFor},
};

/// The context of one step of the state machine, which handles one request or one bounded piece of background work.
pub(crate) struct Step<'a> {
    state: &'a mut State,
    /// Long polls that wait for an event or their deadline.
    parked: &'a mut ParkedRequests,
    /// Large requests that continue over several steps.
    paged: &'a mut PagedQueue,
    now: Now,
    effects: &'a mut Vec<Effect>,
}

impl<'a> Step<'a> {
    pub(crate) const fn new(
        state: &'a mut State,
        parked: &'a mut ParkedRequests,
        paged: &'a mut PagedQueue,
        now: Now,
        effects: &'a mut Vec<Effect>,
    ) -> Self {
        Self { state, parked, paged, now, effects }
    }

    pub(crate) const fn state(&self) -> &State {
        self.state
    }

    /// Returns the time at which this step is evaluated. For a request, that is its arrival time.
    pub(crate) const fn now(&self) -> Now {
        self.now
    }

    pub(crate) fn client(&self, name: &ClientName) -> Option<&Client> {
        self.state.client(name)
    }

    /// Returns the transaction if it is undecided or still awaits acknowledgements.
    pub(crate) fn unfinished_txn(&self, name: &ClientName, id: TxnId) -> Option<&Transaction> {
        self.state.unfinished_txn(name, id)
    }

    /// Speeds up the following lookups of this client. They are fastest with the returned copy of its name.
    pub(crate) fn cache_client(&mut self, name: &ClientName) -> ClientName {
        self.state.cache_client(name)
    }

    pub(crate) fn update<R>(&mut self, change: impl FnOnce(&mut State) -> R) -> R {
        let result = change(self.state);
        self.dispatch_events();
        result
    }

    pub(crate) const fn stats_mut(&mut self) -> &mut Stats {
        self.state.stats_mut()
    }

    /// Drains the state's events: logs each transition, and wakes the parked requests that wait for the other events.
    pub(crate) fn dispatch_events(&mut self) {
        while let Some(event) = self.state.pop_event() {
            let woken = match event {
                StateEvent::Transition(transition) => {
                    self.effects.push(Effect::Transition(transition));
                    continue;
                }
                StateEvent::Finished(client, id) => self.parked.take_for_txn(&client, id),
                StateEvent::DecisionPending(participant) => self.parked.take_for_participant(&participant),
                StateEvent::CheckDueEarlier(group) => self.parked.take_for_group(&group),
            };
            for (ticket, wait_for) in woken {
                self.wake_parked(ticket, &wait_for);
            }
        }
    }

    pub(crate) fn log_operator_action(&mut self, number: u64, record: AuditRecord) {
        self.effects.push(Effect::Audit(number, Box::new(record)));
    }

    /// Logs a producer's response to a check-back: a request for the outcome of a PREPARED transaction.
    pub(crate) fn log_check(&mut self, event: CheckBackEvent) {
        self.effects.push(Effect::CheckBack(Box::new(event)));
    }

    /// Logs that a client has a new owner, or that a superseded owner was fenced.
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

    /// Schedules another step of a sweep (a background task) that has work left.
    pub(crate) fn sweep_again(&mut self, sweep: Sweep) {
        let effect = Effect::SweepAgain(sweep);
        if self.effects.last() != Some(&effect) {
            self.effects.push(effect);
        }
    }

    /// Returns whether one more caller may wait. Parked and paged requests share the `max_waiting` limit.
    pub(crate) fn can_park(&self) -> bool {
        self.parked.len() + self.paged.waiting_count() < self.state.limits().max_waiting
    }

    /// Returns the deadline of a long poll that starts now, capped at the protocol's maximum wait.
    pub(crate) fn wait_deadline(&self, wait_ms: u64) -> Uptime {
        self.now.uptime.plus_millis(wait_ms.min(MAX_WAIT_MS))
    }

    /// Parks a request until its event occurs, for at most `wait_ms`. The caller must check [`Self::can_park`] first.
    pub(crate) fn park(&mut self, ticket: Ticket, wait_ms: u64, wait_for: WaitFor) {
        self.park_until(ticket, self.wait_deadline(wait_ms), wait_for);
    }

    pub(crate) fn park_until(&mut self, ticket: Ticket, deadline: Uptime, wait_for: WaitFor) {
        self.parked.park(ticket, deadline, wait_for);
    }

    pub(crate) fn take_expired_parked(&mut self, now: Uptime) -> Option<(Ticket, WaitFor)> {
        self.parked.take_expired(now)
    }

    pub(crate) fn push_paged(&mut self, request: PagedRequest) {
        self.paged.push(request);
        self.schedule_paged();
    }

    pub(crate) fn pop_paged(&mut self) -> Option<PagedRequest> {
        self.paged.pop()
    }

    /// Schedules another step if any paged request is queued. `Sweep::Calls` is the input that runs their next page.
    pub(crate) fn schedule_paged(&mut self) {
        if !self.paged.is_empty() {
            self.sweep_again(Sweep::Calls);
        }
    }

    /// Returns how many entries a paged request or compaction may process in one step.
    pub(crate) fn entries_per_step(&self) -> usize {
        self.state().limits().page.max(1)
    }
}
