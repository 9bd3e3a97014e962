//! The file list of a transaction that is too large for its handle.
//!
//! The manifest is staged with the data and removed last. Afterwards the published objects prove the commit: the handle
//! keeps a checksum of their keys and sizes.

use std::collections::BTreeMap;

use object_store::{Error as StoreError, ObjectStoreExt as _};
use ratified_runtime::{SinkError, TxnContext, author::lost, spi::not_as_staged};
use serde::{Deserialize, Serialize};

use super::{
    backend::{Backend, OBJECT},
    errors::failed,
    handle::ObjectFile,
    names::{Layout, ObjectKey},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Manifest {
    files: usize,
    pub(super) bytes: u64,
    crc32: u32,
    // `crc32` covers the manifest itself. This covers the keys and sizes of its objects.
    listing_crc32: u32,
}

impl Manifest {
    pub(super) async fn write(
        backend: &dyn Backend,
        layout: &Layout,
        txn: &TxnContext,
        files: &[ObjectFile],
    ) -> Result<Self, SinkError> {
        let path = layout.manifest(txn);
        let content = serde_json::to_vec(files).map_err(SinkError::unusable)?;
        let crc32 = crc32fast::hash(&content);
        backend.store().put(&path, content.into()).await.map_err(failed("write", &path))?;
        let sizes: BTreeMap<_, _> = files.iter().map(|file| (file.key.to_string(), file.bytes)).collect();
        Ok(Self { files: files.len(), bytes: sizes.values().sum(), crc32, listing_crc32: checksum(&sizes) })
    }

    /// The files to publish, or `None` if an earlier commit has provably published all of them.
    pub(super) async fn read(
        &self,
        backend: &dyn Backend,
        layout: &Layout,
        txn: &TxnContext,
    ) -> Result<Option<Vec<ObjectFile>>, SinkError> {
        let path = layout.manifest(txn);
        let content = match async { backend.store().get(&path).await?.bytes().await }.await {
            Err(StoreError::NotFound { .. }) => return self.check_published(backend, layout, txn).await.map(|()| None),
            content => content.map_err(failed("read", &path))?,
        };
        if crc32fast::hash(&content) != self.crc32 {
            return Err(not_as_staged(&path, OBJECT, "its checksum differs"));
        }
        serde_json::from_slice(&content).map(Some).map_err(SinkError::unusable)
    }

    async fn check_published(&self, backend: &dyn Backend, layout: &Layout, txn: &TxnContext) -> Result<(), SinkError> {
        let mut sizes = BTreeMap::new();
        let txn_id = txn.txn_id;
        let mut visit = |key: &str, size| {
            if ObjectKey::parse(key).is_some_and(|key| key.belongs_to(txn) && key.layout() == layout) {
                sizes.insert(key.to_owned(), size);
            }
            // Lets the listing skip older transactions.
            Some(txn_id)
        };
        if !backend.visit_keys(&mut visit).await? {
            let why = format!("cannot verify the objects of {txn_id}; remove the unlistable key named in the log");
            return Err(SinkError::unusable(why));
        }
        let what = format!("an object of {txn_id} ({} of {} found)", sizes.len(), self.files);
        if sizes.len() < self.files {
            return Err(lost(&what));
        }
        if checksum(&sizes) != self.listing_crc32 {
            return Err(not_as_staged(&what, OBJECT, "a key or size differs"));
        }
        Ok(())
    }
}

fn checksum(sizes: &BTreeMap<String, u64>) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    sizes.iter().for_each(|(key, size)| hasher.update(format!("{key} {size}\n").as_bytes()));
    hasher.finalize()
}
