//! What a copy does instead of returning an error: it stores the cause, and waits for a reason to try again.

use std::time::Duration;

use ratified_protocol::Escaped;
use tokio::time::{Instant, sleep, timeout};

use super::{
    lifecycle::{FIRST_RETRY, Retry},
    splits::Splits,
};
use crate::{
    boxed::boxed,
    commit::{Interruption, LastStop, Role, RuntimeError, metrics::JobGauges},
    job::{JobError, JobState, RunError, checks::required_position::check_required_position},
};

/// The destination may be what has failed, and an exit must not wait for it.
const SAVE_TIMEOUT: Duration = Duration::from_secs(3);

/// Why a job has stopped. `status` shows the remedies only until the stop is resolved.
pub(super) struct StopCause {
    summary: String,
    with_remedies: String,
}

impl StopCause {
    pub(super) fn new(summary: String) -> Self {
        Self { with_remedies: summary.clone(), summary }
    }

    pub(super) fn of(error: &RunError) -> Self {
        Self { summary: error.summary().to_owned(), with_remedies: error.on_one_line() }
    }

    pub(super) fn with_remedy(self, remedy: &str) -> Self {
        Self { with_remedies: format!("{}. {remedy}", self.with_remedies), ..self }
    }
}

impl Splits {
    fn interruption(&self, cause: &str) -> Interruption {
        Interruption::now(&self.job.options.settings.owner, cause)
    }

    fn note_stop(&self, cause: &StopCause, has_parked: bool) -> u32 {
        let error = self.interruption(&cause.with_remedies);
        let summary = Some(self.interruption(&cause.summary).cause);
        self.control.note_stop(LastStop {
            error,
            summary,
            has_parked,
            was_ready: self.readiness.is_ready(),
            is_resolved: false,
        })
    }

    /// What precedes the source's `run`.
    pub(super) async fn start(&self) -> Result<(), JobError> {
        if self.job.settings.parks {
            self.read_first_flags().await?;
        }
        while let Err(error) = boxed(check_required_position(&self.job)).await {
            // `reset` leaves a paused job without a position. A copy checks again before its turn.
            if self.job.settings.can_wait() && self.control.sync().await.is_ok_and(|flags| flags.paused().is_some()) {
                break;
            }
            // The copy is not ready: its name or database may be wrong while the job works under the right ones.
            self.wait_parked(error.into()).await?;
            if self.stop.is_stopped() {
                // The caller handles the stop request.
                return std::future::pending().await;
            }
        }
        self.control.enter(JobState::Active);
        Ok(())
    }

    /// Until this succeeds, the copy is not ready. Its address or password may be wrong while another copy works.
    async fn read_first_flags(&self) -> Result<(), JobError> {
        let timing = self.job.settings.standby_timing;
        let mut logged = None;
        loop {
            let error = match boxed(self.control.sync()).await {
                Ok(_) => return Ok(()),
                Err(error @ RuntimeError::Setup(_)) => return Err(error.into()),
                Err(error) => error,
            };
            let delay = if error.is_temporary() { timing.command_poll() } else { FIRST_RETRY };
            let error = self.interruption(&format!("cannot read the job's state: {error}"));
            if logged.replace(error.cause.clone()).as_ref() != Some(&error.cause) {
                tracing::error!(job = %self.job.name, "this copy is parked and not ready: {}", Escaped(&error.cause));
            }
            self.control.enter(JobState::Parked(error));
            sleep(delay).await;
        }
    }

    /// Stores and logs the cause. Returns the number of this copy's earlier stops without progress.
    pub(super) async fn note_parking(&self, cause: &StopCause) -> u32 {
        let shown = self.interruption(&cause.with_remedies).cause;
        tracing::error!(job = %self.job.name, "the job is parked: {}", Escaped(&shown));
        let earlier_stops = self.note_stop(cause, true);
        self.control.enter(JobState::Waiting);
        self.save_stop().await;
        earlier_stops
    }

    pub(super) async fn save_stop(&self) {
        // This resolves the stop if the copy has made progress since, and returns whether a change is unsaved.
        if self.control.resolve_stop() {
            let _ = timeout(SAVE_TIMEOUT, boxed(self.control.sync())).await;
        }
    }

    /// See [`Runner::park`](crate::job::Runner::park). A copy that takes turns waits in `standby.rs` instead.
    pub(in crate::job) async fn park(&self, error: JobError) -> Result<(), JobError> {
        // Any other error of a new copy may be in its own configuration, and must halt its rollout.
        let is_source_down = matches!(error, JobError::Source(_)) && error.is_temporary();
        // Another copy, which had been ready, is parked too.
        let is_shared = self.control.flags().unresolved().is_some_and(|stop| {
            stop.has_parked && stop.was_ready && stop.error.owner != self.job.options.settings.owner.as_str()
        });
        if self.job.settings.parks && (is_source_down || is_shared) {
            self.readiness.set();
        }
        let _lag = self.job.settings.parks.then(JobGauges::of_unknown_lag);
        self.wait_parked(error).await
    }

    async fn wait_parked(&self, error: JobError) -> Result<(), JobError> {
        if !self.job.settings.parks || self.stop.is_stopped() {
            return Err(error);
        }
        let command = self.control.flags().command;
        let is_outage = error.is_temporary();
        let earlier_stops = self.note_parking(&StopCause::of(&self.explain(error).await)).await;
        let delay = if is_outage { FIRST_RETRY } else { Retry::delay(earlier_stops) };
        let retry = Retry::new(Instant::now() + delay, command); // Due after the delay, or after a command.
        let poll = self.job.settings.standby_timing.command_poll();
        while timeout(poll, self.stop.stopped()).await.is_err() {
            if boxed(self.may_retry(&retry)).await.unwrap_or(false) {
                self.control.enter(JobState::Active);
                break;
            }
        }
        Ok(())
    }

    pub(in crate::job) async fn wait_while_paused(&self) {
        while self.control.flags().paused().is_some() && !self.stop.is_stopped() {
            self.readiness.set();
            let _ = timeout(self.job.settings.standby_timing.command_poll(), self.stop.stopped()).await;
        }
    }

    async fn may_retry(&self, retry: &Retry) -> Result<bool, RuntimeError> {
        let flags = self.control.sync().await?; // Stores this copy's stop, and reads all flags.
        if flags.paused().is_some() || !retry.is_due(&flags, Instant::now()) {
            return Ok(false);
        }
        let Some(mut replicas) = self.control.replicas().await? else { return Ok(true) };
        replicas.read_all().await?;
        Ok(replicas.alive(Role::Command).is_empty())
    }

    /// Handles the error with which the source's `run` has ended. No retry can follow it.
    pub(super) async fn end_with(&self, error: RunError) -> Result<(), RunError> {
        // Losing the job to another process, or a requested stop, is no failure of the job itself.
        let is_contended = matches!(error.job_error(), Some(JobError::Runtime(RuntimeError::Contended { .. })));
        if error.is_fenced() || is_contended || self.stop.is_stopped() {
            return Err(error);
        }
        // A copy that was never ready has failed a start check, which must halt its rollout.
        if self.job.settings.parks && self.readiness.is_ready() {
            let cause = StopCause::of(&error).with_remedy("This copy cannot read its source again, so restart it");
            self.note_parking(&cause).await;
            self.control.enter(JobState::Parked(self.interruption(&cause.with_remedies)));
            self.stop.stopped().await;
            return Ok(());
        }
        if self.control.has_turn() && !self.job.settings.parks {
            self.note_stop(&StopCause::of(&error), false);
        }
        Err(error)
    }
}
