//! The state machine: the only way anything changes.

use crate::{
    requests::Step,
    state::{InvariantView, State},
    types::{Effect, Gauges, Input, Key, Now, Record, Revision, Stats, Uptime},
    waiting::{InterruptedRequest, PagedQueue, ParkedRequests},
};

/// The state machine: all that the coordinator knows, and all rules by which it changes.
///
/// A batch is any number of [`StateMachine::step`]s and one [`StateMachine::seal`]. The shell writes what `seal` gives as one
/// atomic batch, and lets replies go only when the revision they depend on is synced.
#[derive(Debug, Clone)]
pub struct StateMachine {
    state: State,
    parked: ParkedRequests,
    /// Calls that take several steps.
    paged: PagedQueue,
}

impl StateMachine {
    /// Goes on from what was recovered; and what has to be written before anything is served.
    pub(crate) fn resume(book: State, half_done: Vec<InterruptedRequest>) -> (Self, Vec<Effect>) {
        let mut machine = Self { state: book, parked: ParkedRequests::default(), paged: PagedQueue::resume(half_done) };
        let mut effects = Vec::new();
        let now = machine.state.now();
        machine.new_step(now, &mut effects).dispatch_events();
        machine.seal(&mut effects);
        (machine, effects)
    }

    /// Carries out one input and appends what the shell has to do. Memory is ahead of the disk until the batch that
    /// [`StateMachine::seal`] ends is synced.
    pub fn step(&mut self, now: Now, input: Input, out: &mut Vec<Effect>) {
        self.state.begin_step(now);
        let mut step = self.new_step(now, out);
        match input {
            Input::Request { ticket, request } => step.dispatch(ticket, request),
            Input::Sweep(sweep) => step.sweep(sweep),
        }
    }

    /// Ends a batch: appends what has to be written. Outcomes that ended since the last call are flushed first, one
    /// flush per client whatever their number (PIP-255); in the same batch the headers go.
    pub fn seal(&mut self, out: &mut Vec<Effect>) {
        self.state.seal(out);
    }

    /// Tells whether the store is short of room: then nothing new is begun and no client is made; what ends something
    /// goes on.
    pub const fn set_low_on_space(&mut self, is_short: bool) {
        self.state.set_low_on_space(is_short);
    }

    /// The newest step that changed something durable.
    pub const fn revision(&self) -> Revision {
        self.state.revision()
    }

    /// The greatest uptime a step was judged at; to be written with every batch.
    pub const fn uptime(&self) -> Uptime {
        self.state.uptime()
    }

    /// When [`Sweep::Timeouts`](crate::types::Sweep::Timeouts) next has something to do.
    pub fn next_deadline(&self) -> Option<Uptime> {
        self.state.next_deadline().into_iter().chain(self.parked.next_deadline()).min()
    }

    /// Counters since the start.
    pub const fn stats(&self) -> &Stats {
        self.state.stats()
    }

    /// What is there now.
    pub fn gauges(&self, now: Uptime) -> Gauges {
        Gauges { waiting: self.parked.len() as u64, ..self.state.gauges(now) }
    }

    /// Everything durable, as records: what a store would hold if the batch at hand were written. For tests and
    /// tools; the order is that of the keys.
    pub fn records(&self) -> Vec<Record> {
        self.state.records()
    }

    /// The keys the batch at hand has touched so far. For tests and simulations, which check every change at the step
    /// that makes it.
    pub fn dirty_keys(&self) -> impl Iterator<Item = &Key> {
        self.state.dirty_keys()
    }

    /// How many keys the batch at hand has touched so far: about as many changes as it will have.
    pub fn dirty_key_count(&self) -> usize {
        self.state.dirty_key_count()
    }

    /// What lies at one key, as [`StateMachine::records`] has it.
    pub fn record_at(&self, key: &Key) -> Option<Record> {
        self.state.record_at(key)
    }

    fn new_step<'a>(&'a mut self, now: Now, out: &'a mut Vec<Effect>) -> Step<'a> {
        Step::new(&mut self.state, &mut self.parked, &mut self.paged, now, out)
    }

    pub(crate) const fn invariant_view(&self) -> InvariantView<'_> {
        InvariantView { state: &self.state, parked: &self.parked, paged: &self.paged }
    }

    /// For tests that break one thing.
    #[cfg(test)]
    pub(crate) const fn state_mut(&mut self) -> &mut State {
        &mut self.state
    }
}

/// Checks every invariant of the state machine.
///
/// # Errors
/// The first invariant that does not hold, and where.
pub fn check_invariants(machine: &StateMachine) -> Result<(), String> {
    machine.invariant_view().check_all()
}
