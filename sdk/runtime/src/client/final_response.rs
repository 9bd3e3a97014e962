//! Interprets the final response to a commit, abort or acknowledgement. Each `client.api()` call below retries until
//! the coordinator has responded or the client's deadline has passed.
//!
//! Each function takes the transaction's `Lease`, the exclusive right within this process to act on it. An error drops
//! the lease, which leaves the transaction to `Client::recover`.

use ratified_protocol::{Code, CommitRequest, EpochRequest, Outcome, Payload};

use super::{AbortedTxn, CommittedTxn, TxnError, shared::Lease};
use crate::warnings::reported as with_stderr_warnings;

pub(super) async fn commit(mut lease: Lease, payload: Payload) -> Result<CommittedTxn, TxnError> {
    send_commit(&mut lease, payload.clone()).await?;
    Ok(CommittedTxn::new(lease, Some(payload)).await)
}

/// Sends the commit request. If its outcome stays unknown, the lease keeps the payload so that recovery can resend it.
pub(super) async fn send_commit(lease: &mut Lease, payload: Payload) -> Result<(), TxnError> {
    // This is set before the request, because the future may be cancelled while the request is in flight.
    lease.in_doubt_commit = Some(payload.clone());
    let client = &lease.client;
    let request = CommitRequest { epoch: Some(client.epoch), checkpoint_id: None, payload: Some(payload) };
    let result = match with_stderr_warnings(client.api().commit(&client.name, lease.id, &request, None)).await {
        Ok(_) => Ok(()),
        // The coordinator does not know the transaction, although it was begun. That happens only if the coordinator's
        // database was rolled back, and the transaction can then never commit.
        Err(error) if error.code() == Some(Code::TxnNotFound) => Err(TxnError::Aborted { id: lease.id, reason: None }),
        Err(error) => Err(lease.map_api_error(error)),
    };
    // An error without a more specific meaning, such as a timeout, does not prove that the commit has failed.
    if let Err(TxnError::Coordinator(cause)) = result {
        return Err(TxnError::OutcomeUnknown { id: lease.id, cause });
    }
    lease.in_doubt_commit = None;
    result
}

pub(super) async fn abort(lease: Lease) -> Result<AbortedTxn, TxnError> {
    let client = &lease.client;
    let request = EpochRequest { epoch: Some(client.epoch) };
    let aborted = with_stderr_warnings(client.api().abort(&client.name, lease.id, &request, None)).await;
    let txn = aborted.map_err(|error| lease.map_api_error(error))?;
    Ok(AbortedTxn::new(lease, Some(&txn)))
}

/// Removes the id from the local file of unfinished transactions, and acknowledges `outcome`. `None` means that the
/// coordinator awaits no acknowledgement.
///
/// The id is removed first, because an acknowledged outcome can expire, and a leftover id could then not be resolved. A
/// crash between the two steps loses nothing: the coordinator lists the transaction until it is acknowledged.
pub(super) async fn finish(lease: Lease, outcome: Option<Outcome>) -> Result<(), TxnError> {
    let client = &lease.client;
    client.pending_file.remove_id(lease.id).await?;
    // Only a finished transaction expires, so `OutcomeExpired` counts as success.
    if let Some(outcome) = outcome
        && let Err(error) =
            with_stderr_warnings(client.api().ack(&client.name, lease.id, &(&client.name).into(), outcome)).await
        && error.code() != Some(Code::OutcomeExpired)
    {
        return Err(lease.map_api_error(error));
    }
    lease.mark_finished();
    Ok(())
}
