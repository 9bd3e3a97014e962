//! A copy that stays up between its turns at the job. `commit/standby` has the protocol.
//!
//! 1. It runs the start checks if another copy is working.
//! 2. It waits while the job is paused, this copy is parked, or another process has the job.
//! 3. It takes its turn (`turn.rs`), and then returns to step 2.
//!
//! A single copy that parks follows the same steps. It takes its first turn from any other copy, and fencing ends it.

use std::sync::atomic::Ordering::Relaxed;

use ratified_protocol::{Escaped, TxnId};
use tokio::time::{Instant, sleep, timeout};

use super::{
    parking::Retry,
    prepare::prepare,
    splits::Splits,
    supervisor::Supervisor,
    turn::{Permit, TurnEnd, run_turn},
};
use crate::{
    boxed::boxed,
    client::retry::jittered,
    commit::{Flags, Heartbeat, Inspection, Inspector, Nonce, Replicas, Role, RuntimeError, Timing},
    connector::erased::{DynSink as _, DynSource, Position},
    job::{
        JobError, JobReport, JobState,
        checks::{
            deploy::check_beside_owner,
            required_position::{check_required_position, is_reset},
        },
        repeat::Repeatability,
    },
};

/// What a waiting copy has logged last.
#[derive(Debug, PartialEq, Eq)]
enum Situation {
    Waiting(Vec<String>),
    Unreachable,
    Paused,
    Reset,
}

pub(super) struct Standby<'a> {
    splits: &'a Splits,
    timing: Timing,
    /// `None` before the start, and for a single copy whose sink stores no claims.
    replicas: Option<Replicas>,
    /// Set once the start has succeeded, with the job's last commit at that time.
    started_after: Option<Option<TxnId>>,
    has_had_turn: bool,
    has_parked: bool,
    /// The owner of the claim that a single copy has found at its first start, and may therefore replace.
    predecessor: Option<String>,
    heartbeat: Option<Heartbeat>,
    pause_heartbeat: Option<Heartbeat>,
    /// The last command before this copy's latest attempt.
    command: Nonce,
    /// Set while this copy is parked.
    retry: Option<Retry>,
    /// `None` unless this copy has had to wait.
    situation: Option<Situation>,
}

impl<'a> Standby<'a> {
    pub(super) fn new(splits: &'a Splits) -> Self {
        Self {
            splits,
            timing: splits.job.settings.standby_timing,
            replicas: None,
            started_after: None,
            has_had_turn: false,
            has_parked: false,
            predecessor: None,
            heartbeat: None,
            pause_heartbeat: None,
            command: splits.control.flags().command,
            retry: None,
            situation: None,
        }
    }

    /// Takes turns until the job ends.
    pub(super) async fn run(mut self, supervisor: &mut Supervisor) -> Result<Option<JobReport<Position>>, JobError> {
        let result = boxed(self.take_turns(supervisor)).await;
        release(&mut self.heartbeat).await;
        release(&mut self.pause_heartbeat).await;
        result
    }

    async fn take_turns(&mut self, supervisor: &mut Supervisor) -> Result<Option<JobReport<Position>>, JobError> {
        let splits = self.splits;
        let source = supervisor.driver.source();
        // A channel cannot return to the last commit, so it has only one turn.
        let can_return = Repeatability::of(source.lock().await.capabilities()).after_restart();
        loop {
            let taken = tokio::select! {
                biased;
                () = splits.stop.stopped() => return Ok(None),
                taken = boxed(async { self.take(&mut **source.lock().await).await }) => taken,
            };
            let permit = if can_return { self.permit() } else { None };
            let end = match taken {
                Ok(()) => boxed(run_turn(splits, supervisor, permit)).await,
                Err(error) => TurnEnd::Failed(error),
            };
            match end {
                TurnEnd::Finished(report) => return Ok(report),
                TurnEnd::Failed(error) if !can_return && self.has_had_turn => return Err(error),
                TurnEnd::Failed(error) => boxed(self.handle_failure(error, supervisor)).await?,
                TurnEnd::Command => tracing::warn!(job = %splits.job.name, "this copy gives the job to a command"),
                TurnEnd::Stalled(limit) => {
                    let cause = format!(
                        "no progress for {limit:?}, so the job was offered to another copy; read this one's log"
                    );
                    let mut retry = splits.note_parking(&cause, self.command.clone()).await;
                    // The others may first have to wait out a claim that this copy could not release.
                    retry.at = Instant::now() + self.timing.timeout + self.timing.period();
                    self.retry = Some(retry);
                }
            }
            supervisor.stand_down().await;
            release(&mut self.heartbeat).await;
            self.situation = Some(Situation::Waiting(Vec::new()));
        }
    }

    fn permit(&self) -> Option<Permit> {
        self.replicas.as_ref().map(|replicas| Permit { store: replicas.flags(), command: self.command.clone() })
    }

    /// Returns the error unless this copy waits for another turn.
    async fn handle_failure(&mut self, error: JobError, supervisor: &mut Supervisor) -> Result<(), JobError> {
        let splits = self.splits;
        let settings = &splits.job.settings;
        if matches!(error, JobError::Runtime(RuntimeError::Fenced { .. } | RuntimeError::Contended { .. })) {
            let is_by_command = |flags: Flags| flags.command != self.command || flags.paused().is_some();
            if !settings.is_standby && !splits.control.sync().await.is_ok_and(is_by_command) {
                return Err(error);
            }
            tracing::warn!(job = %splits.job.name, "another process has taken the job; this copy becomes a standby");
            return Ok(());
        }
        // A stop during an outage leaves work unfinished, which the exit code must show.
        let is_unfinished =
            splits.stop.is_stopped() && (error.is_temporary() || matches!(error, JobError::StopIncomplete { .. }));
        if !settings.parks || is_unfinished || self.is_bad_deploy().await {
            return Err(error);
        }
        splits.readiness.set();
        self.has_parked = true;
        let error = splits.examine(error, supervisor).await;
        let cause = splits.explain(error).await.on_one_line();
        self.retry = Some(splits.note_parking(&cause, self.command.clone()).await);
        Ok(())
    }

    /// Whether a new copy has failed beside a working one. Only its exit halts the rollout.
    async fn is_bad_deploy(&mut self) -> bool {
        if self.splits.readiness.is_ready() {
            return false;
        }
        let Some(replicas) = &mut self.replicas else { return false };
        // The failed check may have outlasted the last reading.
        if replicas.read_all().await.is_err() {
            return true;
        }
        if replicas.is_claimed() && replicas.beats().is_empty() {
            // A copy that has ended can leave its claim, so only a commit shows that this one is alive.
            let _ = timeout(self.timing.timeout, self.splits.stop.stopped()).await;
            if replicas.read_all().await.is_ok() && replicas.is_free() {
                return false;
            }
        }
        self.has_working_owner()
    }

    fn has_working_owner(&self) -> bool {
        let Some(replicas) = &self.replicas else { return false };
        let flags = self.splits.control.flags();
        // A copy with neither a standby nor parking has only its claim.
        let has_owner =
            !replicas.alive(Role::Owner).is_empty() || (replicas.is_claimed() && replicas.beats().is_empty());
        has_owner && flags.parked().is_none() && flags.paused().is_none()
    }

    /// Waits for this copy's turn, and prepares its `open`.
    async fn take(&mut self, source: &mut dyn DynSource) -> Result<(), JobError> {
        let splits = self.splits;
        let name = &splits.job.name;
        splits.control.enter(JobState::Waiting);
        loop {
            match boxed(self.try_take(source)).await {
                Ok(true) => break,
                Ok(false) => splits.readiness.set(),
                Err(error) if self.retry.is_some() || (error.is_temporary() && self.started_after.is_some()) => {
                    if self.enter(Situation::Unreachable) {
                        let destination = splits.job.sinks.capabilities().described().join(", ");
                        tracing::warn!(job = %name, ?destination, %error, "this standby cannot check the job; retrying");
                    }
                }
                Err(error) => return Err(error),
            }
            splits.control.enter(JobState::Waiting);
            release(&mut self.heartbeat).await;
            sleep(jittered(self.timing.poll() * 2 / 3)).await;
        }
        if self.situation.take().is_some() {
            tracing::warn!(job = %name, "this copy takes the job over");
        }
        self.has_had_turn = true;
        Ok(())
    }

    /// A copy that could not take over must fail now, while the others still run.
    async fn start(&mut self, source: &mut dyn DynSource) -> Result<(), JobError> {
        let splits = self.splits;
        let job = &splits.job;
        self.replicas = splits.control.replicas().await?;
        if !job.settings.is_standby && !self.has_parked {
            // The checks below explain a failure.
            self.predecessor = self.glance().await.ok().and_then(|found| found.holder).map(|(_, holder)| holder);
        }
        if let Some(replicas) = &mut self.replicas {
            boxed(replicas.read_first()).await?;
            let has_heartbeat = !replicas.active().is_empty();
            let is_taken = !replicas.is_free();
            // The checks could wait for the locks of a migration, or fail in the middle of it.
            let is_paused = splits.control.sync().await.is_ok_and(|flags| flags.paused().is_some());
            if is_taken && !is_paused && !splits.readiness.is_ready() {
                boxed(check_beside_owner(job, source, &job.name, &job.sink_builder(None), has_heartbeat)).await?;
            }
        }
        self.started_after = Some(self.glance().await?.last_txn());
        // The addresses have worked, so this copy waits out any later outage.
        splits.has_opened.store(true, Relaxed);
        if job.settings.parks {
            // The service must not wait for the source.
            splits.readiness.set();
        }
        Ok(())
    }

    async fn try_take(&mut self, source: &mut dyn DynSource) -> Result<bool, JobError> {
        let splits = self.splits;
        if self.started_after.is_none() && self.retry.is_none() {
            boxed(self.start(source)).await?;
        }
        if self.is_held_back().await? || self.started_after.is_none() || !self.is_free().await? {
            return Ok(false);
        }
        // A command that starts after this reading revokes the turn.
        let flags = splits.control.sync().await?;
        self.command.clone_from(&flags.command);
        // A candidate's heartbeat would delay a copy that an operator starts after a reset.
        if flags.paused().is_some() || (self.situation == Some(Situation::Reset) && self.was_reset(&flags).await?) {
            return Ok(false);
        }
        if !self.announce().await? || self.was_reset(&flags).await? {
            return Ok(false);
        }
        splits.control.enter(JobState::Active);
        // The position may have been lost while this copy waited.
        boxed(check_required_position(&splits.job)).await?;
        boxed(prepare(&splits.job, source, &splits.job.name, splits.job.sink_builder(None))).await.map(|()| true)
    }

    /// Whether the job is paused, or this copy is parked.
    async fn is_held_back(&mut self) -> Result<bool, JobError> {
        // While another copy works, `Control::watch` reads the flags often enough.
        if self.has_working_owner() && self.retry.is_none() && self.pause_heartbeat.is_none() {
            return Ok(false);
        }
        let flags = self.splits.control.sync().await?;
        self.command.clone_from(&flags.command);
        // Once another copy has made progress, this one must be able to take over from it.
        self.retry.take_if(|retry| retry.is_due(&flags) || flags.parked().is_none());
        let Some(pause) = flags.paused() else {
            release(&mut self.pause_heartbeat).await;
            return Ok(self.retry.is_some());
        };
        if self.enter(Situation::Paused) {
            tracing::warn!(job = %self.splits.job.name, reason = %Escaped(&pause.cause), "the job is paused until `resume`");
        }
        if self.pause_heartbeat.is_none()
            && let Some(replicas) = &self.replicas
        {
            // A migration may have removed the destination for now.
            self.pause_heartbeat = replicas.announce(Role::Paused).await.ok();
        }
        Ok(true)
    }

    async fn is_free(&mut self) -> Result<bool, JobError> {
        let job = &self.splits.job;
        let glance = self.glance();
        let Some(replicas) = &mut self.replicas else { return Ok(true) };
        let is_free = if job.settings.is_standby {
            replicas.read().await?;
            replicas.is_free()
        } else if self.has_had_turn || self.has_parked {
            // A retry must not fence the copy that a deploy has started since, even if that has no heartbeat.
            replicas.read().await?;
            let is_gone = |holder: &str| {
                holder == job.options.settings.owner.as_str()
                    || self.predecessor.as_deref() == Some(holder)
                    || replicas.beats().iter().any(|beat| beat.owner == holder)
            };
            replicas.active().is_empty() && glance.await?.holder.is_none_or(|(_, holder)| is_gone(&holder))
        } else {
            replicas.read_all().await?;
            replicas.alive(Role::Command).is_empty()
        };
        let owners = replicas.active();
        let active = if owners.is_empty() { "another copy".to_owned() } else { owners.join(", ") };
        if !is_free && self.enter(Situation::Waiting(owners)) {
            tracing::warn!(job = %job.name, active = %Escaped(&active), "this copy waits as a standby");
        }
        Ok(is_free)
    }

    /// Starts the owner's heartbeat. Returns `false` if another candidate has appeared.
    async fn announce(&mut self) -> Result<bool, JobError> {
        let Some(replicas) = &mut self.replicas else { return Ok(true) };
        if self.splits.job.settings.is_standby {
            replicas.try_take(&mut self.heartbeat).await?;
        } else {
            self.heartbeat = Some(replicas.announce(Role::Owner).await?);
            replicas.begin_term().await;
        }
        Ok(self.heartbeat.is_some())
    }

    /// Whether the last commit is a `reset` since this copy started. Only a new start or `resume` may load the input again.
    async fn was_reset(&mut self, flags: &Flags) -> Result<bool, JobError> {
        let found = self.glance().await?;
        let last = found.last_txn();
        let was_reset = is_reset(&found) && self.started_after != Some(last) && !flags.was_resumed_after(last);
        if was_reset && self.enter(Situation::Reset) {
            tracing::warn!(job = %self.splits.job.name, "the job was reset, so this standby does not take over; use `resume` or restart it to load the input again");
        }
        Ok(was_reset)
    }

    fn glance(&self) -> impl Future<Output = Result<Inspection, RuntimeError>> + use<'a> {
        let job = &self.splits.job;
        boxed(async move { Inspector::new(&job.sink_builder(None)).await?.glance(&job.name).await })
    }

    /// Returns whether this is a change.
    fn enter(&mut self, situation: Situation) -> bool {
        let is_new = self.situation.as_ref() != Some(&situation);
        self.situation = Some(situation);
        is_new
    }
}

async fn release(heartbeat: &mut Option<Heartbeat>) {
    if let Some(heartbeat) = heartbeat.take() {
        heartbeat.release().await;
    }
}
