//! Model checking of the coordinator's real state machine, with Stateright: every interleaving of a few requests, for
//! one and two transactions.
//!
//! Messages stay in the network forever, so each may arrive now, later, again, or never. Between any two requests, a
//! disk sync may complete, time may pass, and the coordinator may crash. It may also run a *sweep*: periodic work that
//! aborts timed-out transactions, or removes (*evicts*) the outcomes of ended ones.
//!
//! As in the real group commit, only one batch of writes is *in flight* (written but not synced) at a time. Later
//! changes join the next batch.
//!
//! All transactions belong to one *client*, which is like a Kafka transactional id. Each process that opens it gets a
//! higher epoch, which fences the previous owner.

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

/// The timeout of an `OPEN` transaction. One [`Action::Elapse`] exceeds it.
pub const TIMEOUT_MS: u64 = 10;

/// The requests and the bounds of one search.
#[derive(Debug, Clone)]
pub struct StateSpace {
    /// The requests that may arrive at any time, any number of times. The first must open the client.
    pub messages: Vec<Request>,
    /// The transactions that these requests address.
    pub ids: Vec<TxnId>,
    /// The deliberate bug that is active during the search, if any.
    pub defect: SeededDefect,
    /// How many state-changing requests or sweeps may wait for the next batch while one is in flight.
    pub max_queued_steps: u8,
    /// How often the coordinator may crash.
    pub crashes: u8,
    /// How often time may advance, with or without a timeout sweep.
    pub ticks: u8,
    /// How often the eviction sweep may run.
    pub evictions: u8,
}

/// Returns the only client, which owns all transactions.
pub fn owning_client() -> ClientName {
    client_name("c")
}

/// Returns the unique id (incarnation) by which the coordinator recognizes the process with this number.
fn incarnation(number: u128) -> Incarnation {
    Incarnation::new(uuid::Uuid::from_u128(number))
}

/// Builds the `open` request of the process with this number.
fn open(number: u128) -> Request {
    let body =
        OpenRequest { incarnation: incarnation(number), owner: None, create: true, generation: None, if_epoch: None };
    Request::Open { client: owning_client(), body, by: None }
}

/// The result of a search.
#[derive(Debug)]
pub struct SearchResult {
    /// The number of distinct states visited.
    pub states: usize,
    /// A violated invariant (an `always` property in Stateright): its name, the details, and the actions that lead to
    /// the violation.
    pub broken: Option<(String, String, Vec<Action>)>,
    /// The expected states (`sometimes` properties) that the search never reached. If there are any, the search is too
    /// small to be meaningful.
    pub unreached: Vec<String>,
}

impl StateSpace {
    /// Visits every state on `threads` threads, and stops early at a violation.
    pub fn search(self, threads: usize) -> SearchResult {
        let goals: Vec<_> = self
            .properties()
            .into_iter()
            .filter(|property| matches!(property.expectation, Expectation::Sometimes))
            .map(|property| property.name)
            .collect();
        let checker = self.checker().threads(threads).finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
        let mut result = SearchResult { states: checker.unique_state_count(), broken: None, unreached: Vec::new() };
        // A discovery is an example of a `sometimes` property, or a counterexample to an `always` property.
        let discoveries = checker.discoveries();
        for goal in &goals {
            if !discoveries.contains_key(goal) {
                result.unreached.push((*goal).to_owned());
            }
        }
        if let Some((name, path)) = discoveries.into_iter().find(|(name, _)| !goals.contains(name)) {
            let details = path.last_state().violation.as_ref().map_or_else(String::new, |(_, details)| details.clone());
            result.broken = Some((name.to_owned(), details, path.into_actions()));
        }
        result
    }

    /// Returns the space of one two-phase transaction. It has two participants, `p` and `q`, which must acknowledge its
    /// outcome. Its commit races with a second owner's `open` and abort, and acknowledgements of either outcome may
    /// arrive at any time.
    pub fn one_prepared_txn() -> Self {
        let id = txn_id_from_number(1);
        let epoch = Epoch::FIRST;
        let txn = |txn_call| txn_request(&owning_client(), id, txn_call);
        let ack = |name: &str, outcome| txn(TxnCall::Ack(participant_name(name), AckRequest { outcome }));
        let participants = vec![participant_name("p"), participant_name("q")];
        let messages = vec![
            // Process 1 gets the first epoch, and process 2 fences it.
            open(1),
            open(2),
            // `true` requires a prepare before the commit.
            txn(begin(epoch, TIMEOUT_MS, true, participants)),
            // 5 is an arbitrary checkpoint id, and `None` means no timeout.
            txn(prepare(epoch, 5, handle_payload(id), None)),
            // The commit has no epoch, which a prepared transaction allows. The abort has the second owner's epoch.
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

    /// Returns the space of two transactions that commit or abort without a prepare. They interact in two ways. Their
    /// outcomes share write batches. Also, the coordinator remembers only the greatest evicted id, and treats every
    /// lower id as used. After the second transaction is evicted, the first can therefore no longer begin.
    pub fn two_txns() -> Self {
        let ids = [txn_id_from_number(1), txn_id_from_number(2)];
        let epoch = Epoch::FIRST;
        let mut messages = vec![open(1)];
        for id in ids {
            // `false` allows a commit without a prepare.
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

    /// Activates a defect, and shrinks the bounds so that the search for it is fast.
    #[must_use]
    pub fn with_defect(self, defect: SeededDefect) -> Self {
        Self { defect, max_queued_steps: 1, crashes: 1, ticks: 1, evictions: 1, ..self }
    }

    /// Returns limits without any retention, so that the eviction sweep removes the outcome of every ended transaction.
    pub fn limits(&self) -> Limits {
        Limits { persist_count: 0, gc_retention_ms: 0, ..Limits::default() }
    }
}

/// A transition of the search.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Action {
    /// The request with this index in [`StateSpace::messages`] arrives.
    Deliver(usize),
    /// A participant polls for decisions.
    PollDecisions,
    /// The batch in flight becomes durable.
    Sync,
    /// The coordinator crashes. With `true`, the batch in flight survives although it was not synced.
    Crash(bool),
    /// The coordinator restarts and recovers from the durable records.
    Load,
    /// Time advances past every deadline.
    Elapse,
    /// Time advances past every deadline, and the timeout sweep runs.
    Sweep,
    /// The eviction sweep runs.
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
        // A violation ends this path of the search.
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
        // With the maximum of queued changes, only a sync or a crash can happen. This bounds the search.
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

    fn next_state(&self, previous: &State, action: Action) -> Option<State> {
        // A defect is active per thread, and any of the checker's threads may get here.
        self.defect.activate();
        let mut state = previous.clone();
        match action {
            Action::Deliver(index) => state.deliver(self, index),
            Action::PollDecisions => state.poll_decisions(self),
            Action::Sync => state.sync(self),
            Action::Crash(batch_survives) => state.crash(batch_survives),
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
        // As in the real group commit, pending changes are written as soon as no batch is in flight. Then recompute the
        // hash by which states are compared.
        state.write_batch();
        state.update_fingerprint();
        // An action that changes nothing is not a transition.
        (state != *previous).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::all()
    }
}
