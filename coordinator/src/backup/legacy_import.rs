//! Converts a store from the legacy format, that of commit 8c024a7. `ratifyd-migrate` reads the old store's records,
//! and this file writes them as a current store. Unlike a restore, this keeps the store's identity.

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

/// Creates a store in the empty directory `dir`, reads it back and compares every record. Returns the store's id.
///
/// `on_progress` receives the number of records written so far. This function is for `ratifyd-migrate`, and is not part
/// of the documented API.
///
/// # Errors
/// Fails if the records are damaged or inconsistent, or on a disk error.
pub fn import_legacy(
    mut records: RecordMap,
    dir: &Path,
    on_progress: &mut dyn FnMut(u64),
) -> Result<StoreId, StoreError> {
    // The current format has a load history: the number and a random nonce of each recent start of the store. Clients
    // send the last pair that they saw, which reveals a rollback. The legacy format has no history, so an empty one is
    // added for the decoder.
    let history = codec::encode_meta(&Meta::History(Vec::new()))?;
    records.insert(history.key.clone(), history.value.unwrap_or_default());
    let mut contents = StoreContents::decode(&records)?;
    let id = contents.store.clone();
    // The history begins with the store's latest start. The legacy release generated no nonces, so no client can know
    // one that contradicts the new nonce.
    contents.history = vec![(id.max_load_count(), LoadNonce::new(Uuid::new_v4()))];

    let options = EmbeddedOptions { cluster_id: Some(id.cluster_id()), ..EmbeddedOptions::new(dir) };
    let mut store = EmbeddedStore::open(options)?;
    // `load` creates the empty store and opens it for writing. There are no records to visit.
    store.load(&mut |_, _| Ok(()))?;
    write_contents(&mut store, contents, on_progress)?;
    drop(store);

    let written = read_records(dir)?;
    // Only the load history and the batch number may differ from the original.
    // `Meta::Batch(0)` is encoded only to get the key of that record.
    let exempt_keys = [history.key, codec::encode_meta(&Meta::Batch(0))?.key];
    let mut compared_keys = records.keys().chain(written.keys()).filter(|&key| !exempt_keys.contains(key));
    if let Some(key) = compared_keys.find(|&key| records.get(key) != written.get(key)) {
        return Err(StoreError::damaged(codec::describe_key(key), "the converted record differs from the original"));
    }
    // Free the original records before the check builds the whole state in memory.
    drop(records);
    match check_records(written).findings.into_iter().next() {
        Some(finding) => Err(StoreError::damaged(format!("store {id}"), finding.problem)),
        None => Ok(id),
    }
}
