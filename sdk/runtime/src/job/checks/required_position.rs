//! The checks of [`require_position`](crate::job::JobBuilder::require_position), and of its default.

use std::time::Duration;

use ratified_protocol::ClientName;
use tokio::time::timeout;

use super::renames::all_pages;
use crate::{
    api::ClientQuery,
    boxed::boxed,
    commit::{Conflict, DynSinkBuilder, Inspection, Inspector, OtherSink, RuntimeError, rows_without_position},
    connector::erased::{DynSink as _, DynSource},
    job::{
        JobError,
        definition::{Definition, clients::is_partition_of},
    },
};

const SOURCE_TIMEOUT: Duration = Duration::from_secs(30);

/// `seek --to start` gives a job a position, and `reset` removes it.
pub(in crate::job) fn has_position(found: &Inspection) -> bool {
    found.pending > 0 || (found.last.is_some() && !is_reset(found))
}

pub(in crate::job) fn no_position(job: &ClientName) -> RuntimeError {
    Conflict::NoPosition.error(job, format!("job {job} has no stored position, and require_position is set"))
}

pub(in crate::job) async fn check_required_position(job: &Definition) -> Result<(), RuntimeError> {
    if job.settings.requires_position != Some(true) {
        return Ok(());
    }
    let builder = job.sink_builder(None);
    // Until a switch is complete, the earlier coordinator or sink has the position.
    let builder = boxed(builder.before_switch(&job.name)).await?.unwrap_or(builder);
    let inspector = boxed(Inspector::new(&builder)).await?;
    let found = inspector.glance(&job.name).await?; // Unlike `inspect`, it does not compare the state with the output.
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
        // If another kind of sink has the position, its error has the exact remedy.
        let other = OtherSink::read(&job.sinks.capabilities().services, &job.name).await?;
        other.check(&job.name, found.item.map(|item| item.epoch))?;
    }
    // A lost state directory also has a better error, because the position is still in the destination.
    let problem = inspector.inspect(&job.name).await?.problem;
    Err(problem.unwrap_or_else(|| no_position(&job.name)))
}

/// The default: stops a job without a position whose table has rows. `client` is the job or one of its partitions.
pub(in crate::job) async fn check_rows(
    job: &Definition,
    source: &mut dyn DynSource,
    client: &ClientName,
) -> Result<(), JobError> {
    let builder = job.sink_builder(None);
    // `starts_on_rows` means that the table has rows, and nothing shows that this client has run.
    if job.settings.requires_position.is_some() || !builder.starts_on_rows(client).await? {
        return Ok(());
    }
    // The rows may be those of another partition, or from a time when the source had no partitions, or had some.
    let mut relatives = match partitions(job, &builder).await {
        // Only a job with partitions needs the permission to list clients.
        Err(error) if !error.is_temporary() => Vec::new(),
        listed => listed?,
    };
    relatives.push(job.name.clone());
    let inspector = boxed(Inspector::new(&builder)).await?;
    for relative in relatives {
        if inspector.glance(&relative).await?.has_committed() {
            return Ok(());
        }
    }
    // A source that knows where another program has stopped names the exact command. An outage must not hide this stop.
    if *client == job.name
        && let Ok(Err(cause)) = timeout(SOURCE_TIMEOUT, source.check_position(None)).await
        && !cause.is_temporary()
    {
        return Err(JobError::Source(cause));
    }
    Err(rows_without_position(&job.name).into())
}

async fn partitions(job: &Definition, builder: &DynSinkBuilder) -> Result<Vec<ClientName>, RuntimeError> {
    let Some(api) = builder.authority.coordinator() else { return Ok(Vec::new()) };
    let api = api.with_retry_limit(builder.settings.open_limit());
    let query = ClientQuery { prefix: Some(format!("{}.", job.name)), ..ClientQuery::default() };
    let clients = all_pages(&api, query).await?;
    Ok(clients.into_iter().filter(|client| is_partition_of(&job.name, client)).collect())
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
