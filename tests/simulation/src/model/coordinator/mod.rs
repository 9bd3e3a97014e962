//! The coordinator as a simulated process. It runs the real state machine and group commit (`Pipeline`) on a simulated
//! disk and clock, and passes every state change, batch and response to the oracle, the reference model, for checking.
//!
//! Requests wait in an inbox. Each turn of the writer loop then does the following:
//!
//! 1. It runs the sweeps that are due. These are periodic passes that abort timed-out transactions and remove old data.
//! 2. It applies waiting requests until the batch is full. Applying one request or sweep is called a step.
//! 3. It sends the responses that depend only on durable state.
//! 4. It writes the batch and starts a sync, unless one is in flight. When the sync ends, 3 and 4 run again.
//!
//! The process may crash between any two of these actions. Production syncs on a separate thread. Here the end of a
//! sync is an event, so requests are also applied while a sync is in flight. `lifecycle.rs` starts and stops the
//! process.
//!
//! `draw_fault(n)` injects a fault with a probability of n in 1,000. Each `has_defect` branch is a planted defect that
//! the simulation must detect, and `hit_probe` counts a rare path for coverage.

mod lifecycle;

use std::{
    collections::{BTreeMap, VecDeque},
    rc::Rc,
    sync::atomic::{AtomicU64, Ordering},
};

use ratified_coordinator::spi::{
    Clock,
    store::{Claim, Store, codec::Meta},
    writer::{Pipeline, Release, Sweeps},
};
use ratified_core::{Input, MachineResponse, Now, Request, Ticket, Uptime};
use ratified_protocol::{Code, Problem, WallTime};
use uuid::Uuid;

use super::{
    rng::Rng,
    scheduler::{CallId, Envelope, Event, Reply},
    world::World,
};
use crate::{
    coverage::{probes::Probe, rare_paths},
    defects::model_defect::ModelDefect,
    invariants::{BatchStats, PendingRequest},
};

/// The cluster id of every simulated store.
const CLUSTER_ID: Uuid = Uuid::from_u128(0x5eed);

/// The body size that every step counts against the batch's byte limit.
const REQUEST_BYTES: usize = 40;

/// The wall-clock time at which every run begins, in Unix milliseconds.
const WALL_CLOCK_START_MS: i64 = 1_700_000_000_000;

/// The coordinator's clock. The simulation sets it before each action of the process.
#[derive(Debug, Default)]
pub struct SimClock {
    /// The time since this process started.
    monotonic_ms: AtomicU64,
    /// The uptime of earlier processes, as loaded from the store.
    earlier_uptime_ms: AtomicU64,
    wall_ms: AtomicU64,
}

impl Clock for SimClock {
    fn now(&self) -> Now {
        let uptime = self.monotonic_ms.load(Ordering::Relaxed) + self.earlier_uptime_ms.load(Ordering::Relaxed);
        let wall = WallTime::from_unix_millis(self.wall_ms.load(Ordering::Relaxed));
        Now { uptime: Uptime::from_millis(uptime), wall }
    }

    fn resume(&self, from: Uptime) {
        self.earlier_uptime_ms.fetch_add(from.as_millis(), Ordering::Relaxed);
    }
}

/// A request in the inbox.
#[derive(Debug)]
struct QueuedRequest {
    arrived_at: Now,
    envelope: Envelope,
}

/// A running coordinator. A crash loses all of this state.
#[derive(Debug)]
pub struct CoordinatorProcess {
    /// The real group commit, which owns the state machine.
    pub pipeline: Pipeline,
    sweeps: Sweeps,
    clock: SimClock,
    /// The simulated time at which the process started.
    started_at: u64,
    /// How far this process's monotonic clock has jumped ahead of simulated time.
    clock_skew_ms: u64,
    /// The token with which each write proves that this process owns the store. Its `loads` counts the coordinator's
    /// starts, like a Raft term.
    claim: Claim,
    /// The requests that have arrived but are not yet applied.
    inbox: VecDeque<QueuedRequest>,
    /// How long the oldest request in the inbox had waited when the writer last looked for due sweeps.
    sweep_lag_ms: u64,
    /// The requests that are applied but have no response yet. The pipeline identifies each by its ticket.
    pending: BTreeMap<Ticket, (CallId, PendingRequest)>,
    /// The number of the sync in flight, if there is one.
    sync_number: Option<u64>,
    /// Statistics of the batch being filled, for the coverage counters.
    next_batch: BatchStats,
    /// Statistics of the batch being synced.
    in_flight_batch: BatchStats,
}

/// The machine that runs the coordinator. This state survives a crash of the process.
#[derive(Debug, Default)]
pub struct CoordinatorHost {
    /// The process. `None` while it is down, and while `with_coordinator` runs one of its actions.
    pub process: Option<CoordinatorProcess>,
    /// The number of the writer turn scheduled last. A scheduled event cannot be removed, so `run_writer_turn` ignores
    /// a turn with any other number.
    turn_number: u64,
    /// The time of that turn, or `None` once it has run.
    turn_at: Option<u64>,
    last_ticket: u64,
    /// How far the wall clock has jumped from simulated time.
    wall_skew_ms: i64,
}

/// Why the coordinator's process exits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExitReason {
    /// The process stops at once, as in a power failure.
    Crash,
    /// A write or sync failed. The process sends an error to every waiting caller, and then exits.
    StorageFailure,
}

impl CoordinatorProcess {
    /// Returns an applied request that has waited more than `millis` for its response, if there is one.
    pub fn overdue_request(&self, millis: u64) -> Option<&Request> {
        self.pending
            .values()
            .map(|(_, pending)| pending)
            .find(|pending| self.uptime().millis_since(pending.arrived_at.uptime) > millis)
            .map(|pending| &pending.request)
    }

    /// Returns the coordinator's uptime, which continues across restarts.
    pub fn uptime(&self) -> Uptime {
        self.clock.now().uptime
    }

    /// Returns the uptime as the sweeps see it. They run at the arrival time of the oldest queued request, so a backlog
    /// delays them.
    pub fn sweep_time(&self) -> Uptime {
        Uptime::from_millis(self.uptime().as_millis().saturating_sub(self.sweep_lag_ms))
    }
}

impl World {
    /// Sets the process's clock to the simulated time plus the jumps so far.
    fn set_clock(&self, process: &CoordinatorProcess, wall_skew_ms: i64) {
        let elapsed = self.now() - process.started_at + process.clock_skew_ms;
        process.clock.monotonic_ms.store(elapsed, Ordering::Relaxed);
        let wall = (WALL_CLOCK_START_MS + self.now() as i64 + wall_skew_ms).max(0) as u64;
        process.clock.wall_ms.store(wall, Ordering::Relaxed);
    }

    /// Runs one action of the process, unless the coordinator is down. If the action fails, the process exits.
    fn with_coordinator(self: &Rc<Self>, action: impl FnOnce(&mut CoordinatorProcess) -> Result<(), ExitReason>) {
        // The process is taken out of the host, so that the action can borrow the host.
        let mut host = self.coordinator.borrow_mut();
        let Some(mut process) = host.process.take() else { return };
        self.set_clock(&process, host.wall_skew_ms);
        drop(host);
        match action(&mut process) {
            Ok(()) => {
                self.schedule_writer_turn(&process);
                self.coordinator.borrow_mut().process = Some(process);
            }
            Err(ExitReason::Crash) => self.handle_exit(&process),
            Err(ExitReason::StorageFailure) => {
                self.report_storage_failure(&mut process);
                self.handle_exit(&process);
            }
        }
    }

    /// Schedules the next writer turn: after the batching delay if requests are waiting, and otherwise for the next
    /// sweep. A turn that is already scheduled earlier stays in place.
    fn schedule_writer_turn(&self, process: &CoordinatorProcess) {
        if process.pipeline.remaining_capacity().requests == 0 {
            // The batch is full. This function runs again when the sync in flight ends.
            return;
        }
        let delay = if process.inbox.is_empty() {
            let wake_at = process.sweeps.wake_at(process.pipeline.machine().next_deadline());
            wake_at.millis_since(process.uptime()).max(1)
        } else {
            self.draw(|rng| rng.between(0, self.mix.batch_delay_ms))
        };
        let mut host = self.coordinator.borrow_mut();
        let turn_at = self.now() + delay;
        // A planned turn between now and `turn_at` is early enough.
        let is_already_scheduled = host.turn_at.is_some_and(|planned| (self.now()..=turn_at).contains(&planned));
        if !is_already_scheduled {
            host.turn_number += 1;
            host.turn_at = Some(turn_at);
            self.scheduler.borrow_mut().schedule_at(turn_at, Event::WriterTurn(host.turn_number));
        }
    }

    /// Crashes the process here, with the run's crash probability.
    fn crash_point(&self) -> Result<(), ExitReason> {
        if self.draw_fault(self.mix.crash) { Err(ExitReason::Crash) } else { Ok(()) }
    }

    /// Adds a request to the inbox. While the coordinator is down, the request is either rejected or dropped.
    pub fn receive_request(self: &Rc<Self>, envelope: Envelope) {
        if self.coordinator.borrow().process.is_none() {
            if self.draw(Rng::coin) {
                self.reject(envelope.call_id, Code::CoordinatorLoading);
            }
            return;
        }
        self.with_coordinator(|process| {
            process.inbox.push_back(QueuedRequest { arrived_at: process.clock.now(), envelope });
            Ok(())
        });
    }

    /// Sends an error response that does not come from the state machine.
    fn reject(&self, call_id: CallId, code: Code) {
        let response = MachineResponse::Problem(Box::new(Problem::new(code, "")));
        // `loads` normally counts the coordinator's starts on this store. 0 means that the reply carries no count.
        self.send_reply(call_id, &Reply { load_count: 0, response });
    }

    /// Runs one turn of the writer loop, unless another turn has replaced this one.
    pub fn run_writer_turn(self: &Rc<Self>, turn_number: u64) {
        if self.coordinator.borrow().turn_number != turn_number {
            return;
        }
        self.coordinator.borrow_mut().turn_at = None;
        self.with_coordinator(|process| {
            self.crash_point()?;
            self.run_due_sweeps(process)?;
            self.apply_queued_requests(process)?;
            self.release_replies(process)?;
            self.write_batch(process, &[])
        });
    }

    fn run_due_sweeps(&self, process: &mut CoordinatorProcess) -> Result<(), ExitReason> {
        if process.pipeline.remaining_capacity().requests == 0 {
            return Ok(());
        }
        // Sweeps use the arrival time of the oldest queued request. Otherwise a sweep could abort a transaction whose
        // commit arrived before the deadline and is still in the inbox.
        let now = process.inbox.front().map_or_else(|| process.clock.now(), |oldest| oldest.arrived_at);
        process.sweep_lag_ms = process.uptime().millis_since(now.uptime);
        let deadline = process.pipeline.machine().next_deadline();
        for sweep in process.sweeps.take_due(now.uptime, deadline) {
            if now.uptime < process.uptime() {
                self.hit_probe(Probe::SweepAtArrivalTime);
            }
            self.step(process, now, Input::Sweep(sweep))?;
        }
        Ok(())
    }

    /// Applies requests from the inbox, each at its arrival time, until the inbox is empty or the batch is full.
    fn apply_queued_requests(&self, process: &mut CoordinatorProcess) -> Result<(), ExitReason> {
        while !process.inbox.is_empty() {
            if process.pipeline.remaining_capacity().requests == 0 {
                self.hit_probe(Probe::BatchFull);
                break;
            }
            let Some(QueuedRequest { arrived_at, envelope }) = process.inbox.pop_front() else { break };
            let ticket = self.next_ticket();
            let Envelope { call_id, request } = envelope;
            let pending = PendingRequest { request: request.clone(), arrived_at, has_changed_state: false };
            process.pending.insert(ticket, (call_id, pending));
            self.step(process, arrived_at, Input::Request { ticket, request })?;
        }
        Ok(())
    }

    fn next_ticket(&self) -> Ticket {
        let mut host = self.coordinator.borrow_mut();
        host.last_ticket += 1;
        Ticket(host.last_ticket)
    }

    /// Applies one request or sweep to the state machine, and checks the resulting changes.
    fn step(&self, process: &mut CoordinatorProcess, now: Now, input: Input) -> Result<(), ExitReason> {
        self.crash_point()?;
        if process.pipeline.is_in_flight() {
            self.hit_probe(Probe::SteppedWhileSyncing);
        }
        if self.oracle.borrow().has_deadline_passed_in_queue(now.uptime, process.uptime(), &input) {
            self.hit_probe(Probe::ArrivedBeforeDeadline);
        }
        // The revision increases with every change of a stored record.
        let revision_before = process.pipeline.machine().revision();
        let stats_before = *process.pipeline.machine().stats();
        self.trace(|| format!("step at {} {}", now.uptime.as_millis(), describe_input(&input)));
        // This fails only if a changed record cannot be encoded ("written down").
        if process.pipeline.step(now, input.clone(), REQUEST_BYTES).is_err() {
            self.record_violation(|| "a record could not be written down".to_owned());
        }
        let machine = process.pipeline.machine();
        // Add the revision to a hash of the whole run. A test compares such hashes to check that the same random seed
        // always gives the same run.
        self.add_to_hash(machine.revision().0);
        if machine.revision() != revision_before {
            if let Input::Request { ticket, .. } = &input
                && let Some((_, pending)) = process.pending.get_mut(ticket)
            {
                pending.has_changed_state = true;
            }
            // These are the state machine's own consistency checks. The oracle's independent checks follow.
            self.check(ratified_core::check_invariants(machine));
        }
        let mut probes = self.probes.borrow_mut();
        let result = self.oracle.borrow_mut().check_step(now, &input, machine, &mut probes);
        rare_paths::count_step(&mut probes, &stats_before, machine.stats());
        drop(probes);
        match result {
            Ok(step_stats) => process.next_batch.add(step_stats),
            Err(violation) => self.record_violation(|| violation),
        }
        // A sweep that reached its work limit continues in the next turn.
        for sweep in process.pipeline.take_unfinished_sweeps() {
            process.sweeps.continue_next_turn(sweep);
        }
        Ok(())
    }

    /// Closes (*seals*) the batch with the extra `meta` records, writes it, and starts its sync. Does nothing if there
    /// is nothing to write, or if another batch is in flight.
    fn write_batch(&self, process: &mut CoordinatorProcess, meta: &[Meta]) -> Result<(), ExitReason> {
        if process.next_batch.steps > 0 {
            self.crash_point()?;
        }
        let Ok(batch) = process.pipeline.seal_with(meta) else {
            self.record_violation(|| "a batch could not be written down".to_owned());
            return Ok(());
        };
        let Some(mut batch) = batch else { return Ok(()) };
        self.trace(|| format!("batch {} with {} changes", batch.number, batch.changes.len()));
        // Check the batch against the oracle, and count the rare kinds of batch.
        let result = self.oracle.borrow_mut().check_batch(&batch, process.pipeline.machine());
        self.check(result);
        process.in_flight_batch = std::mem::take(&mut process.next_batch);
        if process.in_flight_batch.steps > 1 {
            self.hit_probe(Probe::BatchShared);
        }
        if process.in_flight_batch.max_outcomes_per_client() > 1 {
            self.hit_probe(Probe::FlushCoalesced);
        }
        // Only the batch that finishes a compaction has this field.
        if batch.rewritten_since.is_some() {
            self.hit_probe(Probe::CompactionFinished);
        }
        self.crash_point()?;
        // Defect: the store gets other numbers than those of the pipeline, so its log seems to lack a batch.
        if self.has_defect(ModelDefect::BatchNumberSkipped) {
            batch.number += 1;
        }
        // Write the batch. The process can crash just before and just after the write.
        self.plan_storage_error();
        if self.disk.clone().write(process.claim, batch).is_err() {
            self.hit_probe(Probe::C18WriteFailed);
            return Err(ExitReason::StorageFailure);
        }
        self.crash_point()?;
        // Defect: the batch is reported as synced before its sync has started. Its responses are then sent early, so a
        // crash can lose a change that a caller has seen.
        if self.has_defect(ModelDefect::ReleasedBeforeSync) {
            process.pipeline.synced();
        }
        // Start the sync, which ends with a later event.
        let sync_number = self.scheduler.borrow_mut().next_unique_id();
        process.sync_number = Some(sync_number);
        let sync_ms = self.draw(|rng| rng.between(1, self.mix.sync_ms));
        self.scheduler.borrow_mut().schedule_after(sync_ms, Event::SyncEnded(sync_number));
        Ok(())
    }

    /// Sometimes makes the disk fail, beginning with the next write or with its sync. The failures can last into the
    /// coordinator's next start.
    fn plan_storage_error(&self) {
        if self.draw_fault(self.mix.storage_error) {
            let mut disk = self.disk.state();
            disk.successes_before_failure = self.draw(|rng| rng.below(2));
            disk.failures_left = self.draw(|rng| rng.between(1, 3));
        }
    }

    /// Finishes a sync, sends the responses that waited for it, and writes the next batch.
    pub fn on_sync_ended(self: &Rc<Self>, sync_number: u64) {
        self.with_coordinator(|process| {
            // The event may belong to an earlier process.
            if process.sync_number != Some(sync_number) {
                return Ok(());
            }
            self.finish_sync(process)?;
            self.release_replies(process)?;
            self.write_batch(process, &[])
        });
    }

    /// Syncs the disk, and notifies the pipeline that the batch in flight is durable.
    fn finish_sync(&self, process: &mut CoordinatorProcess) -> Result<(), ExitReason> {
        process.sync_number = None;
        // After a failed sync, the process must exit. With the defect, it reports changes that are not durable.
        if self.disk.clone().sync().is_err() && !self.has_defect(ModelDefect::FailedSyncIgnored) {
            self.hit_probe(Probe::C18SyncFailed);
            return Err(ExitReason::StorageFailure);
        }
        self.oracle.borrow_mut().record_sync();
        let synced_batch = std::mem::take(&mut process.in_flight_batch);
        if self.draw_fault(self.mix.crash) {
            // The batch is durable, but no caller has received its response.
            self.probes.borrow_mut().add(Probe::C02SyncedNotReleased, synced_batch.decisions);
            return Err(ExitReason::Crash);
        }
        process.pipeline.synced();
        Ok(())
    }

    /// Checks and sends the responses that the pipeline has *released*, because the state behind them is durable. The
    /// process may crash between two of them.
    fn release_replies(&self, process: &mut CoordinatorProcess) -> Result<(), ExitReason> {
        let mut has_sent_reply = false;
        for release in process.pipeline.take_released() {
            // The other kinds are log lines.
            let Release::Reply(ticket, response) = release else { continue };
            let Some((call_id, pending)) = process.pending.remove(&ticket) else {
                self.record_violation(|| format!("{ticket:?} was answered twice"));
                continue;
            };
            if has_sent_reply && self.draw_fault(self.mix.crash) {
                self.hit_probe(Probe::C13RepliesLost);
                return Err(ExitReason::Crash);
            }
            has_sent_reply = true;
            if process.pipeline.is_in_flight() {
                self.hit_probe(Probe::RepliedWhileSyncing);
            }
            self.trace(|| format!("tell {ticket:?} {}", describe_response(&response)));
            let mut probes = self.probes.borrow_mut();
            let result = self.oracle.borrow_mut().check_response(&pending, &response, &mut probes);
            drop(probes);
            self.check(result);
            self.add_to_hash(ticket.0);
            self.send_reply(call_id, &Reply { load_count: process.claim.load_count, response });
        }
        Ok(())
    }

    /// Sends an error to every waiting caller, after a failed write or sync.
    fn report_storage_failure(&self, process: &mut CoordinatorProcess) {
        for (ticket, code) in process.pipeline.fail() {
            let Some((call_id, pending)) = process.pending.remove(&ticket) else { continue };
            // This error code promises the caller that its commit or abort became durable before the failure. Check
            // that promise.
            if code == Code::TransactionPreserverClosed {
                self.hit_probe(Probe::PreserverClosedReported);
                let result = self.oracle.borrow().check_preserver_closed(&pending);
                self.check(result);
            }
            self.reject(call_id, code);
        }
        for queued in std::mem::take(&mut process.inbox) {
            self.reject(queued.envelope.call_id, Code::StorageUnavailable);
        }
    }
}

/// Formats an input for the trace.
fn describe_input(input: &Input) -> String {
    match input {
        Input::Sweep(sweep) => format!("{sweep:?}"),
        Input::Request { ticket, request } => match request {
            Request::Txn { client, txn_id, call, .. } => format!("{ticket:?} {client} {txn_id} {call:?}"),
            request => format!("{ticket:?} {request:?}"),
        },
    }
}

/// Formats a response for the trace.
fn describe_response(response: &MachineResponse) -> String {
    match response {
        MachineResponse::Txn(success, txn) => {
            format!("{success:?} {} {} replayed {} {:?}", txn.txn_id, txn.state, txn.replayed, txn.end_reason)
        }
        MachineResponse::Problem(problem) => format!("{} {}", problem.code, problem.detail),
        response => format!("{response:?}"),
    }
}
