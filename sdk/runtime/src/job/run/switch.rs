//! Moves a job from a state directory or a coordinator, or from its previous sink, to state in its destination.

use ratified_protocol::ClientName;

use crate::{
    boxed::boxed,
    commit::DynSinkBuilder,
    error::Cause,
    job::{
        JobError,
        definition::{Definition, clients::redrive_client},
        state::{is_snapshot, prefix},
    },
};

/// Makes a command act on the earlier coordinator while that has the state. A job that cannot start cannot switch.
pub(in crate::job) async fn postpone_switch(job: &mut Definition) -> Result<(), JobError> {
    if let Some(earlier) = boxed(job.sink_builder(None).before_switch(&job.name)).await? {
        job.settings.config.state_store = job.store_before_switch();
        job.options.authority = earlier.authority;
        job.options.settings = earlier.settings;
    }
    Ok(())
}

/// `earlier` opens the client where its state is, and `builder` where that state goes.
pub(in crate::job) async fn switch(
    job: &Definition,
    client: &ClientName,
    builder: DynSinkBuilder,
    earlier: DynSinkBuilder,
) -> Result<(), JobError> {
    let is_of_sink = builder.settings.earlier_sink.is_some();
    if is_of_sink {
        builder.check_start(client).await?;
    }
    let Some(imported) = boxed(earlier.export(client)).await? else { return Ok(()) };
    copy_state(job, is_of_sink).await.map_err(JobError::State)?;
    // The job's own client goes last, because a restart repeats the switch only until then.
    if let Some(redrive) = redrive_client(&job.name)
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
async fn copy_state(job: &Definition, is_of_sink: bool) -> Result<(), Cause> {
    let Some(earlier) = &job.settings.earlier_store else { return Ok(()) };
    let own = format!("{}.", prefix(job.name.as_str()));
    let is_needed = |name: &&String| if is_of_sink { name.starts_with(&own) } else { is_snapshot(name) };
    for name in earlier.list().await?.iter().filter(is_needed) {
        let store = job.settings.config.state_store.as_ref().ok_or_else(|| {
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
