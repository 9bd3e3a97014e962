//! A replica's turn at its job: it waits, runs until it is fenced, and waits again. `commit/standby` has the protocol.

use std::sync::atomic::Ordering::Relaxed;

use ratified_protocol::{Escaped, TxnId};
use tokio::time::sleep;

use super::{prepare::prepare, splits::Splits, supervisor::Supervisor};
use crate::{
    boxed::boxed,
    client::retry::jittered,
    commit::{Heartbeat, Inspection, Inspector, Replicas, RuntimeError, Timing},
    connector::erased::{DynSink as _, DynSource, Position},
    job::{
        JobError, JobReport,
        checks::{
            deploy::check_beside_owner,
            required_position::{check_required_position, is_reset},
        },
        progress::active_gauge,
        repeat::Repeatability,
    },
};

/// What a waiting copy has logged last.
#[derive(Debug, PartialEq, Eq)]
enum Situation {
    Waiting(Vec<String>),
    Unreachable,
    Reset,
}

pub(super) struct Standby<'a> {
    splits: &'a Splits,
    timing: Timing,
    /// Set once the first reading has succeeded, with the job's last commit at that time.
    started: Option<(Replicas, Option<TxnId>)>,
    heartbeat: Option<Heartbeat>,
    /// `None` unless this copy has had to wait.
    situation: Option<Situation>,
}

impl<'a> Standby<'a> {
    pub(in crate::job) const fn new(splits: &'a Splits, timing: Timing) -> Self {
        Self { splits, timing, started: None, heartbeat: None, situation: None }
    }

    /// Waits for the job to be free, and prepares its `open`.
    pub(in crate::job) async fn take(&mut self, source: &mut dyn DynSource) -> Result<(), JobError> {
        let name = &self.splits.job.name;
        active_gauge(name.as_str()).set(0);
        if self.started.is_none() {
            self.start(source).await?;
            // The addresses have worked, so this copy waits out any later outage.
            self.splits.has_opened.store(true, Relaxed);
        }
        loop {
            match boxed(self.try_take(source)).await {
                Ok(true) => break,
                Ok(false) => self.splits.readiness.set(),
                Err(error) if error.is_temporary() => {
                    if self.enter(Situation::Unreachable) {
                        let destination = self.splits.job.sinks.capabilities().described().join(", ");
                        tracing::warn!(job = %name, ?destination, %error, "this standby cannot check the job; retrying");
                    }
                }
                Err(error) => return Err(error),
            }
            self.release().await;
            sleep(jittered(self.timing.poll() * 2 / 3)).await;
        }
        if self.situation.take().is_some() {
            tracing::warn!(job = %name, "this copy takes the job over");
        }
        active_gauge(name.as_str()).set(1);
        Ok(())
    }

    /// A copy that could not take over must fail now, while the others still run.
    async fn start(&mut self, source: &mut dyn DynSource) -> Result<(), JobError> {
        let (splits, builder) = (self.splits, self.splits.job.sink_builder(None));
        let mut replicas = boxed(Replicas::connect(builder.clone(), &splits.job.name, self.timing)).await?;
        boxed(replicas.read_first()).await?;
        if !replicas.is_free() {
            boxed(check_beside_owner(&splits.job, source, &splits.job.name, &builder, !replicas.active().is_empty()))
                .await?;
        }
        self.started = Some((replicas, self.glance().await?.last_txn()));
        Ok(())
    }

    async fn try_take(&mut self, source: &mut dyn DynSource) -> Result<bool, JobError> {
        let splits = self.splits;
        let Some((replicas, _)) = &mut self.started else { return Ok(false) };
        replicas.read().await?;
        if !replicas.is_free() {
            let owners = replicas.active();
            let active = if owners.is_empty() { "another copy".to_owned() } else { owners.join(", ") };
            if self.enter(Situation::Waiting(owners)) {
                tracing::warn!(job = %splits.job.name, active = %Escaped(&active), "this copy waits as a standby");
            }
            return Ok(false);
        }
        // A candidate's heartbeat would delay a copy that an operator starts after the reset.
        if self.situation == Some(Situation::Reset) && self.was_reset().await? {
            return Ok(false);
        }
        if let Some((replicas, _)) = &mut self.started {
            replicas.try_take(&mut self.heartbeat).await?;
        }
        if self.heartbeat.is_none() || self.was_reset().await? {
            return Ok(false);
        }
        // The position may have been lost while this copy waited.
        boxed(check_required_position(&splits.job)).await?;
        boxed(prepare(&splits.job, source, &splits.job.name, splits.job.sink_builder(None))).await.map(|()| true)
    }

    /// Whether the last commit is a `reset` since this copy started. Only a new start may load the input again.
    async fn was_reset(&mut self) -> Result<bool, JobError> {
        let found = self.glance().await?;
        let was_reset = is_reset(&found) && self.started.as_ref().is_some_and(|(_, last)| *last != found.last_txn());
        if was_reset && self.enter(Situation::Reset) {
            tracing::warn!(job = %self.splits.job.name, "the job was reset, so this standby does not take over; restart it to load the input again");
        }
        Ok(was_reset)
    }

    fn glance(&self) -> impl Future<Output = Result<Inspection, RuntimeError>> + use<'a> {
        let (builder, name) = (self.splits.job.sink_builder(None), &self.splits.job.name);
        boxed(async move { Inspector::new(&builder).await?.glance(name).await })
    }

    /// Returns whether this is a change.
    fn enter(&mut self, situation: Situation) -> bool {
        let is_new = self.situation.as_ref() != Some(&situation);
        self.situation = Some(situation);
        is_new
    }

    /// Runs the job after [`take`](Self::take), and again after each fencing.
    pub(in crate::job) async fn run(
        &mut self,
        supervisor: &mut Supervisor,
    ) -> Result<Option<JobReport<Position>>, JobError> {
        let (source, stop) = (supervisor.driver.source(), supervisor.driver.stop.clone());
        // A channel cannot return to the position of another owner.
        let can_return = Repeatability::of(source.lock().await.capabilities()).after_restart();
        loop {
            match boxed(supervisor.run()).await {
                Err(JobError::Runtime(RuntimeError::Fenced { .. } | RuntimeError::Contended { .. })) if can_return => {
                    tracing::warn!(job = %self.splits.job.name, "another process has taken the job; this copy becomes a standby");
                }
                result => return result,
            }
            supervisor.stand_down();
            self.release().await;
            self.situation = Some(Situation::Waiting(Vec::new()));
            let mut source = source.lock().await;
            tokio::select! {
                biased;
                () = stop.stopped() => return Ok(None),
                taken = self.take(&mut **source) => taken?,
            }
        }
    }

    /// Lets another copy take the job.
    pub(in crate::job) async fn release(&mut self) {
        if let Some(heartbeat) = self.heartbeat.take() {
            heartbeat.release().await;
        }
    }
}
