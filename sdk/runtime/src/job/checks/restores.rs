//! Stops a job without a disk whose destination was restored, if input that it had read since is gone.

use ratified_protocol::ClientName;

use crate::{
    boxed::boxed,
    commit::{Conflict, Inspection, Inspector},
    connector::{Replay, erased::DynSource},
    job::{
        JobError,
        advice::diagnosis::{position_in, reached_before_restore, replay},
        definition::Definition,
    },
};

/// Describes the input of the commits that a restore has undone, if the source no longer has it.
pub(in crate::job) async fn gone_since_restore(
    job: &Definition,
    source: &mut dyn DynSource,
    found: &Inspection,
) -> Result<Option<String>, JobError> {
    let Some(reached) = reached_before_restore(job, source, found).await? else { return Ok(None) };
    let from = position_in(source, found.position.as_deref())?;
    Ok(match replay(source, from.as_ref(), Some(&reached)).await {
        Replay::Gone(input) => Some(input),
        _ => None,
    })
}

pub(in crate::job) async fn check_restore(
    job: &Definition,
    source: &mut dyn DynSource,
    client: &ClientName,
) -> Result<(), JobError> {
    // Only the witness, a note of the last commit outside the destination, can show a restore.
    if job.witness.get().is_none() {
        return Ok(());
    }
    let inspector = boxed(Inspector::new(&job.sink_builder(None))).await?;
    let found = inspector.glance(client).await?;
    let Some(input) = gone_since_restore(job, source, &found).await? else { return Ok(()) };
    // A running copy notes commits after the one that was just read.
    if inspector.glance(client).await?.last_txn() != found.last_txn() {
        return Ok(());
    }
    let fact = format!("the destination was restored to an earlier commit, and the source no longer has {input}");
    Err(Conflict::InputGone.error(client, fact).into())
}
