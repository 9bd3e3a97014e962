//! What precedes a client's first `open`.

use ratified_protocol::ClientName;

use super::switch::switch;
use crate::{
    boxed::boxed,
    commit::DynSinkBuilder,
    connector::erased::DynSource,
    job::{
        JobError,
        checks::{
            deploy::check_beside_owner, renames::other_name, required_position::check_rows, restores::check_restore,
        },
        definition::Definition,
    },
};

/// `earlier` is set if the state must first move here from an earlier coordinator or sink (`switch.rs`). A partition
/// skips the takeover and name checks. Its source assigns it, and checks for itself.
pub(super) async fn prepare(
    job: &Definition,
    source: &mut dyn DynSource,
    client: &ClientName,
    builder: DynSinkBuilder,
) -> Result<(), JobError> {
    let earlier = check_beside_owner(job, source, client, &builder, false).await?;
    if *client == job.name
        && let Some(other) = boxed(other_name(job, source)).await?
    {
        return Err(other.error(client).into());
    }
    if let Some(earlier) = earlier {
        return switch(job, client, builder, earlier).await;
    }
    boxed(check_rows(job, source, client)).await?;
    check_restore(job, source, client).await
}
