//! Writes the records of an 8c024a7 store as a current store. Unlike a restore, this keeps the store's identity.

use std::path::Path;

use ratified_protocol::{LoadNonce, StoreId};
use uuid::Uuid;

use super::{
    bulk_write::write_contents,
    check::check_records,
    read::{RecordMap, read_records},
};
use crate::store::{
    EmbeddedOptions, EmbeddedStore, Store as _, StoreContents, StoreError,
    codec::{self, Meta},
};

/// Creates a store in the empty directory `dir`, reads it back and compares every record. `wrote` receives the number of
/// records written so far. Used by `ratifyd-migrate`; not part of the documented API.
///
/// # Errors
/// The records are damaged or inconsistent, or the disk failed.
pub fn import_legacy(mut records: RecordMap, dir: &Path, wrote: &mut dyn FnMut(u64)) -> Result<StoreId, StoreError> {
    let history = codec::encode_meta(&Meta::History(Vec::new()))?;
    records.insert(history.key.clone(), history.value.unwrap_or_default());
    let mut contents = StoreContents::decode(&records)?;
    let id = contents.store.clone();
    // The old release drew no nonces, so no client can hold one that contradicts this.
    contents.history = vec![(id.max_load_count(), LoadNonce::new(Uuid::new_v4()))];

    let options = EmbeddedOptions { cluster_id: Some(id.cluster_id()), ..EmbeddedOptions::new(dir) };
    let mut store = EmbeddedStore::open(options)?;
    store.load(&mut |_, _| Ok(()))?;
    write_contents(&mut store, contents, wrote)?;
    drop(store);

    let written = read_records(dir)?;
    let rewritten = [history.key, codec::encode_meta(&Meta::Batch(0))?.key];
    let differs = |key: &&Vec<u8>| !rewritten.contains(key) && records.get(*key) != written.get(*key);
    if let Some(key) = records.keys().chain(written.keys()).find(differs) {
        return Err(StoreError::damaged(codec::describe_key(key), "the converted record differs from the original"));
    }
    drop(records);
    match check_records(written).findings.into_iter().next() {
        Some(finding) => Err(StoreError::damaged(format!("store {id}"), finding.problem)),
        None => Ok(id),
    }
}
