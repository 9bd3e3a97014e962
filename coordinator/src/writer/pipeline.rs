//! The rules of group commit: which requests join a batch, and when each response may be sent.
//!
//! The state machine runs ahead of the store, so the pipeline holds back every response and log event until the state
//! that it depends on is durable. It uses no threads, clocks or I/O. Its caller is `driver.rs` or a simulation:
//!
//! 1. [`Pipeline::step`] applies a request or a sweep (a periodic cleanup), whose changes join the *staged* batch.
//! 2. [`Pipeline::seal`] closes that batch, which is then *in flight* while the caller writes and syncs it.
//! 3. [`Pipeline::synced`] releases what waited for the batch, and [`Pipeline::take_released`] returns it.
//!
//! A step's outputs are called *effects*: records to write, log events, and responses, each with the *ticket* (id) of
//! its request. The state machine counts its changes as its *revision*. A response names the revision that it depends
//! on, and is released once that revision is durable.
//!
//! Another coordinator can take over a *shared* store (etcd or PostgreSQL) unnoticed, which makes this one's memory
//! stale. There, a response also waits for proof that this has not happened: a later write, or an *ownership check* if
//! there is nothing to write. Only a response that can never change, such as a final outcome, needs no proof.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use ratified_core::{
    AuditRecord, CheckBackEvent, Effect, Input, MachineResponse, Now, OperatorAction, Ownership, Request, Revision,
    StateMachine, Sweep, Ticket, Transition, TxnCall,
};
use ratified_protocol::{Code, Problem, TraceId};

use super::compaction::Compaction;
use crate::store::{
    Batch, BatchLimits, Change, StoreError, StoreStatus,
    codec::{self, Meta},
};

/// The estimated size of a changed record, in addition to its request's body. The real size is unknown until the batch
/// is sealed, because records are encoded only then.
const ESTIMATED_RECORD_BYTES: usize = 512;
/// The capacity that buffers of effects keep between uses. It is enough for one step or a typical batch.
const RETAINED_EFFECTS: usize = 1024;

/// A response or log event that no longer waits for the store.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum Release {
    /// The response to the request with this ticket.
    Reply(Ticket, MachineResponse),
    /// A transaction's state change to log, with the trace of the request that caused it.
    Transition(Transition, Option<TraceId>),
    /// The result of a check-back to log. A check-back asks a producer group for a transaction's outcome.
    CheckBack(Box<CheckBackEvent>),
    /// A client's new owner, or the fencing of an old one, to log.
    Ownership(Ownership),
    /// An operator action to log, with its number in the audit log.
    Audit(u64, Box<AuditRecord>),
}

/// How much a batch may take before it is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchCapacity {
    /// The number of requests and sweeps.
    pub requests: usize,
    /// The total size of the request bodies.
    pub bytes: usize,
}

/// A response or log event that is held back, with the trace of the request that caused it.
#[derive(Debug)]
struct HeldEffect {
    effect: Effect,
    trace: Option<TraceId>,
}

/// A batch that is staged or in flight, with the effects that wait for it.
#[derive(Debug, Default)]
struct PendingBatch {
    /// The encoded changes. Sealing moves them out to the caller.
    batch: Batch,
    request_bytes: usize,
    steps: usize,
    held: Vec<HeldEffect>,
    /// The state machine's revision that is durable once this batch is synced. Set when the batch goes in flight.
    revision: Revision,
}

/// A request that was applied, but whose response has not been released.
#[derive(Debug, Clone, Copy)]
struct WaitingRequest {
    /// Whether the request commits or aborts a transaction.
    is_decision: bool,
    /// The state machine's revision just after the request was applied.
    revision: Revision,
}

/// Applies requests, batches their writes, and holds back their responses until the batch is synced. One batch is in
/// flight at a time. Meanwhile, new requests join the next one.
#[derive(Debug)]
pub struct Pipeline {
    machine: StateMachine,
    capacity: BatchCapacity,
    store_limits: BatchLimits,
    next_batch_number: u64,
    /// The newest revision of the state machine that is durable.
    synced_revision: Revision,
    staged: PendingBatch,
    /// The batch that is being written, or the effects that wait for the current ownership check.
    in_flight: Option<PendingBatch>,
    released: Vec<Release>,
    unfinished_sweeps: Vec<Sweep>,
    waiting: BTreeMap<Ticket, WaitingRequest>,
    /// A reused buffer for the state machine's output, which `route_effects` empties.
    effects: Vec<Effect>,
    /// The trace of the request that is being applied.
    current_trace: Option<TraceId>,
    compaction: Compaction,
    /// See [`Store::is_shared`](crate::store::Store::is_shared).
    is_shared: bool,
}

impl Pipeline {
    /// Creates a pipeline for a state machine that was just recovered. `last_batch` is the number of the last stored
    /// batch. `recovery_effects` join the first batch, which must be written before any request is served.
    ///
    /// # Errors
    /// A record cannot be encoded. That is a bug, and the caller must stop.
    pub fn new(
        machine: StateMachine,
        last_batch: u64,
        recovery_effects: Vec<Effect>,
        capacity: BatchCapacity,
        store_limits: BatchLimits,
    ) -> Result<Self, StoreError> {
        let mut pipeline = Self {
            machine,
            capacity,
            store_limits,
            next_batch_number: last_batch.saturating_add(1),
            synced_revision: Revision::default(),
            staged: PendingBatch::default(),
            in_flight: None,
            released: Vec::new(),
            unfinished_sweeps: Vec::new(),
            waiting: BTreeMap::new(),
            effects: recovery_effects,
            current_trace: None,
            compaction: Compaction::default(),
            is_shared: false,
        };
        pipeline.route_effects()?;
        Ok(pipeline)
    }

    /// Makes the pipeline follow the store's status, to compact its log and to notice low space. `live_bytes` is the
    /// size of the keys and values that were loaded.
    #[must_use]
    pub(crate) fn with_store_status(self, status: Arc<StoreStatus>, live_bytes: u64) -> Self {
        Self { compaction: Compaction::new(status, live_bytes), ..self }
    }

    /// Sets whether another coordinator can take over the store unnoticed. If so, a response that can still change is
    /// held back until a write or an ownership check that starts after its request succeeds.
    #[must_use]
    pub fn shared(self, is_shared: bool) -> Self {
        Self { is_shared, ..self }
    }

    /// Returns how much more the staged batch may take. Both fields are 0 once any limit of the configuration or of the
    /// store is reached.
    pub fn remaining_capacity(&self) -> BatchCapacity {
        let changes = self.machine.dirty_key_count().saturating_add(self.staged.batch.changes.len());
        let estimated_bytes = self.staged.request_bytes.saturating_add(changes.saturating_mul(ESTIMATED_RECORD_BYTES));
        let requests = self.capacity.requests.saturating_sub(self.staged.steps);
        let configured_bytes_left = self.capacity.bytes.saturating_sub(self.staged.request_bytes);
        let store_bytes_left = self.store_limits.bytes.saturating_sub(estimated_bytes);
        let bytes = configured_bytes_left.min(store_bytes_left);
        if requests == 0 || bytes == 0 || changes >= self.store_limits.changes {
            BatchCapacity { requests: 0, bytes: 0 }
        } else {
            BatchCapacity { requests, bytes }
        }
    }

    /// Like [`Pipeline::step`], and attaches `trace` to the state changes that the input causes.
    pub(crate) fn step_with_trace(
        &mut self,
        trace: Option<TraceId>,
        now: Now,
        input: Input,
        bytes: usize,
    ) -> Result<(), StoreError> {
        self.current_trace = trace;
        let result = self.step(now, input, bytes);
        self.current_trace = None;
        result
    }

    /// Applies one input, whose request body has `bytes` bytes. The caller must first check
    /// [`Pipeline::remaining_capacity`]. A request that alone exceeds the store's batch limits is rejected.
    ///
    /// # Errors
    /// A record cannot be encoded. That is a bug, and the caller must stop.
    pub fn step(&mut self, now: Now, input: Input, bytes: usize) -> Result<(), StoreError> {
        if let Input::Request { ticket, request } = &input
            && let Some(problem) = self.too_large_problem(request, bytes)
        {
            self.released.push(Release::Reply(*ticket, MachineResponse::Problem(Box::new(problem))));
            return Ok(());
        }
        let request_info = match &input {
            Input::Request { ticket, request } => Some((*ticket, is_decision(request))),
            Input::Sweep(_) => None,
        };
        let revision_before = self.machine.revision();
        let held_before = self.staged.held.len();
        self.machine.set_low_on_space(self.compaction.is_low_on_space());
        self.machine.step(now, input, &mut self.effects);
        if let Some((ticket, is_decision)) = request_info {
            self.waiting.insert(ticket, WaitingRequest { is_decision, revision: self.machine.revision() });
        }
        self.route_effects()?;
        // A step that only reads synced state joins no batch, so it uses no capacity.
        let joined_batch = self.machine.revision() != revision_before || self.staged.held.len() != held_before;
        if joined_batch {
            self.staged.steps += 1;
            self.staged.request_bytes = self.staged.request_bytes.saturating_add(bytes);
        }
        Ok(())
    }

    /// See [`StateMachine::set_memory_limit`].
    pub(super) const fn set_memory_limit(&mut self, max_bytes: u64, used_elsewhere: u64) {
        self.machine.set_memory_limit(max_bytes, used_elsewhere);
    }

    /// Closes the staged batch and returns it. Returns `None` if there is nothing to write or a batch is in flight. The
    /// caller must write and sync the batch, and then call [`Pipeline::synced`] or [`Pipeline::fail`].
    ///
    /// # Errors
    /// A record cannot be encoded. That is a bug, and the caller must stop.
    pub fn seal(&mut self) -> Result<Option<Batch>, StoreError> {
        self.seal_with(&[])
    }

    /// Like [`Pipeline::seal`], and adds `meta`: records that describe the store itself. They override the batch
    /// number and uptime that every batch records, and are written even if nothing else has changed.
    ///
    /// # Errors
    /// A record cannot be encoded. That is a bug, and the caller must stop.
    pub fn seal_with(&mut self, meta: &[Meta]) -> Result<Option<Batch>, StoreError> {
        if self.in_flight.is_some() {
            return Ok(None);
        }
        // Collect a write for each record that has changed since the last batch.
        self.effects.reserve(self.machine.dirty_key_count());
        self.staged.batch.changes.reserve(self.machine.dirty_key_count());
        self.machine.seal(&mut self.effects);
        self.route_effects()?;
        let has_changes = !self.staged.batch.changes.is_empty() || !meta.is_empty();
        // Held effects need a sync to release them. On a shared store, an ownership check does that without a write.
        let held_need_sync = !self.is_shared && !self.staged.held.is_empty();
        if !has_changes && !held_need_sync {
            return Ok(None);
        }
        self.compaction.remember_meta(meta);
        self.copy_live_records()?;
        let mut sealed = std::mem::take(&mut self.staged);
        // The next batch is often about as large.
        self.staged.held.reserve(sealed.held.len().min(RETAINED_EFFECTS));
        sealed.revision = self.machine.revision();
        let mut batch = std::mem::take(&mut sealed.batch);
        batch.number = self.next_batch_number;
        self.next_batch_number = self.next_batch_number.saturating_add(1);
        let batch_meta = [Meta::Batch(batch.number), Meta::Uptime(self.machine.uptime())];
        for meta in batch_meta.iter().chain(meta) {
            batch.changes.push(codec::encode_meta(meta)?);
        }
        batch.keep_last_of_each_key();
        self.in_flight = Some(sealed);
        Ok(Some(batch))
    }

    /// Begins an ownership check if responses wait for one and there is nothing to write. Returns whether it began.
    ///
    /// The check is then in flight like a batch. The caller must call [`Store::confirm`](crate::store::Store::confirm),
    /// and then [`Pipeline::synced`], [`Pipeline::fail_ownership_check`] or [`Pipeline::fail`].
    pub(crate) fn begin_ownership_check(&mut self) -> bool {
        !self.staged.held.is_empty() && self.begin_idle_ownership_check()
    }

    /// Like [`Pipeline::begin_ownership_check`], even if no response waits for it.
    pub(super) fn begin_idle_ownership_check(&mut self) -> bool {
        let can_begin = self.is_shared && self.in_flight.is_none() && self.staged.batch.changes.is_empty();
        if can_begin {
            // The check writes nothing, so the durable revision stays the same.
            self.in_flight = Some(PendingBatch { revision: self.synced_revision, ..std::mem::take(&mut self.staged) });
        }
        can_begin
    }

    /// Ends an ownership check that showed neither ownership nor a takeover. Returns the requests that waited for it,
    /// each with its error, so that their callers retry. Nothing is lost, because the check wrote nothing.
    pub(crate) fn fail_ownership_check(&mut self) -> Vec<(Ticket, Code)> {
        let held_effects = self.in_flight.take().map(|check| check.held).unwrap_or_default();
        let mut rejected = Vec::new();
        for held in held_effects {
            match reply_ticket(&held) {
                Some(ticket) => {
                    self.waiting.remove(&ticket);
                    rejected.push((ticket, Code::StorageUnavailable));
                }
                None => self.release(held),
            }
        }
        rejected
    }

    /// Adds the staged batch's share of the log compaction, if one is due: pages of live records (`compaction.rs`).
    fn copy_live_records(&mut self) -> Result<(), StoreError> {
        let Some(bytes_to_copy) = self.compaction.bytes_to_copy(self.staged.batch.bytes() as u64) else {
            return Ok(());
        };
        for meta in self.compaction.begin_round(self.next_batch_number) {
            self.staged.batch.changes.push(codec::encode_meta(meta)?);
        }
        let mut copied_bytes = 0;
        loop {
            let changes_before = self.staged.batch.changes.len();
            let now = Now { uptime: self.machine.uptime(), ..Now::default() };
            // `Compaction` is the compaction's sweep. It marks the next page of live records as changed, so that `seal`
            // writes them again.
            self.machine.step(now, Input::Sweep(Sweep::Compaction), &mut self.effects);
            let has_more_pages = self.effects.contains(&Effect::SweepAgain(Sweep::Compaction));
            // Discard that `SweepAgain`. The next batch continues the compaction, so it must not be scheduled as well.
            self.effects.clear();
            self.machine.seal(&mut self.effects);
            self.route_effects()?;
            let page = self.staged.batch.changes.iter().skip(changes_before);
            let page_bytes: usize = page.map(Change::bytes).sum();
            self.compaction.record_copied(page_bytes as u64);
            copied_bytes += page_bytes as u64;
            if !has_more_pages {
                self.staged.batch.rewritten_since = self.compaction.end_round();
                return Ok(());
            }
            if copied_bytes >= bytes_to_copy {
                return Ok(());
            }
        }
    }

    /// Records that the batch or ownership check in flight has succeeded, and releases its held effects in order.
    pub fn synced(&mut self) {
        if let Some(synced) = self.in_flight.take() {
            self.synced_revision = synced.revision;
            self.released.reserve(synced.held.len());
            for held in synced.held {
                self.release(held);
            }
        }
    }

    /// Takes the responses and log events that have been released, in order.
    pub fn take_released(&mut self) -> Vec<Release> {
        std::mem::take(&mut self.released)
    }

    /// Takes the sweeps that reached their limit for one step. The caller must run them again.
    pub fn take_unfinished_sweeps(&mut self) -> Vec<Sweep> {
        std::mem::take(&mut self.unfinished_sweeps)
    }

    /// Records that the store has failed, and returns every waiting request with its error. The caller must not apply
    /// any more inputs.
    ///
    /// A commit or abort that is already durable waits only for its participants to acknowledge. Its decision stands,
    /// so it gets `TransactionPreserverClosed`. That error of Pulsar's PIP-255 means that the transaction is decided,
    /// but its outcome cannot be reported now. The result of every other request is unknown.
    pub fn fail(&mut self) -> Vec<(Ticket, Code)> {
        let pending_batches = self.in_flight.iter().chain([&self.staged]);
        let held_replies: BTreeSet<Ticket> =
            pending_batches.flat_map(|pending| &pending.held).filter_map(reply_ticket).collect();
        let mut errors = Vec::with_capacity(self.waiting.len());
        for (ticket, request) in std::mem::take(&mut self.waiting) {
            let is_durable = request.revision <= self.synced_revision && !held_replies.contains(&ticket);
            let decision_stands = request.is_decision && is_durable;
            let code = if decision_stands { Code::TransactionPreserverClosed } else { Code::StorageUnavailable };
            errors.push((ticket, code));
        }
        errors
    }

    /// Takes the requests that are still parked in the state machine, such as long polls. Call it at shutdown, once
    /// nothing is staged or in flight.
    pub fn take_waiting(&mut self) -> Vec<Ticket> {
        std::mem::take(&mut self.waiting).into_keys().collect()
    }

    /// Returns whether a batch or an ownership check is in flight.
    pub fn is_in_flight(&self) -> bool {
        self.in_flight.is_some()
    }

    pub(crate) fn staged_steps(&self) -> usize {
        self.staged.steps
    }

    /// Returns the state machine, which may be ahead of the store.
    pub fn machine(&self) -> &StateMachine {
        &self.machine
    }

    /// Returns the rejection of a request that alone exceeds the store's batch limits; `None` if it fits.
    fn too_large_problem(&self, request: &Request, bytes: usize) -> Option<Problem> {
        let BatchLimits { changes: max_changes, bytes: max_bytes } = self.store_limits;
        // A `Request::Batch` is a client's list of operations, not a batch of the store. It is the only request whose
        // changes are counted here, because the state machine splits all other large work into several steps.
        let operations = if let Request::Batch { items, .. } = request { items.len() } else { 0 };
        let detail = if bytes > max_bytes {
            format!("body: {bytes} bytes exceed the store's limit of {max_bytes}; send a smaller request")
        } else if operations > max_changes {
            format!("operations: {operations} exceed the store's limit of {max_changes}; send several batches")
        } else {
            return None;
        };
        Some(Problem::new(Code::TooLarge, detail))
    }

    /// Empties `self.effects`. Writes join the staged batch. Each response or log event is released, or held for the
    /// batch that it depends on.
    fn route_effects(&mut self) -> Result<(), StoreError> {
        let trace = self.current_trace;
        let mut effects = std::mem::take(&mut self.effects);
        for effect in effects.drain(..) {
            match effect {
                Effect::Persist(write) => self.staged.batch.changes.push(codec::encode_write(&write)?),
                Effect::SweepAgain(sweep) => self.unfinished_sweeps.push(sweep),
                // This response needs proof that the coordinator still owned the store when it computed the response.
                // The write in flight may have reached the store before then, so only the next write is proof.
                Effect::Reply { ref response, .. } if self.is_shared && !response.is_final() => {
                    self.staged.held.push(HeldEffect { effect, trace });
                }
                // `after` is the newest revision that the effect depends on.
                Effect::Reply { after, .. } | Effect::Ownership { after, .. } if after <= self.synced_revision => {
                    self.release(HeldEffect { effect, trace });
                }
                Effect::Reply { after, .. } | Effect::Ownership { after, .. } => match &mut self.in_flight {
                    Some(in_flight) if after <= in_flight.revision => in_flight.held.push(HeldEffect { effect, trace }),
                    _ => self.staged.held.push(HeldEffect { effect, trace }),
                },
                Effect::Transition(_) | Effect::CheckBack(_) | Effect::Audit(..) => {
                    self.staged.held.push(HeldEffect { effect, trace });
                }
            }
        }
        // Reuse the buffer, but free the excess that a load or a large batch allocated.
        effects.shrink_to(RETAINED_EFFECTS);
        self.effects = effects;
        Ok(())
    }

    fn release(&mut self, HeldEffect { effect, trace }: HeldEffect) {
        match effect {
            Effect::Reply { ticket, response, .. } => {
                self.waiting.remove(&ticket);
                self.released.push(Release::Reply(ticket, response));
            }
            Effect::Transition(transition) => self.released.push(Release::Transition(transition, trace)),
            Effect::CheckBack(check_back) => self.released.push(Release::CheckBack(check_back)),
            Effect::Ownership { ownership, .. } => self.released.push(Release::Ownership(ownership)),
            Effect::Audit(number, record) => self.released.push(Release::Audit(number, record)),
            // `route_effects` never holds these back.
            Effect::Persist(_) | Effect::SweepAgain(_) => {}
        }
    }
}

fn reply_ticket(held: &HeldEffect) -> Option<Ticket> {
    match &held.effect {
        Effect::Reply { ticket, .. } => Some(*ticket),
        _ => None,
    }
}

/// Returns whether the request commits or aborts one transaction, either for a client or for an operator.
fn is_decision(request: &Request) -> bool {
    match request {
        Request::Txn { call, .. } => matches!(call, TxnCall::Commit(_) | TxnCall::Abort(_)),
        Request::Operator(operate) => matches!(operate.action, OperatorAction::Resolve { .. }) && !operate.is_dry_run,
        _ => false,
    }
}

#[cfg(test)]
#[path = "pipeline_tests.rs"]
mod tests;
