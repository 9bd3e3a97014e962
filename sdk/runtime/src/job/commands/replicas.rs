//! Commands beside the replicas of a job with a standby.

use super::{
    Command,
    operator::{Operator, Part},
};
use crate::{
    boxed::boxed,
    commit::{Action, Heartbeat, Replicas, RuntimeError},
    job::JobError,
};

impl Operator {
    /// `None` unless the job has a standby.
    async fn replicas(&mut self) -> Result<Option<Replicas>, RuntimeError> {
        let Some(timing) = self.job.settings.standby() else { return Ok(None) };
        let mut replicas = boxed(Replicas::connect(self.job.sink_builder(None), &self.job.name, timing)).await?;
        boxed(replicas.read_first()).await?;
        Ok(Some(replicas))
    }

    /// Keeps waiting copies from opening the job until the heartbeat is released.
    pub(super) async fn hold_replicas(&mut self, command: &Command) -> Result<Option<Heartbeat>, JobError> {
        let Some(replicas) = self.replicas().await? else { return Ok(None) };
        self.displaces_owner = matches!(command, Command::Redrive(_)) && !replicas.active().is_empty();
        if self.request.options.is_dry_run { Ok(None) } else { Ok(Some(replicas.announce().await?)) }
    }

    /// Whether the command takes this part from its running owner, instead of refusing to run.
    pub(super) fn displaces(&self, part: &Part) -> bool {
        self.displaces_owner && part.client == self.job.name
    }

    /// Fences the owner and finishes its commits. It then waits like any other replica.
    pub(super) async fn displace_owner(&mut self, effect: &str) -> Result<(), JobError> {
        let mut builder = self.job.sink_builder(None);
        builder.settings.action = Some(Action::now(builder.settings.owner.to_string(), effect, ""));
        Ok(builder.open(self.job.name.clone()).await?.close().await?)
    }

    /// For `status`: the processes with a heartbeat.
    pub(super) async fn active_copies(&mut self) -> Option<Vec<String>> {
        let replicas = self.replicas().await;
        let replicas =
            replicas.inspect_err(|error| self.report.notes.push(format!("cannot read the heartbeats: {error}")));
        replicas.ok()?.map(|replicas| replicas.active())
    }
}
