//! The writer's main loop. It connects the request queue (the inbox), the group commit [`Pipeline`] and the store.
//!
//! Two threads share one [`Writer`] under a mutex (`threads.rs`). A thread that holds the lock runs a *turn*:
//!
//! 1. It takes requests from the inbox, and runs the due sweeps (the periodic scans for timeouts and expired outcomes).
//! 2. It applies the requests to the state machine. Their changes collect in a batch.
//! 3. If no write is in flight, it *seals* (closes and encodes) the batch, and gets a [`StoreJob`] that writes it. It
//!    runs that job without the lock.
//! 4. It locks the writer again, and sends the responses that waited for the job ([`Writer::on_job_done`]).
//!
//! etcd and PostgreSQL are *shared* stores, which another coordinator can take over. A read must then wait for proof
//! that this has not happened. A successful write is such proof. If there is nothing to write, the job is an *ownership
//! check* instead.

use std::{
    collections::HashMap,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, atomic::AtomicU64},
    time::{Duration, Instant},
};

use ratified_core::{Input, MachineResponse, Now, Ticket};
use ratified_protocol::Code;
use tokio::sync::oneshot;

use super::{
    inbox::{FreezeReply, Inbox, QueuedRequest},
    linger,
    linger::Linger,
    load::Loaded,
    memory_share::MemoryShare,
    pipeline::{BatchCapacity, Pipeline, Release},
    sweeps::Sweeps,
};
use crate::{
    clock::Clock,
    config::Config,
    store::{Batch, Claim, ErrorKind, Store, StoreError, codec::Meta},
    telemetry::{log, metrics::Metrics},
};

/// The `tracing` target. Operators filter by it, so it is fixed instead of derived from the module path.
const LOG_TARGET: &str = "ratified_coordinator::writer::thread";

/// Why the writer ended.
#[derive(Debug)]
pub(crate) enum WriterExit {
    /// The inbox was closed, and every applied request is durable.
    Stopped,
    /// The store failed.
    Failed(StoreError),
}

/// What a thread does after its turn, without the writer's lock.
pub(super) enum NextAction {
    /// Sleep until there is work, for at most this duration. The first field is the space left in the batch. If there
    /// is none, new requests could not be applied, so they do not end the sleep.
    Sleep(BatchCapacity, Duration),
    /// Run the job. Meanwhile the other thread applies new requests.
    Sync(StoreJob),
    /// Like `Sync`, but first wake the other thread, which logs the changes of the previous batch.
    WakeOtherAndSync(StoreJob),
    /// Exit. Only the thread that ended the writer gets the reason.
    Exit(Option<WriterExit>),
}

/// A batch to write and sync, or an ownership check. The job owns the store, so only one can be in flight.
pub(super) struct StoreJob {
    store: Box<dyn Store>,
    claim: Claim,
    /// `None` for an ownership check, which confirms that no other coordinator has taken over the store.
    batch: Option<Batch>,
}

impl StoreJob {
    /// Makes the batch durable or checks ownership. Returns the store together with the result.
    pub(super) fn run(self) -> (Box<dyn Store>, Result<(), StoreError>) {
        let Self { mut store, claim, batch } = self;
        let caught = catch_unwind(AssertUnwindSafe(|| match batch {
            Some(batch) => store.write(claim, batch).and_then(|()| store.sync()),
            None => store.confirm(claim),
        }));
        let result = caught.unwrap_or_else(|_| Err(StoreError::indeterminate("sync", "the store panicked")));
        (store, result)
    }
}

/// A store failure leads from any phase to `Ended`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Serving,
    /// The inbox is closed. The writer makes the requests that it has already applied durable.
    Draining,
    /// The last batch is in flight. It records the uptime, the clock for timeouts, which the next start resumes.
    WritingUptime,
    Ended,
}

/// The state that the two writer threads share under a mutex.
pub(crate) struct Writer {
    pipeline: Pipeline,
    inbox: Arc<Inbox>,
    sweeps: Sweeps,
    metrics: Arc<Metrics>,
    clock: Arc<dyn Clock>,
    /// The response channel of each applied request that has no response yet.
    replies: HashMap<Ticket, oneshot::Sender<Result<MachineResponse, Code>>>,
    /// Durable changes that have not been logged yet.
    unlogged: Vec<Release>,
    next_ticket: u64,
    /// Backups that wait for a snapshot of the store.
    snapshot_requests: Vec<FreezeReply>,
    /// `None` while a [`StoreJob`] has the store, and after the writer has ended.
    store: Option<Box<dyn Store>>,
    /// The fencing token that every write carries.
    claim: Claim,
    job_started: Option<Instant>,
    is_checking_ownership: bool,
    /// Delays a batch briefly for more requests, like Kafka's `linger.ms`. Set only for a shared store, where each
    /// write is expensive.
    linger: Option<Linger>,
    storage_timeout: Duration,
    memory: MemoryShare,
    max_transaction_bytes: u64,
    /// Whether routine changes are logged at `debug` instead of `info`.
    is_quiet: bool,
    phase: Phase,
}

impl Writer {
    pub(crate) fn new(
        loaded: Loaded,
        store: Box<dyn Store>,
        inbox: Arc<Inbox>,
        clock: Arc<dyn Clock>,
        metrics: Arc<Metrics>,
        config: &Config,
    ) -> Self {
        Self {
            pipeline: loaded.pipeline,
            sweeps: Sweeps::new(config.periods, clock.now().uptime),
            inbox,
            metrics,
            clock,
            replies: HashMap::new(),
            unlogged: Vec::new(),
            next_ticket: 0,
            snapshot_requests: Vec::new(),
            linger: store.is_shared().then(Linger::default),
            store: Some(store),
            claim: loaded.claim,
            job_started: None,
            is_checking_ownership: false,
            storage_timeout: Duration::from_millis(config.storage_timeout_ms),
            memory: MemoryShare::default(),
            max_transaction_bytes: config.max_transaction_bytes as u64,
            is_quiet: config.is_quiet,
            phase: Phase::Serving,
        }
    }

    /// Applies `max_transaction_bytes` to the sum over all writers that share `total`.
    pub(crate) fn with_shared_memory(mut self, total: Arc<AtomicU64>) -> Self {
        self.memory = MemoryShare::within(total);
        self
    }

    pub(super) fn inbox(&self) -> Arc<Inbox> {
        self.inbox.clone()
    }

    /// Applies the queued requests, or continues the shutdown.
    pub(super) fn run_turn(&mut self) -> NextAction {
        let next = match self.phase {
            Phase::Serving => self.serve(),
            Phase::Draining | Phase::WritingUptime => self.drain(),
            Phase::Ended => return NextAction::Exit(None),
        };
        next.unwrap_or_else(|error| self.fail(error))
    }

    /// Takes the result of [`StoreJob::run`], and responds to the requests that waited for the job.
    pub(super) fn on_job_done(&mut self, (store, result): (Box<dyn Store>, Result<(), StoreError>)) -> NextAction {
        // The other thread may have ended the writer meanwhile, as it does when this job times out.
        if self.phase == Phase::Ended {
            return NextAction::Exit(None);
        }
        self.store = Some(store);
        let took = self.job_started.take().map(|started| started.elapsed()).unwrap_or_default();
        let was_ownership_check = std::mem::take(&mut self.is_checking_ownership);
        match result {
            Ok(()) => {}
            // The check wrote nothing, so memory still matches the store and the writer can continue.
            Err(error) if was_ownership_check && error.kind() == ErrorKind::Indeterminate => {
                tracing::warn!(target: LOG_TARGET, %error,
                    "cannot confirm ownership of the store; waiting reads fail and can be retried");
                for (ticket, code) in self.pipeline.fail_ownership_check() {
                    self.reply(ticket, Err(code));
                }
            }
            Err(error) => return self.fail(error),
        }
        if was_ownership_check {
            self.metrics.record_ownership_check(took);
        } else {
            self.metrics.record_sync(took);
        }
        self.pipeline.synced();
        self.send_responses();
        if let Some(linger) = &mut self.linger {
            linger.on_batch_synced(took, Instant::now());
        }
        self.continue_after_job().unwrap_or_else(|error| self.fail(error))
    }

    /// Starts the next job at once if the other thread has prepared a batch, so that the disk works while that thread
    /// logs the previous one. Otherwise runs an ordinary turn.
    fn continue_after_job(&mut self) -> Result<NextAction, StoreError> {
        let is_serving = self.phase == Phase::Serving;
        // The other thread should have filled the next batch during the job. If at least as many requests are still
        // queued as it has applied, it is idle or short of CPU time. This thread then applies them itself.
        if is_serving && self.inbox.len() >= self.pipeline.staged_steps() {
            return self.serve();
        }
        // A batch that waits for more requests must not be written yet.
        if is_serving && self.linger_delay().is_some() {
            return self.serve();
        }
        match self.start_job(&[])? {
            Some(job) => Ok(NextAction::WakeOtherAndSync(job)),
            None if is_serving => self.serve(),
            None => self.drain(),
        }
    }

    fn serve(&mut self) -> Result<NextAction, StoreError> {
        self.check_storage_timeout()?;
        self.respond_and_log();
        let capacity = self.pipeline.remaining_capacity();
        let turn = self.inbox.take(capacity);
        // A probe requests statistics, and a freeze requests a snapshot for a backup.
        for probe in turn.probes {
            let gauges = self.pipeline.machine().gauges(self.clock.now().uptime);
            let _ = probe.send((*self.pipeline.machine().stats(), gauges));
        }
        self.snapshot_requests.extend(turn.freezes);
        if turn.stop {
            self.phase = Phase::Draining;
            return self.drain();
        }
        if capacity.requests > 0 {
            self.run_due_sweeps(turn.sweep_at)?;
        }
        let mut requests = turn.requests.into_iter();
        while self.pipeline.remaining_capacity().requests > 0 {
            let Some(request) = requests.next() else { break };
            self.apply(request)?;
        }
        self.share_memory();
        // `capacity` was computed before this turn applied anything, so the batch may have filled up early.
        self.inbox.requeue(requests);
        self.respond_and_log();
        if let Some(delay) = self.linger_delay() {
            return Ok(NextAction::Sleep(self.pipeline.remaining_capacity(), delay));
        }
        match self.start_job(&[])? {
            Some(job) => Ok(NextAction::Sync(job)),
            None => Ok(self.sleep_action()),
        }
    }

    /// Runs one turn of the shutdown: syncs the remaining changes, then the uptime, and then ends the writer.
    fn drain(&mut self) -> Result<NextAction, StoreError> {
        self.check_storage_timeout()?;
        self.respond_and_log();
        let is_job_in_flight = self.store.is_none();
        if is_job_in_flight {
            return Ok(self.sleep_action());
        }
        if let Some(job) = self.start_job(&[])? {
            return Ok(NextAction::Sync(job));
        }
        if self.phase == Phase::Draining {
            self.phase = Phase::WritingUptime;
            if let Some(job) = self.start_job(&[Meta::Uptime(self.clock.now().uptime)])? {
                return Ok(NextAction::Sync(job));
            }
        }
        // Everything is durable. Only requests that are parked in the state machine, such as long polls, remain.
        for ticket in self.pipeline.take_waiting() {
            self.reply(ticket, Err(Code::ShuttingDown));
        }
        Ok(self.end(WriterExit::Stopped))
    }

    /// Ends the writer after a store failure. Every queued or waiting request gets an error.
    fn fail(&mut self, error: StoreError) -> NextAction {
        self.inbox.close(Code::StorageUnavailable);
        for (ticket, code) in self.pipeline.fail() {
            self.reply(ticket, Err(code));
        }
        self.end(WriterExit::Failed(error))
    }

    /// Drops the store, which unlocks the data directory. A sync that hangs keeps the store until it returns.
    fn end(&mut self, exit: WriterExit) -> NextAction {
        self.phase = Phase::Ended;
        self.metrics.add_final_stats(self.pipeline.machine().stats());
        self.store = None;
        NextAction::Exit(Some(exit))
    }

    fn run_due_sweeps(&mut self, at: Now) -> Result<(), StoreError> {
        let deadline = self.pipeline.machine().next_deadline();
        for sweep in self.sweeps.take_due(at.uptime, deadline) {
            // A sweep has no request body, so its size is 0.
            self.pipeline.step(at, Input::Sweep(sweep), 0)?;
        }
        Ok(())
    }

    /// Publishes this partition's memory, and tells the state machine how much the other partitions use.
    fn share_memory(&mut self) {
        let used_elsewhere = self.memory.update(self.pipeline.machine().memory_bytes());
        self.pipeline.set_memory_limit(self.max_transaction_bytes, used_elsewhere);
    }

    /// Applies one request to the state machine, under a new ticket that identifies its response.
    fn apply(&mut self, queued: QueuedRequest) -> Result<(), StoreError> {
        let ticket = Ticket(self.next_ticket);
        self.next_ticket = self.next_ticket.wrapping_add(1);
        self.replies.insert(ticket, queued.reply);
        let callers = linger::caller_count(&queued.request);
        let steps_before = self.pipeline.staged_steps();
        let input = Input::Request { ticket, request: queued.request };
        self.share_memory();
        self.pipeline.step_with_trace(queued.sender.trace, queued.now, input, queued.bytes)?;
        let joined_batch = self.pipeline.staged_steps() > steps_before;
        if joined_batch && let Some(linger) = &mut self.linger {
            linger.on_request_staged(callers);
        }
        Ok(())
    }

    /// Returns how long a batch that could be written now should wait for more requests; `None` for no delay. A request
    /// that arrives during the delay wakes a thread.
    fn linger_delay(&self) -> Option<Duration> {
        let can_write = self.store.is_some() && self.pipeline.staged_steps() > 0;
        let has_capacity = self.pipeline.remaining_capacity().requests > 0;
        match &self.linger {
            Some(linger) if can_write && has_capacity => linger.remaining_delay(Instant::now()),
            _ => None,
        }
    }

    /// Fails if the other thread's job has run for `storage_timeout_ms`. That thread is blocked and cannot notice it.
    fn check_storage_timeout(&self) -> Result<(), StoreError> {
        match self.job_started {
            Some(started) if started.elapsed() >= self.storage_timeout => {
                let problem = format!("timed out after {} ms (storage_timeout_ms)", self.storage_timeout.as_millis());
                Err(StoreError::indeterminate("sync", problem))
            }
            _ => Ok(()),
        }
    }

    /// Gives each waiting backup a snapshot, unless a job is in flight. A snapshot thus holds only synced batches.
    fn send_snapshots(&mut self) {
        let Some(store) = &mut self.store else { return };
        for reply in self.snapshot_requests.drain(..) {
            let _ = reply.send(store.freeze());
        }
    }

    /// Seals the batch, with the extra records `meta`, or starts an ownership check if there is nothing to write.
    /// Returns `None` if a job is already in flight or none is needed.
    fn start_job(&mut self, meta: &[Meta]) -> Result<Option<StoreJob>, StoreError> {
        self.send_snapshots();
        let steps = self.pipeline.staged_steps();
        let batch = self.pipeline.seal_with(meta)?;
        if let Some(batch) = &batch {
            self.metrics.record_batch(steps, batch.bytes());
        } else if self.pipeline.begin_ownership_check() || self.begin_requested_ownership_check() {
            self.is_checking_ownership = true;
        } else {
            return Ok(None);
        }
        if let Some(linger) = &mut self.linger {
            linger.on_batch_sent();
        }
        self.job_started = Some(Instant::now());
        let store = self.store.take().ok_or_else(|| StoreError::rejected("write", "another batch is being written"))?;
        Ok(Some(StoreJob { store, claim: self.claim, batch }))
    }

    /// Begins the check that [`Inbox::request_ownership_check`] requested, if any. Returns whether it began.
    fn begin_requested_ownership_check(&mut self) -> bool {
        // Only a shared store needs the check, and only a shared store has a `linger`. Testing that first saves other
        // stores a lock of the inbox.
        let is_shared_store = self.linger.is_some();
        let may_begin = self.phase == Phase::Serving && is_shared_store && self.store.is_some();
        may_begin && self.inbox.take_ownership_check_request() && self.pipeline.begin_idle_ownership_check()
    }

    /// Sends the responses that the pipeline has released. State changes reach the event feed first, so a caller finds
    /// its own change there. Logging is left for later, so that it delays no response.
    fn send_responses(&mut self) {
        let mut responses = Vec::new();
        let mut transitions = Vec::new();
        for release in self.pipeline.take_released() {
            match release {
                Release::Reply(ticket, response) => responses.push((ticket, response)),
                release => {
                    if let Release::Transition(transition, _) = &release {
                        transitions.push(transition.clone());
                    }
                    self.unlogged.push(release);
                }
            }
        }
        if !transitions.is_empty() {
            self.inbox.events().push(self.clock.now().wall, transitions);
        }
        for (ticket, response) in responses {
            self.reply(ticket, Ok(response));
        }
    }

    /// Sends the released responses, logs the durable changes, and schedules the sweeps that have more to do.
    fn respond_and_log(&mut self) {
        self.send_responses();
        for release in std::mem::take(&mut self.unlogged) {
            match release {
                Release::Reply(ticket, response) => self.reply(ticket, Ok(response)),
                Release::Transition(transition, trace) => log::transition(&transition, trace, self.is_quiet),
                // A check-back asks a producer group for the outcome of an undecided transaction.
                Release::CheckBack(check_back) => log::check_result(&check_back),
                Release::Ownership(ownership) => log::ownership_change(&ownership, self.is_quiet),
                Release::Audit(number, record) => {
                    self.metrics.record_operator_action(record.action);
                    log::operator_action(number, &record);
                }
            }
        }
        for sweep in self.pipeline.take_unfinished_sweeps() {
            self.sweeps.continue_next_turn(sweep);
        }
    }

    fn reply(&mut self, ticket: Ticket, response: Result<MachineResponse, Code>) {
        if let Some(reply) = self.replies.remove(&ticket) {
            // Sending fails if the caller has disconnected. Its request stays applied.
            let _ = reply.send(response);
        }
    }

    /// Returns a sleep that lasts until the next sweep is due or the job in flight times out.
    fn sleep_action(&self) -> NextAction {
        let capacity = self.pipeline.remaining_capacity();
        // The storage timeout limits the sleep even without a job in flight. The other thread may start one without
        // waking this thread, which must still notice if that job hangs.
        let job_duration = self.job_started.map(|started| started.elapsed()).unwrap_or_default();
        let mut timeout = self.storage_timeout.saturating_sub(job_duration);
        // A sweep cannot run while the batch is full.
        if capacity.requests > 0 {
            let next_sweep = self.sweeps.wake_at(self.pipeline.machine().next_deadline());
            timeout = timeout.min(Duration::from_millis(next_sweep.millis_since(self.clock.now().uptime)));
        }
        NextAction::Sleep(capacity, timeout)
    }
}

#[cfg(test)]
#[path = "driver_tests.rs"]
mod tests;
