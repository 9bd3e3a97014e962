//! Every order of everything, for one and two transactions: model checking of the same core (stateright).
//!
//! Messages stay in the network for ever: each may arrive now, later, again, or never. Between any two steps a sync may
//! end, the coordinator may crash (and the unsynced batch survive or not), time may pass, and a sweep may run. As in
//! the pipeline, a batch is written as soon as none is in flight, and what is stepped meanwhile joins the next one.

pub mod properties;
pub mod state;

use ratified_core::{Input, Limits, Request, Sweep, TxnCall};
use ratified_protocol::{
    AckRequest, ClientName, CommitRequest, Epoch, EpochRequest, Incarnation, OpenRequest, Outcome, TxnId,
};
pub use state::State;
use stateright::{Checker, Expectation, HasDiscoveries, Model, Property};

use crate::{
    actors::{begin, client_name, commit, handle_payload, participant_name, prepare, txn_id_from_number, txn_request},
    defects::model_defect::SeededDefect,
};

/// How long an OPEN transaction lives, in ticks of [`Action::Elapse`].
pub const TIMEOUT_MS: u64 = 10;

/// What is searched.
#[derive(Debug, Clone)]
pub struct StateSpace {
    /// Messages that may arrive at any time, any number of times.
    pub messages: Vec<Request>,
    /// The transactions they are about.
    pub ids: Vec<TxnId>,
    /// A defect to find.
    pub defect: SeededDefect,
    /// How many steps may wait for the batch in flight.
    pub max_queued_steps: u8,
    /// How often the coordinator crashes.
    pub crashes: u8,
    /// How often time passes, with or without a sweep.
    pub ticks: u8,
    /// How often outcomes are evicted.
    pub evictions: u8,
}

/// Whose transactions they are.
pub fn owning_client() -> ClientName {
    client_name("c")
}

fn incarnation(number: u128) -> Incarnation {
    Incarnation::new(uuid::Uuid::from_u128(number))
}

fn open(number: u128) -> Request {
    let body = OpenRequest { incarnation: incarnation(number), owner: None, create: true, generation: None };
    Request::Open { client: owning_client(), body, by: None }
}

/// What a search came to.
#[derive(Debug)]
pub struct SearchResult {
    /// Different states.
    pub states: usize,
    /// The first `always` property that was broken, what was wrong, and the way there.
    pub broken: Option<(String, String, Vec<Action>)>,
    /// `sometimes` properties that were never reached: the search would prove nothing.
    pub unreached: Vec<String>,
}

impl StateSpace {
    /// Searches all of it, on as many threads.
    pub fn search(self, threads: usize) -> SearchResult {
        let sometimes: Vec<_> =
            self.properties().into_iter().filter(|p| matches!(p.expectation, Expectation::Sometimes)).collect();
        let checker = self.checker().threads(threads).finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
        let mut found = SearchResult { states: checker.unique_state_count(), broken: None, unreached: Vec::new() };
        let discoveries = checker.discoveries();
        for property in &sometimes {
            if !discoveries.contains_key(property.name) {
                found.unreached.push(property.name.to_owned());
            }
        }
        for (name, path) in discoveries {
            if sometimes.iter().all(|p| p.name != name) {
                let what = path.last_state().violation.as_ref().map_or_else(String::new, |(_, what)| what.clone());
                found.broken.get_or_insert((name.to_owned(), what, path.into_actions()));
            }
        }
        found
    }

    /// One transaction with two participants, prepared: an owner, a second owner, a committer, an aborter, late acks.
    pub fn one_prepared_txn() -> Self {
        let id = txn_id_from_number(1);
        let epoch = Epoch::FIRST;
        let txn = |txn_call| txn_request(&owning_client(), id, txn_call);
        let ack = |name: &str, outcome| txn(TxnCall::Ack(participant_name(name), AckRequest { outcome }));
        let members = vec![participant_name("p"), participant_name("q")];
        let messages = vec![
            open(1),
            open(2),
            txn(begin(epoch, TIMEOUT_MS, true, members)),
            txn(prepare(epoch, 5, handle_payload(id), None)),
            txn(commit(None)),
            txn(TxnCall::Abort(EpochRequest { epoch: Some(Epoch::new(2)) })),
            ack("p", Outcome::Committed),
            ack("q", Outcome::Committed),
            ack("p", Outcome::Aborted),
            ack("q", Outcome::Aborted),
        ];
        Self {
            messages,
            ids: vec![id],
            defect: SeededDefect::None,
            max_queued_steps: 2,
            crashes: 3,
            ticks: 3,
            evictions: 1,
        }
    }

    /// Two transactions of one client, committed straight from OPEN: their outcomes share batches and watermarks.
    pub fn two_txns() -> Self {
        let ids = [txn_id_from_number(1), txn_id_from_number(2)];
        let epoch = Epoch::FIRST;
        let mut messages = vec![open(1)];
        for id in ids {
            messages.push(txn_request(&owning_client(), id, begin(epoch, TIMEOUT_MS, false, Vec::new())));
            let request =
                CommitRequest { epoch: Some(epoch), payload: Some(handle_payload(id)), ..CommitRequest::default() };
            messages.push(txn_request(&owning_client(), id, TxnCall::Commit(request)));
            messages.push(txn_request(&owning_client(), id, TxnCall::Abort(EpochRequest { epoch: Some(epoch) })));
        }
        Self {
            messages,
            ids: ids.to_vec(),
            defect: SeededDefect::None,
            max_queued_steps: 2,
            crashes: 3,
            ticks: 1,
            evictions: 1,
        }
    }

    /// A smaller one with this defect.
    #[must_use]
    pub fn with_defect(self, fault: SeededDefect) -> Self {
        Self { defect: fault, max_queued_steps: 1, crashes: 1, ticks: 1, evictions: 1, ..self }
    }

    /// N = 0 and no retention: a sweep evicts whatever has ended.
    pub fn limits(&self) -> Limits {
        Limits { persist_count: 0, gc_retention_ms: 0, ..Limits::default() }
    }
}

/// What may happen next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Action {
    /// A message arrives.
    Deliver(usize),
    /// The participants pull.
    PollDecisions,
    /// The batch is synced.
    Sync,
    /// The coordinator dies; whether the written batch survives.
    Crash(bool),
    /// The coordinator is loaded.
    Load,
    /// Time passes beyond every deadline.
    Elapse,
    /// The same, and the sweep runs.
    Sweep,
    /// Outcomes are evicted.
    Evict,
}

impl Model for StateSpace {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        self.defect.activate();
        vec![State::new(self)]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.violation.is_some() {
            return;
        }
        if !state.is_up() {
            actions.push(Action::Load);
            return;
        }
        if state.is_in_flight() {
            actions.push(Action::Sync);
        }
        if state.crashes_left > 0 {
            actions.push(Action::Crash(false));
            if state.is_in_flight() {
                actions.push(Action::Crash(true));
            }
        }
        if state.is_queue_full(self) {
            return;
        }
        actions.extend((0..self.messages.len()).map(Action::Deliver));
        actions.push(Action::PollDecisions);
        if state.ticks_left > 0 {
            actions.extend([Action::Elapse, Action::Sweep]);
        }
        if state.evictions_left > 0 {
            actions.push(Action::Evict);
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        self.defect.activate();
        let mut state = last.clone();
        match action {
            Action::Deliver(index) => state.deliver(self, index),
            Action::PollDecisions => state.poll_decisions(self),
            Action::Sync => state.sync(self),
            Action::Crash(survives) => state.crash(survives),
            Action::Load => state.load(self),
            Action::Elapse => state.elapse(),
            Action::Sweep => {
                state.elapse();
                state.step(self, None, Input::Sweep(Sweep::Timeouts));
            }
            Action::Evict => {
                state.evictions_left -= 1;
                state.step(self, None, Input::Sweep(Sweep::Gc));
            }
        }
        state.write_batch();
        state.update_fingerprint();
        (state != *last).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::all()
    }
}
