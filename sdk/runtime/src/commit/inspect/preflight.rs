//! The checks that keep a copy which cannot run from replacing one that does.
//!
//! Every API runs them before `open`: the destination's identity, and then the sink's permissions and tables.
//! `Job::named` adds its source, its state and its record type.

use std::time::Duration;

use ratified_protocol::{ClientName, Escaped};

use super::Inspector;
use crate::{
    commit::{
        destination::sink_call,
        error::{Conflict, Result, RuntimeError},
        settle::client_item,
        takeover::DynSinkBuilder,
    },
    error::Cause,
};

impl DynSinkBuilder {
    pub(crate) async fn check_start(&self, client: &ClientName) -> Result<()> {
        let services = self.sink.capabilities().services;
        let check = || services.check_start(client, self.settings.commits_directly);
        sink_call("sink.start_check", self.settings.delays, self.settings.open_limit(), check).await
    }

    /// The destination by the ids of its systems, if all sinks know them.
    pub(crate) async fn destination_id(&self) -> Result<Option<String>> {
        let systems = self.system_ids().await?;
        let targets = self.sink.capabilities().targets;
        Ok(systems.map(|ids| format!("{} in {}", targets.join(", "), ids.join(", "))))
    }

    pub(crate) async fn target_ids(&self) -> Result<Vec<String>> {
        let targets = self.sink.capabilities().targets;
        let systems = self.system_ids().await?.unwrap_or_default();
        let ids = systems.iter().flat_map(|system| targets.iter().map(move |target| format!("{target} in {system}")));
        Ok(ids.collect())
    }

    async fn system_ids(&self) -> Result<Option<Vec<String>>> {
        let services = self.sink.capabilities().services;
        sink_call("sink.system_id", self.settings.delays, self.settings.open_limit(), || services.identify()).await
    }

    /// Checks the sink if another copy may be running, and then returns an inspector for further checks. Otherwise
    /// `open` goes first: it finishes pending commits, and explains a missing table as lost output.
    pub(crate) async fn check_before_takeover(&self, client: &ClientName) -> Result<Option<Inspector>> {
        self.check_before_takeover_within(client, self.settings.open_deadline).await
    }

    pub(crate) async fn check_before_takeover_within(
        &self,
        client: &ClientName,
        deadline: Duration,
    ) -> Result<Option<Inspector>> {
        // The lock of a state directory excludes other copies.
        if self.authority.is_exclusive() {
            return Ok(None);
        }
        match self.running_copy(client).await {
            Ok(Some(inspector)) => {
                let mut checker = self.clone();
                checker.settings.open_deadline = deadline;
                checker.check_start(client).await.map(|()| Some(inspector))
            }
            // `open` explains a restored store, and needs no permission to list clients.
            Err(error @ RuntimeError::Coordinator(_)) if !error.is_temporary() => Ok(None),
            other => other,
        }
    }

    /// An inspector, if another copy may be running. Fails if this copy has the wrong destination, or a clone of it.
    async fn running_copy(&self, client: &ClientName) -> Result<Option<Inspector>> {
        let has_coordinator = self.authority.coordinator().is_some();
        if has_coordinator
            && self.settings.system.get().is_none()
            && let Some(id) = self.destination_id().await?
        {
            self.settings.system.get_or_init(|| crc32fast::hash(id.as_bytes()));
        }
        // A client that its coordinator does not know has no owner, which shows without connecting the sink.
        if let Some(api) = self.authority.coordinator() {
            let api = api.with_own_store_tracker().with_retry_limit(self.settings.open_limit());
            if client_item(&api, client).await?.is_none() {
                return Ok(None);
            }
        }
        let inspector = Inspector::new(self).await?;
        let found = inspector.glance(client).await?; // Reads only the state. `holder` is a process that may run it.
        // Without a coordinator, a copy with another destination shares nothing with the running one.
        let may_be_clone = has_coordinator && found.holder.is_some();
        // That owner runs on this host, and its claim was copied here from another destination.
        if may_be_clone && let Some(owner) = inspector.owner_of_original(client).await? {
            let destination = self.sink.capabilities().described().join(", ");
            return Err(RuntimeError::Setup(Cause::new(format!(
                "{client} is running as {}, and {} is a copy of its destination. Give this copy its own coordinator or \
                 name. To move the job there, stop the running one first",
                Escaped(&owner),
                Escaped(&destination)
            ))));
        }
        // A wrong database has neither the running copy's claim nor its commits, and a clone lacks the latest ones.
        if found.has_output()
            && !self.settings.accepted_losses.covers_any()
            && (may_be_clone || inspector.lacks_records(client).await?)
            && let Some(loss) = lasting_loss(&inspector, client).await?
        {
            return Err(loss);
        }
        if let Some(fact) = found.other_job {
            // A mistyped table is the likelier cause.
            self.check_start(client).await?;
            // Without a coordinator, `open` rejects another job's state before it fences.
            return if has_coordinator { Err(Conflict::NewTargets.error(client, fact)) } else { Ok(None) };
        }
        Ok(found.holder.is_some().then_some(inspector))
    }
}

/// A running copy replaces its records between the reads of an inspection, so a loss counts only if nothing moves.
async fn lasting_loss(inspector: &Inspector, client: &ClientName) -> Result<Option<RuntimeError>> {
    let first = inspector.inspect(client).await?;
    if !first.problem.as_ref().is_some_and(RuntimeError::is_loss) {
        return Ok(None);
    }
    let second = inspector.inspect(client).await?;
    Ok(second.problem.filter(|problem| problem.is_loss() && second.newest_record == first.newest_record))
}
