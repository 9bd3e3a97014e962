//! Resumes a store after PostgreSQL has lost writes in a restore or failover. This implements `ratifyd accept-restore`.
//!
//! The lost writes may have issued epochs and decided transactions, and running jobs may remember them. This command
//! therefore changes the records of each *client* (a named producer, like a Kafka transactional id). The code calls
//! this *restoring* the records:
//!
//! - The client's epoch jumps ahead, which fences all its earlier owners.
//! - Its *watermark* rises. A transaction id up to the watermark that has no record is reported as expired, so the id
//!   of a lost transaction cannot be taken for a new one.
//! - Its OPEN transactions are dropped, because the lost writes may have committed them.
//! - It is *blocked* (read-only) until an operator accepts that client. That is a separate, later action: this command
//!   accepts only the loss of data.
//!
//! The steps are:
//!
//! 1. Replace the *owner row*, which identifies the only process that may write, by an owner epoch (`load_count`, the
//!    *load number*) and a random `nonce`. The new row has a new store UUID, and the state `Accepting`, which blocks
//!    serving.
//! 2. Restore the records.
//! 3. Mark the store as ready.

use ratified_core::Restoration;
use ratified_protocol::{LoadNonce, StoreId};
use uuid::Uuid;

use super::{new_nonce, open_postgres, require_owner};
use crate::{
    backup::new_restoration,
    config::Config,
    migration::{Accepted, MoveError, ProgressCallback, Step, accept_restore::diff_records, etcd_session::Records},
    store::{
        Batch, Change, Store as _, StoreContents,
        postgres::{Owner, PostgresStore, StoreState},
    },
};

/// Accepts the loss of the writes that PostgreSQL no longer has. Raises epochs and watermarks, and blocks each client
/// until an operator accepts it. A running coordinator is fenced.
///
/// # Errors
/// See [`MoveError`]. Once started, it must be repeated until it succeeds before the store can be served.
pub fn accept_restore(config: &Config, on_progress: &mut ProgressCallback<'_>) -> Result<Accepted, MoveError> {
    let mut store = open_postgres(config)?;
    let location = store.location();
    // Check first that a store exists, because `take_ownership` would create missing tables.
    require_owner(store.read_owner()?, &location)?;
    let nonce = new_nonce();
    let owner = store.take_ownership(|previous| next_owner(require_owner(previous, &location)?, nonce))?;
    on_progress(Step::Read.started(0));
    let records: Records = store.read_records()?.into_iter().map(|(key, value)| (key.into(), value.into())).collect();
    let mut accepted = Accepted { store: owner.store_id, clients: 0, dropped: 0 };
    if !records.is_empty() {
        accepted = restore_records(&mut store, &owner, &records)?;
    }
    on_progress(Step::Enable.started(0));
    store.set_state(StoreState::Ready)?;
    Ok(accepted)
}

/// Returns the owner row that replaces `previous`. The first attempt assigns a new store id, and later ones keep it.
fn next_owner(previous: Owner, nonce: LoadNonce) -> Result<Owner, MoveError> {
    match previous.state {
        StoreState::Accepting => return Ok(Owner::successor_of(Some(previous), nonce)),
        // A store is halted if a coordinator has noticed the lost writes, and still ready if none has.
        StoreState::Halted => {}
        state => state.check_servable()?,
    }
    Ok(Owner {
        store_id: Uuid::new_v4(),
        state: StoreState::Accepting,
        // Jump far beyond every load number that the lost writes can have used.
        load_count: Restoration::next_load_count(previous.load_count),
        nonce,
    })
}

/// Restores the records, unless an earlier attempt did. All changes form one batch, so they apply exactly once.
fn restore_records(store: &mut PostgresStore, owner: &Owner, records: &Records) -> Result<Accepted, MoveError> {
    let contents = StoreContents::decode(records)?;
    // The records hold the store's UUID too, as `cluster_id`. They get the new one when they are restored.
    let is_already_restored = contents.store.cluster_id() == owner.store_id;
    if is_already_restored {
        return Ok(Accepted { store: owner.store_id, clients: contents.blocked_clients(), dropped: 0 });
    }
    // `restoration` holds the rules for changing the records, and `into_restored` applies them.
    let restoration = new_restoration(&contents)?;
    let new_id = StoreId::new(owner.store_id, owner.load_count);
    let (mut restored, counts) = contents.into_restored(&restoration, new_id, owner.nonce);
    // `batch` is the number of the last write. The restore is the next one.
    restored.batch += 1;
    let number = restored.batch;
    // Check that a coordinator could start on the new records, and then write only the differences.
    let new_records = restored.into_records()?;
    MoveError::check_loadable(new_records.iter().map(|(key, value)| (key.to_vec(), value.to_vec())))?;
    let changes = diff_records(records, new_records)
        .into_iter()
        .map(|change| Change { key: change.key.into(), value: change.value.map(Into::into) })
        .collect();
    store.write(owner.claim(), Batch { number, changes, rewritten_since: None })?;
    Ok(Accepted { store: owner.store_id, clients: counts.clients, dropped: counts.dropped })
}
