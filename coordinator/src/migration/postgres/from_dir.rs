//! Migrates a store from a data directory to a PostgreSQL schema. This implements `ratifyd move --to-postgres`.
//!
//! Each start of a coordinator on a store is a *load*, with a growing number (`load_count`, like a leader epoch) and a
//! random *nonce*. Clients use the store's history of loads to detect a rollback. The migration keeps that history, and
//! counts as one more load.
//!
//! 1. Lock the directory and read its records.
//! 2. Write the schema's *owner row*, which fences other writers. It holds the store's UUID, the migration's load
//!    number and nonce, and the state `Importing`. Then write the records.
//! 3. Read the records back and compare them (`Step::Compare`).
//! 4. Retire the directory with a `MOVED` file (`Step::Retire`). That file has the nonce too, so a repeated command can
//!    recognize its own copy.
//! 5. Mark the schema as ready.

use std::collections::BTreeMap;

use ratified_core::LoadHistory;
use ratified_protocol::StoreId;

use super::{new_nonce, open_postgres};
use crate::{
    backup::write_contents_after,
    config::Config,
    migration::{MoveError, Moved, Progress, ProgressCallback, Step, copy::verify},
    store::{
        EmbeddedStore, MigrationNotice, StoreContents, TargetState,
        postgres::{Owner, PostgresStore, StoreState},
    },
};

/// Migrates the store in `data_dir` to `postgres_schema`. Stop the coordinator first. Jobs need no changes.
///
/// # Errors
/// See [`MoveError`]. The directory stays authoritative until [`Step::Retire`].
pub fn from_dir(config: &Config, on_progress: &mut ProgressCallback<'_>) -> Result<Moved, MoveError> {
    let mut target = open_postgres(config)?;
    let (source, moved_notice) = EmbeddedStore::open_for_export(&config.data_dir)?;
    if let Some(notice) = moved_notice {
        return resume(&mut target, &source, &notice, on_progress);
    }
    on_progress(Step::Read.started(0));
    let mut contents = read_contents(&source)?;
    // The id consists of the store's UUID (`cluster_id`) and its latest load number (`max_load_count`).
    let source_id = contents.store.clone();
    let location = target.location();
    let nonce = new_nonce();
    let owner = target.take_ownership(|previous| {
        if previous.is_some_and(|previous| !is_replaceable(&previous, &source_id)) {
            return Err(MoveError::Rejected(format!(
                "{location} already contains a store; set another postgres_schema"
            )));
        }
        // The migration counts as a load (a start) of the store. Its number must exceed those of both copies.
        let previous_loads = previous.map_or(0, |previous| previous.load_count);
        let load_count = source_id.max_load_count().max(previous_loads).saturating_add(1);
        Ok(Owner { store_id: source_id.cluster_id(), state: StoreState::Importing, load_count, nonce })
    })?;
    let new_id = StoreId::new(owner.store_id, owner.load_count);
    contents.store = new_id.clone();
    // Add the migration to the history of loads, which has a maximum length. `join` normally merges several histories.
    // With only one, it just drops the oldest loads if there is no space for another.
    contents.history = LoadHistory::join(&[contents.history]);
    contents.history.push((owner.load_count, nonce));

    let total = contents.part.records.len() as u64;
    on_progress(Step::Write.started(total));
    // The schema's log may still hold batches of an earlier copy. The new batches follow and replace those.
    let last_batch = target.discard_log()?;
    // `done` includes the store's metadata records, which `total` does not.
    let mut on_written = |done: u64| on_progress(Progress { step: Step::Write, done: done.min(total), total });
    write_contents_after(&mut target, owner.claim(), last_batch, contents.clone(), &mut on_written)?;
    on_progress(Step::Compare.started(total));
    verify(contents, target.read_records()?)?;

    on_progress(Step::Retire.started(total));
    let text = format!("its state was moved to {location}; serve it there, with store = \"postgres\"");
    source.mark_moved(&MigrationNotice { text, nonce })?;
    on_progress(Step::Enable.started(total));
    target.set_state(StoreState::Ready)?;
    Ok(Moved { store: new_id, records: Some(total) })
}

fn read_contents(source: &EmbeddedStore) -> Result<StoreContents, MoveError> {
    let mut records = BTreeMap::new();
    source.read(&mut |key, value| {
        records.insert(key.to_vec(), value.to_vec());
        Ok(())
    })?;
    Ok(StoreContents::decode(records)?)
}

/// Returns whether the migration of `source_id` may overwrite the schema whose owner row is `previous`.
///
/// The schema must hold the same store, either as an unfinished import or as a retired copy. A retired copy with more
/// loads than the source is kept, because the source may then be an outdated copy.
fn is_replaceable(previous: &Owner, source_id: &StoreId) -> bool {
    let is_obsolete = match previous.state {
        StoreState::Importing => true,
        StoreState::Moved => previous.load_count <= source_id.max_load_count(),
        StoreState::Ready | StoreState::Halted | StoreState::Accepting => false,
    };
    is_obsolete && previous.store_id == source_id.cluster_id()
}

/// Finishes a migration that has already retired the directory. Its copy in PostgreSQL was verified before that step.
fn resume(
    target: &mut PostgresStore,
    source: &EmbeddedStore,
    notice: &MigrationNotice,
    on_progress: &mut ProgressCallback<'_>,
) -> Result<Moved, MoveError> {
    let moved_elsewhere = || MoveError::Rejected(format!("the store was already moved: {}", notice.text));
    let owner = target.read_owner()?.ok_or_else(moved_elsewhere)?;
    match owner.state {
        // The migration that retired the directory still owns the schema, so only its last step is missing.
        StoreState::Importing if owner.nonce == notice.nonce => {
            on_progress(Step::Enable.started(0));
            let ready = Owner { state: StoreState::Ready, ..owner };
            target
                .take_ownership(|previous| if previous == Some(owner) { Ok(ready) } else { Err(moved_elsewhere()) })?;
        }
        // The migration has finished: the ready schema is the store that the directory held.
        StoreState::Ready if source.target_state()? == TargetState::Store(owner.store_id) => {}
        _ => return Err(moved_elsewhere()),
    }
    Ok(Moved { store: StoreId::new(owner.store_id, owner.load_count), records: None })
}
