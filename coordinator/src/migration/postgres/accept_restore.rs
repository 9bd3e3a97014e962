//! Resumes a store that has lost writes, as if it was restored from a backup.

use ratified_core::Restoration;
use ratified_protocol::{LoadNonce, StoreId};
use uuid::Uuid;

use super::{existing, new_nonce, open};
use crate::{
    backup::restoration,
    config::Config,
    migration::{Accepted, MoveError, Step, Tell, accept_restore::difference, etcd_session::Records},
    store::{
        Batch, Change, Contents, Store as _,
        postgres::{Owner, PostgresStore, State},
    },
};

/// Accepts the loss of the writes that PostgreSQL no longer has. Raises epochs and watermarks, and blocks each client until
/// an operator accepts it. It fences a running coordinator.
///
/// # Errors
/// See [`MoveError`]. Once started, it must be repeated until it succeeds before the store can be served.
pub fn accept_restore(config: &Config, tell: &mut Tell<'_>) -> Result<Accepted, MoveError> {
    let mut store = open(config)?;
    let place = store.place();
    existing(store.owner()?, &place)?;
    let nonce = new_nonce();
    let owner = store.take(|previous| accepting(existing(previous, &place)?, nonce))?;
    tell(Step::Read.begins(0));
    let records: Records = store.read()?.into_iter().map(|(key, value)| (key.into(), value.into())).collect();
    let mut accepted = Accepted { store: owner.store_id, clients: 0, dropped: 0 };
    if !records.is_empty() {
        (accepted.clients, accepted.dropped) = restore(&mut store, &owner, &records)?;
    }
    tell(Step::Enable.begins(0));
    store.set_state(State::Ready)?;
    Ok(accepted)
}

/// The first attempt gives the store its new identity.
fn accepting(previous: Owner, nonce: LoadNonce) -> Result<Owner, MoveError> {
    match previous.state {
        State::Accepting => return Ok(Owner::after(Some(previous), nonce)),
        State::Halted => {}
        state => state.check()?,
    }
    Ok(Owner { store_id: Uuid::new_v4(), state: State::Accepting, loads: Restoration::loads(previous.loads), nonce })
}

/// Changes the records in one batch, unless an earlier attempt did. Counts blocked clients and dropped transactions.
fn restore(store: &mut PostgresStore, owner: &Owner, records: &Records) -> Result<(u64, u64), MoveError> {
    let found = Contents::read(records)?;
    if found.store.cluster_id() == owner.store_id {
        return Ok((found.held_clients(), 0));
    }
    let restoration = restoration(&found)?;
    let (mut restored, held) = found.restored(&restoration, StoreId::new(owner.store_id, owner.loads), owner.nonce);
    restored.batch += 1;
    let number = restored.batch;
    let wanted = restored.into_records()?;
    MoveError::if_unsound(wanted.iter().map(|(key, value)| (key.to_vec(), value.to_vec())))?;
    let changes = difference(records, wanted).into_iter();
    let changes = changes.map(|change| Change { key: change.key.into(), value: change.value.map(Into::into) });
    store.write(owner.claim(), Batch { number, changes: changes.collect(), rewritten_since: None })?;
    Ok((held.clients, held.dropped))
}
