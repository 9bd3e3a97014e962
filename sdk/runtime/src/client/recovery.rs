//! Finds the state of each transaction that the program has dropped, or that an earlier process has left unfinished.
//!
//! `resolve` handles one transaction, while it holds its `Lease`, the exclusive right within this process to act on it:
//!
//! 1. If this process has sent a commit without learning its outcome, it sends that commit again.
//! 2. It looks up the transaction at the coordinator.
//! 3. It aborts an open transaction, and returns any other to the program to publish, discard or decide.
//!
//! The lookup ends in `OutcomeLost` in two cases:
//!
//! * The outcome has *expired*: the coordinator retains it only for a while after the transaction has finished. Another
//!   *copy* of the client (a process with the same client name) has then finished it, so the id is dropped.
//! * The id *predates a restore*: it was unfinished when the coordinator was restored from a backup, which may lack its
//!   commit. Only the user can resolve it.

use std::sync::Arc;

use ratified_protocol::{Code, Outcome, Txn, TxnId, TxnState};

use super::{
    AbortedTxn, Client, CommittedTxn, PreparedTxn, Recovered, TxnError, TxnOutcome,
    final_response::{abort, finish, send_commit},
    shared::{Lease, Shared},
};

pub(super) async fn recover(client: &Arc<Shared>) -> Result<Vec<Recovered>, TxnError> {
    match resolve_all(client).await {
        Err(fenced @ TxnError::Fenced { .. }) => {
            let aborted = find_aborted(client).await?;
            if aborted.is_empty() { Err(fenced) } else { Ok(aborted) }
        }
        result => result,
    }
}

/// Resolves every dropped transaction. An error drops all leases again, so the next call finds the same transactions.
async fn resolve_all(client: &Arc<Shared>) -> Result<Vec<Recovered>, TxnError> {
    client.check_not_fenced()?;
    let mut recovered = Vec::new();
    for lease in client.lease_all_dropped() {
        match resolve(lease).await {
            // Only a finished transaction expires, so another copy has published or discarded its work.
            Err(TxnError::OutcomeLost { id }) if !client.pending_file.predates_restore(id) => {
                tracing::info!(
                    client = %client.name,
                    txn_id = %id,
                    "dropping a pending id that another copy has finished"
                );
                // The error has dropped the lease, so it must be taken again.
                if let Ok(lease) = client.lease_dropped(id) {
                    finish(lease, None).await?; // This removes the pending id, and acknowledges nothing.
                }
            }
            Ok(Some(txn)) => recovered.push(txn),
            Ok(None) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(recovered)
}

/// Returns the aborted transactions of a fenced copy, which must discard their work itself: it may have staged that
/// work after its successor had finished the transaction. The successor handles transactions in all other states.
async fn find_aborted(client: &Arc<Shared>) -> Result<Vec<Recovered>, TxnError> {
    let mut aborted = Vec::new();
    for lease in client.lease_all_dropped() {
        match look_up(&lease).await {
            // Undecided or committed: left to the successor.
            Ok(Some(txn)) if known_state(&txn)?.outcome() != Some(Outcome::Aborted) => {}
            // Aborted, or never begun.
            Ok(found) => aborted.push(Recovered::Aborted(AbortedTxn::new(lease, found.as_ref()))),
            Err(TxnError::OutcomeLost { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(aborted)
}

pub(super) async fn discardable(client: &Client, staged: Vec<TxnId>) -> Result<Vec<TxnId>, TxnError> {
    let mut aborted = Vec::new();
    let mut expired = Vec::new();
    for id in staged {
        match client.outcome(id).await? {
            // A restored coordinator may report an abort for a transaction that was committed after the backup.
            TxnOutcome::Aborted if !client.0.pending_file.predates_restore(id) => aborted.push(id),
            TxnOutcome::Expired => expired.push(id),
            TxnOutcome::Aborted | TxnOutcome::Committed | TxnOutcome::Undecided | TxnOutcome::NotBegun => {}
        }
    }
    if let Some(first) = expired.first() {
        tracing::warn!(
            client = %client.name(), count = expired.len(), %first,
            "staged work has ids whose outcomes have expired; check the destination, and remove it yourself"
        );
    }
    Ok(aborted)
}

pub(super) fn known_state(txn: &Txn) -> Result<TxnState, TxnError> {
    let unknown = || format!("transaction {} has the unknown state {}; upgrade the SDK", txn.txn_id, txn.state);
    txn.state.known().ok_or_else(|| TxnError::setup(unknown()))
}

/// Fetches the transaction from the coordinator. Returns `None` if it was never begun.
async fn look_up(lease: &Lease) -> Result<Option<Txn>, TxnError> {
    let client = &lease.client;
    let found = match client.api().get(&client.name, lease.id, None).await {
        Ok(txn) => Some(txn),
        Err(error) if error.code() == Some(Code::TxnNotFound) => None,
        Err(error) => return Err(lease.map_api_error(error)),
    };
    let outcome = match &found {
        Some(txn) => known_state(txn)?.outcome(),
        None => None,
    };
    // After a restore, only a commit can be trusted. Any other state may hide a commit that the backup lacks.
    if client.pending_file.predates_restore(lease.id) && outcome != Some(Outcome::Committed) {
        return Err(TxnError::OutcomeLost { id: lease.id });
    }
    Ok(found)
}

/// Resolves one transaction. Returns `None` if it is committed and already finished, for example by another copy.
pub(super) async fn resolve(mut lease: Lease) -> Result<Option<Recovered>, TxnError> {
    if let Some(payload) = lease.in_doubt_commit.clone() {
        match send_commit(&mut lease, payload).await {
            Ok(()) | Err(TxnError::Aborted { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    let Some(txn) = look_up(&lease).await? else { return Ok(Some(Recovered::Aborted(AbortedTxn::new(lease, None)))) };
    let recovered = match known_state(&txn)? {
        TxnState::Open => Recovered::Aborted(abort(lease).await?),
        TxnState::Prepared => Recovered::Prepared(PreparedTxn::new(lease, txn.payload)),
        // `Committing` and `Aborting` are decided, and await this client's acknowledgement.
        TxnState::Committing => Recovered::Committed(CommittedTxn::new(lease, txn.payload).await),
        TxnState::Aborting | TxnState::Aborted => Recovered::Aborted(AbortedTxn::new(lease, Some(&txn))),
        // The commit has been acknowledged, so its work is already published.
        TxnState::Committed => {
            finish(lease, None).await?;
            return Ok(None);
        }
    };
    Ok(Some(recovered))
}

pub(super) async fn forget_if_lost(lease: Lease) -> Result<(), TxnError> {
    match look_up(&lease).await {
        Err(TxnError::OutcomeLost { .. }) => {}
        other => return other.map(drop),
    }
    // The outcome is lost. Fetch the transaction again, to see whether the coordinator needs cleaning up too.
    let client = &lease.client;
    match client.api().get(&client.name, lease.id, None).await {
        // The restored coordinator has the transaction as unfinished, and would list it at every `open`.
        Ok(_) => abort(lease).await?.finish().await,
        Err(error) if matches!(error.code(), Some(Code::OutcomeExpired | Code::TxnNotFound)) => {
            finish(lease, None).await
        }
        Err(error) => Err(lease.map_api_error(error)),
    }
}
