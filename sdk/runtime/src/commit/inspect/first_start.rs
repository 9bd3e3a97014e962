//! Decides whether a client without state may start.
//!
//! It may not start on a table that has rows. A rename, dropped control tables and a lost state all look like a first
//! start, and only the operator knows whether the rows are this job's. A sink's *probe* says whether it has such rows.
//!
//! It starts over if its main destination is new, although an earlier run has left *traces*: dead letters, and markers
//! in a control schema. A destination that was only emptied is not new, because consumers may have taken its output.

use ratified_protocol::ClientName;

use super::{Inspector, LastPublished};
use crate::{
    boxed::boxed,
    commit::{
        destination::sink_call,
        error::{Conflict, Result, RuntimeError},
        formats::Liveness,
        takeover::{DynSinkBuilder, Inspection, OtherSink},
    },
    connector::Rows,
};

impl DynSinkBuilder {
    /// Whether existing rows forbid a first start: no setting waives the rule, and the sink has a probe for them.
    pub(crate) fn guards_rows(&self) -> bool {
        let settings = &self.settings;
        let is_waived = settings.first_start || settings.accept_unknown_data || settings.accepted_through.is_some();
        !is_waived && !self.sink.capabilities().services.position_probes.is_empty()
    }

    pub(crate) async fn needs_position(&self) -> Result<bool> {
        let services = self.sink.capabilities().services;
        let limit = self.settings.open_limit();
        match sink_call("sink.needs_position", self.settings.delays, limit, || services.needs_position()).await {
            // A role that may only write cannot tell.
            Err(error) if !error.is_temporary() => Ok(true),
            probed => probed,
        }
    }

    /// Whether the table has rows, and nothing shows that this client has run. `open` explains any other mismatch.
    pub(crate) async fn starts_on_rows(&self, client: &ClientName) -> Result<bool> {
        if !self.guards_rows() {
            return Ok(false);
        }
        match boxed(self.finds_only_rows(client)).await {
            // The coordinator's store may have been restored.
            Err(error @ RuntimeError::Coordinator(_)) if !error.is_temporary() => Ok(false),
            found => found,
        }
    }

    async fn finds_only_rows(&self, client: &ClientName) -> Result<bool> {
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
            other.check(client, found.epoch())?; // Fails if another kind of sink in this database has the position.
        }
        Ok(true)
    }

    /// The client's inspection, if `open` has failed only because of traces, so that the client may start over.
    pub(crate) async fn only_traces(&self, client: &ClientName, error: &RuntimeError) -> Result<Option<Inspection>> {
        let settings = &self.settings;
        let may_be_first = settings.opener.as_ref().map_or(settings.first_start, |opener| opener.may_be_first());
        // The destination has unknown data, or its last writer had a coordinator although this job has none.
        let has_traces =
            matches!(error, RuntimeError::SinkAhead { .. }) || Conflict::of(error) == Some(Conflict::CoordinatedWriter);
        if !may_be_first || !has_traces || settings.action.is_some() {
            return Ok(None); // Only an operator's command has an `action`.
        }
        let check = async {
            let inspector = Inspector::new(self).await?;
            let found = inspector.inspect(client).await?;
            Ok(self.starts_over(&inspector, client, &found).await?.then_some(found))
        };
        let found = match check.await {
            Err(error) if RuntimeError::is_temporary(&error) => return Err(error),
            // The error of `open` says more than a missing permission does.
            checked => checked.unwrap_or_default(),
        };
        if found.is_some() {
            tracing::info!(%client, "the destination is new and there is no state; starting over");
        }
        Ok(found)
    }

    /// Whether a client has no state, and its main destination is new.
    pub(crate) async fn starts_over(
        &self,
        inspector: &Inspector,
        client: &ClientName,
        found: &Inspection,
    ) -> Result<bool> {
        let is_running = matches!(found.holder, Some((Liveness::Running, _)));
        // `has_other_store` means a restored or replaced coordinator. `pending` counts the unfinished commits.
        if found.last.is_some() || found.pending > 0 || found.has_other_store || found.lacks_claims || is_running {
            return Ok(false);
        }
        // Staged dead letters count too: another copy may have decided them.
        if inspector.has_staged(client).await? {
            return Ok(false);
        }
        let main = inspector.of_main_sink();
        Ok(match (main.published(client).await?, self.rows().await) {
            (LastPublished::NoCommit, None | Some(Rows::None)) => true,
            // A recreated table may have been filled with a copy of the rows.
            (LastPublished::Commit(last), Some(Rows::None)) => last.loss.is_some(),
            _ => false,
        })
    }

    pub(crate) async fn rows(&self) -> Option<Rows> {
        let mut capabilities = self.sink.capabilities();
        capabilities.complete_probes();
        capabilities.services.rows().await
    }
}

pub(crate) fn rows_without_position(client: &ClientName) -> RuntimeError {
    Conflict::HasRows.error(client, format!("job {client} has no stored position, but its output is not empty"))
}
