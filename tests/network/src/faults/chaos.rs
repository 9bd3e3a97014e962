//! Injects the faults that strike from outside a host: crashes, network faults, disk errors and job failovers.
//!
//! The hosts and their network are simulated by the crate turmoil (`Sim`). The main loop calls [`Chaos::step`] before
//! each step of the simulation. Crashes and network faults are repaired after a random time. After three to eight
//! simulated seconds the run "heals", and no more faults occur.

use std::time::Duration;

use ratified_runtime::spi::Point;
use turmoil::Sim;

use crate::{
    actors::{engine_job, self_checkpointing_job},
    model::{
        entropy::Rng,
        pending_store,
        world::{CLIENT_HOSTS, COORDINATOR, Host, World},
    },
};

/// The latency of a repaired link.
const NORMAL_LATENCY_MS: u64 = 15;

/// The action that ends a fault.
enum Repair {
    /// Restarts a crashed host.
    Restart(Host),
    /// Restores the link between a host and the coordinator.
    Link(Host),
}

/// The fault schedule of one run.
pub struct Chaos {
    world: World,
    rng: Rng,
    heal_at_ms: u64,
    /// The time between two faults ranges from half of this to twice this.
    fault_interval_ms: u64,
    next_fault_ms: u64,
    /// The pending repairs, as pairs of the due time in milliseconds and the action.
    repairs: Vec<(u64, Repair)>,
    crashed_hosts: Vec<Host>,
}

/// Returns a hook that sometimes crashes a job's host at a [`Point`], which is a step of the SDK's commit protocol. The
/// hook only requests the crash. It happens before the next step of the simulation, so the job receives no further
/// response.
pub fn crash_at_points(world: &World, host: Host) -> impl Fn(Point) + Send + Sync + 'static {
    let world = world.clone();
    move |point| {
        // The campaign requires crashes at these two points, and its few seeds could otherwise miss them.
        let odds = if matches!(point, Point::Prepared | Point::Decided) { 15 } else { 40 };
        if world.draw_fault_one_in(odds) {
            world.count(match point {
                Point::Begun => "killed at begun",
                Point::PreCommitted => "killed at pre-committed",
                Point::Prepared => "killed at prepared",
                Point::Decided => "killed at decided",
                Point::Applied => "killed at applied",
                _ => "killed at acked",
            });
            world.trace(format!("{host} dies at {point:?}"));
            world.request_crash(host);
        }
    }
}

impl Chaos {
    /// Draws how frequent the faults of a run are, and when they stop.
    pub fn new(world: World, mut rng: Rng) -> Self {
        let heal_at_ms = rng.between(3000, 8000);
        let fault_interval_ms = rng.pick(&[150, 300, 600, 1200]);
        Self {
            world,
            rng,
            heal_at_ms,
            fault_interval_ms,
            next_fault_ms: 0,
            repairs: Vec::new(),
            crashed_hosts: Vec::new(),
        }
    }

    /// Returns the time at which the faults stop.
    pub fn heal_at_ms(&self) -> u64 {
        self.heal_at_ms
    }

    /// Performs the requested crashes, and the repairs and faults that are due.
    pub fn step(&mut self, sim: &mut Sim<'_>) {
        let now = self.world.now_ms();
        for host in self.world.take_crash_requests() {
            self.crash(sim, host);
        }
        if now >= self.heal_at_ms && !self.world.is_healed() {
            self.heal(sim);
        }
        let repairs = std::mem::take(&mut self.repairs);
        let (due, later): (Vec<_>, Vec<_>) = repairs.into_iter().partition(|(due_ms, _)| *due_ms <= now);
        self.repairs = later;
        for (_, repair) in due {
            self.repair(sim, repair);
        }
        if now >= self.next_fault_ms && !self.world.is_healed() {
            self.next_fault_ms = now + self.rng.between(self.fault_interval_ms / 2, self.fault_interval_ms * 2);
            self.inject_fault(sim);
        }
    }

    fn inject_fault(&mut self, sim: &mut Sim<'_>) {
        let host = self.rng.pick(&CLIENT_HOSTS);
        // Some arms inject a fault and return. The others break the host's link to the coordinator, and evaluate to the
        // fault's name for the trace. The code after the `match` schedules the repair of that link.
        let link_fault = match self.rng.below(11) {
            0 | 1 => {
                self.crash(sim, COORDINATOR);
                return;
            }
            2 => {
                self.crash(sim, host);
                return;
            }
            3 => {
                // A power loss is a crash during a network partition. The other side therefore does not see the
                // connections close, and has to time out.
                sim.partition(host, COORDINATOR);
                let victim = if self.rng.one_in(2) { host } else { COORDINATOR };
                self.crash(sim, victim);
                "power losses"
            }
            4 => {
                sim.partition(host, COORDINATOR);
                "partitions"
            }
            5 => {
                sim.partition_oneway(host, COORDINATOR);
                "requests silenced"
            }
            6 => {
                sim.partition_oneway(COORDINATOR, host);
                "answers silenced"
            }
            7 => {
                // A held link buffers its messages, and delivers them when it is released.
                sim.hold(host, COORDINATOR);
                "links held"
            }
            8 => {
                sim.set_link_latency(host, COORDINATOR, Duration::from_millis(self.rng.between(150, 900)));
                "latency spikes"
            }
            9 => {
                // A failover moves a job to the other of its two hosts.
                let (job, [first, second]) = self.rng.pick(&[
                    (self_checkpointing_job::JOB, ["split-a", "split-b"]),
                    (engine_job::JOB, ["engine-a", "engine-b"]),
                ]);
                let new_host = if self.world.placement(job) == first { second } else { first };
                self.world.trace(format!("{job} is placed on {new_host}"));
                self.world.place(job, new_host);
                self.world.count("failovers");
                return;
            }
            _ => {
                // The coordinator's disk starts to fail after up to five more operations.
                self.world.disk().successes_before_failure = Some(self.rng.below(6));
                self.world.count("disk failures");
                return;
            }
        };
        self.world.count(link_fault);
        self.world.trace(format!("{link_fault}: {host}"));
        let duration_ms = self.rng.pick(&[100, 400, 900, 2500]);
        self.repairs.push((self.world.now_ms() + duration_ms, Repair::Link(host)));
    }

    fn crash(&mut self, sim: &mut Sim<'_>, host: Host) {
        if self.crashed_hosts.contains(&host) {
            return;
        }
        self.world.count(if host == COORDINATOR { "coordinator crashes" } else { "other crashes" });
        sim.crash(host);
        if host == COORDINATOR {
            // The crash loses some of the write batches that the coordinator has not synced yet.
            let (lost, kept) = self.world.disk().crash(&mut self.rng);
            self.world.trace(format!("{host} crashes, {lost} batches lost, {kept} kept by chance"));
            for _ in 0..lost {
                self.world.count("unsynced batches lost");
            }
            for _ in 0..kept {
                self.world.count("unsynced batches kept");
            }
        } else {
            self.world.trace(format!("{host} crashes"));
            // The host's local disk may lose data, and the stream engine stops waiting for an attempt on that host.
            pending_store::on_host_crash(&self.world, host);
            engine_job::on_host_crash(&self.world, host);
        }
        self.crashed_hosts.push(host);
        let duration_ms = self.rng.pick(&[20, 100, 400, 1500]);
        self.repairs.push((self.world.now_ms() + duration_ms, Repair::Restart(host)));
    }

    fn repair(&mut self, sim: &mut Sim<'_>, repair: Repair) {
        match repair {
            Repair::Restart(host) => {
                self.world.trace(format!("{host} comes back"));
                self.crashed_hosts.retain(|crashed| *crashed != host);
                sim.bounce(host);
            }
            Repair::Link(host) => {
                self.world.trace(format!("{host} is reached again"));
                sim.release(host, COORDINATOR);
                sim.repair(host, COORDINATOR);
                sim.set_link_latency(host, COORDINATOR, Duration::from_millis(NORMAL_LATENCY_MS));
            }
        }
    }

    /// Stops the faults and repairs all links. Crashed hosts still restart at their scheduled time.
    fn heal(&mut self, sim: &mut Sim<'_>) {
        self.world.trace("everything heals");
        self.world.heal();
        for host in CLIENT_HOSTS {
            self.repair(sim, Repair::Link(host));
        }
        self.repairs.retain(|(_, repair)| matches!(repair, Repair::Restart(_)));
        // A coordinator cannot recover from a disk error while it runs, so it has to restart.
        if self.world.disk().successes_before_failure.take().is_some() {
            self.crash(sim, COORDINATOR);
        }
    }
}
