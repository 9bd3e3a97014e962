//! End-to-end checks of a finished job: each source record is visible once, and the sink has applied every outcome.
//!
//! A job that has halted on a permanent error is exempt. The job's actor checks whether that error was justified.
//!
//! An *engine job* runs under a checkpointing engine such as Flink. A *self-checkpointing job* stores its source
//! position with each commit instead.

use super::{CheckResult, ensure};
use crate::{
    actors::{
        engine_job::{EngineJob, PARTITIONS, Status},
        self_checkpointing_job::SelfCheckpointingJob,
    },
    model::{sink::Row, world::World},
};

/// Checks that a finished job leaves no prepared or decided transaction that its sink has not applied. This covers
/// the transactions of workers that disappeared in a scale-down, which another worker has to take over.
///
/// # Errors
/// Names such a transaction.
pub fn check_outcomes_applied(world: &World, job: &EngineJob) -> CheckResult {
    let state = job.state.borrow();
    // Skip a job that has not finished. Also skip one that had zombies, which are replaced workers that kept running. A
    // zombie may prepare a transaction that no snapshot lists, and that no worker therefore finishes.
    if state.status != Status::Done || state.had_zombies {
        return Ok(());
    }
    let sink = world.sink.borrow();
    match world.oracle.borrow().find_unapplied(&job.sink_name, |client, id| sink.staged(client).contains(&id)) {
        Some((client, id)) => Err(format!("a finished job leaves no unapplied transaction: {client}/{id}")),
        None => Ok(()),
    }
}

/// Checks that an engine job has ended, and that each of its source records is visible exactly once.
///
/// # Errors
/// The job still runs, or a record is missing or duplicated.
pub fn check_engine_job(world: &World, job: &EngineJob) -> CheckResult {
    match &job.state.borrow().status {
        Status::Running => Err(format!("job {} is not finished", job.sink_name)),
        Status::Halted(_) => Ok(()),
        Status::Done => (0..PARTITIONS).try_for_each(|partition| check_visible_once(world, job.number, partition)),
    }
}

/// Checks that a self-checkpointing job has ended, and that each of its source records is visible exactly once.
///
/// # Errors
/// The job still runs, or a record is missing or duplicated.
pub fn check_self_checkpointing_job(world: &World, job: &SelfCheckpointingJob) -> CheckResult {
    match &*job.ended.borrow() {
        None => Err(format!("{} is not finished", job.client)),
        Some(Some(_halt_reason)) => Ok(()),
        Some(None) => {
            // The job has finished. Its rows carry its number plus 100, to keep them apart from the engine jobs' rows.
            // Its source has only partition 0.
            check_visible_once(world, 100 + job.number, 0)?;
            // A job with a `destination` also writes each record to that database, which must have them all too.
            job.destination.as_ref().map_or(Ok(()), |destination| destination.check_has_all_records(world.mix.records))
        }
    }
}

fn check_visible_once(world: &World, job: u64, partition: u64) -> CheckResult {
    for index in 0..world.mix.records {
        let row = Row { job, partition, index };
        let count = world.sink.borrow().visible_count(row);
        ensure(count == 1, || format!("every record is visible exactly once: {row:?} is visible {count} times"))?;
    }
    Ok(())
}
