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

/// The number of records that the store adds to each write: the write's sequence number and the store's clock.
const BATCH_META_RECORDS: usize = 2;

/// Locks the destination directory, and returns what it holds. The copy keeps the store's UUID, `cluster_id`.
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
        // `imported_id` is `None` if the import was interrupted before it wrote the store's UUID.
        TargetState::UnfinishedImport(_, imported_id) if imported_id.is_none_or(|id| id == cluster_id) => Ok(()),
        TargetState::UnfinishedImport(..) | TargetState::Store(_) => {
            let dir = config.data_dir.display();
            Err(MoveError::Rejected(format!("data_dir: {dir} already contains a store; choose an empty directory")))
        }
    }
}

/// Merges the contents of all partitions into those of one unpartitioned store.
///
/// Each start of a coordinator on a store is a *load*, with a growing number (like a leader epoch) and a random nonce.
/// Clients look for the last load that they saw in the store's history, to detect a rollback. The copy must therefore
/// keep the history.
///
/// The migration itself counts as a load. `new_id` holds the store's UUID and the number of that load, and `nonce` is
/// the migration's random value.
pub(super) fn merge_partitions(partitions: Vec<StoreContents>, new_id: StoreId, nonce: LoadNonce) -> StoreContents {
    let histories: Vec<_> = partitions.iter().map(|partition| partition.history.clone()).collect();
    let mut history = LoadHistory::join(&histories);
    // An id can hold one load number per partition. This one is unpartitioned, so the maximum is its only number.
    let load_number = new_id.max_load_count();
    history.push((load_number, nonce));

    // A lineage lists the earlier stores from whose backups this one was restored.
    let lineages = partitions.iter().map(|partition| partition.lineage.clone());
    let lineage = lineages.reduce(Lineage::join).unwrap_or_default();

    // The field `part` holds the data itself: the records of clients and transactions, and their clock.
    let merged_data = StorePart::join(partitions.into_iter().map(|partition| partition.part).collect());
    // `batch` is the number of the last write, and the copy has had none yet.
    StoreContents { store: new_id, batch: 0, history, lineage, part: merged_data }
}

/// Writes `contents` to the empty `target`, then reads it back and verifies it. `total` is the number of records.
pub(super) fn write_and_verify(
    target: &mut EmbeddedStore,
    contents: StoreContents,
    total: u64,
    on_progress: &mut ProgressCallback<'_>,
) -> Result<(), MoveError> {
    on_progress(Step::Write.started(total));
    // `done` includes the store's metadata records, which `total` does not.
    write_contents(target, contents.clone(), &mut |done| {
        on_progress(Progress { step: Step::Write, done: done.min(total), total })
    })?;
    on_progress(Step::Compare.started(total));
    let mut copy = BTreeMap::new();
    target.read(&mut |key, value| {
        copy.insert(key.to_vec(), value.to_vec());
        Ok(())
    })?;
    verify(contents, copy)
}

/// Checks that `copy` holds exactly the expected records, and that a coordinator can start on it.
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
    // `into_changes` omits the two records that each batch adds, so the copy must have exactly those in addition.
    if copy.len() != expected_count + BATCH_META_RECORDS {
        return Err(StoreError::damaged("the new store", "it has records that were never written").into());
    }
    MoveError::check_loadable(copy.into_iter())
}
