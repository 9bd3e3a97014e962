//! The checks that keep a copy which cannot run from replacing one that does.

use ratified_protocol::ClientName;

use super::{error::RuntimeError, inspect::Inspector, settings::DynSinkBuilder, sink_call::sink_call};

impl DynSinkBuilder {
    /// Runs the sink's [start checks](crate::Capabilities::start_check).
    pub(crate) async fn check_start(&self, client: &ClientName) -> Result<(), RuntimeError> {
        let services = self.sink.capabilities().services;
        let check = || services.check_start(client, self.settings.commits_directly);
        sink_call("sink.start_check", self.settings.delays, self.settings.open_limit(), check).await
    }

    /// The destination by the ids of its systems, if all sinks know them.
    pub(crate) async fn destination_id(&self) -> Result<Option<String>, RuntimeError> {
        let capabilities = self.sink.capabilities();
        let identify = || capabilities.services.identify();
        let ids = sink_call("sink.system_id", self.settings.delays, self.settings.open_limit(), identify).await?;
        Ok(ids.map(|ids| format!("{} in {}", capabilities.targets.join(", "), ids.join(", "))))
    }

    /// Checks the sink if another copy may be running, and then returns an inspector for further checks. Otherwise
    /// `open` goes first: it finishes pending commits, and explains a missing table as lost output.
    pub(crate) async fn check_before_takeover(&self, client: &ClientName) -> Result<Option<Inspector>, RuntimeError> {
        match self.running_copy(client).await {
            Ok(Some(inspector)) => self.check_start(client).await.map(|()| Some(inspector)),
            // `open` explains a restored store, and needs no permission to list clients.
            Err(error @ RuntimeError::Coordinator(_)) if !error.is_temporary() => Ok(None),
            other => other,
        }
    }

    async fn running_copy(&self, client: &ClientName) -> Result<Option<Inspector>, RuntimeError> {
        if !self.authority.may_have_owner(self, client).await? {
            return Ok(None);
        }
        let inspector = Inspector::new(self).await?;
        let found = inspector.glance(client).await?;
        // A copy that is configured with the wrong database finds neither the running copy's claim nor its commits.
        if found.lineage.previous.is_some()
            && !self.settings.accepted_losses.covers_any()
            && inspector.lacks_records(client).await?
            && let Some(loss) = inspector.inspect(client).await?.problem.filter(RuntimeError::is_loss)
        {
            return Err(loss);
        }
        if found.other_job.is_some() {
            // A mistyped table is the likelier cause. `open` rejects another job's state before it fences.
            return self.check_start(client).await.map(|()| None);
        }
        Ok(found.holder.is_some().then_some(inspector))
    }
}
