//! Builds, writes and verifies an unpartitioned copy of a store. Migrations from etcd and PostgreSQL share these steps.

use std::collections::BTreeMap;

use ratified_core::{Lineage, LoadHistory, StorePart};
use ratified_protocol::{LoadNonce, StoreId};
use uuid::Uuid;

use super::{MoveError, Progress, ProgressCallback, Step};
use crate::{
    backup::write_contents,
    config::Config,
    store::{EmbeddedOptions, EmbeddedStore, StoreContents, StoreError, TargetState, codec},
};

/// What every batch has, beside what is asked for: its number, and the clock.
const STAMPS: usize = 2;

/// Locks the directory that the store moves to.
pub(super) fn open_target(config: &Config, cluster_id: Uuid) -> Result<(EmbeddedStore, TargetState), StoreError> {
    let mut options = EmbeddedOptions::new(&config.data_dir);
    options.segment_bytes = config.log_segment_bytes;
    options.cluster_id = Some(cluster_id);
    EmbeddedStore::open_for_import(options)
}

pub(super) fn check_vacant(config: &Config, occupant: &TargetState, cluster_id: Uuid) -> Result<(), MoveError> {
    match occupant {
        TargetState::Empty => Ok(()),
        // It may be all that there is of another store.
        TargetState::UnfinishedImport(_, of) if of.is_none_or(|of| of == cluster_id) => Ok(()),
        TargetState::UnfinishedImport(..) | TargetState::Store(_) => {
            let dir = config.data_dir.display();
            Err(MoveError::Refused(format!("data_dir: {dir} already contains a store; choose an empty directory")))
        }
    }
}

/// What the store will hold.
pub(super) fn merge_partitions(parts: Vec<StoreContents>, store: StoreId, nonce: LoadNonce) -> StoreContents {
    let histories: Vec<_> = parts.iter().map(|part| part.history.clone()).collect();
    let mut history = LoadHistory::join(&histories);
    history.push((store.max_load_count(), nonce));
    let lineage = parts.iter().map(|part| part.lineage.clone()).reduce(Lineage::join).unwrap_or_default();
    let part = StorePart::join(parts.into_iter().map(|part| part.part).collect());
    StoreContents { store, batch: 0, history, lineage, part }
}

/// Writes it, reads it back, and compares.
pub(super) fn write_and_verify(
    store: &mut EmbeddedStore,
    contents: StoreContents,
    all: u64,
    tell: &mut ProgressCallback<'_>,
) -> Result<(), MoveError> {
    tell(Step::Write.started(all));
    write_contents(store, contents.clone(), &mut |done| {
        tell(Progress { step: Step::Write, done: done.min(all), all })
    })?;
    tell(Step::Compare.started(all));
    let mut map = BTreeMap::new();
    store.read(&mut |key, value| {
        map.insert(key.to_vec(), value.to_vec());
        Ok(())
    })?;
    verify(contents, map)
}

/// Checks that a copy holds exactly these contents, and that a coordinator can load it.
pub(super) fn verify(expected: StoreContents, map: BTreeMap<Vec<u8>, Vec<u8>>) -> Result<(), MoveError> {
    let differs = |key: &[u8]| {
        StoreError::damaged(codec::describe_key(key), "verification failed: the copy differs from the source")
    };
    let mut count = 0;
    for change in expected.into_changes() {
        let change = change?;
        if map.get(&change.key) != change.value.as_ref() {
            return Err(differs(&change.key).into());
        }
        count += 1;
    }
    if map.len() != count + STAMPS {
        return Err(StoreError::damaged("the new store", "it has records that were never written").into());
    }
    MoveError::check_loadable(map.into_iter())
}
