//! Keeps a client without a position from starting on a table that has rows.
//!
//! A rename, dropped control tables and a lost state all look like a first start. Only the operator knows whether the
//! rows are this job's.

use ratified_protocol::ClientName;

use super::{Inspection, Inspector};
use crate::{
    boxed::boxed,
    commit::{
        destination::sink_call,
        error::{Conflict, RuntimeError},
        takeover::{DynSinkBuilder, OtherSink},
    },
};

impl DynSinkBuilder {
    /// Whether the program has left this rule in force, and the sink takes part in it.
    pub(crate) fn guards_rows(&self) -> bool {
        let settings = &self.settings;
        let is_waived = settings.first_start || settings.accept_unknown_data || settings.accepted_through.is_some();
        !is_waived && !self.sink.capabilities().services.position_probes.is_empty()
    }

    pub(crate) async fn needs_position(&self) -> Result<bool, RuntimeError> {
        let services = self.sink.capabilities().services;
        let limit = self.settings.open_limit();
        match sink_call("sink.needs_position", self.settings.delays, limit, || services.needs_position()).await {
            // A role that may only write cannot tell.
            Err(error) if !error.is_temporary() => Ok(true),
            probed => probed,
        }
    }

    /// Whether the table has rows, and nothing shows that this client has run. `open` explains any other mismatch.
    pub(crate) async fn starts_on_rows(&self, client: &ClientName) -> Result<bool, RuntimeError> {
        if !self.guards_rows() {
            return Ok(false);
        }
        match boxed(self.finds_only_rows(client)).await {
            // The coordinator's store may have been restored.
            Err(error @ RuntimeError::Coordinator(_)) if !error.is_temporary() => Ok(false),
            found => found,
        }
    }

    async fn finds_only_rows(&self, client: &ClientName) -> Result<bool, RuntimeError> {
        let inspector = Inspector::new(self).await?;
        if inspector.glance(client).await?.has_committed() || !self.needs_position().await? {
            return Ok(false);
        }
        // Another copy may have started meanwhile. Dead letters outlive a position, so they are no sign of one.
        let found = inspector.of_main_sink().inspect(client).await?;
        if found.has_run() || found.newest_record.is_some() {
            return Ok(false);
        }
        if self.authority.coordinator().is_none() {
            let other = OtherSink::read(&self.sink.capabilities().services, client).await?;
            other.check(client, found.item.map(|item| item.epoch))?;
        }
        Ok(true)
    }
}

/// The error for [`DynSinkBuilder::starts_on_rows`].
pub(crate) fn rows_without_position(client: &ClientName) -> RuntimeError {
    Conflict::HasRows.error(client, format!("job {client} has no stored position, but its output is not empty"))
}

impl Inspection {
    /// Whether the client has a commit, or one that is under way. A command's commit counts too.
    pub(crate) fn has_committed(&self) -> bool {
        self.last.is_some() || self.pending > 0
    }

    /// Whether anything shows that the client is past its first start.
    pub(crate) fn has_run(&self) -> bool {
        self.has_committed() || self.is_in_first_run || self.problem.is_some() || self.has_other_store
    }
}
