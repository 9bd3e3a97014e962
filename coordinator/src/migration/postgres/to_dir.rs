//! From PostgreSQL to a data directory.

use ratified_protocol::StoreId;

use super::{new_nonce, open, require_owner};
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

/// Moves the store in `postgres_schema` to `data_dir`, which must be empty or absent. It fences a running coordinator. Jobs
/// need no changes.
///
/// # Errors
/// See [`MoveError`]. The copy in PostgreSQL stays authoritative until [`Step::GiveUp`].
pub fn to_dir(config: &Config, tell: &mut ProgressCallback<'_>) -> Result<Moved, MoveError> {
    let mut source = open(config)?;
    let place = source.location();
    let found = require_owner(source.read_owner()?, &place)?;
    let (mut target, occupant) = open_target(config, found.store_id)?;
    if found.state == StoreState::Moved {
        return resume(&found, &target, &occupant, tell);
    }
    found.state.check_servable()?;
    check_vacant(config, &occupant, found.store_id)?;
    tell(Step::Read.started(0));
    let nonce = new_nonce();
    let owner = source.take_ownership(|previous| match previous {
        Some(Owner { state: StoreState::Ready, store_id, .. }) if store_id == found.store_id => {
            Ok(Owner::successor_of(previous, nonce))
        }
        _ => Err(MoveError::Refused(format!("another command has changed {place}; repeat this one"))),
    })?;
    let records = source.read_records()?;
    // A store whose first start was interrupted has no records.
    let parts = if records.is_empty() { Vec::new() } else { vec![StoreContents::decode(records)?] };
    let moved = StoreId::new(owner.store_id, owner.loads);
    let contents = merge_partitions(parts, moved.clone(), nonce);
    let all = contents.part.records.len() as u64;

    target.begin_import(nonce)?;
    target.load(&mut |_, _| Ok(()))?;
    write_and_verify(&mut target, contents, all, tell)?;
    tell(Step::GiveUp.started(all));
    source.set_state(StoreState::Moved)?;
    tell(Step::Enable.started(all));
    target.finish_import()?;
    Ok(Moved { store: moved, records: Some(all) })
}

/// Finishes a move that has already retired the schema.
fn resume(
    owner: &Owner,
    target: &EmbeddedStore,
    occupant: &TargetState,
    tell: &mut ProgressCallback<'_>,
) -> Result<Moved, MoveError> {
    match occupant {
        TargetState::UnfinishedImport(nonce, _) if *nonce == owner.nonce => {
            tell(Step::Enable.started(0));
            target.finish_import()?;
        }
        TargetState::Store(found) if *found == owner.store_id => {}
        _ => return Err(MoveError::rejected("the store was already moved to another directory; serve it there")),
    }
    Ok(Moved { store: StoreId::new(owner.store_id, owner.loads), records: None })
}
