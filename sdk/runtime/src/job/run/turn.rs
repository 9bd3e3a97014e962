//! Runs one *turn*: the time in which this process, one of the job's copies, is the one that runs the job.
//!
//! A turn starts with the job's `open`. It ends in one of three ways:
//!
//! 1. The job ends or fails by itself.
//! 2. The program stops it, such as on a signal.
//! 3. It is interrupted, because a command needs the job, or because the copy has stalled and a standby should try.
//!
//! In the last two cases the job is stopped gracefully. `lifecycle/` decides what the copy does next.

use std::{future::pending, panic::AssertUnwindSafe, time::Duration};

use futures_util::FutureExt as _;
use tokio::time::{Instant, sleep};

use super::{lifecycle::Observation, permit::Permit, splits::Splits, supervisor::Supervisor};
use crate::{
    boxed::boxed,
    connector::erased::Position,
    error::Cause,
    job::{Ended, JobError, JobReport, StopHandle},
};

/// A *permit* is the copy's right to run the job until the next command. Without one, nothing interrupts the turn.
pub(super) async fn run_turn(splits: &Splits, supervisor: &mut Supervisor, permit: Option<Permit>) -> Observation {
    // The job's own stop handle cannot be reset, so each turn gets a new one.
    let end_turn = StopHandle::new();
    let interruption = StopHandle::new();
    supervisor.driver.stop = end_turn.clone();
    supervisor.driver.reporter.interruption = interruption.clone();
    supervisor.permit.clone_from(&permit);

    let interrupted = boxed(wait_for_interruption(splits, permit, supervisor.driver.reporter.poll_interval));
    let mut run = boxed(run_supervisor(supervisor, splits.job.settings.parks));
    let reason = tokio::select! {
        biased;
        () = splits.stop.stopped() => {
            end_turn.stop();
            return observation_of(run.await);
        }
        result = &mut run => return observation_of(result),
        reason = interrupted => reason,
    };

    // A graceful stop commits what was read, so that no side effect of a step is repeated.
    interruption.stop();
    end_turn.stop();
    match run.await {
        // The job has finished meanwhile, so there is nothing to hand over.
        Ok(Some(report)) if report.ended == Ended::EndOfInput => Observation::Finished(Some(report)),
        Ok(_) => reason,
        // The next turn meets a lasting error again. Only a restore of the destination must be noted now.
        Err(error) => {
            splits.note_restore(&error).await;
            reason
        }
    }
}

fn observation_of(result: Result<Option<JobReport<Position>>, JobError>) -> Observation {
    result.map_or_else(Observation::Failed, Observation::Finished)
}

/// Runs the job. A job that `parks` waits for an operator after an error, so a panic becomes an error for it.
pub(super) async fn run_supervisor(
    supervisor: &mut Supervisor,
    parks: bool,
) -> Result<Option<JobReport<Position>>, JobError> {
    let run = boxed(supervisor.run());
    if !parks {
        return run.await;
    }
    AssertUnwindSafe(run).catch_unwind().await.unwrap_or_else(|panic| {
        let message = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied());
        Err(JobError::Source(Cause::new(format!("it or a sink panicked: {}", message.unwrap_or("no message")))))
    })
}

async fn wait_for_interruption(splits: &Splits, permit: Option<Permit>, poll_interval: Duration) -> Observation {
    let Some(permit) = permit else { return pending().await };
    tokio::select! {
        biased;
        () = permit.revoked(splits.job.settings.standby_timing.command_poll()) => Observation::Revoked,
        limit = wait_for_stall(splits, poll_interval) => Observation::Stalled(limit),
    }
}

/// Returns `hand_over_after`, once the job has shown no activity for that long. An idle source is only read every
/// `poll_interval`, which therefore does not count.
async fn wait_for_stall(splits: &Splits, poll_interval: Duration) -> Duration {
    let settings = &splits.job.settings;
    let limit = match settings.hand_over_after {
        Some(limit) if settings.is_standby => limit,
        // No other copy would take the job.
        _ => return pending().await,
    };
    let started = Instant::now();
    loop {
        sleep(settings.standby_timing.command_poll()).await;
        let latest = splits.control.activity.latest().map_or(started, |latest| latest.max(started));
        if latest.elapsed() >= limit.saturating_add(poll_interval) {
            return limit;
        }
    }
}
