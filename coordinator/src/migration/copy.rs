//! Builds, writes and verifies an unpartitioned copy of a store.
//!
//! The migrations from etcd and from PostgreSQL to a data directory share these steps. The migration to PostgreSQL uses
//! only [`verify`].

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

/// The number of records that every batch writes in addition to the contents: the batch number and the store's clock.
const BATCH_META_RECORDS: usize = 2;

/// Locks the destination directory for the store `cluster_id`. Also returns what the directory currently holds.
pub(super) fn open_target(config: &Config, cluster_id: Uuid) -> Result<(EmbeddedStore, TargetState), StoreError> {
    let mut options = EmbeddedOptions::new(&config.data_dir);
    options.segment_bytes = config.log_segment_bytes;
    options.cluster_id = Some(cluster_id);
    EmbeddedStore::open_for_import(options)
}

/// Fails unless the destination directory is empty, or holds only an unfinished import that may be overwritten.
pub(super) fn check_vacant(config: &Config, target_state: &TargetState, cluster_id: Uuid) -> Result<(), MoveError> {
    match target_state {
        TargetState::Empty => Ok(()),
        // The unfinished import of another store must be kept, because it may be the only usable copy of that store.
        // `None` means that the import was interrupted before it wrote a store id.
        TargetState::UnfinishedImport(_, imported_id) if imported_id.is_none_or(|id| id == cluster_id) => Ok(()),
        TargetState::UnfinishedImport(..) | TargetState::Store(_) => {
            let dir = config.data_dir.display();
            Err(MoveError::Refused(format!("data_dir: {dir} already contains a store; choose an empty directory")))
        }
    }
}

/// Merges the contents of all partitions into those of one store, with the id `store`.
///
/// The migration counts as a load (a start) of the store, so it is added to the load history with its `nonce`.
pub(super) fn merge_partitions(parts: Vec<StoreContents>, store: StoreId, nonce: LoadNonce) -> StoreContents {
    let histories: Vec<_> = parts.iter().map(|part| part.history.clone()).collect();
    let mut history = LoadHistory::join(&histories);
    history.push((store.max_load_count(), nonce));
    let lineage = parts.iter().map(|part| part.lineage.clone()).reduce(Lineage::join).unwrap_or_default();
    let part = StorePart::join(parts.into_iter().map(|part| part.part).collect());
    StoreContents { store, batch: 0, history, lineage, part }
}

/// Writes `contents` to an empty store, then reads the store back and verifies it. `total` is the number of records.
pub(super) fn write_and_verify(
    store: &mut EmbeddedStore,
    contents: StoreContents,
    total: u64,
    on_progress: &mut ProgressCallback<'_>,
) -> Result<(), MoveError> {
    on_progress(Step::Write.started(total));
    // `done` includes the store's metadata records, which `total` does not.
    write_contents(store, contents.clone(), &mut |done| {
        on_progress(Progress { step: Step::Write, done: done.min(total), all: total })
    })?;
    on_progress(Step::Compare.started(total));
    let mut copy = BTreeMap::new();
    store.read(&mut |key, value| {
        copy.insert(key.to_vec(), value.to_vec());
        Ok(())
    })?;
    verify(contents, copy)
}

/// Checks that `copy` holds exactly the expected records, and that a coordinator can load it.
pub(super) fn verify(expected: StoreContents, copy: BTreeMap<Vec<u8>, Vec<u8>>) -> Result<(), MoveError> {
    let mismatch = |key: &[u8]| {
        StoreError::damaged(codec::describe_key(key), "verification failed: the copy differs from the source")
    };
    let mut expected_count = 0;
    for change in expected.into_changes() {
        let change = change?;
        if copy.get(&change.key) != change.value.as_ref() {
            return Err(mismatch(&change.key).into());
        }
        expected_count += 1;
    }
    if copy.len() != expected_count + BATCH_META_RECORDS {
        return Err(StoreError::damaged("the new store", "it has records that were never written").into());
    }
    MoveError::check_loadable(copy.into_iter())
}
