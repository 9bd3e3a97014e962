//! How the coordinator starts and ends: loads that are cut short, power cuts, stops in good order, clocks that jump.

use std::{
    collections::{BTreeMap, VecDeque},
    rc::Rc,
};

use ratified_coordinator::{
    Clock,
    store::codec::Meta,
    writer::{Drawn, Sweeps, load},
};
use ratified_protocol::{Code, LoadNonce};
use uuid::Uuid;

use super::{CLUSTER_ID, CoordinatorProcess, ExitReason, SimClock};
use crate::{
    coverage::probes::Probe,
    invariants::BatchStats,
    model::{disk::LoadCrashPoint, scheduler::Event, world::World},
};

impl World {
    /// What is left of a process that ended: the disk.
    pub(super) fn handle_exit(self: &Rc<Self>, up: &CoordinatorProcess) {
        let mut kernel = self.scheduler.borrow_mut();
        let (lost, survived) = self.disk.crash(&mut kernel.rng);
        let wait = if self.is_healed.get() { 1 } else { kernel.rng.between(1, 120) };
        kernel.schedule_after(wait, Event::StartCoordinator);
        drop(kernel);
        self.trace(|| format!("coordinator down, {lost} batches lost, {survived} survived unsynced"));
        let mut probes = self.probes.borrow_mut();
        probes.add(Probe::C00DecisionNotWritten, up.next_batch.decisions);
        let point = if survived > 0 { Probe::C01DecisionSurvived } else { Probe::C01DecisionLost };
        probes.add(point, up.in_flight_batch.decisions);
        probes.add(Probe::C07OutcomesNotFlushed, up.in_flight_batch.max_outcomes_per_client());
        probes.add(Probe::C10TerminalUnsynced, up.in_flight_batch.terminated);
        probes.add(Probe::C14EvictionUnsynced, up.in_flight_batch.evicted + up.next_batch.evicted);
        self.oracle.borrow_mut().record_crash(&mut probes);
    }

    /// Starts the coordinator: the real load, cut short at times.
    pub fn start_coordinator(self: &Rc<Self>) {
        if self.coordinator.borrow().process.is_some() {
            return;
        }
        let cut = self.draw_fault(self.mix.crash.saturating_mul(4)).then(|| {
            let cuts =
                [LoadCrashPoint::Reading, LoadCrashPoint::Rewritten, LoadCrashPoint::Written, LoadCrashPoint::Synced];
            self.draw(|rng| *rng.pick(&cuts))
        });
        self.disk.state().load_crash_point = cut;
        let had_tail = self.disk.state().has_unsynced();
        let clock = SimClock::default();
        let mut disk = self.disk.clone();
        let nonce = LoadNonce::new(Uuid::from_u128(self.scheduler.borrow_mut().next_unique_id().into()));
        let drawn = Drawn { cluster_id: CLUSTER_ID, nonce };
        let loaded = match load(&mut disk, self.mix.limits, self.mix.batch_capacity, &clock, drawn) {
            Ok(loaded) => loaded,
            Err(error) => return self.load_failed(cut, had_tail, &error.to_string()),
        };
        self.probes.borrow_mut().add(Probe::LoadedUnsyncedTail, u64::from(had_tail));
        let mut probes = self.probes.borrow_mut();
        let mut oracle = self.oracle.borrow_mut();
        let verdict = oracle.check_recovery(loaded.pipeline.machine(), &self.disk, clock.now(), &mut probes);
        drop((probes, oracle));
        self.check(verdict);
        self.check(ratified_core::check_all(loaded.pipeline.machine()));
        self.trace(|| format!("coordinator up, load {}", loaded.history.store_id().newest_loads()));
        let up = CoordinatorProcess {
            sweeps: Sweeps::new(self.mix.periods, clock.now().uptime),
            pipeline: loaded.pipeline,
            clock,
            started_at: self.now(),
            clock_skew_ms: 0,
            claim: loaded.claim,
            inbox: VecDeque::new(),
            pending: BTreeMap::new(),
            sync_number: None,
            next_batch: BatchStats::default(),
            in_flight_batch: BatchStats::default(),
        };
        self.schedule_writer_turn(&up);
        self.coordinator.borrow_mut().process = Some(up);
    }

    fn load_failed(&self, cut: Option<LoadCrashPoint>, had_tail: bool, error: &str) {
        let still_there = self.disk.state().load_crash_point.is_some();
        match cut.filter(|_| !still_there) {
            Some(LoadCrashPoint::Reading) => self.hit_probe(Probe::C17LoadRead),
            Some(LoadCrashPoint::Rewritten) => self.hit_probe(Probe::C17LoadRewritten),
            Some(LoadCrashPoint::Written) => self.hit_probe(Probe::C17LoadWritten),
            Some(LoadCrashPoint::Synced) => self.hit_probe(Probe::C17LoadSynced),
            None if error.contains("input/output") => self.hit_probe(Probe::C18LoadFailed),
            None => self.record_violation(|| format!("a load was refused: {error}")),
        }
        let mut kernel = self.scheduler.borrow_mut();
        let (lost, _) = self.disk.crash(&mut kernel.rng);
        kernel.schedule_after(5, Event::StartCoordinator);
        drop(kernel);
        self.probes.borrow_mut().add(Probe::UnsyncedTailVanished, u64::from(had_tail && lost > 0));
    }
}

impl World {
    /// Chaos for the coordinator: power off, or a stop in good order.
    pub fn stop_coordinator(self: &Rc<Self>, graceful: bool) {
        self.with_coordinator(|up| {
            if graceful {
                self.hit_probe(Probe::GracefulStop);
                self.drain_pipeline(up)?;
                let uptime = Meta::Uptime(up.clock.now().uptime);
                self.write_batch(up, &[uptime])?;
                self.drain_pipeline(up)?;
                let waiting = up.pipeline.take_waiting();
                let parked =
                    waiting.into_iter().filter_map(|ticket| up.pending.remove(&ticket)).map(|(token, _)| token);
                let queued = std::mem::take(&mut up.inbox).into_iter().map(|arrival| arrival.envelope.call_id);
                parked.chain(queued).for_each(|token| self.reject(token, Code::ShuttingDown));
            }
            Err(ExitReason::Crash)
        });
    }

    fn drain_pipeline(&self, up: &mut CoordinatorProcess) -> Result<(), ExitReason> {
        self.write_batch(up, &[])?;
        while up.pipeline.is_in_flight() {
            self.finish_sync(up)?;
            self.release_replies(up)?;
            self.write_batch(up, &[])?;
        }
        Ok(())
    }

    /// Chaos for the clocks: the wall clock jumps both ways, a suspended machine's monotonic one only ahead.
    pub fn jump_clock(&self) {
        let (wall, ahead) = self.draw(|rng| (rng.between(0, 20_000_000) as i64 - 10_000_000, rng.between(0, 900)));
        let mut node = self.coordinator.borrow_mut();
        node.wall_skew += wall;
        if let Some(up) = &mut node.process {
            up.clock_skew_ms += ahead;
        }
        self.hit_probe(Probe::ClockJumped);
    }
}
