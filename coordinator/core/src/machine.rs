//! [`StateMachine`], the crate's entry point. Every change to the coordinator's state passes through its `step`.
//!
//! A *step* processes one input in memory: a request, or a *sweep*, which is a periodic cleanup. It appends responses
//! and log events to a list of *effects*, which the caller carries out. Each step that changes stored data gets the
//! next sequence number, called a *revision*.

use crate::{
    requests::Step,
    state::{InvariantView, MemoryLimit, State},
    types::{Effect, Gauges, Input, Key, Now, Record, Revision, Stats, Uptime},
    waiting::{InterruptedRequest, PagedQueue, ParkedRequests},
};

/// The coordinator's state, and the rules by which it changes.
///
/// A batch is any number of calls to [`StateMachine::step`], followed by one call to [`StateMachine::seal`]. The
/// coordinator writes the batch's changes atomically. It sends each response only after the [`Revision`] that the
/// response depends on is synced.
#[derive(Debug, Clone)]
pub struct StateMachine {
    state: State,
    /// Long polls that wait for an event or their deadline.
    parked: ParkedRequests,
    /// Large requests that continue over several steps.
    paged: PagedQueue,
}

impl StateMachine {
    /// Builds the machine from the recovered state, and requeues the requests that the restart interrupted.
    ///
    /// Also returns the effects of recovery. The coordinator must write them before it serves any request.
    pub(crate) fn resume(state: State, interrupted: Vec<InterruptedRequest>) -> (Self, Vec<Effect>) {
        let mut machine = Self { state, parked: ParkedRequests::default(), paged: PagedQueue::resume(interrupted) };
        let mut effects = Vec::new();
        let now = machine.state.now();
        machine.new_step(now, &mut effects).dispatch_events();
        machine.seal(&mut effects);
        (machine, effects)
    }

    /// Processes one input, and appends its responses and log events to `effects`.
    ///
    /// The step changes memory only. Its changes are durable once the writes from [`StateMachine::seal`] are synced.
    pub fn step(&mut self, now: Now, input: Input, effects: &mut Vec<Effect>) {
        self.state.begin_step(now);
        let mut step = self.new_step(now, effects);
        match input {
            Input::Request { ticket, request } => step.dispatch(ticket, request),
            Input::Sweep(sweep) => step.sweep(sweep),
        }
    }

    /// Ends the batch, and appends its writes to `effects`.
    ///
    /// The outcomes of newly finished transactions come first, in one flush per client (Pulsar's PIP-255). The same
    /// batch deletes the records of those transactions.
    pub fn seal(&mut self, effects: &mut Vec<Effect>) {
        self.state.seal(effects);
    }

    /// Sets whether the store is low on space. While it is, the coordinator rejects new transactions and new clients,
    /// but existing transactions can still finish.
    pub const fn set_low_on_space(&mut self, is_low: bool) {
        self.state.set_low_on_space(is_low);
    }

    /// Limits the sum of [`StateMachine::memory_bytes`] and `used_elsewhere`, the memory of the process's other state
    /// machines. Near the limit, requests that need more memory are rejected, but prepared transactions can still
    /// finish. There is no limit by default.
    pub const fn set_memory_limit(&mut self, max_bytes: u64, used_elsewhere: u64) {
        self.state.set_memory_limit(MemoryLimit { max_bytes, used_elsewhere });
    }

    /// Returns the estimated memory of the unfinished transactions and of all payloads.
    pub fn memory_bytes(&self) -> u64 {
        self.state.memory_bytes()
    }

    /// Returns the revision of the latest step that changed stored data.
    pub const fn revision(&self) -> Revision {
        self.state.revision()
    }

    /// Returns the greatest *uptime* at which a step has run. Uptime is the coordinator's own clock, which does not
    /// advance while it is down. The coordinator stores this value with every batch.
    pub const fn uptime(&self) -> Uptime {
        self.state.uptime()
    }

    /// Returns when [`Sweep::Timeouts`](crate::types::Sweep::Timeouts) next has work: the earliest deadline of a
    /// transaction or a long poll.
    pub fn next_deadline(&self) -> Option<Uptime> {
        self.state.next_deadline().into_iter().chain(self.parked.next_deadline()).min()
    }

    /// Returns the counters accumulated since startup.
    pub const fn stats(&self) -> &Stats {
        self.state.stats()
    }

    /// Returns the current counts, sizes and ages, for metrics.
    pub fn gauges(&self, now: Uptime) -> Gauges {
        Gauges { waiting: self.parked.len() as u64, ..self.state.gauges(now) }
    }

    /// Returns all records that the store will hold after the current batch, in key order. For tests and tools.
    pub fn records(&self) -> Vec<Record> {
        self.state.records()
    }

    /// Returns the keys that the current batch has changed so far. Tests and simulations use it to check each change in
    /// the step that makes it.
    pub fn dirty_keys(&self) -> impl Iterator<Item = &Key> {
        self.state.dirty_keys()
    }

    /// Returns how many keys the current batch has changed so far, which approximates its number of writes.
    pub fn dirty_key_count(&self) -> usize {
        self.state.dirty_key_count()
    }

    /// Returns the record that [`StateMachine::records`] has at `key`, if any.
    pub fn record_at(&self, key: &Key) -> Option<Record> {
        self.state.record_at(key)
    }

    fn new_step<'a>(&'a mut self, now: Now, effects: &'a mut Vec<Effect>) -> Step<'a> {
        Step::new(&mut self.state, &mut self.parked, &mut self.paged, now, effects)
    }

    pub(crate) const fn invariant_view(&self) -> InvariantView<'_> {
        InvariantView { state: &self.state, parked: &self.parked, paged: &self.paged }
    }

    /// Lets a test corrupt the state on purpose.
    #[cfg(test)]
    pub(crate) const fn state_mut(&mut self) -> &mut State {
        &mut self.state
    }
}

/// Checks every invariant of the state machine.
///
/// # Errors
/// Describes the first invariant that is violated, and where.
pub fn check_invariants(machine: &StateMachine) -> Result<(), String> {
    machine.invariant_view().check_all()
}
