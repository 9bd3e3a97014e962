//! Finds the state of a transaction that the program has dropped, or that an earlier process has left.

use ratified_protocol::{Code, Outcome, Txn, TxnState};

use super::{
    AbortedTxn, CommittedTxn, PreparedTxn, Recovered, TxnError,
    requests::{abort, send_commit},
    shared::Lease,
};

pub(super) fn state_of(txn: &Txn) -> Result<TxnState, TxnError> {
    let unknown = || format!("transaction {} has the unknown state {}; upgrade the SDK", txn.txn_id, txn.state);
    txn.state.known().ok_or_else(|| TxnError::setup(unknown()))
}

/// `None` if the transaction was never begun.
async fn look_up(lease: &Lease) -> Result<Option<Txn>, TxnError> {
    let client = &lease.client;
    let found = match client.api().get(&client.name, lease.id, None).await {
        Ok(txn) => Some(txn),
        Err(error) if error.code() == Some(Code::TxnNotFound) => None,
        Err(error) => return Err(lease.explain(error)),
    };
    let outcome = found.as_ref().map(state_of).transpose()?.and_then(TxnState::outcome);
    if client.journal.predates_restore(lease.id) && outcome != Some(Outcome::Committed) {
        return Err(TxnError::OutcomeLost { id: lease.id });
    }
    Ok(found)
}

/// `None` if it is committed and already finished, for example by another copy.
pub(super) async fn resolve(mut lease: Lease) -> Result<Option<Recovered>, TxnError> {
    if let Some(payload) = lease.started_commit.clone() {
        match send_commit(&mut lease, payload).await {
            Ok(()) | Err(TxnError::Aborted { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    let Some(txn) = look_up(&lease).await? else { return Ok(Some(Recovered::Aborted(AbortedTxn::new(lease, None)))) };
    Ok(Some(match state_of(&txn)? {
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
        Err(error) => Err(lease.explain(error)),
    }
}

async fn remove(lease: Lease) -> Result<(), TxnError> {
    lease.client.journal.remove(lease.id).await?;
    lease.end();
    Ok(())
}
