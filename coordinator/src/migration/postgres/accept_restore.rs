//! Resumes a store that has lost writes, as if it was restored from a backup.

use ratified_core::Restoration;
use ratified_protocol::{LoadNonce, StoreId};
use uuid::Uuid;

use super::{new_nonce, open, require_owner};
use crate::{
    backup::new_restoration,
    config::Config,
    migration::{Accepted, MoveError, ProgressCallback, Step, accept_restore::diff_records, etcd_session::Records},
    store::{
        Batch, Change, Store as _, StoreContents,
        postgres::{Owner, PostgresStore, StoreState},
    },
};

/// Accepts the loss of the writes that PostgreSQL no longer has. Raises epochs and watermarks, and blocks each client until
/// an operator accepts it. It fences a running coordinator.
///
/// # Errors
/// See [`MoveError`]. Once started, it must be repeated until it succeeds before the store can be served.
pub fn accept_restore(config: &Config, tell: &mut ProgressCallback<'_>) -> Result<Accepted, MoveError> {
    let mut store = open(config)?;
    let place = store.location();
    require_owner(store.read_owner()?, &place)?;
    let nonce = new_nonce();
    let owner = store.take_ownership(|previous| accepting(require_owner(previous, &place)?, nonce))?;
    tell(Step::Read.started(0));
    let records: Records = store.read_records()?.into_iter().map(|(key, value)| (key.into(), value.into())).collect();
    let mut accepted = Accepted { store: owner.store_id, clients: 0, dropped: 0 };
    if !records.is_empty() {
        (accepted.clients, accepted.dropped) = restore(&mut store, &owner, &records)?;
    }
    tell(Step::Enable.started(0));
    store.set_state(StoreState::Ready)?;
    Ok(accepted)
}

/// The first attempt gives the store its new identity.
fn accepting(previous: Owner, nonce: LoadNonce) -> Result<Owner, MoveError> {
    match previous.state {
        StoreState::Accepting => return Ok(Owner::successor_of(Some(previous), nonce)),
        StoreState::Halted => {}
        state => state.check_servable()?,
    }
    Ok(Owner {
        store_id: Uuid::new_v4(),
        state: StoreState::Accepting,
        loads: Restoration::loads(previous.loads),
        nonce,
    })
}

/// Changes the records in one batch, unless an earlier attempt did. Counts blocked clients and dropped transactions.
fn restore(store: &mut PostgresStore, owner: &Owner, records: &Records) -> Result<(u64, u64), MoveError> {
    let found = StoreContents::decode(records)?;
    if found.store.cluster_id() == owner.store_id {
        return Ok((found.blocked_clients(), 0));
    }
    let restoration = new_restoration(&found)?;
    let (mut restored, held) =
        found.into_restored(&restoration, StoreId::new(owner.store_id, owner.loads), owner.nonce);
    restored.batch += 1;
    let number = restored.batch;
    let wanted = restored.into_records()?;
    MoveError::check_loadable(wanted.iter().map(|(key, value)| (key.to_vec(), value.to_vec())))?;
    let changes = diff_records(records, wanted).into_iter();
    let changes = changes.map(|change| Change { key: change.key.into(), value: change.value.map(Into::into) });
    store.write(owner.claim(), Batch { number, changes: changes.collect(), rewritten_since: None })?;
    Ok((held.clients, held.dropped))
}
