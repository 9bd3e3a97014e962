//! Finds the state of a transaction that the program has dropped, or that an earlier process has left.

use std::sync::Arc;

use ratified_protocol::{Code, Outcome, Txn, TxnId, TxnState};

use super::{
    AbortedTxn, Client, CommittedTxn, PreparedTxn, Recovered, TxnError, TxnOutcome,
    end_txn::{abort, send_commit},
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

async fn resolve_all(client: &Arc<Shared>) -> Result<Vec<Recovered>, TxnError> {
    client.journal.check_not_fenced()?;
    let mut recovered = Vec::new();
    for lease in client.lease_all_dropped() {
        match resolve(lease).await {
            // Only a finished transaction expires, so another copy has published or discarded its work.
            Err(TxnError::OutcomeLost { id }) if !client.journal.predates_restore(id) => {
                tracing::info!(client = %client.name, txn_id = %id, "dropping a pending id that another copy has finished");
                if let Ok(lease) = client.lease_dropped(id) {
                    remove(lease).await?;
                }
            }
            result => recovered.extend(result?),
        }
    }
    Ok(recovered)
}

/// A fenced copy may have staged work after its successor had finished the transaction. All other states are the successor's.
async fn find_aborted(client: &Arc<Shared>) -> Result<Vec<Recovered>, TxnError> {
    let mut aborted = Vec::new();
    for lease in client.lease_all_dropped() {
        match look_up(&lease).await {
            Ok(Some(txn)) if known_state(&txn)?.outcome() != Some(Outcome::Aborted) => {}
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
            TxnOutcome::Aborted if !client.0.journal.predates_restore(id) => aborted.push(id),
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

/// `None` if the transaction was never begun.
async fn look_up(lease: &Lease) -> Result<Option<Txn>, TxnError> {
    let client = &lease.client;
    let found = match client.api().get(&client.name, lease.id, None).await {
        Ok(txn) => Some(txn),
        Err(error) if error.code() == Some(Code::TxnNotFound) => None,
        Err(error) => return Err(lease.map_api_error(error)),
    };
    let outcome = found.as_ref().map(known_state).transpose()?.and_then(TxnState::outcome);
    if client.journal.predates_restore(lease.id) && outcome != Some(Outcome::Committed) {
        return Err(TxnError::OutcomeLost { id: lease.id });
    }
    Ok(found)
}

/// `None` if it is committed and already finished, for example by another copy.
pub(super) async fn resolve(mut lease: Lease) -> Result<Option<Recovered>, TxnError> {
    if let Some(payload) = lease.in_doubt_commit.clone() {
        match send_commit(&mut lease, payload).await {
            Ok(()) | Err(TxnError::Aborted { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    let Some(txn) = look_up(&lease).await? else { return Ok(Some(Recovered::Aborted(AbortedTxn::new(lease, None)))) };
    Ok(Some(match known_state(&txn)? {
        TxnState::Open => Recovered::Aborted(abort(lease).await?),
        TxnState::Prepared => Recovered::Prepared(PreparedTxn::new(lease, txn.payload)),
        TxnState::Committing => Recovered::Committed(CommittedTxn::new(lease, txn.payload).await),
        TxnState::Aborting | TxnState::Aborted => Recovered::Aborted(AbortedTxn::new(lease, Some(&txn))),
        TxnState::Committed => return remove(lease).await.map(|()| None),
    }))
}

pub(super) async fn forget_if_lost(lease: Lease) -> Result<(), TxnError> {
    match look_up(&lease).await {
        Err(TxnError::OutcomeLost { .. }) => {}
        other => return other.map(drop),
    }
    let client = &lease.client;
    match client.api().get(&client.name, lease.id, None).await {
        // A restored store has it as unfinished, and would list it at every start.
        Ok(_) => abort(lease).await?.finish().await,
        Err(error) if matches!(error.code(), Some(Code::OutcomeExpired | Code::TxnNotFound)) => remove(lease).await,
        Err(error) => Err(lease.map_api_error(error)),
    }
}

async fn remove(lease: Lease) -> Result<(), TxnError> {
    lease.client.journal.remove(lease.id).await?;
    lease.mark_finished();
    Ok(())
}
