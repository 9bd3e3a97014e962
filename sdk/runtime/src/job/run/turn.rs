//! One turn of a copy at its job, from its `open` until the job ends or the copy must give it up.

use std::{future::pending, panic::AssertUnwindSafe, time::Duration};

use futures_util::FutureExt as _;
use tokio::time::{Instant, sleep};

use super::{lifecycle::Observation, splits::Splits, supervisor::Supervisor};
use crate::{
    boxed::boxed,
    commit::{FlagStore, Nonce},
    connector::erased::Position,
    error::Cause,
    job::{Ended, JobError, JobReport, StopHandle},
};

/// A turn lasts until the next command.
#[derive(Clone)]
pub(super) struct Permit {
    pub(super) store: FlagStore,
    pub(super) command: Nonce,
}

impl Permit {
    /// A command writes its flags before it fences. A copy that checks them after its `open` therefore sees them, or is
    /// fenced.
    pub(super) async fn is_valid(&self) -> Result<bool, JobError> {
        let flags = self.store.read().await?;
        Ok(flags.command == self.command && flags.paused().is_none())
    }

    async fn revoked(&self, poll: Duration) {
        loop {
            sleep(poll).await;
            if self.store.command().await.is_ok_and(|command| command != self.command) {
                return;
            }
        }
    }
}

/// Without a permit, only a stop request interrupts the turn.
pub(super) async fn run_turn(splits: &Splits, supervisor: &mut Supervisor, permit: Option<Permit>) -> Observation {
    let end_turn = StopHandle::new();
    let interruption = StopHandle::new();
    supervisor.driver.stop = end_turn.clone();
    supervisor.driver.reporter.interruption = interruption.clone();
    supervisor.permit.clone_from(&permit);
    let interrupted = boxed(interrupted(splits, permit, supervisor.driver.reporter.poll_interval));
    let mut run = boxed(run_supervisor(supervisor, splits.job.settings.parks));
    let reason = tokio::select! {
        biased;
        () = splits.stop.stopped() => None,
        result = &mut run => return result.map_or_else(Observation::Failed, Observation::Finished),
        reason = interrupted => {
            interruption.stop();
            Some(reason)
        }
    };
    // A graceful stop commits what was read, so that no side effect of a step is repeated.
    end_turn.stop();
    match (run.await, reason) {
        (result, None) => result.map_or_else(Observation::Failed, Observation::Finished),
        (Ok(Some(report)), _) if report.ended == Ended::EndOfInput => Observation::Finished(Some(report)),
        (Ok(_), Some(reason)) => reason,
        // The next turn meets a lasting error again.
        (Err(error), Some(reason)) => {
            splits.note_restore(&error).await;
            reason
        }
    }
}

/// A panic must not end a copy that parks.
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

async fn interrupted(splits: &Splits, permit: Option<Permit>, poll_interval: Duration) -> Observation {
    let Some(permit) = permit else { return pending().await };
    tokio::select! {
        biased;
        () = permit.revoked(splits.job.settings.standby_timing.command_poll()) => Observation::Revoked,
        limit = stalled(splits, poll_interval) => Observation::Stalled(limit),
    }
}

async fn stalled(splits: &Splits, poll_interval: Duration) -> Duration {
    let settings = &splits.job.settings;
    let (Some(limit), true) = (settings.hand_over_after, settings.is_standby) else { return pending().await };
    let started = Instant::now();
    loop {
        sleep(settings.standby_timing.command_poll()).await;
        let latest = splits.control.activity.latest().map_or(started, |latest| latest.max(started));
        if latest.elapsed() >= limit.saturating_add(poll_interval) {
            return limit;
        }
    }
}
