//! The requests that end a transaction.

use ratified_protocol::{Code, CommitRequest, EpochRequest, Outcome, Payload};

use super::{AbortedTxn, CommittedTxn, TxnError, shared::Lease};
use crate::warnings::reported;

pub(super) async fn commit(mut lease: Lease, payload: Payload) -> Result<CommittedTxn, TxnError> {
    send_commit(&mut lease, payload.clone()).await?;
    Ok(CommittedTxn::new(lease, Some(payload)).await)
}

pub(super) async fn send_commit(lease: &mut Lease, payload: Payload) -> Result<(), TxnError> {
    lease.in_doubt_commit = Some(payload.clone());
    let client = &lease.client;
    let request = CommitRequest { epoch: Some(client.epoch), checkpoint_id: None, payload: Some(payload) };
    let result = match reported(client.api().commit(&client.name, lease.id, &request, None)).await {
        Ok(_) => Ok(()),
        // Only a rollback of the store makes it forget a transaction that has begun.
        Err(error) if error.code() == Some(Code::TxnNotFound) => Err(TxnError::Aborted { id: lease.id, reason: None }),
        Err(error) => Err(lease.map_api_error(error)),
    };
    if let Err(TxnError::Coordinator(cause)) = result {
        return Err(TxnError::OutcomeUnknown { id: lease.id, cause });
    }
    lease.in_doubt_commit = None;
    result
}

pub(super) async fn abort(lease: Lease) -> Result<AbortedTxn, TxnError> {
    let client = &lease.client;
    let request = EpochRequest { epoch: Some(client.epoch) };
    let aborted = reported(client.api().abort(&client.name, lease.id, &request, None)).await;
    let txn = aborted.map_err(|error| lease.map_api_error(error))?;
    Ok(AbortedTxn::new(lease, Some(&txn)))
}

/// The id is removed first, because an acknowledged outcome can expire. Until then the coordinator lists the transaction.
pub(super) async fn finish(lease: Lease, outcome: Option<Outcome>) -> Result<(), TxnError> {
    let client = &lease.client;
    client.journal.remove(lease.id).await?;
    if let Some(outcome) = outcome
        && let Err(error) = reported(client.api().ack(&client.name, lease.id, &(&client.name).into(), outcome)).await
        && error.code() != Some(Code::OutcomeExpired)
    {
        return Err(lease.map_api_error(error));
    }
    lease.mark_finished();
    Ok(())
}
