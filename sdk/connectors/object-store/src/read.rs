//! Lists committed objects, for tests, examples and small jobs.

use std::collections::BTreeMap;

use object_store::{Error, ObjectStore, path::Path};
use ratified_runtime::{
    TxnId,
    spi::{Slot, TargetName},
};

use super::{
    listing::visit_folder,
    names::{Layout, ObjectKey},
};

/// A committed object of a target.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CommittedObject {
    /// Its key.
    pub location: Path,
    /// Its size.
    pub bytes: u64,
    /// The worker that wrote it.
    pub slot: Slot,
    /// The transaction that wrote it.
    pub txn_id: TxnId,
}

/// Lists a target's committed objects in output order: by slot, transaction and file number. Other keys are ignored.
///
/// # Errors
/// The prefix is invalid, or the store cannot be listed.
pub async fn committed_objects(
    store: &impl ObjectStore,
    prefix: &str,
    target: &TargetName,
) -> Result<Vec<CommittedObject>, Error> {
    let Some(layout) = Layout::new(prefix) else {
        return Err(Error::NotSupported { source: format!("{prefix:?} is not a valid prefix").into() });
    };
    let mut objects = BTreeMap::new();
    let mut visit = |text: &str, bytes| {
        if let Some(key) = ObjectKey::parse(text).filter(|key| *key.layout() == layout) {
            let location = key.path();
            let slot = key.slot();
            let txn_id = key.txn_id();
            objects.insert(
                (slot, txn_id, key.number(), location.clone()),
                CommittedObject { location, bytes, slot, txn_id },
            );
        }
        None
    };
    visit_folder(store, &layout.target_folder(target), &mut visit).await?;
    Ok(objects.into_values().collect())
}
