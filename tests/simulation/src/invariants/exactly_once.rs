//! End-to-end checks of a job that has finished: the sink shows each source record once, and has applied every outcome.

use crate::{
    actors::{
        engine_job::{EngineJob, PARTITIONS, Status},
        self_checkpointing_job::SelfCheckpointingJob,
    },
    model::{sink::Row, world::World},
};

/// Every left-over of a larger past has one owner: a job that is done leaves nothing that its sink has not applied.
///
/// # Errors
/// What it left.
pub fn check_outcomes_applied(world: &World, job: &EngineJob) -> Result<(), String> {
    let state = job.state.borrow();
    if state.status != Status::Done || state.had_zombies {
        return Ok(());
    }
    match world.oracle.borrow().find_unapplied(&job.sink_name) {
        Some((client, id)) => Err(format!("every left-over has an owner: {client}/{id}")),
        None => Ok(()),
    }
}

/// End to end: every source record of a finished job is visible exactly once.
///
/// # Errors
/// The job is not finished although it had the time, or a record is missing.
pub fn check_engine_job(world: &World, job: &EngineJob) -> Result<(), String> {
    match &job.state.borrow().status {
        Status::Running => Err(format!("job {} is not finished", job.sink_name)),
        Status::Halted(_) => Ok(()),
        Status::Done => {
            for partition in 0..PARTITIONS {
                for index in 0..world.mix.records {
                    let row = Row { job: job.number, partition, index };
                    let times = world.sink.borrow().visible_count(row);
                    if times != 1 {
                        return Err(format!("every record is visible exactly once: {row:?} is {times} times"));
                    }
                }
            }
            Ok(())
        }
    }
}

/// End to end: every source record of a finished job is visible exactly once.
///
/// # Errors
/// The job is not finished although it had the time, or a record is missing.
pub fn check_self_checkpointing_job(world: &World, job: &SelfCheckpointingJob) -> Result<(), String> {
    match &*job.ended.borrow() {
        None => Err(format!("{} is not finished", job.client)),
        Some(Some(_)) => Ok(()),
        Some(None) => {
            for index in 0..world.mix.records {
                let row = Row { job: 100 + job.number, partition: 0, index };
                let times = world.sink.borrow().visible_count(row);
                if times != 1 {
                    return Err(format!("every record is visible exactly once: {row:?} is {times} times"));
                }
            }
            job.destination.as_ref().map_or(Ok(()), |destination| destination.check_has_all_records(world.mix.records))
        }
    }
}
