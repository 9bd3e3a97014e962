//! A job that checkpoints itself, on whichever host it is placed; sometimes on two at once.

use std::time::Duration;

use async_trait::async_trait;
use ratified_runtime::{
    Cause, JobSinkBuilder, RuntimeError,
    job::{CustomSource, Job, JobError, Read, Source, SourceCapabilities},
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

/// The name of the job in the sink, and its client.
pub const JOB: &str = "split";
const CHECKPOINT_RECORDS: u64 = 3;
const CHECKPOINT_INTERVAL: Duration = Duration::from_millis(250);
const BATCH_RECORDS: usize = 3;

/// What is known of the job outside of it.
#[derive(Debug, Default)]
pub struct SelfCheckpointingJobState {
    has_opened: bool,
    /// Whether a run came to the end of the source.
    pub is_done: bool,
}

/// Runs the job whenever it is placed on this host, until it is done.
pub async fn run(world: World, host: Host) {
    loop {
        if world.placement(JOB) != host || world.self_checkpointing_job().is_done {
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        }
        let is_first = !world.self_checkpointing_job().has_opened;
        match attempt(&world, host, is_first).await {
            Ok(position) => {
                world.trace(format!("{host} has read to {position}"));
                world.self_checkpointing_job().is_done = position == RECORDS;
            }
            Err(error) => judge(&world, host, is_first, &error),
        }
        world.sleep_up_to(150).await;
    }
}

async fn attempt(world: &World, host: Host, is_first: bool) -> Result<u64, JobError> {
    world.count("split job starts");
    let source = SimSource { world: world.clone(), next: 0 };
    if world.job_variant.is_named() {
        run_named(world, host, is_first, source).await
    } else {
        run_unsupervised(world, host, is_first, source).await
    }
}

async fn run_named(world: &World, host: Host, is_first: bool, source: SimSource) -> Result<u64, JobError> {
    let shared = world.clone();
    let job = Job::named(JOB)
        .source(CustomSource::new(source))
        .parse(|place| bad_records::parse(*place))
        .sink(sink::output_sink(world))
        .dead_letters_with(sink::dead_letter_sink(world), bad_records::to_record)
        .coordinator_api(coordinator_api(world, host))
        .sink_options(move |options| configure(options, &shared, host, is_first))
        .checkpoint_records(CHECKPOINT_RECORDS)
        .checkpoint_interval(CHECKPOINT_INTERVAL)
        .batch_records(BATCH_RECORDS)
        .stop_on_signals(false);
    let summary = job.run().await.map_err(|error| error.job_error().expect("a valid configuration").clone())?;
    (0..summary.restarts).for_each(|_| world.count("named job reopens"));
    Ok(summary.last_attempt::<u64>().expect("a report").position)
}

async fn run_unsupervised(world: &World, host: Host, is_first: bool, source: SimSource) -> Result<u64, JobError> {
    let sink =
        configure(JobSinkBuilder::new(sink::output_sink(world), coordinator_api(world, host)), world, host, is_first);
    let transform = |place: u64, emit: &mut Vec<Record>| {
        emit.push(Record(JOB, place));
        Ok::<_, Cause>(())
    };
    let job = Job::new(JOB.parse().expect("a name"), source, transform, sink)
        .checkpoint_records(CHECKPOINT_RECORDS)
        .checkpoint_interval(CHECKPOINT_INTERVAL)
        .batch_records(BATCH_RECORDS)
        .idle_pause(Duration::from_millis(20));
    Ok(job.run().await?.position)
}

fn configure<S>(options: JobSinkBuilder<S>, world: &World, host: Host, is_first: bool) -> JobSinkBuilder<S> {
    options
        .pending(PendingDisk { world: world.clone(), host })
        .owner(owner_name(host))
        .transaction_timeout(transaction_timeout())
        .open_deadline(Duration::from_secs(3))
        .close_deadline(Duration::from_secs(1))
        .batch_records(2)
        .max_pending(2)
        .first_start(is_first)
        .on_point(chaos::crash_at_points(world, host))
}

fn judge(world: &World, host: Host, was_first: bool, error: &JobError) {
    world.trace(format!("{host} fails: {}", kind(error)));
    let is_never = match error {
        JobError::Runtime(RuntimeError::ClientUnknown { .. }) => !was_first,
        JobError::Runtime(error) => is_unexpected(error),
        _ => true,
    };
    if is_never {
        world.record_violation(format!("{host}: {error}"));
    }
}

/// A short form of an error, for the trace.
fn kind(error: &JobError) -> String {
    match error {
        JobError::Runtime(error) => error_variant_name(error),
        other => other.to_string(),
    }
}

struct SimSource {
    world: World,
    next: u64,
}

#[async_trait]
impl Source for SimSource {
    type Record = u64;
    type Position = u64;

    async fn seek(&mut self, position: Option<&u64>) -> Result<(), Cause> {
        self.world.self_checkpointing_job().has_opened = true;
        self.next = position.copied().unwrap_or_default();
        self.world.trace(format!("split goes on from {}", self.next));
        Ok(())
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<u64>, Cause> {
        self.world.sleep_up_to(150).await;
        if self.world.job_variant.is_named() && self.world.draw_fault_one_in(30) {
            self.world.count("source outages");
            return Err(Cause::temporary("the source is down"));
        }
        if self.next == RECORDS {
            return Ok(Read::End);
        }
        let count = self.world.random_below(max_records as u64 + 1).min(RECORDS - self.next);
        if count == 0 {
            return Ok(Read::Idle);
        }
        let places = self.next..self.next + count;
        self.next += count;
        Ok(Read::Records(places.collect()))
    }

    fn position(&self) -> u64 {
        self.next
    }

    fn capabilities(&self) -> SourceCapabilities {
        SourceCapabilities::default().can_rewind(self.world.job_variant.can_rewind())
    }

    async fn acknowledge(&mut self, position: &u64) -> Result<(), Cause> {
        let visible = bad_records::visible_offsets(&self.world);
        if !(0..*position).all(|place| visible.contains(&place)) {
            self.world.record_violation(format!("the source is acknowledged to {position}, visible are {visible:?}"));
        }
        Ok(())
    }
}
