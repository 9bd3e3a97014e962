//! Performs the actions of a copy's [`Lifecycle`], and shows its state. `commit/standby` has the heartbeat protocol.
//! `Lifecycle` is a state machine, which chooses each action from the `Observation` of the last. `Replicas` reads the
//! heartbeats and claims of all copies. The job is *free* if none of those shows life. `glance` reads the job's stored
//! state, without comparing it with the output.

use std::sync::atomic::Ordering::Relaxed;

use ratified_protocol::Escaped;
use tokio::time::{Instant, sleep, timeout};

use super::{
    lifecycle::{Action, Facts, Lifecycle, Notice, Observation, ParkingCause, Peers, Rules, Scan},
    parking::StopCause,
    permit::Permit,
    prepare::prepare,
    splits::Splits,
    stopped_lag,
    supervisor::Supervisor,
    turn::run_turn,
};
use crate::{
    backoff::jittered,
    boxed::boxed,
    commit::{Heartbeat, Replicas, Role, RuntimeError},
    connector::erased::{DynSink as _, Position},
    job::{
        JobError, JobReport,
        checks::{
            deploy::check_beside_owner,
            required_position::{check_required_position, is_reset},
        },
        repeat::Repeatability,
    },
    redact::escaped,
};

pub(super) async fn take_turns(
    splits: &Splits,
    supervisor: &mut Supervisor,
) -> Result<Option<JobReport<Position>>, JobError> {
    let settings = &splits.job.settings;
    let source = supervisor.driver.source();
    let rules = Rules {
        owner: splits.job.options.settings.owner.to_string(),
        is_standby: settings.is_standby,
        parks: settings.parks,
        can_repeat_input: Repeatability::of(source.lock().await.capabilities()).after_restart(),
        timing: settings.standby_timing,
    };
    let lifecycle = Lifecycle::new(rules, splits.control.flags().command);
    let probe = source.lock().await.lag_probe();
    let gauges = supervisor.driver.reporter.gauges.clone();
    let standby = Standby { splits, supervisor, replicas: None, heartbeat: None, logged: None };
    tokio::select! {
        biased;
        result = boxed(standby.run(lifecycle)) => result,
        never = boxed(stopped_lag::watch(splits, probe, &gauges)) => match never {},
    }
}

struct Standby<'a> {
    splits: &'a Splits,
    supervisor: &'a mut Supervisor,
    /// `None` before the start, and for a single copy whose sink stores no claims.
    replicas: Option<Replicas>,
    heartbeat: Option<Heartbeat>,
    logged: Option<Notice>,
}

impl Standby<'_> {
    async fn run(mut self, mut lifecycle: Lifecycle) -> Result<Option<JobReport<Position>>, JobError> {
        let splits = self.splits;
        let mut observation = Observation::Woke;
        loop {
            let step = lifecycle.next(observation, &self.facts());
            self.show(&lifecycle, step.notice);
            let state = lifecycle.state();
            // The next owner may need the source, such as its replication slot, as soon as the heartbeat is gone.
            if matches!(step.action, Action::StandDown) {
                self.supervisor.stand_down().await;
            }
            if let Some(heartbeat) = self.heartbeat.take_if(|_| !state.keeps_heartbeat()) {
                heartbeat.release().await;
            }
            let action = match step.action {
                Action::Return(result) => return result,
                action => action,
            };
            observation = tokio::select! {
                biased;
                () = splits.stop.stopped(), if state.is_cancellable() => Observation::Finished(None),
                observed = boxed(self.perform(action)) => observed.unwrap_or_else(Observation::Failed),
            };
        }
    }

    fn facts(&self) -> Facts {
        let Splits { control, readiness, stop, .. } = self.splits;
        Facts {
            now: Instant::now(),
            flags: control.flags(),
            is_ready: readiness.is_ready(),
            is_stopping: stop.is_stopped(),
        }
    }

    fn show(&mut self, lifecycle: &Lifecycle, notice: Option<Notice>) {
        if let Some(health) = lifecycle.state().health() {
            self.splits.control.enter(health);
        }
        if lifecycle.is_ready() {
            self.splits.readiness.set();
        }
        let Some(notice) = notice else { return };
        if self.logged.as_ref().is_none_or(|logged| !notice.repeats(logged)) {
            self.log(&notice);
        }
        self.logged = Some(notice);
    }

    fn log(&self, notice: &Notice) {
        let job = &self.splits.job.name;
        let resume = self.splits.job.settings.usage.quote("resume");
        match notice {
            Notice::Waiting(owners) => {
                let active = if owners.is_empty() { "another copy".to_owned() } else { owners.join(", ") };
                tracing::warn!(%job, active = %Escaped(&active), "this copy waits as a standby");
            }
            Notice::Unreachable(error) => {
                let destination = self.splits.job.sinks.capabilities().described().join(", ");
                tracing::warn!(
                    %job,
                    ?destination,
                    error = %escaped(error),
                    "this standby cannot check the job; retrying"
                );
            }
            Notice::Paused(reason) => {
                tracing::warn!(%job, reason = %Escaped(reason), "the job is paused until {resume}")
            }
            Notice::Reset => tracing::warn!(
                %job,
                "the job was reset, so this standby does not take over; use {resume} or restart it to load the input \
                 again"
            ),
            Notice::TakesOver => tracing::warn!(%job, "this copy takes the job over"),
            Notice::GivesWay => tracing::warn!(%job, "this copy gives the job to a command"),
            Notice::Replaced => tracing::warn!(%job, "another process has taken the job; this copy becomes a standby"),
        }
    }

    async fn perform(&mut self, action: Action) -> Result<Observation, JobError> {
        let splits = self.splits;
        Ok(match action {
            // The start checks explain a failure.
            Action::ReadHolder => Observation::Holder(self.read_holder().await.unwrap_or_default()),
            Action::RunStartChecks => boxed(self.run_start_checks()).await?,
            Action::ReadFlags => boxed(splits.control.sync()).await.map(|_| Observation::FlagsRead)?,
            Action::ReadPeers(scan) => {
                match (&mut self.replicas, scan) {
                    (Some(replicas), Scan::All) => boxed(replicas.read_all()).await?,
                    (Some(replicas), Scan::Least | Scan::WithHolder) => boxed(replicas.read()).await?,
                    (None, _) => {}
                }
                self.peers(scan).await?
            }
            Action::Announce(scan) => {
                if let Some(replicas) = &mut self.replicas {
                    boxed(replicas.become_candidate(&mut self.heartbeat)).await?;
                }
                self.peers(scan).await?
            }
            Action::BeginTerm => {
                if let Some(replicas) = &mut self.replicas {
                    replicas.begin_term().await; // Removes the heartbeats that the last reading found.
                }
                self.read_last_commit().await?
            }
            Action::ReadLastCommit => self.read_last_commit().await?,
            Action::Prepare => boxed(self.prepare()).await?,
            Action::RunTurn { revocable_after } => {
                let store = self.replicas.as_ref().map(Replicas::flags);
                // The permit lets this copy run the job only until the next command.
                let permit = store.zip(revocable_after).map(|(store, command)| Permit { store, command });
                boxed(run_turn(splits, self.supervisor, permit)).await
            }
            Action::StoreStop(cause) => boxed(self.store_stop(cause)).await,
            Action::Sleep => {
                // The jitter adds up to half, so the pause never exceeds the poll period.
                sleep(jittered(splits.job.settings.standby_timing.poll() * 2 / 3)).await;
                Observation::Woke
            }
            Action::Wait(duration) => {
                let _ = timeout(duration, splits.stop.stopped()).await;
                Observation::Woke
            }
            // `run` has handled these.
            Action::StandDown | Action::Return(_) => Observation::Woke,
        })
    }

    async fn run_start_checks(&mut self) -> Result<Observation, JobError> {
        let splits = self.splits;
        let job = &splits.job;
        self.replicas = splits.control.replicas().await?;
        if let Some(replicas) = &mut self.replicas {
            boxed(replicas.read_first()).await?;
            let has_heartbeat = !replicas.active().is_empty();
            let is_taken = !replicas.is_free();
            // The checks could wait for the locks of a migration, or fail in the middle of it.
            let is_paused = splits.control.sync().await.is_ok_and(|flags| flags.paused().is_some());
            if is_taken && !is_paused && !splits.readiness.is_ready() {
                let mut source = self.supervisor.driver.source().lock_owned().await;
                boxed(check_beside_owner(job, &mut **source, &job.name, &job.sink_builder(None), has_heartbeat))
                    .await?;
            }
        }
        let last_commit = job.glance().await?.last_txn();
        splits.has_opened.store(true, Relaxed);
        Ok(Observation::Started { last_commit })
    }

    async fn peers(&mut self, scan: Scan) -> Result<Observation, JobError> {
        let Some(replicas) = &self.replicas else {
            return Ok(Observation::Peers(Peers { is_free: true, ..Peers::default() }));
        };
        let mut peers = Peers {
            is_free: replicas.is_free(),
            is_claimed: replicas.is_claimed(),
            has_beating_owner: !replicas.alive(Role::Owner).is_empty(),
            has_command: !replicas.alive(Role::Command).is_empty(),
            active: replicas.active(),
            with_heartbeat: replicas.beats().into_iter().map(|beat| beat.owner).collect(),
            holder: None,
        };
        if scan == Scan::WithHolder && peers.active.is_empty() {
            peers.holder = self.read_holder().await?;
        }
        Ok(Observation::Peers(peers))
    }

    async fn read_holder(&mut self) -> Result<Option<String>, RuntimeError> {
        Ok(self.splits.job.glance().await?.holder.map(|(_, holder)| holder))
    }

    async fn read_last_commit(&mut self) -> Result<Observation, RuntimeError> {
        let found = self.splits.job.glance().await?;
        Ok(Observation::LastCommit { txn: found.last_txn(), is_reset: is_reset(&found) })
    }

    async fn prepare(&mut self) -> Result<Observation, JobError> {
        let job = &self.splits.job;
        // The position may have been lost while this copy waited.
        boxed(check_required_position(job)).await?;
        let mut source = self.supervisor.driver.source().lock_owned().await;
        boxed(prepare(job, &mut **source, &job.name, job.sink_builder(None))).await?;
        Ok(Observation::Prepared)
    }

    async fn store_stop(&mut self, cause: ParkingCause) -> Observation {
        let splits = self.splits;
        let cause = match cause {
            ParkingCause::Error(error) => {
                let error = splits.examine(error, self.supervisor).await;
                StopCause::of(&splits.explain(error).await)
            }
            ParkingCause::Stall(limit) => {
                StopCause::new(format!("no progress for {limit:?}, so the job was offered to another copy"))
                    .with_remedy("Read this one's log")
            }
        };
        Observation::StopStored { earlier_stops: splits.note_parking(&cause).await }
    }
}
