//! Starts and stops the simulated coordinator, and makes its clocks jump.
//!
//! A start runs the real `load`, which rebuilds the state machine from the disk. The simulation may crash the
//! coordinator during that load. After a successful load, the `oracle`, the simulation's reference model, checks the
//! recovered state. Every exit and every failed load schedules another start.
//!
//! At each crash, coverage counters (*probes*) record how far the coordinator's work had progressed. Prefixes such as
//! `C01` in their names are the crash points in `tests/failure-cases.md`.

use std::{
    collections::{BTreeMap, VecDeque},
    rc::Rc,
};

use ratified_coordinator::spi::{
    Clock,
    store::codec::Meta,
    writer::{RandomIds, Sweeps, load},
};
use ratified_protocol::{Code, LoadNonce};
use uuid::Uuid;

use super::{CLUSTER_ID, CoordinatorProcess, ExitReason, SimClock};
use crate::{
    coverage::probes::Probe,
    invariants::BatchStats,
    model::{disk::LoadCrashPoint, scheduler::Event, world::World},
};

const LOAD_CRASH_POINTS: [LoadCrashPoint; 4] =
    [LoadCrashPoint::Reading, LoadCrashPoint::Rewritten, LoadCrashPoint::Written, LoadCrashPoint::Synced];

impl World {
    /// Handles the exit of the process: the disk may lose unsynced batches, and a restart is scheduled.
    pub(super) fn handle_exit(self: &Rc<Self>, process: &CoordinatorProcess) {
        let (lost, survived) = self.draw(|rng| self.disk.crash(rng));
        // Once the run's faults have stopped (`is_healed`), the coordinator restarts at once.
        let downtime = if self.is_healed.get() { 1 } else { self.draw(|rng| rng.between(1, 120)) };
        self.scheduler.borrow_mut().schedule_after(downtime, Event::StartCoordinator);
        self.trace(|| format!("coordinator down, {lost} batches lost, {survived} survived unsynced"));

        // Count the kinds of change that the exit interrupted, in the batch being filled and in the batch being synced.
        let unwritten = &process.next_batch;
        let unsynced = &process.in_flight_batch;
        let mut probes = self.probes.borrow_mut();
        probes.add(Probe::C00DecisionNotWritten, unwritten.decisions);
        let decision_probe = if survived > 0 { Probe::C01DecisionSurvived } else { Probe::C01DecisionLost };
        probes.add(decision_probe, unsynced.decisions);
        probes.add(Probe::C07OutcomesNotFlushed, unsynced.max_outcomes_per_client());
        probes.add(Probe::C10TerminalUnsynced, unsynced.terminated);
        probes.add(Probe::C14EvictionUnsynced, unsynced.evicted + unwritten.evicted);
        self.oracle.borrow_mut().record_crash(&mut probes);
    }

    /// Loads the coordinator from the disk and checks the recovered state. Does nothing if it is already running.
    pub fn start_coordinator(self: &Rc<Self>) {
        if self.coordinator.borrow().process.is_some() {
            return;
        }
        // Decide whether and where this load crashes. `mix.crash` is the run's probability per crash point, and a load
        // has four of them.
        let will_crash = self.draw_fault(self.mix.crash.saturating_mul(4));
        let planned_crash = if will_crash { Some(self.draw(|rng| *rng.pick(&LOAD_CRASH_POINTS))) } else { None };
        self.disk.state().load_crash_point = planned_crash;
        let had_unsynced = self.disk.state().has_unsynced();
        let clock = SimClock::default();
        // The clone is another handle to the same disk.
        let mut disk = self.disk.clone();
        // The nonce identifies this load, and the cluster id identifies a new store. Both are random in production.
        let nonce = LoadNonce::new(Uuid::from_u128(self.scheduler.borrow_mut().next_unique_id().into()));
        let ids = RandomIds { cluster_id: CLUSTER_ID, nonce };
        let loaded = match load(&mut disk, self.mix.limits, self.mix.batch_capacity, &clock, ids) {
            Ok(loaded) => loaded,
            Err(error) => return self.handle_failed_load(planned_crash, had_unsynced, &error.to_string()),
        };
        if had_unsynced {
            self.hit_probe(Probe::LoadedUnsyncedTail);
        }

        // Check the recovered state machine against the oracle, and then run its own consistency checks.
        let machine = loaded.pipeline.machine();
        let mut probes = self.probes.borrow_mut();
        let result = self.oracle.borrow_mut().check_recovery(machine, &self.disk, clock.now(), &mut probes);
        drop(probes);
        self.check(result);
        self.check(ratified_core::check_invariants(machine));

        self.trace(|| format!("coordinator up, load {}", loaded.history.store_id().max_load_count()));
        let process = CoordinatorProcess {
            sweeps: Sweeps::new(self.mix.periods, clock.now().uptime),
            pipeline: loaded.pipeline,
            clock,
            started_at: self.now(),
            clock_skew_ms: 0,
            claim: loaded.claim,
            inbox: VecDeque::new(),
            sweep_lag_ms: 0,
            pending: BTreeMap::new(),
            sync_number: None,
            next_batch: BatchStats::default(),
            in_flight_batch: BatchStats::default(),
        };
        self.schedule_writer_turn(&process);
        self.coordinator.borrow_mut().process = Some(process);
    }

    /// Treats a failed load as a crash and schedules another start. A load may fail only by an injected fault.
    fn handle_failed_load(&self, planned_crash: Option<LoadCrashPoint>, had_unsynced: bool, error: &str) {
        // Find the cause of the failure. The disk clears `load_crash_point` when it crashes the load there. If the
        // field is still set, the planned crash never happened, and something else failed first.
        let failed_earlier = self.disk.state().load_crash_point.is_some();
        let crashed_at = if failed_earlier { None } else { planned_crash };
        match crashed_at {
            Some(LoadCrashPoint::Reading) => self.hit_probe(Probe::C17LoadRead),
            Some(LoadCrashPoint::Rewritten) => self.hit_probe(Probe::C17LoadRewritten),
            Some(LoadCrashPoint::Written) => self.hit_probe(Probe::C17LoadWritten),
            Some(LoadCrashPoint::Synced) => self.hit_probe(Probe::C17LoadSynced),
            // The simulated disk returned an injected I/O error.
            None if error.contains("input/output") => self.hit_probe(Probe::C18LoadFailed),
            // No injected fault explains the failure.
            None => self.record_violation(|| format!("a load was refused: {error}")),
        }
        let (lost, _) = self.draw(|rng| self.disk.crash(rng));
        self.scheduler.borrow_mut().schedule_after(5, Event::StartCoordinator);
        // A batch survived the previous crash without being synced, and this second crash has lost it.
        if had_unsynced && lost > 0 {
            self.hit_probe(Probe::UnsyncedTailVanished);
        }
    }

    /// Kills the coordinator, as a power failure does.
    pub fn crash_coordinator(self: &Rc<Self>) {
        // An action that returns an error makes the process exit.
        self.with_coordinator(|_| Err(ExitReason::Crash));
    }

    /// Shuts the coordinator down gracefully. It syncs all applied changes, stores its uptime, and rejects the
    /// requests that still wait. A crash can interrupt the shutdown.
    pub fn shut_down_coordinator(self: &Rc<Self>) {
        self.with_coordinator(|process| {
            self.hit_probe(Probe::GracefulStop);
            self.drain_pipeline(process)?;
            // Store the uptime, so that the next process's monotonic clock continues from it.
            let uptime = Meta::Uptime(process.uptime());
            self.write_batch(process, &[uptime])?;
            self.drain_pipeline(process)?;
            // Reject the applied requests that still wait, such as long polls, and then those that were never applied.
            for ticket in process.pipeline.take_waiting() {
                if let Some((call_id, _)) = process.pending.remove(&ticket) {
                    self.reject(call_id, Code::ShuttingDown);
                }
            }
            for queued in std::mem::take(&mut process.inbox) {
                self.reject(queued.envelope.call_id, Code::ShuttingDown);
            }
            // `Crash` is reused here to end the process. Everything is synced, so this exit loses nothing.
            Err(ExitReason::Crash)
        });
    }

    /// Writes and syncs the group commit's batches until none is left, without advancing time. A batch is *in flight*
    /// while it is written but not synced.
    fn drain_pipeline(&self, process: &mut CoordinatorProcess) -> Result<(), ExitReason> {
        self.write_batch(process, &[])?;
        while process.pipeline.is_in_flight() {
            self.finish_sync(process)?;
            self.release_replies(process)?;
            self.write_batch(process, &[])?;
        }
        Ok(())
    }

    /// Makes the coordinator's clocks jump. The wall clock moves in either direction. The monotonic clock only moves
    /// forward, as it does when a machine resumes from suspension.
    pub fn jump_clock(&self) {
        // The wall clock jumps by up to 10,000 seconds.
        let wall_jump_ms = self.draw(|rng| rng.between(0, 20_000_000)) as i64 - 10_000_000;
        let monotonic_jump_ms = self.draw(|rng| rng.between(0, 900));
        let mut host = self.coordinator.borrow_mut();
        host.wall_skew_ms += wall_jump_ms;
        if let Some(process) = &mut host.process {
            process.clock_skew_ms += monotonic_jump_ms;
        }
        self.hit_probe(Probe::ClockJumped);
    }
}
