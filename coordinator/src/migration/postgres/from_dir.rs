//! From a data directory to PostgreSQL.

use std::collections::BTreeMap;

use ratified_core::LoadHistory;
use ratified_protocol::StoreId;

use super::{new_nonce, open};
use crate::{
    backup::write_contents_after,
    config::Config,
    migration::{MoveError, Moved, Progress, ProgressCallback, Step, copy::verify},
    store::{
        EmbeddedStore, MigrationNotice, StoreContents, TargetState,
        postgres::{Owner, PostgresStore, StoreState},
    },
};

/// Moves the store in `data_dir` to `postgres_schema`. Stop the coordinator first. Jobs need no changes.
///
/// # Errors
/// See [`MoveError`]. The directory stays authoritative until [`Step::GiveUp`].
pub fn from_dir(config: &Config, tell: &mut ProgressCallback<'_>) -> Result<Moved, MoveError> {
    let mut target = open(config)?;
    let (source, notice) = EmbeddedStore::open_for_export(&config.data_dir)?;
    if let Some(notice) = notice {
        return resume(&mut target, &source, &notice, tell);
    }
    tell(Step::Read.started(0));
    let mut contents = read(&source)?;
    let from = contents.store.clone();
    let place = target.location();
    let nonce = new_nonce();
    let owner = target.take_ownership(|previous| {
        if previous.is_some_and(|previous| !is_replaceable(&previous, &from)) {
            return Err(MoveError::Refused(format!("{place} already contains a store; set another postgres_schema")));
        }
        let loads = from.max_load_count().max(previous.map_or(0, |previous| previous.loads)).saturating_add(1);
        Ok(Owner { store_id: from.cluster_id(), state: StoreState::Importing, loads, nonce })
    })?;
    let moved = StoreId::new(owner.store_id, owner.loads);
    contents.store = moved.clone();
    contents.history = LoadHistory::join(&[contents.history]);
    contents.history.push((owner.loads, nonce));

    let all = contents.part.records.len() as u64;
    tell(Step::Write.started(all));
    let last_batch = target.discard_log()?;
    let wrote = &mut |done: u64| tell(Progress { step: Step::Write, done: done.min(all), all });
    write_contents_after(&mut target, owner.claim(), last_batch, contents.clone(), wrote)?;
    tell(Step::Compare.started(all));
    verify(contents, target.read_records()?)?;

    tell(Step::GiveUp.started(all));
    let text = format!("its state was moved to {place}; serve it there, with store = \"postgres\"");
    source.mark_moved(&MigrationNotice { text, nonce })?;
    tell(Step::Enable.started(all));
    target.set_state(StoreState::Ready)?;
    Ok(Moved { store: moved, records: Some(all) })
}

fn read(source: &EmbeddedStore) -> Result<StoreContents, MoveError> {
    let mut records = BTreeMap::new();
    source.read(&mut |key, value| {
        records.insert(key.to_vec(), value.to_vec());
        Ok(())
    })?;
    Ok(StoreContents::decode(records)?)
}

/// Only an unfinished move of this store, or what it left here before its current load, may be overwritten.
fn is_replaceable(previous: &Owner, from: &StoreId) -> bool {
    let is_obsolete = match previous.state {
        StoreState::Importing => true,
        StoreState::Moved => previous.loads <= from.max_load_count(),
        StoreState::Ready | StoreState::Halted | StoreState::Accepting => false,
    };
    is_obsolete && previous.store_id == from.cluster_id()
}

/// Finishes a move that has already retired the directory.
fn resume(
    target: &mut PostgresStore,
    source: &EmbeddedStore,
    notice: &MigrationNotice,
    tell: &mut ProgressCallback<'_>,
) -> Result<Moved, MoveError> {
    let elsewhere = || MoveError::Refused(format!("the store was already moved: {}", notice.text));
    let owner = target.read_owner()?.ok_or_else(elsewhere)?;
    match owner.state {
        StoreState::Importing if owner.nonce == notice.nonce => {
            tell(Step::Enable.started(0));
            let ready = Owner { state: StoreState::Ready, ..owner };
            target.take_ownership(|previous| if previous == Some(owner) { Ok(ready) } else { Err(elsewhere()) })?;
        }
        StoreState::Ready if source.target_state()? == TargetState::Store(owner.store_id) => {}
        _ => return Err(elsewhere()),
    }
    Ok(Moved { store: StoreId::new(owner.store_id, owner.loads), records: None })
}
