//! From PostgreSQL to a data directory.

use ratified_protocol::StoreId;

use super::{existing, new_nonce, open};
use crate::{
    config::Config,
    migration::{
        MoveError, Moved, Step, Tell,
        copy::{check_vacant, join, open_target, write},
    },
    store::{
        Contents, EmbeddedStore, Occupant, Store as _,
        postgres::{Owner, State},
    },
};

/// Moves the store in `postgres_schema` to `data_dir`, which must be empty or absent. It fences a running coordinator. Jobs
/// need no changes.
///
/// # Errors
/// See [`MoveError`]. The copy in PostgreSQL stays authoritative until [`Step::GiveUp`].
pub fn to_dir(config: &Config, tell: &mut Tell<'_>) -> Result<Moved, MoveError> {
    let mut source = open(config)?;
    let place = source.place();
    let found = existing(source.owner()?, &place)?;
    let (mut target, occupant) = open_target(config, found.store_id)?;
    if found.state == State::Moved {
        return resume(&found, &target, &occupant, tell);
    }
    found.state.check()?;
    check_vacant(config, &occupant, found.store_id)?;
    tell(Step::Read.begins(0));
    let nonce = new_nonce();
    let owner = source.take(|previous| match previous {
        Some(Owner { state: State::Ready, store_id, .. }) if store_id == found.store_id => {
            Ok(Owner::after(previous, nonce))
        }
        _ => Err(MoveError::Refused(format!("another command has changed {place}; repeat this one"))),
    })?;
    let records = source.read()?;
    // A store whose first start was interrupted has no records.
    let parts = if records.is_empty() { Vec::new() } else { vec![Contents::read(records)?] };
    let moved = StoreId::new(owner.store_id, owner.loads);
    let contents = join(parts, moved.clone(), nonce);
    let all = contents.part.records.len() as u64;

    target.begin_to_fill(nonce)?;
    target.load(&mut |_, _| Ok(()))?;
    write(&mut target, contents, all, tell)?;
    tell(Step::GiveUp.begins(all));
    source.set_state(State::Moved)?;
    tell(Step::Enable.begins(all));
    target.end_to_fill()?;
    Ok(Moved { store: moved, records: Some(all) })
}

/// Finishes a move that has already retired the schema.
fn resume(owner: &Owner, target: &EmbeddedStore, occupant: &Occupant, tell: &mut Tell<'_>) -> Result<Moved, MoveError> {
    match occupant {
        Occupant::Unfinished(nonce, _) if *nonce == owner.nonce => {
            tell(Step::Enable.begins(0));
            target.end_to_fill()?;
        }
        Occupant::Store(found) if *found == owner.store_id => {}
        _ => return Err(MoveError::refused("the store was already moved to another directory; serve it there")),
    }
    Ok(Moved { store: StoreId::new(owner.store_id, owner.loads), records: None })
}
