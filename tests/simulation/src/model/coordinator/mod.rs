//! The coordinator as a simulated process: the real pipeline, load and sweep schedule, on a disk and clock that fail.
//!
//! There is a crash point between any two of its actions. Production syncs on a separate thread. Here the end of a sync
//! is an event, so requests are also applied while a sync is in flight. `lifecycle.rs` starts and stops the process.

mod lifecycle;

use std::{
    collections::{BTreeMap, VecDeque},
    rc::Rc,
    sync::atomic::{AtomicU64, Ordering},
};

use ratified_coordinator::{
    Clock,
    store::{Claim, Store, codec::Meta},
    writer::{Pipeline, Release, Sweeps},
};
use ratified_core::{Answer, Input, Now, Request, Ticket, Uptime};
use ratified_protocol::{Code, Problem, WallTime};
use uuid::Uuid;

use super::{
    scheduler::{CallId, Envelope, Event, Reply},
    world::World,
};
use crate::{
    coverage::probes::Probe,
    defects::model_defect::ModelDefect,
    invariants::{BatchStats, PendingRequest},
};

/// The cluster id of every simulated store.
const CLUSTER_ID: Uuid = Uuid::from_u128(0x5eed);

/// What every request is taken to weigh.
const REQUEST_BYTES: usize = 40;

/// A clock that the world moves.
#[derive(Debug, Default)]
pub struct SimClock {
    monotonic: AtomicU64,
    offset: AtomicU64,
    wall: AtomicU64,
}

impl Clock for SimClock {
    fn now(&self) -> Now {
        let uptime = self.monotonic.load(Ordering::Relaxed) + self.offset.load(Ordering::Relaxed);
        let wall = WallTime::from_unix_millis(self.wall.load(Ordering::Relaxed));
        Now { uptime: Uptime::from_millis(uptime), wall }
    }

    fn resume(&self, from: Uptime) {
        self.offset.fetch_add(from.as_millis(), Ordering::Relaxed);
    }
}

#[derive(Debug)]
struct Arrival {
    now: Now,
    envelope: Envelope,
}

/// A coordinator that serves.
#[derive(Debug)]
pub struct CoordinatorProcess {
    /// The rules of group commit, and the state machine behind them.
    pub pipeline: Pipeline,
    sweeps: Sweeps,
    clock: SimClock,
    started_at: u64,
    /// How far this process's monotonic clock has run ahead of the others'.
    clock_skew_ms: u64,
    claim: Claim,
    inbox: VecDeque<Arrival>,
    pending: BTreeMap<Ticket, (CallId, PendingRequest)>,
    sync_number: Option<u64>,
    next_batch: BatchStats,
    in_flight_batch: BatchStats,
}

/// The coordinator's host.
#[derive(Debug, Default)]
pub struct CoordinatorHost {
    /// The process, while there is one.
    pub process: Option<CoordinatorProcess>,
    turn_number: u64,
    turn_at: Option<u64>,
    next_ticket: u64,
    wall_skew: i64,
}

/// Why a coordinator ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExitReason {
    /// The machine lost power.
    Crash,
    /// The store failed: everybody is told what is known, then the process exits.
    StorageFailure,
}

impl CoordinatorProcess {
    /// A request that has waited this long, although no wait is that long.
    pub fn overdue_request(&self, millis: u64) -> Option<&Request> {
        let overdue = |asked: &&PendingRequest| self.uptime().millis_since(asked.arrived_at.uptime) > millis;
        self.pending.values().map(|(_, asked)| asked).find(overdue).map(|asked| &asked.request)
    }

    /// The coordinator's own time.
    pub fn uptime(&self) -> Uptime {
        self.clock.now().uptime
    }
}

impl World {
    fn set_clock(&self, up: &CoordinatorProcess, wall_skew: i64) {
        let elapsed = self.now() - up.started_at + up.clock_skew_ms;
        up.clock.monotonic.store(elapsed, Ordering::Relaxed);
        let wall = (1_700_000_000_000 + self.now() as i64 + wall_skew).max(0) as u64;
        up.clock.wall.store(wall, Ordering::Relaxed);
    }

    /// Runs the process for one action, and buries it if that ends it.
    fn with_coordinator(self: &Rc<Self>, act: impl FnOnce(&mut CoordinatorProcess) -> Result<(), ExitReason>) {
        let mut node = self.coordinator.borrow_mut();
        let Some(mut up) = node.process.take() else { return };
        self.set_clock(&up, node.wall_skew);
        drop(node);
        match act(&mut up) {
            Ok(()) => {
                self.schedule_writer_turn(&up);
                self.coordinator.borrow_mut().process = Some(up);
            }
            Err(ExitReason::Crash) => self.handle_exit(&up),
            Err(ExitReason::StorageFailure) => {
                self.report_storage_failure(&mut up);
                self.handle_exit(&up);
            }
        }
    }

    fn schedule_writer_turn(&self, up: &CoordinatorProcess) {
        let has_room = up.pipeline.room_left().requests > 0;
        let wait = if has_room && !up.inbox.is_empty() {
            self.draw(|rng| rng.between(0, self.mix.batch_delay_ms))
        } else if has_room {
            let wake_at = up.sweeps.wake_at(up.pipeline.machine().next_deadline());
            wake_at.millis_since(up.uptime()).max(1)
        } else {
            return;
        };
        let mut node = self.coordinator.borrow_mut();
        let at = self.now() + wait;
        if node.turn_at.is_none_or(|planned| at < planned || planned < self.now()) {
            node.turn_number += 1;
            node.turn_at = Some(at);
            let number = node.turn_number;
            self.scheduler.borrow_mut().schedule_at(at, Event::WriterTurn(number));
        }
    }

    fn crash_point(&self) -> Result<(), ExitReason> {
        if self.draw_fault(self.mix.crash) { Err(ExitReason::Crash) } else { Ok(()) }
    }

    /// A request reaches the coordinator's host.
    pub fn receive_request(self: &Rc<Self>, envelope: Envelope) {
        if self.coordinator.borrow().process.is_none() {
            if self.draw(super::rng::Rng::coin) {
                self.reject(envelope.call_id, Code::CoordinatorLoading);
            }
            return;
        }
        self.with_coordinator(|up| {
            up.inbox.push_back(Arrival { now: up.clock.now(), envelope });
            Ok(())
        });
    }

    fn reject(&self, token: CallId, code: Code) {
        let answer = Answer::Problem(Box::new(Problem::new(code, "")));
        self.send_reply(token, &Reply { loads: 0, answer });
    }

    /// The writer takes a turn.
    pub fn run_writer_turn(self: &Rc<Self>, number: u64) {
        if self.coordinator.borrow().turn_number != number {
            return;
        }
        self.coordinator.borrow_mut().turn_at = None;
        self.with_coordinator(|up| {
            self.crash_point()?;
            self.sweep(up)?;
            self.step_arrivals(up)?;
            self.release_replies(up)?;
            self.write_batch(up, &[])
        });
    }

    fn sweep(&self, up: &mut CoordinatorProcess) -> Result<(), ExitReason> {
        if up.pipeline.room_left().requests == 0 {
            return Ok(());
        }
        let now = up.inbox.front().map_or_else(|| up.clock.now(), |oldest| oldest.now);
        let deadline = up.pipeline.machine().next_deadline();
        for sweep in up.sweeps.take_due(now.uptime, deadline) {
            if now.uptime < up.uptime() {
                self.hit_probe(Probe::SweepAtArrivalTime);
            }
            self.step(up, now, Input::Sweep(sweep))?;
        }
        Ok(())
    }

    fn step_arrivals(&self, up: &mut CoordinatorProcess) -> Result<(), ExitReason> {
        while !up.inbox.is_empty() {
            if up.pipeline.room_left().requests == 0 {
                self.hit_probe(Probe::BatchFull);
                break;
            }
            let Some(Arrival { now, envelope }) = up.inbox.pop_front() else { break };
            let ticket = {
                let mut node = self.coordinator.borrow_mut();
                node.next_ticket += 1;
                Ticket(node.next_ticket)
            };
            let Envelope { call_id: token, request } = envelope;
            up.pending.insert(
                ticket,
                (token, PendingRequest { request: request.clone(), arrived_at: now, has_changed_state: false }),
            );
            self.step(up, now, Input::Request { ticket, request })?;
        }
        Ok(())
    }

    fn step(&self, up: &mut CoordinatorProcess, now: Now, input: Input) -> Result<(), ExitReason> {
        self.crash_point()?;
        if up.pipeline.is_in_flight() {
            self.hit_probe(Probe::SteppedWhileSyncing);
        }
        if self.oracle.borrow().has_deadline_passed_in_queue(now.uptime, up.uptime(), &input) {
            self.hit_probe(Probe::ArrivedBeforeDeadline);
        }
        let before = up.pipeline.machine().revision();
        let stats = *up.pipeline.machine().stats();
        self.trace(|| format!("step at {} {}", now.uptime.as_millis(), brief(&input)));
        if up.pipeline.step(now, input.clone(), REQUEST_BYTES).is_err() {
            self.record_violation(|| "a record could not be written down".to_owned());
        }
        let machine = up.pipeline.machine();
        self.add_to_hash(machine.revision().0);
        if machine.revision() != before {
            if let Input::Request { ticket, .. } = &input
                && let Some((_, asked)) = up.pending.get_mut(ticket)
            {
                asked.has_changed_state = true;
            }
            self.check(ratified_core::check_all(machine));
        }
        let mut probes = self.probes.borrow_mut();
        let stepped = self.oracle.borrow_mut().check_step(now, &input, machine, &mut probes);
        crate::coverage::rare_paths::count_step(&mut probes, &stats, machine.stats());
        drop(probes);
        match stepped {
            Ok(marks) => up.next_batch.add(marks),
            Err(what) => self.record_violation(|| what),
        }
        for sweep in up.pipeline.take_again() {
            up.sweeps.again(sweep);
        }
        Ok(())
    }

    /// Closes the batch and writes it; the sync ends later.
    fn write_batch(&self, up: &mut CoordinatorProcess, meta: &[Meta]) -> Result<(), ExitReason> {
        if up.next_batch.steps > 0 {
            self.crash_point()?;
        }
        let Ok(batch) = up.pipeline.seal_with(meta) else {
            self.record_violation(|| "a batch could not be written down".to_owned());
            return Ok(());
        };
        let Some(batch) = batch else { return Ok(()) };
        self.trace(|| format!("batch {} with {} changes", batch.number, batch.changes.len()));
        let verdict = self.oracle.borrow_mut().check_batch(&batch, up.pipeline.machine());
        self.check(verdict);
        up.in_flight_batch = std::mem::take(&mut up.next_batch);
        self.probes.borrow_mut().add(Probe::BatchShared, u64::from(up.in_flight_batch.steps > 1));
        self.probes
            .borrow_mut()
            .add(Probe::FlushCoalesced, u64::from(up.in_flight_batch.max_outcomes_per_client() > 1));
        self.probes.borrow_mut().add(Probe::CompactionFinished, u64::from(batch.rewritten_since.is_some()));
        self.crash_point()?;
        self.plan_storage_error();
        if self.disk.clone().write(up.claim, batch).is_err() {
            self.hit_probe(Probe::C18WriteFailed);
            return Err(ExitReason::StorageFailure);
        }
        self.crash_point()?;
        if self.mix.defect.is(ModelDefect::ReleasedBeforeSync) {
            up.pipeline.synced();
        }
        let number = self.scheduler.borrow_mut().next_unique_id();
        up.sync_number = Some(number);
        let sync_ms = self.draw(|rng| rng.between(1, self.mix.sync_ms));
        self.scheduler.borrow_mut().schedule_after(sync_ms, Event::SyncEnded(number));
        Ok(())
    }

    fn plan_storage_error(&self) {
        if self.draw_fault(self.mix.storage_error) {
            let (skip, failing) = self.draw(|rng| (rng.below(2), rng.between(1, 3)));
            let mut platter = self.disk.state();
            platter.successes_before_failure = skip;
            platter.failures_left = failing;
        }
    }

    /// The sync ends.
    pub fn on_sync_ended(self: &Rc<Self>, number: u64) {
        self.with_coordinator(|up| {
            if up.sync_number != Some(number) {
                return Ok(());
            }
            self.finish_sync(up)?;
            self.release_replies(up)?;
            self.write_batch(up, &[])
        });
    }

    fn finish_sync(&self, up: &mut CoordinatorProcess) -> Result<(), ExitReason> {
        up.sync_number = None;
        if self.disk.clone().sync().is_err() && !self.mix.defect.is(ModelDefect::FailedSyncIgnored) {
            self.hit_probe(Probe::C18SyncFailed);
            return Err(ExitReason::StorageFailure);
        }
        self.oracle.borrow_mut().record_sync();
        if self.draw_fault(self.mix.crash) {
            self.probes.borrow_mut().add(Probe::C02SyncedNotReleased, up.in_flight_batch.decisions);
            up.in_flight_batch = BatchStats::default();
            return Err(ExitReason::Crash);
        }
        up.in_flight_batch = BatchStats::default();
        up.pipeline.synced();
        Ok(())
    }

    /// Lets go what may be told.
    fn release_replies(&self, up: &mut CoordinatorProcess) -> Result<(), ExitReason> {
        let released = up.pipeline.take_released();
        let mut told = 0;
        for one in released {
            let Release::Reply(ticket, answer) = one else { continue };
            let Some((token, asked)) = up.pending.remove(&ticket) else {
                self.record_violation(|| format!("{ticket:?} was answered twice"));
                continue;
            };
            if told > 0 && self.draw_fault(self.mix.crash) {
                self.hit_probe(Probe::C13RepliesLost);
                return Err(ExitReason::Crash);
            }
            told += 1;
            if up.pipeline.is_in_flight() {
                self.hit_probe(Probe::RepliedWhileSyncing);
            }
            self.trace(|| format!("tell {ticket:?} {}", brief_answer(&answer)));
            let mut probes = self.probes.borrow_mut();
            let verdict = self.oracle.borrow_mut().check_response(&asked, &answer, &mut probes);
            drop(probes);
            self.check(verdict);
            self.add_to_hash(ticket.0);
            self.send_reply(token, &Reply { loads: up.claim.loads, answer });
        }
        Ok(())
    }

    fn report_storage_failure(&self, up: &mut CoordinatorProcess) {
        let closed = up.pipeline.fail();
        for (ticket, code) in closed {
            let Some((token, asked)) = up.pending.remove(&ticket) else { continue };
            if code == Code::TransactionPreserverClosed {
                self.hit_probe(Probe::PreserverClosedReported);
                let verdict = self.oracle.borrow().check_preserver_closed(&asked);
                self.check(verdict);
            }
            self.reject(token, code);
        }
        for arrival in std::mem::take(&mut up.inbox) {
            self.reject(arrival.envelope.call_id, Code::StorageUnavailable);
        }
    }
}

fn brief(input: &Input) -> String {
    match input {
        Input::Sweep(sweep) => format!("{sweep:?}"),
        Input::Request { ticket, request } => match request {
            Request::Txn { client, txn_id, call, .. } => format!("{ticket:?} {client} {txn_id} {call:?}"),
            request => format!("{ticket:?} {request:?}"),
        },
    }
}

fn brief_answer(answer: &Answer) -> String {
    match answer {
        Answer::Txn(success, txn) => {
            format!("{success:?} {} {} replayed {} {:?}", txn.txn_id, txn.state, txn.replayed, txn.end_reason)
        }
        Answer::Problem(problem) => format!("{} {}", problem.code, problem.detail),
        answer => format!("{answer:?}"),
    }
}
