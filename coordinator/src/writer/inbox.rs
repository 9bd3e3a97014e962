//! The bounded queue between the HTTP handlers and the *writer*, which runs a partition's state machine.
//!
//! A handler submits a request and awaits the response on a channel. The writer takes many requests at once, as one
//! `Turn`, in the order of `fair_queue.rs`. The inbox also carries requests for statistics (`probe`), requests for a
//! backup's snapshot (`freeze`), and the signal to stop.
//!
//! The writer has two threads, which sleep on the inbox. Waking one costs a system call, so a new request wakes a
//! thread only if no thread is about to check the queue anyway.

use std::{
    collections::HashMap,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use ratified_core::{Gauges, MachineResponse, Now, Request, Stats};
use ratified_protocol::{CallerName, Code, TraceId};
use tokio::sync::oneshot;

use super::{
    events::Events,
    fair_queue::FairQueue,
    pipeline::BatchCapacity,
    queue_usage::{InboxUsage, QueueUsage},
};
use crate::{
    clock::Clock,
    store::{Snapshot, StoreError},
};

/// The channel for a snapshot of the store as of its last synced batch.
pub(crate) type FreezeReply = oneshot::Sender<Result<Box<dyn Snapshot>, StoreError>>;

/// Extra queue slots for operators, whose requests must get through even when the queue is full.
const OPERATOR_SLOTS: usize = 64;

/// The sender of a request, for the queue's limits and for tracing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sender {
    /// The *caller*: the authenticated identity that sent the request. One caller may fill at most half of the queue.
    pub name: Option<CallerName>,
    /// Whether this is an operator's request, which may exceed the queue's limits.
    pub is_operator: bool,
    /// The trace that the request belongs to, if it named one.
    pub trace: Option<TraceId>,
}

/// A request in the queue.
#[derive(Debug)]
pub struct QueuedRequest {
    /// The arrival time. The state machine evaluates the request at this time, however long it was queued.
    pub now: Now,
    /// The request for the state machine.
    pub request: Request,
    /// The channel for the response. The caller may have dropped its end.
    pub reply: oneshot::Sender<Result<MachineResponse, Code>>,
    /// The size of the request body.
    pub bytes: usize,
    /// The request's sender.
    pub sender: Sender,
}

/// Why a request was not queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum SubmitError {
    /// The queue is full.
    Full,
    /// This caller already fills half of the queue.
    TooMany,
    /// The inbox is closed, for the reason that the code gives.
    Closed(Code),
}

/// The work that the writer takes from the inbox at once.
#[derive(Debug, Default)]
pub struct Turn {
    /// The requests, in the order in which to apply them.
    pub requests: Vec<QueuedRequest>,
    /// Requests for the state machine's statistics. See [`Inbox::probe`].
    pub(crate) probes: Vec<oneshot::Sender<(Stats, Gauges)>>,
    /// Requests for a snapshot of the store. See [`Inbox::freeze`].
    pub(crate) freezes: Vec<FreezeReply>,
    /// The time at which to evaluate the periodic scans for timeouts (*sweeps*). It is the arrival of the oldest queued
    /// request, or now if there is none. Time in the queue therefore cannot make a transaction time out.
    pub sweep_at: Now,
    /// Whether the writer must stop. It is set in one turn after [`Inbox::close`].
    pub stop: bool,
}

#[derive(Default)]
struct State {
    queue: FairQueue,
    /// The number of queued requests of each named caller.
    queued_by_caller: HashMap<CallerName, usize>,
    /// This queue's part of the process-wide totals.
    usage: InboxUsage,
    stats_requests: Vec<oneshot::Sender<(Stats, Gauges)>>,
    snapshot_requests: Vec<FreezeReply>,
    /// Once the inbox is closed, the error for new requests.
    closed: Option<Code>,
    stop_requested: bool,
    ownership_check_requested: bool,
    /// Whether a writer thread will check the queue before it sleeps, so that a new request need not wake one.
    writer_will_check: bool,
    /// Whether the batch was full at the last call of `sleep`. Waking a thread for a request is then useless.
    is_batch_full: bool,
    /// Whether a wake-up was requested that no thread has consumed yet. A thread that is about to sleep sees the flag,
    /// so the wake-up is not lost. Further wake-ups see it too, and skip their system call.
    wake_pending: bool,
    sleeping_threads: usize,
}

/// A bounded, fair queue of requests for one writer. Each request gets a timestamp when it is queued. The requests of
/// one client keep their order, and a busy client cannot delay the others.
pub struct Inbox {
    state: Mutex<State>,
    /// Wakes a writer thread.
    thread_waker: Condvar,
    /// Wakes a writer that runs as an async task, as in a simulation.
    task_waker: tokio::sync::Notify,
    clock: Arc<dyn Clock>,
    events: Events,
    max_requests: usize,
    max_bytes: usize,
}

impl State {
    /// Checks that a request of `bytes` bytes from this sender fits within the limits.
    fn check_limits(
        &self,
        sender: &Sender,
        bytes: usize,
        max_requests: usize,
        max_bytes: usize,
    ) -> Result<(), SubmitError> {
        let extra_slots = if sender.is_operator { OPERATOR_SLOTS } else { 0 };
        let total = &self.usage.total;
        if total.requests() >= max_requests.saturating_add(extra_slots) {
            return Err(SubmitError::Full);
        }
        if sender.is_operator {
            return Ok(());
        }
        if total.bytes().saturating_add(bytes) > max_bytes {
            return Err(SubmitError::Full);
        }
        let queued = sender.name.as_ref().and_then(|name| self.queued_by_caller.get(name)).copied().unwrap_or_default();
        if queued >= max_requests.div_ceil(2) {
            return Err(SubmitError::TooMany);
        }
        Ok(())
    }

    fn push(&mut self, queued: QueuedRequest) {
        self.add_to_counts(&queued);
        self.queue.push(queued);
    }

    fn requeue(&mut self, queued: QueuedRequest) {
        self.add_to_counts(&queued);
        self.queue.requeue(queued);
    }

    fn add_to_counts(&mut self, queued: &QueuedRequest) {
        if let Some(name) = &queued.sender.name {
            *self.queued_by_caller.entry(name.clone()).or_default() += 1;
        }
        self.usage.add(queued.bytes);
    }

    fn pop(&mut self) -> Option<QueuedRequest> {
        let queued = self.queue.pop()?;
        self.usage.remove(queued.bytes);
        if let Some(name) = &queued.sender.name
            && let Some(count) = self.queued_by_caller.get_mut(name)
        {
            *count -= 1;
            if *count == 0 {
                self.queued_by_caller.remove(name);
            }
        }
        Some(queued)
    }

    fn has_work(&self) -> bool {
        let can_take_requests = !self.is_batch_full && !self.queue.is_empty();
        can_take_requests
            || !self.stats_requests.is_empty()
            || !self.snapshot_requests.is_empty()
            || self.stop_requested
    }
}

impl std::fmt::Debug for Inbox {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Inbox").field("queued", &self.len()).finish_non_exhaustive()
    }
}

impl Inbox {
    /// Creates an empty queue for at most `max_requests` requests, whose bodies total at most `max_bytes`.
    pub fn new(clock: Arc<dyn Clock>, max_requests: usize, max_bytes: usize) -> Self {
        Self {
            state: Mutex::default(),
            thread_waker: Condvar::new(),
            task_waker: tokio::sync::Notify::new(),
            clock,
            events: Events::default(),
            max_requests,
            max_bytes,
        }
    }

    /// Applies the limits to the sum of all inboxes that share `total`. Call it before any request is queued.
    #[must_use]
    pub(crate) fn with_shared_usage(self, total: Arc<QueueUsage>) -> Self {
        Self { state: Mutex::new(State { usage: InboxUsage::within(total), ..State::default() }), ..self }
    }

    /// Queues a request whose body had `bytes` bytes, and returns the channel for its response. Dropping the channel
    /// does not cancel the request.
    ///
    /// # Errors
    /// The queue is full or closed. The request was not queued.
    pub fn submit(
        &self,
        request: Request,
        bytes: usize,
    ) -> Result<oneshot::Receiver<Result<MachineResponse, Code>>, SubmitError> {
        self.submit_as(Sender::default(), request, bytes)
    }

    /// Like [`Inbox::submit`], with the limits that apply to this sender. After an error, the request was not queued.
    pub(crate) fn submit_as(
        &self,
        sender: Sender,
        request: Request,
        bytes: usize,
    ) -> Result<oneshot::Receiver<Result<MachineResponse, Code>>, SubmitError> {
        let mut state = self.lock();
        if let Some(code) = state.closed {
            return Err(SubmitError::Closed(code));
        }
        state.check_limits(&sender, bytes, self.max_requests, self.max_bytes)?;
        let (reply, receiver) = oneshot::channel();
        state.push(QueuedRequest { now: self.clock.now(), request, reply, bytes, sender });
        if !state.writer_will_check && !state.is_batch_full {
            state.writer_will_check = true;
            self.wake_thread(&mut state);
        }
        drop(state);
        self.task_waker.notify_one();
        Ok(receiver)
    }

    /// Requests the state machine's statistics. The writer responds in its next turn, so this also tests its liveness.
    pub(crate) fn probe(&self) -> oneshot::Receiver<(Stats, Gauges)> {
        self.request_outside_queue(|state| &mut state.stats_requests)
    }

    /// Requests a snapshot that can be read while the store keeps serving. The writer responds between two writes.
    pub(crate) fn freeze(&self) -> oneshot::Receiver<Result<Box<dyn Snapshot>, StoreError>> {
        self.request_outside_queue(|state| &mut state.snapshot_requests)
    }

    /// Makes the writer check that no other coordinator has taken over the store. This uses no slot in the queue.
    #[cfg_attr(not(feature = "postgres"), allow(dead_code, reason = "only that store calls it"))]
    pub(crate) fn request_ownership_check(&self) {
        self.lock().ownership_check_requested = true;
        self.wake_writer();
    }

    pub(super) fn take_ownership_check_request(&self) -> bool {
        std::mem::take(&mut self.lock().ownership_check_requested)
    }

    /// Adds a response channel to the list that `list` selects, for work that needs no step of the state machine. If
    /// the inbox is closed, the channel closes without a response.
    fn request_outside_queue<T>(
        &self,
        list: impl FnOnce(&mut State) -> &mut Vec<oneshot::Sender<T>>,
    ) -> oneshot::Receiver<T> {
        let (reply, receiver) = oneshot::channel();
        let mut state = self.lock();
        if state.closed.is_none() {
            list(&mut state).push(reply);
        }
        self.wake_thread(&mut state);
        drop(state);
        self.task_waker.notify_one();
        receiver
    }

    /// Rejects all queued and future requests with `code`. The writer stops once it has finished its batch.
    pub fn close(&self, code: Code) {
        let mut state = self.lock();
        state.closed.get_or_insert(code);
        state.stop_requested = true;
        state.queued_by_caller.clear();
        for queued in state.queue.drain() {
            let _ = queued.reply.send(Err(code));
        }
        state.usage.clear();
        state.stats_requests.clear();
        state.snapshot_requests.clear();
        self.wake_thread(&mut state);
        drop(state);
        self.task_waker.notify_one();
    }

    /// Returns the feed in which the writer publishes durable state changes.
    pub(crate) const fn events(&self) -> &Events {
        &self.events
    }

    /// Returns the number of queued requests.
    pub fn len(&self) -> usize {
        self.lock().queue.len()
    }

    /// Returns whether no request is queued.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Waits until there is new work or the inbox closes. This replaces `sleep` for a writer that is a task.
    pub async fn changed(&self) {
        self.task_waker.notified().await;
    }

    /// Takes as many requests as fit in `capacity`, and all other pending work. The last request may exceed its bytes.
    pub fn take(&self, capacity: BatchCapacity) -> Turn {
        let mut state = self.lock();
        let sweep_at = state.queue.oldest_arrival().unwrap_or_else(|| self.clock.now());
        let mut requests = Vec::new();
        let mut bytes = 0;
        while requests.len() < capacity.requests && bytes < capacity.bytes {
            let Some(queued) = state.pop() else { break };
            bytes = bytes.saturating_add(queued.bytes);
            requests.push(queued);
        }
        Turn {
            requests,
            probes: std::mem::take(&mut state.stats_requests),
            freezes: std::mem::take(&mut state.snapshot_requests),
            sweep_at,
            stop: std::mem::take(&mut state.stop_requested),
        }
    }

    /// Returns requests that were just taken, but did not fit in the batch, to the front of the queue. They keep their
    /// order. If the inbox has closed meanwhile, they are rejected.
    pub(crate) fn requeue(&self, requests: impl DoubleEndedIterator<Item = QueuedRequest>) {
        let mut state = self.lock();
        for queued in requests.rev() {
            match state.closed {
                Some(code) => drop(queued.reply.send(Err(code))),
                None => state.requeue(queued),
            }
        }
    }

    /// Blocks until there is work, [`Inbox::wake_writer`] is called, or `timeout` passes. Requests count as work only
    /// if the batch has `capacity` for them. The caller must then call [`Inbox::take`].
    pub(crate) fn sleep(&self, capacity: BatchCapacity, timeout: Duration) {
        let mut state = self.lock();
        state.is_batch_full = capacity.requests == 0;
        if !state.has_work() && !state.wake_pending {
            state.writer_will_check = false;
            state.sleeping_threads += 1;
            let woken = self.thread_waker.wait_timeout_while(state, timeout, |state| !state.wake_pending);
            state = woken.unwrap_or_else(PoisonError::into_inner).0;
            state.sleeping_threads -= 1;
        }
        state.writer_will_check = true;
        state.wake_pending = false;
    }

    /// Leaves queued and future work to the other writer thread. A thread calls this before it blocks on the store.
    pub(crate) fn hand_off(&self) {
        let mut state = self.lock();
        state.writer_will_check = false;
        // The calling thread has just closed a batch for writing, so the next batch is empty.
        state.is_batch_full = false;
        if state.has_work() {
            state.writer_will_check = true;
            self.wake_thread(&mut state);
        }
    }

    /// Wakes a writer thread or task. If none is asleep, the next attempt to sleep returns at once.
    pub fn wake_writer(&self) {
        self.wake_thread(&mut self.lock());
        self.task_waker.notify_one();
    }

    fn wake_thread(&self, state: &mut State) {
        let was_pending = std::mem::replace(&mut state.wake_pending, true);
        if !was_pending && state.sleeping_threads > 0 {
            self.thread_waker.notify_one();
        }
    }

    // Poisoning is ignored: a panic leaves the state either before or after a complete update.
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
#[path = "inbox_tests.rs"]
mod tests;
