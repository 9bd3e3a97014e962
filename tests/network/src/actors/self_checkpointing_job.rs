//! A simulated job without a stream engine: it takes its own checkpoints, and stores its source position with each
//! commit. The trace and the host names call it `split`.
//!
//! The job has two hosts, and runs on the one that `world.placement` names. After a failover the old host keeps running
//! too, until the coordinator fences it.
//!
//! The random seed selects one of two configurations:
//!
//! - A supervised job restarts after a temporary error, and sends bad records to a dead-letter sink.
//! - An unsupervised job returns every error, and `run` below starts the next attempt.

use std::time::Duration;

use async_trait::async_trait;
use ratified_runtime::{
    Cause, JobSinkBuilder, RuntimeError,
    job::{CustomSource, Job, JobError, Read, RetryPolicy, Source, SourceCapabilities},
};

use super::{error_variant_name, owner_name, transaction_timeout};
use crate::{
    faults::{bad_records, chaos},
    invariants::job_errors::is_unexpected,
    model::{
        pending_store::PendingDisk,
        sink,
        sink::Record,
        world::{Host, RECORDS, World, coordinator_api},
    },
};

/// The job's name, in the sink and as a client of the coordinator.
pub const JOB: &str = "split";
const CHECKPOINT_RECORDS: u64 = 3;
const CHECKPOINT_INTERVAL: Duration = Duration::from_millis(250);
const BATCH_RECORDS: usize = 3;

/// The job's progress, which survives crashes of its hosts.
#[derive(Debug, Default)]
pub struct SelfCheckpointingJobState {
    /// Whether an attempt has registered the job at the coordinator. Until then, each attempt sets `first_start`, which
    /// declares that the job is new, so that the SDK registers it.
    has_opened: bool,
    /// Whether an attempt has reached the end of the source.
    pub is_done: bool,
}

/// Runs the job whenever it is placed on this host, until it is done.
pub async fn run(world: World, host: Host) {
    loop {
        if world.placement(JOB) != host || world.self_checkpointing_job().is_done {
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        }
        let is_first_start = !world.self_checkpointing_job().has_opened;
        match run_attempt(&world, host, is_first_start).await {
            Ok(position) => {
                world.trace(format!("{host} has read to {position}"));
                world.self_checkpointing_job().is_done = position == RECORDS;
            }
            Err(error) => check_error(&world, host, is_first_start, &error),
        }
        world.sleep_up_to(150).await;
    }
}

/// Runs the job once, and returns its final source position.
async fn run_attempt(world: &World, host: Host, is_first_start: bool) -> Result<u64, JobError> {
    world.count("split job starts");
    let source = SimSource { world: world.clone(), next_offset: 0 };
    let inputs = Job::named(JOB).source(CustomSource::new(source));
    let job = if world.job_variant.is_supervised() {
        let job = inputs.parse(|offset| bad_records::parse(*offset)).sink(sink::output_sink(world));
        job.dead_letters_with(sink::dead_letter_sink(world), bad_records::to_record)
    } else {
        let job = inputs.map(|offset| Record(JOB, offset)).sink(sink::output_sink(world));
        job.retry_policy(RetryPolicy::default().max_restarts_without_progress(0))
    };
    let shared = world.clone();
    let job = job
        .coordinator_api(coordinator_api(world, host))
        .sink_options(move |options| configure_sink(options, &shared, host, is_first_start))
        .checkpoint_records(CHECKPOINT_RECORDS)
        .checkpoint_interval(CHECKPOINT_INTERVAL)
        .batch_records(BATCH_RECORDS)
        .stop_on_signals(false);
    let summary = job.run().await.map_err(|error| match error.job_error().expect("a valid configuration") {
        JobError::RestartsExhausted { last, .. } => JobError::clone(last),
        other => other.clone(),
    })?;
    // Count how often the job restarted itself.
    for _ in 0..summary.restarts {
        world.count("named job reopens");
    }
    Ok(summary.last_attempt::<u64>().expect("a report").position)
}

/// Configures the job's sink. `pending` is the local disk on which it records its unfinished transactions, and
/// `on_point` is a hook that may crash the host between two steps of a commit.
fn configure_sink<S>(options: JobSinkBuilder<S>, world: &World, host: Host, is_first_start: bool) -> JobSinkBuilder<S> {
    options
        .pending(PendingDisk { world: world.clone(), host })
        .owner(owner_name(host))
        .transaction_timeout(transaction_timeout())
        .open_deadline(Duration::from_secs(3))
        .close_deadline(Duration::from_secs(1))
        .batch_records(2)
        .max_pending(2)
        .first_start(is_first_start)
        .on_point(chaos::crash_at_points(world, host))
}

/// Traces the error of an attempt, and records a violation if no injected fault can explain it.
fn check_error(world: &World, host: Host, was_first_start: bool, error: &JobError) {
    world.trace(format!("{host} fails: {}", error_for_trace(error)));
    // `ClientUnknown` means that the coordinator does not know the job. That is tolerated if this attempt was a first
    // start. Otherwise an earlier attempt has registered the job, so the coordinator must have lost data.
    let is_violation = match error {
        JobError::Runtime(RuntimeError::ClientUnknown { .. }) => !was_first_start,
        JobError::Runtime(error) => is_unexpected(error),
        _ => true,
    };
    if is_violation {
        world.record_violation(format!("{host}: {error}"));
    }
}

/// Returns a description of the error that is the same in every run of a seed.
fn error_for_trace(error: &JobError) -> String {
    match error {
        JobError::Runtime(error) => error_variant_name(error),
        other => other.to_string(),
    }
}

/// A source whose records are their own offsets, from 0 up to [`RECORDS`].
struct SimSource {
    world: World,
    next_offset: u64,
}

#[async_trait]
impl Source for SimSource {
    type Record = u64;
    type Position = u64;

    async fn seek(&mut self, position: Option<&u64>) -> Result<(), Cause> {
        // The SDK seeks only after it has registered the job and read its last committed position. This call therefore
        // proves that the job is registered.
        self.world.self_checkpointing_job().has_opened = true;
        self.next_offset = position.copied().unwrap_or_default();
        self.world.trace(format!("split goes on from {}", self.next_offset));
        Ok(())
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<u64>, Cause> {
        self.world.sleep_up_to(150).await;
        // Sometimes the source is down. This fault is injected only into a supervised job, because the other does not
        // recover from a source's errors.
        if self.world.job_variant.is_supervised() && self.world.draw_fault_one_in(30) {
            self.world.count("source outages");
            return Err(Cause::temporary("the source is down"));
        }
        if self.next_offset == RECORDS {
            return Ok(Read::End);
        }
        let count = self.world.random_below(max_records as u64 + 1).min(RECORDS - self.next_offset);
        if count == 0 {
            return Ok(Read::Idle);
        }
        let offsets = self.next_offset..self.next_offset + count;
        self.next_offset += count;
        Ok(Read::Records(offsets.collect()))
    }

    fn position(&self) -> u64 {
        self.next_offset
    }

    fn capabilities(&self) -> SourceCapabilities {
        SourceCapabilities::default().can_rewind(self.world.job_variant.can_rewind())
    }

    /// The job calls this to report that the records before `position` are committed. A real source may then delete
    /// them, so all of them must be published by now, as output or as dead letters.
    async fn acknowledge(&mut self, position: &u64) -> Result<(), Cause> {
        let visible = bad_records::visible_offsets(&self.world);
        if !(0..*position).all(|offset| visible.contains(&offset)) {
            self.world.record_violation(format!("the source is acknowledged to {position}, visible are {visible:?}"));
        }
        Ok(())
    }
}
