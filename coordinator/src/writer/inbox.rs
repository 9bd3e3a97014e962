//! The queue between those who ask and the writer, and what the writer tells all of them.

use std::{
    collections::HashMap,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use ratified_core::{Answer, Gauges, Now, Request, Stats};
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

/// Takes what the store held at its last synced batch.
pub type FreezeReply = oneshot::Sender<Result<Box<dyn Snapshot>, StoreError>>;

/// Places beyond the bound of the queue, for operators: they must get through when nobody else does.
const OPERATORS_PLACES: usize = 64;

/// Who sends a request, as far as its place in the queue goes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sender {
    /// Its name in the table of rights; a named one takes half of the queue at most.
    pub name: Option<CallerName>,
    /// Whether it does what an operator does.
    pub is_operator: bool,
    /// The trace that the request belongs to, if it says one.
    pub trace: Option<TraceId>,
}

/// A request in the queue.
#[derive(Debug)]
pub struct QueuedRequest {
    /// When it came: what its step is judged at.
    pub now: Now,
    /// What is asked.
    pub request: Request,
    /// Where the answer goes; nobody may be listening any more.
    pub reply: oneshot::Sender<Result<Answer, Code>>,
    /// The size of its body.
    pub bytes: usize,
    /// Who sent it.
    pub sender: Sender,
}

/// Why a request is not taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum SubmitError {
    /// The queue is full.
    Full,
    /// Half of the queue is this caller's own already.
    TooMany,
    /// Nothing more is taken: this code says why.
    Closed(Code),
}

/// What the writer is given at once.
#[derive(Debug, Default)]
pub struct Turn {
    /// Requests, in the order in which they are to be carried out.
    pub arrivals: Vec<QueuedRequest>,
    /// Those who want to see the state machine's numbers.
    pub probes: Vec<oneshot::Sender<(Stats, Gauges)>>,
    /// Those who want to read the store while it goes on.
    pub freezes: Vec<FreezeReply>,
    /// What sweeps are judged at: the arrival of the oldest request in the queue, or now.
    pub sweep_at: Now,
    /// Whether to stop; told once.
    pub stop: bool,
}

#[derive(Default)]
struct State {
    queue: FairQueue,
    /// How many wait of each named caller.
    of_callers: HashMap<CallerName, usize>,
    /// Of what waits in all queues of the process.
    part: InboxUsage,
    probes: Vec<oneshot::Sender<(Stats, Gauges)>>,
    freezes: Vec<FreezeReply>,
    closed: Option<Code>,
    stop: bool,
    wants_proof: bool,
    /// Whether a thread that is awake looks into the queue before it sleeps.
    is_attended: bool,
    /// Whether whoever sleeps has no room for requests.
    is_full: bool,
    /// Whether a thread is to look what there is. Waking one costs a call of the system, even if none sleeps.
    is_called: bool,
    asleep: usize,
}

/// A bounded queue. Arrivals are stamped as they are queued; the requests of one client keep their order, and each client gets
/// on as fast as the others.
pub struct Inbox {
    state: Mutex<State>,
    changed: Condvar,
    arrived: tokio::sync::Notify,
    clock: Arc<dyn Clock>,
    events: Events,
    max_requests: usize,
    max_bytes: usize,
}

impl State {
    /// Whether there is a place for a request of this sender.
    fn place_for(
        &self,
        sender: &Sender,
        bytes: usize,
        max_requests: usize,
        max_bytes: usize,
    ) -> Result<(), SubmitError> {
        let reserved = if sender.is_operator { OPERATORS_PLACES } else { 0 };
        let all = &self.part.total;
        let is_full = all.requests() >= max_requests.saturating_add(reserved);
        if is_full || (all.bytes().saturating_add(bytes) > max_bytes && !sender.is_operator) {
            return Err(SubmitError::Full);
        }
        let own = sender.name.as_ref().and_then(|name| self.of_callers.get(name)).copied().unwrap_or_default();
        if own >= max_requests.div_ceil(2) && !sender.is_operator { Err(SubmitError::TooMany) } else { Ok(()) }
    }

    fn push(&mut self, arrival: QueuedRequest) {
        self.count(&arrival);
        self.queue.push(arrival);
    }

    fn put_back(&mut self, arrival: QueuedRequest) {
        self.count(&arrival);
        self.queue.requeue(arrival);
    }

    fn count(&mut self, arrival: &QueuedRequest) {
        if let Some(name) = &arrival.sender.name {
            *self.of_callers.entry(name.clone()).or_default() += 1;
        }
        self.part.add(arrival.bytes);
    }

    fn pop(&mut self) -> Option<QueuedRequest> {
        let arrival = self.queue.pop()?;
        self.part.remove(arrival.bytes);
        if let Some(name) = &arrival.sender.name
            && let Some(count) = self.of_callers.get_mut(name)
        {
            *count -= 1;
            if *count == 0 {
                self.of_callers.remove(name);
            }
        }
        Some(arrival)
    }

    fn has_work(&self) -> bool {
        let has_requests = !self.is_full && !self.queue.is_empty();
        has_requests || !self.probes.is_empty() || !self.freezes.is_empty() || self.stop
    }
}

impl std::fmt::Debug for Inbox {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Inbox").field("queued", &self.len()).finish_non_exhaustive()
    }
}

impl Inbox {
    /// An empty queue that takes this many requests, with bodies of this many bytes in all.
    pub fn new(clock: Arc<dyn Clock>, max_requests: usize, max_bytes: usize) -> Self {
        Self {
            state: Mutex::default(),
            changed: Condvar::new(),
            arrived: tokio::sync::Notify::new(),
            clock,
            events: Events::default(),
            max_requests,
            max_bytes,
        }
    }

    /// The same bounds for all queues that share this.
    #[must_use]
    pub fn with_shared_usage(self, all: Arc<QueueUsage>) -> Self {
        Self { state: Mutex::new(State { part: InboxUsage::within(all), ..State::default() }), ..self }
    }

    /// Queues a request whose body had this many bytes. What is queued is carried out, whether or not the caller still
    /// listens.
    ///
    /// # Errors
    /// The queue is full or closed; the request was not taken.
    pub fn submit(
        &self,
        request: Request,
        bytes: usize,
    ) -> Result<oneshot::Receiver<Result<Answer, Code>>, SubmitError> {
        self.submit_as(Sender::default(), request, bytes)
    }

    /// As [`Inbox::submit`], for this sender.
    ///
    /// # Errors
    /// The queue is full, closed, or half of it is this sender's; the request was not taken.
    pub fn submit_as(
        &self,
        sender: Sender,
        request: Request,
        bytes: usize,
    ) -> Result<oneshot::Receiver<Result<Answer, Code>>, SubmitError> {
        let mut state = self.lock();
        if let Some(code) = state.closed {
            return Err(SubmitError::Closed(code));
        }
        state.place_for(&sender, bytes, self.max_requests, self.max_bytes)?;
        let (reply, receiver) = oneshot::channel();
        state.push(QueuedRequest { now: self.clock.now(), request, reply, bytes, sender });
        if !state.is_attended && !state.is_full {
            state.is_attended = true;
            self.wake(&mut state);
        }
        drop(state);
        self.arrived.notify_one();
        Ok(receiver)
    }

    /// Asks for the state machine's numbers; the writer answers in its next turn.
    pub fn probe(&self) -> oneshot::Receiver<(Stats, Gauges)> {
        self.ask_aside(|state| &mut state.probes)
    }

    /// Asks for what the store holds, to be read while it goes on; the writer answers when nothing is on its way to the disk.
    pub fn freeze(&self) -> oneshot::Receiver<Result<Box<dyn Snapshot>, StoreError>> {
        self.ask_aside(|state| &mut state.freezes)
    }

    /// Has the writer check its ownership of the store, without using a place in the queue.
    pub fn request_ownership_check(&self) {
        self.lock().wants_proof = true;
        self.wake_writer();
    }

    /// Whether [`request_proof`](Self::request_proof) was called since the last call of this.
    pub(super) fn take_ownership_check_request(&self) -> bool {
        std::mem::take(&mut self.lock().wants_proof)
    }

    /// Asks for what needs no step. Nobody answers once the queue is closed.
    fn ask_aside<T>(&self, queue: impl FnOnce(&mut State) -> &mut Vec<oneshot::Sender<T>>) -> oneshot::Receiver<T> {
        let (reply, receiver) = oneshot::channel();
        let mut state = self.lock();
        if state.closed.is_none() {
            queue(&mut state).push(reply);
        }
        self.wake(&mut state);
        drop(state);
        self.arrived.notify_one();
        receiver
    }

    /// Takes nothing more, and makes the writer stop when it has finished its batch. Whoever is still in the queue is
    /// told the code.
    pub fn close(&self, code: Code) {
        let mut state = self.lock();
        state.closed.get_or_insert(code);
        state.stop = true;
        state.of_callers.clear();
        for arrival in state.queue.drain() {
            let _ = arrival.reply.send(Err(code));
        }
        state.part.clear();
        state.probes.clear();
        state.freezes.clear();
        self.wake(&mut state);
        drop(state);
        self.arrived.notify_one();
    }

    /// What the writer tells everybody who watches.
    pub const fn events(&self) -> &Events {
        &self.events
    }

    /// How many requests are in the queue.
    pub fn len(&self) -> usize {
        self.lock().queue.len()
    }

    /// Whether no request is in the queue.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Waits until something has been queued or has ended; for a writer that is a task rather than a thread.
    pub async fn changed(&self) {
        self.arrived.notified().await;
    }

    /// Takes what there is, and of the requests what there is room for.
    pub fn take(&self, room: BatchCapacity) -> Turn {
        Self::turn(&mut self.lock(), room, self.clock.as_ref())
    }

    /// Gives back, in their order, what was taken last and found no room: it is taken first again.
    pub fn requeue(&self, arrivals: impl DoubleEndedIterator<Item = QueuedRequest>) {
        let mut state = self.lock();
        for arrival in arrivals.rev() {
            match state.closed {
                Some(code) => drop(arrival.reply.send(Err(code))),
                None => {
                    state.put_back(arrival);
                }
            }
        }
    }

    /// Sleeps until there is something to do, somebody calls, or for this long. The caller looks with [`Inbox::take`].
    pub fn sleep(&self, room: BatchCapacity, timeout: Duration) {
        let mut state = self.lock();
        state.is_full = room.requests == 0;
        if !state.has_work() && !state.is_called {
            state.is_attended = false;
            state.asleep += 1;
            let slept = self.changed.wait_timeout_while(state, timeout, |state| !state.is_called);
            (state, _) = slept.unwrap_or_else(PoisonError::into_inner);
            state.asleep -= 1;
        }
        (state.is_attended, state.is_called) = (true, false);
    }

    /// The caller does something else for a while: whatever comes, or has come, is another thread's.
    pub fn hand_off(&self) {
        let mut state = self.lock();
        (state.is_attended, state.is_full) = (false, false);
        if state.has_work() {
            state.is_attended = true;
            self.wake(&mut state);
        }
    }

    /// Has another thread, or a writer that is a task, look what there is, now or before it sleeps.
    pub fn wake_writer(&self) {
        self.wake(&mut self.lock());
        self.arrived.notify_one();
    }

    fn turn(state: &mut State, room: BatchCapacity, clock: &dyn Clock) -> Turn {
        let sweep_at = state.queue.oldest_arrival().unwrap_or_else(|| clock.now());
        let mut arrivals = Vec::new();
        let mut bytes = 0;
        while arrivals.len() < room.requests && bytes < room.bytes {
            let Some(arrival) = state.pop() else { break };
            bytes = bytes.saturating_add(arrival.bytes);
            arrivals.push(arrival);
        }
        let (probes, freezes) = (std::mem::take(&mut state.probes), std::mem::take(&mut state.freezes));
        Turn { arrivals, probes, freezes, sweep_at, stop: std::mem::take(&mut state.stop) }
    }

    fn wake(&self, state: &mut State) {
        if !std::mem::replace(&mut state.is_called, true) && state.asleep > 0 {
            self.changed.notify_one();
        }
    }

    // A panic elsewhere leaves the queue as it was before or after one whole change.
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
#[path = "inbox_tests.rs"]
mod tests;
