//! The check of [`require_position`](crate::job::JobBuilder::require_position). It writes nothing.

use ratified_protocol::ClientName;

use crate::{
    api::ClientQuery,
    boxed::boxed,
    commit::{Conflict, DynSinkBuilder, Inspection, Inspector, OtherSink, RuntimeError},
    connector::erased::DynSink as _,
    job::definition::{Definition, clients::is_partition_of},
};

/// `seek --to start` gives a job a position, and `reset` removes it.
pub(in crate::job) fn has_position(found: &Inspection) -> bool {
    found.pending > 0 || (found.last.is_some() && !is_reset(found))
}

pub(in crate::job) fn no_position(job: &ClientName) -> RuntimeError {
    Conflict::NoPosition.error(job, format!("job {job} has no stored position, and require_position is set"))
}

pub(in crate::job) async fn check_required_position(job: &Definition) -> Result<(), RuntimeError> {
    if !job.settings.requires_position {
        return Ok(());
    }
    let builder = job.sink_builder(None);
    // Until a switch is complete, the earlier coordinator or sink has the position.
    let builder = boxed(builder.before_switch(&job.name)).await?.unwrap_or(builder);
    let inspector = boxed(Inspector::new(&builder)).await?;
    let found = inspector.glance(&job.name).await?;
    if has_position(&found) {
        return Ok(());
    }
    // One partition is enough, because a topic can gain others.
    for partition in partitions(job, &builder).await? {
        if has_position(&inspector.glance(&partition).await?) {
            return Ok(());
        }
    }
    if !job.has_coordinator() {
        // That error has the exact remedy.
        let other = OtherSink::read(&job.sinks.capabilities().services, &job.name).await?;
        other.check(&job.name, found.item.map(|item| item.epoch))?;
    }
    // So has that of a lost state directory, whose position is still in the destination.
    let problem = inspector.inspect(&job.name).await?.problem;
    Err(problem.unwrap_or_else(|| no_position(&job.name)))
}

async fn partitions(job: &Definition, builder: &DynSinkBuilder) -> Result<Vec<ClientName>, RuntimeError> {
    let Some(api) = builder.authority.coordinator() else { return Ok(Vec::new()) };
    let api = api.with_retry_limit(builder.settings.open_limit());
    let mut query = ClientQuery { prefix: Some(format!("{}.", job.name)), ..ClientQuery::default() };
    let mut partitions = Vec::new();
    loop {
        let page = api.clients(&query).await?;
        let clients = page.items.into_iter().map(|item| item.client_name);
        partitions.extend(clients.filter(|client| is_partition_of(&job.name, client)));
        query.page_token = page.next_page_token;
        if query.page_token.is_none() {
            return Ok(partitions);
        }
    }
}

/// Starts the effect that a `reset` records.
pub(in crate::job) const RESET: &str = "reset:";

/// Whether the last command was `reset`, and nothing has been read since.
pub(in crate::job) fn is_reset(found: &Inspection) -> bool {
    let was_last = found.lineage.actions.first().is_some_and(|action| action.effect.starts_with(RESET));
    // A copy that is blocked at its first input records that in a commit without a position.
    let has_run = found.lineage.notes.failing_input.is_some();
    was_last && !has_run && found.position.as_ref().is_none_or(Vec::is_empty)
}

pub(in crate::job) async fn has_reset_partition(job: &Definition) -> Result<bool, RuntimeError> {
    let builder = job.sink_builder(None);
    let inspector = boxed(Inspector::new(&builder)).await?;
    for partition in partitions(job, &builder).await? {
        if is_reset(&inspector.glance(&partition).await?) {
            return Ok(true);
        }
    }
    Ok(false)
}
