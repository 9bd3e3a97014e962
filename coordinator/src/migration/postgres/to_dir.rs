//! Migrates a store from a PostgreSQL schema to a data directory. This implements `ratifyd move --to-dir`.
//!
//! The schema's *owner row* holds the store's UUID and state. It also identifies the only process that may write, by an
//! owner epoch (`load_count`) and a random *nonce*.
//!
//! 1. Replace the owner row, which fences other writers, and read the records.
//! 2. Mark the directory as importing, and write the records. The mark has the migration's nonce too, so a repeated
//!    command can recognize its own copy.
//! 3. Read the directory back and compare it.
//! 4. Retire the schema by marking it as moved (`Step::Retire`).
//! 5. Remove the directory's importing mark (`Step::Enable`).

use ratified_protocol::StoreId;

use super::{new_nonce, open_postgres, require_owner};
use crate::{
    config::Config,
    migration::{
        MoveError, Moved, ProgressCallback, Step,
        copy::{check_vacant, merge_partitions, open_target, write_and_verify},
    },
    store::{
        EmbeddedStore, Store as _, StoreContents, TargetState,
        postgres::{Owner, StoreState},
    },
};

/// Migrates the store in `postgres_schema` to `data_dir`, which must be empty or absent. A running coordinator is
/// fenced. Jobs need no changes.
///
/// # Errors
/// See [`MoveError`]. The copy in PostgreSQL stays authoritative until [`Step::Retire`].
pub fn to_dir(config: &Config, on_progress: &mut ProgressCallback<'_>) -> Result<Moved, MoveError> {
    let mut source = open_postgres(config)?;
    let location = source.location();
    let initial_owner = require_owner(source.read_owner()?, &location)?;
    let (mut target, target_state) = open_target(config, initial_owner.store_id)?;
    if initial_owner.state == StoreState::Moved {
        return resume(&initial_owner, &target, &target_state, on_progress);
    }
    initial_owner.state.check_servable()?;
    check_vacant(config, &target_state, initial_owner.store_id)?;
    on_progress(Step::Read.started(0));
    let nonce = new_nonce();
    let owner = source.take_ownership(|previous| match previous {
        Some(Owner { state: StoreState::Ready, store_id, .. }) if store_id == initial_owner.store_id => {
            Ok(Owner::successor_of(previous, nonce))
        }
        _ => Err(MoveError::Rejected(format!("another command has changed {location}; repeat this one"))),
    })?;
    let records = source.read_records()?;
    // A store whose first start was interrupted has no records.
    let parts = if records.is_empty() { Vec::new() } else { vec![StoreContents::decode(records)?] };
    let new_id = StoreId::new(owner.store_id, owner.load_count);
    // PostgreSQL has at most one partition, so there is nothing to merge. `merge_partitions` is called because it also
    // adds the migration to the store's history of owners, by which clients detect a rollback.
    let contents = merge_partitions(parts, new_id.clone(), nonce);
    let total = contents.part.records.len() as u64;

    target.begin_import(nonce)?;
    // `load` creates the empty store and opens it for writing. There are no records to visit.
    target.load(&mut |_, _| Ok(()))?;
    write_and_verify(&mut target, contents, total, on_progress)?;
    on_progress(Step::Retire.started(total));
    source.set_state(StoreState::Moved)?;
    on_progress(Step::Enable.started(total));
    target.finish_import()?;
    Ok(Moved { store: new_id, records: Some(total) })
}

/// Finishes a migration that has already retired the schema. Its copy in the directory was verified before that step.
fn resume(
    owner: &Owner,
    target: &EmbeddedStore,
    target_state: &TargetState,
    on_progress: &mut ProgressCallback<'_>,
) -> Result<Moved, MoveError> {
    match target_state {
        // The owner row carries the nonce of this directory's import, so only the last step is missing.
        TargetState::UnfinishedImport(nonce, _) if *nonce == owner.nonce => {
            on_progress(Step::Enable.started(0));
            target.finish_import()?;
        }
        // The migration has finished.
        TargetState::Store(id) if *id == owner.store_id => {}
        _ => return Err(MoveError::rejected("the store was already moved to another directory; serve it there")),
    }
    Ok(Moved { store: StoreId::new(owner.store_id, owner.load_count), records: None })
}
