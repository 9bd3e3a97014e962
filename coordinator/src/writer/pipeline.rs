//! The rules of group commit, without threads: what joins a batch, what may be told when.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use ratified_core::{
    Answer, AuditRecord, CheckBackEvent, Effect, Input, Now, OperatorAction, Ownership, Request, Revision,
    StateMachine, Sweep, Ticket, Transition, TxnCall,
};
use ratified_protocol::{Code, Problem, TraceId};

use super::compaction::Compaction;
use crate::store::{
    Batch, BatchLimits, Change, StoreError, StoreStatus,
    codec::{self, Meta},
};

/// What a record is taken to weigh beyond what its request brought, in bytes: what a step changes is written down when
/// its batch is sealed, and only counted before.
const RECORD_BYTES: usize = 512;
/// Room for the effects of a step, or of a usual batch, that is kept.
const USUAL_EFFECTS: usize = 1024;

/// Something that may now be carried out.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum Release {
    /// Answer a request.
    Reply(Ticket, Answer),
    /// One line in the log, with the trace of the call that changed it.
    Transition(Transition, Option<TraceId>),
    /// A line in the log about the answer to a check.
    Checked(Box<CheckBackEvent>),
    /// One line in the log.
    Ownership(Ownership),
    /// One line in the log about an operator's act, with its number.
    Audit(u64, Box<AuditRecord>),
}

/// How much a batch takes before it is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchCapacity {
    /// Steps.
    pub requests: usize,
    /// Bytes of the bodies of their requests.
    pub bytes: usize,
}

/// An effect that is held back, and the trace of the call that it came of.
#[derive(Debug)]
struct Held {
    effect: Effect,
    trace: Option<TraceId>,
}

/// A batch being gathered, or one being synced.
#[derive(Debug, Default)]
struct Stage {
    batch: Batch,
    bytes: usize,
    steps: usize,
    held: Vec<Held>,
    revision: Revision,
}

/// What a request that is not yet answered waits for.
#[derive(Debug, Clone, Copy)]
struct Waiting {
    decides: bool,
    stepped: Revision,
}

/// Steps requests, gathers what they write, and holds back what they say until it is synced. One batch is in flight at
/// a time; stepping goes on meanwhile.
#[derive(Debug)]
pub struct Pipeline {
    machine: StateMachine,
    room: BatchCapacity,
    limits: BatchLimits,
    next_batch: u64,
    synced: Revision,
    staged: Stage,
    in_flight: Option<Stage>,
    released: Vec<Release>,
    again: Vec<Sweep>,
    waiting: BTreeMap<Ticket, Waiting>,
    scratch: Vec<Effect>,
    /// The trace of what is being stepped.
    trace: Option<TraceId>,
    rewriting: Compaction,
    /// Whether the store can be taken by others at any time: see [`Store::is_shared`](crate::store::Store::is_shared).
    is_shared: bool,
}

impl Pipeline {
    /// A pipeline over a state machine that was just rebuilt, with what has to be written before anything is served.
    ///
    /// # Errors
    /// A record cannot be written down; a defect, the caller must stop.
    pub fn new(
        machine: StateMachine,
        last_batch: u64,
        first: Vec<Effect>,
        room: BatchCapacity,
        limits: BatchLimits,
    ) -> Result<Self, StoreError> {
        let mut pipeline = Self {
            machine,
            room,
            limits,
            next_batch: last_batch.saturating_add(1),
            synced: Revision::default(),
            staged: Stage::default(),
            in_flight: None,
            released: Vec::new(),
            again: Vec::new(),
            waiting: BTreeMap::new(),
            scratch: first,
            trace: None,
            rewriting: Compaction::default(),
            is_shared: false,
        };
        pipeline.take_effects()?;
        Ok(pipeline)
    }

    /// The pipeline of a store that tells this of itself and held so many bytes of keys and values when it was loaded.
    #[must_use]
    pub fn with_store_status(self, status: Arc<StoreStatus>, live_bytes: u64) -> Self {
        Self { rewriting: Compaction::new(status, live_bytes), ..self }
    }

    /// The pipeline of a store that others can take at any time, if it is one: whatever does not stay true is told only after
    /// a proof that the store was ours after the step.
    #[must_use]
    pub fn shared(self, is_shared: bool) -> Self {
        Self { is_shared, ..self }
    }

    /// What the batch being gathered still takes; nothing once a bound of the configuration or of the store is reached.
    pub fn remaining_capacity(&self) -> BatchCapacity {
        let changes = self.machine.dirty_key_count().saturating_add(self.staged.batch.changes.len());
        let written = self.staged.bytes.saturating_add(changes.saturating_mul(RECORD_BYTES));
        let requests = self.room.requests.saturating_sub(self.staged.steps);
        let bytes = self.room.bytes.saturating_sub(self.staged.bytes).min(self.limits.bytes.saturating_sub(written));
        if requests == 0 || bytes == 0 || changes >= self.limits.changes {
            BatchCapacity { requests: 0, bytes: 0 }
        } else {
            BatchCapacity { requests, bytes }
        }
    }

    /// As [`Pipeline::step`], for a request of this trace.
    ///
    /// # Errors
    /// A record cannot be written down; a defect, the caller must stop.
    pub fn step_with_trace(
        &mut self,
        trace: Option<TraceId>,
        now: Now,
        input: Input,
        bytes: usize,
    ) -> Result<(), StoreError> {
        self.trace = trace;
        let stepped = self.step(now, input, bytes);
        self.trace = None;
        stepped
    }

    /// Carries out one input; `bytes` is the size of its body. The caller must ask [`Pipeline::remaining_capacity`] before. A
    /// request that no batch of the store can hold is refused.
    ///
    /// # Errors
    /// A record cannot be written down; a defect, the caller must stop.
    pub fn step(&mut self, now: Now, input: Input, bytes: usize) -> Result<(), StoreError> {
        if let Input::Request { ticket, request } = &input
            && let Some(problem) = self.exceeds(request, bytes)
        {
            self.released.push(Release::Reply(*ticket, Answer::Problem(Box::new(problem))));
            return Ok(());
        }
        let asked = match &input {
            Input::Request { ticket, request } => Some((*ticket, decides(request))),
            Input::Sweep(_) => None,
        };
        let before = (self.machine.revision(), self.staged.held.len());
        self.machine.set_low_on_space(self.rewriting.is_low_on_space());
        self.machine.step(now, input, &mut self.scratch);
        if let Some((ticket, decides)) = asked {
            self.waiting.insert(ticket, Waiting { decides, stepped: self.machine.revision() });
        }
        self.take_effects()?;
        // A step that reads synced state only joins no batch, and so takes no room in one.
        if before != (self.machine.revision(), self.staged.held.len()) {
            self.staged.steps += 1;
            self.staged.bytes = self.staged.bytes.saturating_add(bytes);
        }
        Ok(())
    }

    /// Closes the batch and gives it out to be written and synced, if there is anything to write and nothing is in
    /// flight. The caller must call [`Pipeline::synced`] once it is durable, or [`Pipeline::fail`].
    ///
    /// # Errors
    /// A record cannot be written down; a defect, the caller must stop.
    pub fn seal(&mut self) -> Result<Option<Batch>, StoreError> {
        self.seal_with(&[])
    }

    /// As [`Pipeline::seal`], with meta records of the caller's, which win; these alone are reason enough to write.
    ///
    /// # Errors
    /// A record cannot be written down; a defect, the caller must stop.
    pub fn seal_with(&mut self, meta: &[Meta]) -> Result<Option<Batch>, StoreError> {
        if self.in_flight.is_some() {
            return Ok(None);
        }
        self.scratch.reserve(self.machine.dirty_key_count());
        self.staged.batch.changes.reserve(self.machine.dirty_key_count());
        self.machine.seal(&mut self.scratch);
        self.take_effects()?;
        if self.staged.batch.changes.is_empty() && meta.is_empty() && (self.is_shared || self.staged.held.is_empty()) {
            return Ok(None);
        }
        self.rewriting.remember_meta(meta);
        self.rewrite()?;
        let mut stage = std::mem::take(&mut self.staged);
        // The next batch is often as large.
        self.staged.held.reserve(stage.held.len().min(USUAL_EFFECTS));
        stage.revision = self.machine.revision();
        let mut batch = std::mem::take(&mut stage.batch);
        batch.number = self.next_batch;
        self.next_batch = self.next_batch.saturating_add(1);
        let own = [Meta::Batch(batch.number), Meta::Uptime(self.machine.uptime())];
        for meta in own.iter().chain(meta) {
            batch.changes.push(codec::encode_meta(meta)?);
        }
        batch.keep_last_of_each_key();
        self.in_flight = Some(stage);
        Ok(Some(batch))
    }

    /// Whether there is nothing to write, but something that may only be told after a proof of ownership: it is in flight then.
    /// The caller must call [`Store::confirm`](crate::store::Store::confirm), then [`Pipeline::synced`],
    /// [`Pipeline::fail_ownership_check`] or [`Pipeline::fail`].
    pub fn begin_ownership_check(&mut self) -> bool {
        !self.staged.held.is_empty() && self.begin_idle_ownership_check()
    }

    /// Like [`Pipeline::begin_ownership_check`], even if nothing waits for it.
    pub(super) fn begin_idle_ownership_check(&mut self) -> bool {
        let begins = self.is_shared && self.in_flight.is_none() && self.staged.batch.changes.is_empty();
        if begins {
            self.in_flight = Some(Stage { revision: self.synced, ..std::mem::take(&mut self.staged) });
        }
        begins
    }

    /// There was no proof, nor is it known that the store has another owner: those who waited for it are told nothing, and
    /// have to ask again. Nothing is lost, since nothing was written.
    pub fn fail_ownership_check(&mut self) -> Vec<(Ticket, Code)> {
        let held = self.in_flight.take().map(|stage| stage.held).unwrap_or_default();
        let mut refused = Vec::new();
        for held in held {
            match reply_ticket(&held) {
                Some(ticket) => {
                    self.waiting.remove(&ticket);
                    refused.push((ticket, Code::StorageUnavailable));
                }
                None => self.release(held),
            }
        }
        refused
    }

    /// Puts what is there again, as much as the store's log needs of a batch of this length.
    fn rewrite(&mut self) -> Result<(), StoreError> {
        let Some(share) = self.rewriting.bytes_to_copy(self.staged.batch.bytes() as u64) else { return Ok(()) };
        for meta in self.rewriting.begin_round(self.next_batch) {
            self.staged.batch.changes.push(codec::encode_meta(meta)?);
        }
        let mut put = 0;
        loop {
            let before = self.staged.batch.changes.len();
            let now = Now { uptime: self.machine.uptime(), ..Now::default() };
            self.machine.step(now, Input::Sweep(Sweep::Rewrite), &mut self.scratch);
            let goes_on = self.scratch.contains(&Effect::SweepAgain(Sweep::Rewrite));
            self.scratch.clear();
            self.machine.seal(&mut self.scratch);
            self.take_effects()?;
            let changes = self.staged.batch.changes.iter().skip(before);
            let bytes: usize = changes.map(Change::bytes).sum();
            self.rewriting.record_copied(bytes as u64);
            put += bytes as u64;
            if !goes_on {
                self.staged.batch.rewritten_since = self.rewriting.end_round();
                return Ok(());
            }
            if put >= share {
                return Ok(());
            }
        }
    }

    /// The batch in flight is durable: what it held back may be told, in order.
    pub fn synced(&mut self) {
        if let Some(stage) = self.in_flight.take() {
            self.synced = stage.revision;
            self.released.reserve(stage.held.len());
            stage.held.into_iter().for_each(|held| self.release(held));
        }
    }

    /// What may be carried out now, in order.
    pub fn take_released(&mut self) -> Vec<Release> {
        std::mem::take(&mut self.released)
    }

    /// The sweeps that stopped at their bound and have to be run again, in a later step.
    pub fn take_unfinished_sweeps(&mut self) -> Vec<Sweep> {
        std::mem::take(&mut self.again)
    }

    /// The store failed: everybody who still waits, and what they are to be told. Nothing may be stepped afterwards.
    ///
    /// A call that decides and whose step is durable is still open only because participants have to acknowledge; its
    /// decision stands (PIP-255 `TransactionPreserverClosed`). Of all others nothing is known.
    pub fn fail(&mut self) -> Vec<(Ticket, Code)> {
        let held = |stage: &Stage| stage.held.iter().filter_map(reply_ticket).collect::<Vec<_>>();
        let unsynced: BTreeSet<Ticket> = self.in_flight.iter().chain([&self.staged]).flat_map(held).collect();
        let synced = self.synced;
        let code = |(ticket, waiting): (Ticket, Waiting)| {
            let stands = waiting.decides && waiting.stepped <= synced && !unsynced.contains(&ticket);
            (ticket, if stands { Code::TransactionPreserverClosed } else { Code::StorageUnavailable })
        };
        std::mem::take(&mut self.waiting).into_iter().map(code).collect()
    }

    /// Nothing more will be stepped: everybody who is parked, once nothing is staged or in flight.
    pub fn take_waiting(&mut self) -> Vec<Ticket> {
        std::mem::take(&mut self.waiting).into_keys().collect()
    }

    /// Whether a batch is being synced.
    pub fn is_in_flight(&self) -> bool {
        self.in_flight.is_some()
    }

    /// How many steps have joined the batch being gathered.
    pub fn staged_steps(&self) -> usize {
        self.staged.steps
    }

    /// The state machine, to look at.
    pub fn machine(&self) -> &StateMachine {
        &self.machine
    }

    // A batch call is the only request that changes more with every item; what else grows with data is paged by the state machine.
    fn exceeds(&self, request: &Request, bytes: usize) -> Option<Problem> {
        let BatchLimits { changes: max_changes, bytes: max_bytes } = self.limits;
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

    fn take_effects(&mut self) -> Result<(), StoreError> {
        let (trace, mut effects) = (self.trace, std::mem::take(&mut self.scratch));
        for effect in effects.drain(..) {
            match effect {
                Effect::Persist(write) => self.staged.batch.changes.push(codec::encode_write(&write)?),
                Effect::SweepAgain(sweep) => self.again.push(sweep),
                // What is in flight may have been carried out before this step, and proves nothing for it.
                Effect::Reply { ref answer, .. } if self.is_shared && !answer.is_final() => {
                    self.staged.held.push(Held { effect, trace });
                }
                Effect::Reply { after, .. } | Effect::Ownership { after, .. } if after <= self.synced => {
                    self.release(Held { effect, trace });
                }
                Effect::Reply { after, .. } | Effect::Ownership { after, .. } => match &mut self.in_flight {
                    Some(stage) if after <= stage.revision => stage.held.push(Held { effect, trace }),
                    _ => self.staged.held.push(Held { effect, trace }),
                },
                Effect::Transition(_) | Effect::Checked(_) | Effect::Audit(..) => {
                    self.staged.held.push(Held { effect, trace });
                }
            }
        }
        // Used again, without what a load or a large batch has made of it.
        effects.shrink_to(USUAL_EFFECTS);
        self.scratch = effects;
        Ok(())
    }

    fn release(&mut self, Held { effect, trace }: Held) {
        match effect {
            Effect::Reply { ticket, answer, .. } => {
                self.waiting.remove(&ticket);
                self.released.push(Release::Reply(ticket, answer));
            }
            Effect::Transition(transition) => self.released.push(Release::Transition(transition, trace)),
            Effect::Checked(checked) => self.released.push(Release::Checked(checked)),
            Effect::Ownership { ownership, .. } => self.released.push(Release::Ownership(ownership)),
            Effect::Audit(number, act) => self.released.push(Release::Audit(number, act)),
            Effect::Persist(_) | Effect::SweepAgain(_) => {}
        }
    }
}

fn reply_ticket(held: &Held) -> Option<Ticket> {
    match &held.effect {
        Effect::Reply { ticket, .. } => Some(*ticket),
        _ => None,
    }
}

fn decides(request: &Request) -> bool {
    match request {
        Request::Txn { call, .. } => matches!(call, TxnCall::Commit(_) | TxnCall::Abort(_)),
        Request::Operate(operate) => matches!(operate.act, OperatorAction::Resolve { .. }) && !operate.is_dry_run,
        _ => false,
    }
}

#[cfg(test)]
#[path = "pipeline_tests.rs"]
mod tests;
