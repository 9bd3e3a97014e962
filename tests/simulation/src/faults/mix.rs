//! The [`Mix`]: the configuration of one run, drawn from its seed. It sets the actors, the coordinator's limits and the
//! fault rates.
//!
//! Each seed enables a different subset of the faults ("swarm testing"). A run with every fault at once seldom makes
//! enough progress to expose a bug.

use ratified_coordinator::spi::{Periods, writer::BatchCapacity};
use ratified_core::Limits;
use ratified_runtime::UnnamedPolicy;

use crate::{defects::model_defect::SeededDefect, model::rng::Rng};

/// The configuration of one run. Probabilities are per mille, and times are in simulated milliseconds.
#[derive(Debug, Clone)]
pub struct Mix {
    /// The deliberate bug that is active, if any. Tests use it to check the simulation itself.
    pub defect: SeededDefect,
    /// The coordinator's limits.
    pub limits: Limits,
    /// The maximum number of requests and bytes in one batch of the group commit.
    pub batch_capacity: BatchCapacity,
    /// The intervals of the coordinator's sweeps, which abort timed-out transactions and remove old data.
    pub periods: Periods,
    /// The time at which all faults stop.
    pub heal_at: u64,
    /// The probability that a message is lost.
    pub loss: u64,
    /// The probability that a message arrives twice.
    pub duplication: u64,
    /// The maximum delay of a message, unless `long_delay` applies.
    pub delay_ms: u64,
    /// The probability that a message is delayed beyond the caller's timeout.
    pub long_delay: u64,
    /// The probability that the coordinator crashes, at each of its crash points.
    pub crash: u64,
    /// The probability that a batch's write or sync fails.
    pub storage_error: u64,
    /// The maximum time for which the coordinator waits to add more requests to a batch.
    pub batch_delay_ms: u64,
    /// The maximum duration of a sync.
    pub sync_ms: u64,
    /// The mean interval between process and clock faults. 0 disables them.
    pub chaos_every_ms: u64,
    /// Whether the coordinator's clocks jump.
    pub clock_jumps: bool,
    /// Whether actors are killed, frozen, or left running as zombies after they were replaced.
    pub process_faults: bool,
    /// The number of jobs that run under a checkpointing engine.
    pub jobs: u64,
    /// The number of records in each source partition of a job.
    pub records: u64,
    /// The number of self-checkpointing jobs, which store their source position in the coordinator.
    pub self_jobs: u64,
    /// Whether the first self-checkpointing job uses direct commit, in which its database decides each outcome.
    pub direct: bool,
    /// The number of clients that send arbitrary requests.
    pub random_clients: u64,
    /// The number of members in the check-back group. As in RocketMQ, the coordinator requests the outcomes of some
    /// prepared transactions from this group.
    pub groups: u64,
    /// The number of participants: external systems that poll the coordinator for decisions, and acknowledge them.
    pub participants: u64,
    /// The probability that an engine restarts its job for no reason, in each iteration of its loop.
    pub restarts: u64,
    /// The probability that a write or flush in the sink fails.
    pub sink_failure: u64,
    /// Whether an operator acts while faults occur. It forces outcomes, declares participants gone and deletes clients.
    pub operator: bool,
    /// Whether engines sometimes restore an older checkpoint than the newest.
    pub rewinds: bool,
    /// Whether the prepared transactions of engine jobs have a timeout.
    pub prepared_timeouts: bool,
    /// How a worker treats a transaction that was prepared at or before the restored checkpoint, but that no worker's
    /// snapshot lists: it fails, or leaves the transaction prepared.
    pub unnamed: UnnamedPolicy,
    /// Whether workers send their attempt number as a fencing token (a *generation*). The coordinator then rejects a
    /// late worker of an older attempt, which could otherwise fence the current one.
    pub generations: bool,
    /// Whether the second participant, `p1`, never runs and is never declared gone. Its transactions then cannot end.
    pub stuck_participant: bool,
    /// The time at which a backup is taken, if any. The end of the run restores and checks it.
    pub backup_at: Option<u64>,
}

impl Mix {
    /// Draws a configuration. The fields are drawn in the order written, so reordering them changes every seed's run.
    pub fn draw(rng: &mut Rng, defect: SeededDefect) -> Self {
        // In a calm run, every configurable fault rate is 0.
        let is_calm = rng.permille(60);
        let fault_rate = |rng: &mut Rng, rates: &[u64]| if is_calm { 0 } else { *rng.pick(rates) };
        // How long a client may be idle before the coordinator deletes it. `None` means forever.
        let client_retention_ms = *rng.pick(&[None, None, Some(400), Some(1500)]);
        Self {
            defect,
            limits: draw_limits(rng, client_retention_ms),
            batch_capacity: BatchCapacity {
                requests: *rng.pick(&[1, 2, 8, 64]),
                bytes: *rng.pick(&[64, 600, 1 << 20]),
            },
            periods: Periods {
                // These sweeps abort timed-out transactions, remove outcomes by age, and remove outcomes by count.
                timeouts_ms: *rng.pick(&[40, 150, 600]),
                expiry_ms: *rng.pick(&[50, 300, 900]),
                gc_ms: *rng.pick(&[50, 300, 900]),
            },
            heal_at: *rng.pick(&[700, 1200, 2500]),
            loss: fault_rate(rng, &[0, 0, 20, 80, 250]),
            duplication: fault_rate(rng, &[0, 20, 80, 300]),
            delay_ms: *rng.pick(&[1, 3, 10, 60]),
            long_delay: fault_rate(rng, &[0, 0, 5, 30, 80]),
            crash: fault_rate(rng, &[0, 1, 3, 8, 25]),
            storage_error: fault_rate(rng, &[0, 0, 0, 5, 30]),
            batch_delay_ms: *rng.pick(&[0, 1, 4, 12]),
            sync_ms: *rng.pick(&[1, 4, 15, 60]),
            chaos_every_ms: fault_rate(rng, &[0, 20, 60, 200]),
            clock_jumps: rng.coin(),
            process_faults: rng.coin(),
            jobs: *rng.pick(&[0, 1, 1, 2]),
            records: *rng.pick(&[6, 14, 30]),
            self_jobs: *rng.pick(&[0, 0, 1, 2]),
            random_clients: *rng.pick(&[0, 0, 1, 2, 3]),
            participants: *rng.pick(&[0, 1, 2]),
            restarts: fault_rate(rng, &[0, 0, 5, 30]),
            sink_failure: fault_rate(rng, &[0, 4, 4, 30]),
            operator: rng.permille(400),
            rewinds: rng.permille(300),
            prepared_timeouts: rng.permille(100),
            stuck_participant: rng.permille(150),
            // The remaining fields draw from copies of the generator: see `peek`. Fields with the same second argument
            // use the same random number, and a different argument selects a later one.
            unnamed: *peek(rng, 0).pick(&[UnnamedPolicy::LeaveAlone, UnnamedPolicy::Fail]),
            generations: peek(rng, 0).permille(300),
            backup_at: *peek(rng, 0).pick(&[None, Some(300), None, None, Some(600)]),
            direct: peek(rng, 2).coin(),
            groups: if peek(rng, 1).permille(250) { 2 } else { 0 },
        }
    }
}

/// Returns a copy of the generator, advanced by `skip` draws.
///
/// Tests record random seeds whose runs find particular bugs. One more draw from `rng` itself would shift all later
/// draws, and so change those runs. A draw from a copy shifts nothing.
fn peek(rng: &Rng, skip: usize) -> Rng {
    let mut copy = rng.clone();
    for _ in 0..skip {
        copy.next();
    }
    copy
}

/// Draws the coordinator's limits. Most values are small, so that a short run reaches them.
///
/// The coordinator stores the outcomes of finished transactions per client, which is like a Kafka transactional id. The
/// first five limits control when it removes an outcome:
///
/// - By count: once `persist_count` newer outcomes exist, and it is `gc_retention_ms` old.
/// - By age: after `persist_time_ms`, unless it is among the `min_committed_per_client` newest commits.
/// - At once, if the client has more than `max_outcomes_per_client`.
fn draw_limits(rng: &mut Rng, client_retention_ms: Option<u64>) -> Limits {
    let persist_count = *rng.pick(&[0, 1, 2, 3, 8]);
    Limits {
        persist_count,
        persist_time_ms: *rng.pick(&[60, 250, 1000, 1_000_000]),
        min_committed_per_client: persist_count / 2,
        gc_retention_ms: *rng.pick(&[0, 30, 200, 1_000_000]),
        max_outcomes_per_client: *rng.pick(&[1, 3, 5, 12, 1000]),
        client_retention_ms,
        max_clients: 1000,
        max_open_per_client: *rng.pick(&[3, 6, 1000]),
        max_unfinished_per_client: 10_000,
        // The number of long polls and multi-step requests that may wait at once.
        max_waiting: *rng.pick(&[0, 1, 1000]),
        max_audit_records: 10_000,
        audit_retention_ms: 1_000_000,
        // The number of entries that one step of a large request or of a compaction processes.
        page: *peek(rng, 0).pick(&[1, 2, 256, 256]),
    }
}
