//! Stops a job whose destination has lost rows that `redrive` wrote.

use ratified_protocol::ClientName;

use crate::{
    boxed::boxed,
    commit::{DynSinkBuilder, Inspector, Loss, RuntimeError, client_item},
    error::ApiError,
    job::JobError,
};

/// Fails if the destination has lost redriven rows, which are not among the job's own commits.
pub(in crate::job) async fn check_redriven(builder: DynSinkBuilder, client: ClientName) -> Result<(), JobError> {
    // A restore of the destination also restores the state in it.
    let Some(coordinator) = builder.authority.coordinator() else { return Ok(()) };
    match boxed(client_item(coordinator, &client)).await {
        // A token that cannot see the client has not used it.
        Ok(None) | Err(ApiError::Rejected(_)) => return Ok(()),
        found => drop(found.map_err(RuntimeError::from)?),
    }
    match boxed(Inspector::new(&builder)).await?.inspect(&client).await?.problem {
        // The job has just found its own records there, so the destination can say which letters it has.
        Some(RuntimeError::Sink { error, .. }) => Err(Loss::DestinationBehind.error(error).into()),
        _ => Ok(()),
    }
}
