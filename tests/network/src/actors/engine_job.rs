//! A simulated job under a checkpointing engine such as Flink. This file plays the engine. The job has one to three
//! workers, which each write through the SDK's real [`EngineSink`].
//!
//! At a checkpoint, each worker prepares its transaction. When the engine notifies it that the checkpoint is complete,
//! it commits. That notification may be lost or late. After a failure, the engine starts a new *attempt* of the job
//! from the last completed checkpoint. The old workers may keep running, and are then called *zombies*.
//!
//! The engine is otherwise correct. It completes checkpoints only for its newest attempt, and starts no attempt while
//! an older one may still be opening its sinks.

use std::time::Duration;

use futures_util::future::join_all;
use ratified_runtime::{
    Barrier, CheckpointId, EngineSink, EngineSinkBuilder, RuntimeError, SinkName, Snapshot, SnapshotElement, Worker,
    testkit::MemorySink,
};

use super::{error_variant_name, owner_name, transaction_timeout};
use crate::{
    defects::SeededDefect,
    faults::chaos,
    invariants::job_errors::is_unexpected,
    model::{
        pending_store::PendingDisk,
        sink,
        sink::Record,
        world::{Host, RECORDS, World, coordinator_api},
    },
};

/// The name of the job in the sink.
pub const JOB: &str = "engine";
/// An offset beyond the end of the source. Only zombies write it, so it must never be published.
const STALE_OFFSET: u64 = 1_000_000;

/// The engine's own state, which survives crashes of the job's hosts.
#[derive(Debug, Default)]
pub struct EngineJobState {
    newest_attempt: u64,
    /// The id of the last checkpoint that was started, whether or not it completed.
    newest_checkpoint: u64,
    last_completed: CompletedCheckpoint,
    /// The host on which an attempt is opening its sinks, if any.
    opening_on: Option<Host>,
    /// Whether a completed checkpoint covers all records, and all its transactions are committed.
    pub is_done: bool,
}

#[derive(Debug, Clone, Default)]
struct CompletedCheckpoint {
    /// 0 until the first checkpoint completes.
    id: u64,
    /// The offset of the next record to read.
    offset: u64,
    /// The serialized [`SnapshotElement`]s of all workers, which describe their prepared transactions.
    elements: Vec<Vec<u8>>,
}

/// Lets the engine start a new attempt if the crashed host was opening one.
pub fn on_host_crash(world: &World, host: Host) {
    let mut engine = world.engine_job();
    if engine.opening_on == Some(host) {
        engine.opening_on = None;
    }
}

/// One execution of the job, from a restored checkpoint until it finishes or fails.
struct Attempt {
    world: World,
    number: u64,
    offset: u64,
    workers: Vec<EngineSink<MemorySink<Record>>>,
}

/// Runs attempts until the job is done. Two hosts run this function, and each is active only while `world.placement`
/// names it. A simulated failover changes the placement.
pub async fn run(world: World, host: Host) {
    loop {
        // Opening a sink fences its other owners, and aborts the transactions that the restored checkpoint does not
        // list. If an old attempt opened late, it could therefore abort the transactions of a checkpoint that a newer
        // attempt has completed. A new attempt waits to prevent that, unless the planted defect removes the wait.
        let must_wait_for_open =
            world.engine_job().opening_on.is_some() && world.defect != SeededDefect::SupersededAttemptOpens;
        if world.placement(JOB) != host || world.engine_job().is_done || must_wait_for_open {
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        }
        let (number, checkpoint) = {
            let mut engine = world.engine_job();
            engine.newest_attempt += 1;
            engine.opening_on = Some(host);
            (engine.newest_attempt, engine.last_completed.clone())
        };
        world.trace(format!("{host} attempt {number} from checkpoint {} at {}", checkpoint.id, checkpoint.offset));
        if let Err(error) = run_attempt(&world, host, number, checkpoint).await {
            world.trace(format!("{host} attempt {number} fails: {}", error_variant_name(&error)));
            // A superseded attempt may fail with any error. The newest one may fail only because of a fault.
            if is_unexpected(&error) && world.engine_job().newest_attempt == number {
                world.record_violation(format!("{host} attempt {number}: {error}"));
            }
        }
        world.sleep_up_to(150).await;
    }
}

async fn run_attempt(
    world: &World,
    host: Host,
    number: u64,
    checkpoint: CompletedCheckpoint,
) -> Result<(), RuntimeError> {
    world.count("engine attempts");
    let parallelism = 1 + world.random_below(3) as u32;
    // Each element of the checkpoint is a prepared transaction. Give each to a random worker, as a rescale may.
    let mut elements_by_worker = vec![Vec::new(); parallelism as usize];
    for bytes in &checkpoint.elements {
        let element = SnapshotElement::from_bytes(bytes)?;
        let worker = world.random_below(u64::from(parallelism)) as usize;
        elements_by_worker[worker].push(element);
    }
    // Open the sinks of all workers concurrently. Each commits the transactions that it was given.
    let opens = elements_by_worker.into_iter().zip(0..).map(|(elements, index)| {
        let snapshot = Snapshot::from_elements(elements);
        let worker = Worker::new(index, parallelism).expect("a worker");
        // Until a checkpoint has completed, the coordinator may not know the job yet. Such an attempt declares a first
        // start, which lets the SDK register the job.
        let builder = sink_builder(world, host, checkpoint.id == 0, worker);
        builder.open(sink_name(), Some(CheckpointId::new(checkpoint.id)), [snapshot])
    });
    let mut workers = Vec::new();
    let open_results = join_all(opens).await;
    world.engine_job().opening_on = None;
    for result in open_results {
        workers.push(result?);
    }
    let mut attempt = Attempt { world: world.clone(), number, offset: checkpoint.offset, workers };
    match attempt.process_records().await {
        Ok(()) => {
            for worker in attempt.workers {
                worker.close().await?;
            }
            Ok(())
        }
        Err(error) => {
            attempt.maybe_leave_zombies();
            Err(error)
        }
    }
}

fn sink_name() -> SinkName {
    JOB.parse().expect("a name")
}

/// Configures one worker's sink. `pending` is the local disk on which it records its unfinished transactions, and
/// `on_point` is a hook that may crash the host between two steps of a commit.
fn sink_builder(
    world: &World,
    host: Host,
    is_first_start: bool,
    worker: Worker,
) -> EngineSinkBuilder<MemorySink<Record>> {
    EngineSinkBuilder::new(sink::output_sink(world), coordinator_api(world, host))
        .pending(PendingDisk { world: world.clone(), host })
        .owner(owner_name(host))
        .worker(worker)
        .transaction_timeout(transaction_timeout())
        .open_deadline(Duration::from_secs(3))
        .close_deadline(Duration::from_secs(1))
        .batch_records(2)
        .max_pending(2)
        .first_start(is_first_start)
        .on_point(chaos::crash_at_points(world, host))
}

impl Attempt {
    /// Writes the remaining records to random workers, with a checkpoint after every one to four records.
    async fn process_records(&mut self) -> Result<(), RuntimeError> {
        while self.offset < RECORDS {
            let record_count = (1 + self.world.random_below(4)).min(RECORDS - self.offset);
            for _ in 0..record_count {
                let worker = self.world.random_below(self.workers.len() as u64) as usize;
                self.workers[worker].write(Record(JOB, self.offset)).await?;
                self.offset += 1;
            }
            self.world.sleep_up_to(200).await;
            if !self.take_checkpoint(self.offset == RECORDS).await? {
                return Ok(());
            }
        }
        // Notify the last checkpoint's completion again, in case notifications were lost, and wait for the commits.
        // This covers only this attempt's transactions. Those of earlier attempts were finished when the sinks opened.
        let newest = self.world.engine_job().last_completed.id;
        for worker in &mut self.workers {
            worker.checkpoint_completed(CheckpointId::new(newest))?;
        }
        for worker in &self.workers {
            worker.flush_commits().await?;
        }
        let mut engine = self.world.engine_job();
        if engine.newest_attempt == self.number && engine.last_completed.offset == RECORDS {
            engine.is_done = true;
        }
        Ok(())
    }

    /// Takes a checkpoint of all workers, which may be declined. Returns `false` if this attempt has been superseded.
    async fn take_checkpoint(&mut self, is_last: bool) -> Result<bool, RuntimeError> {
        let number = {
            let mut engine = self.world.engine_job();
            engine.newest_checkpoint += 1;
            engine.newest_checkpoint
        };
        let id = CheckpointId::new(number);
        let is_savepoint = self.world.draw_fault_one_in(6);
        let barrier = if is_savepoint { Barrier::savepoint(id) } else { Barrier::checkpoint(id) };
        let snapshots = join_all(self.workers.iter_mut().map(|worker| worker.pre_commit(barrier))).await;
        // Serialize each worker's snapshot and parse it again, which tests the encoding.
        let mut elements = Vec::new();
        for snapshot in snapshots {
            let snapshot = Snapshot::from_bytes(&snapshot?.to_bytes())?;
            elements.extend(snapshot.elements().iter().map(SnapshotElement::to_bytes));
        }
        // Sometimes the engine declines (abandons) the checkpoint. Its transactions stay prepared, and a later
        // checkpoint commits them. The last checkpoint has no later one, so it is never declined.
        if !is_last && self.world.draw_fault_one_in(5) {
            self.world.count("checkpoints declined");
            for worker in &mut self.workers {
                worker.checkpoint_aborted(id)?;
            }
            return Ok(true);
        }
        {
            let mut engine = self.world.engine_job();
            // The checkpoint completes, unless a newer attempt has started.
            if engine.newest_attempt != self.number {
                return Ok(false);
            }
            engine.last_completed = CompletedCheckpoint { id: number, offset: self.offset, elements };
        }
        self.world.trace(format!("checkpoint {number} completes at {}", self.offset));
        for worker in &mut self.workers {
            // Skip the notification for a savepoint, as an engine may, and sometimes lose it otherwise. A later
            // notification also commits this checkpoint's transactions.
            if is_savepoint || self.world.draw_fault_one_in(4) {
                self.world.count("notifications lost");
            } else {
                worker.checkpoint_completed(id)?;
            }
        }
        Ok(true)
    }

    /// Sometimes keeps the workers of a failed attempt running, as if the engine's cancellation had not reached them.
    fn maybe_leave_zombies(&mut self) {
        if !self.world.draw_fault_one_in(2) {
            return;
        }
        for worker in std::mem::take(&mut self.workers) {
            self.world.count("zombie workers");
            tokio::spawn(run_zombie(self.world.clone(), worker));
        }
    }
}

/// Makes a late call on a worker of a failed attempt. Errors are expected, and the invariants catch any harm.
async fn run_zombie(world: World, mut worker: EngineSink<MemorySink<Record>>) {
    world.sleep_up_to(1500).await;
    // The sleeps below keep the sink alive, so that its background work can run.
    match world.random_below(4) {
        0 => {
            // Receive the notification of the newest completed checkpoint.
            let newest = CheckpointId::new(world.engine_job().last_completed.id);
            drop(worker.checkpoint_completed(newest));
            world.sleep_up_to(1500).await;
        }
        1 => {
            // Write a record.
            drop(worker.write(Record(JOB, STALE_OFFSET)).await);
            world.sleep_up_to(500).await;
        }
        2 => {
            // Write a record, and prepare it for a checkpoint that never completes. `STALE_OFFSET` is reused as that
            // checkpoint's id, because the engine's ids never get that high.
            drop(worker.write(Record(JOB, STALE_OFFSET)).await);
            drop(worker.pre_commit(Barrier::checkpoint(CheckpointId::new(STALE_OFFSET))).await);
        }
        _ => drop(worker.close().await),
    }
}
