//! Moves a job from a state directory or a coordinator, or from its previous sink, to state in its destination.

use std::sync::Arc;

use ratified_protocol::ClientName;

use super::splits::Splits;
use crate::{
    boxed::boxed,
    commit::DynSinkBuilder,
    error::Cause,
    job::{
        JobError, StateStore,
        definition::clients::redrive_client,
        state::{is_snapshot, prefix},
    },
};

impl Splits {
    /// The store that has the snapshots until the switch.
    pub(in crate::job) fn store_before_switch(&self) -> Option<Arc<dyn StateStore>> {
        self.settings.earlier_store.clone().or(self.settings.config.state_store.clone())
    }

    /// Makes a command act on the earlier coordinator while that has the state. A job that cannot start cannot switch.
    pub(super) async fn postpone_switch(&mut self) -> Result<(), JobError> {
        if let Some(earlier) = boxed(self.sink_builder(None).before_switch(&self.name)).await? {
            self.settings.config.state_store = self.store_before_switch();
            self.context.options.authority = earlier.authority;
            self.context.options.settings = earlier.settings;
        }
        Ok(())
    }

    /// `earlier` is the result of [`DynSinkBuilder::before_switch`] for `builder`.
    pub(in crate::job) async fn switch(
        &self,
        client: &ClientName,
        builder: DynSinkBuilder,
        earlier: DynSinkBuilder,
    ) -> Result<(), JobError> {
        let is_of_sink = builder.settings.earlier_sink.is_some();
        if is_of_sink {
            builder.check_start(client).await?;
        }
        let Some(imported) = boxed(earlier.export(client)).await? else { return Ok(()) };
        self.copy_state(is_of_sink).await.map_err(JobError::State)?;
        // The job's own client goes last, because a restart repeats the switch only until then.
        if let Some(redrive) = redrive_client(&self.name)
            && let Some(earlier) = boxed(builder.before_switch(&redrive)).await?
            && let Some(imported) = boxed(earlier.export(&redrive)).await?
        {
            builder.clone().import(&redrive, imported).await?;
        }
        builder.import(client, imported).await?;
        let obsolete = if is_of_sink { "previous_sink" } else { "state_dir or coordinator" };
        tracing::warn!(%client, "the job's state has moved into its destination; later runs need no {obsolete}");
        Ok(())
    }

    /// The store of a sink also has the index of finished files, and the objects of other jobs.
    async fn copy_state(&self, is_of_sink: bool) -> Result<(), Cause> {
        let Some(earlier) = &self.settings.earlier_store else { return Ok(()) };
        let own = format!("{}.", prefix(self.name.as_str()));
        let is_needed = |name: &&String| if is_of_sink { name.starts_with(&own) } else { is_snapshot(name) };
        for name in earlier.list().await?.iter().filter(is_needed) {
            let store = self.settings.config.state_store.as_ref().ok_or_else(|| {
                Cause::new(format!(
                    "the destination cannot keep {name}; set .state_store to a bucket or a PostgreSQL database"
                ))
            })?;
            if let Some(snapshot) = earlier.get(name).await? {
                store.put(name, snapshot).await?;
            }
        }
        Ok(())
    }
}
