//! One loaded state of a table, and the I/O of an append to it.

use std::{
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use async_trait::async_trait;
use bytes::Bytes;
use object_store::{ObjectStoreExt, path::Path};
use ratified_lake::{
    Storage,
    format::{Append, Attempt, Layout, Table},
    store_error,
};
use ratified_runtime::{SinkError, TxnId};
use serde_json::Value;
use uuid::Uuid;

use crate::{
    catalog::Catalog,
    evolution,
    layout::{FileLayout, StagedLayout},
    manifest,
    metadata::{Metadata, invalid},
    snapshot::{Commit, NewSnapshot},
    storage::{self, Options},
};

pub(crate) struct LoadedTable {
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) metadata: Metadata,
    pub(crate) storage: Storage,
    pub(crate) options: Options,
}

impl LoadedTable {
    /// Metadata files can be outside the table's directory, and even in another bucket.
    fn resolve(&self, location: &str) -> Result<(Path, Storage), SinkError> {
        if let Some(relative) = self.metadata.relative(location) {
            return Ok((self.storage.path(relative), self.storage.clone()));
        }
        let (directory, name) = location.rsplit_once('/').unwrap_or((location, ""));
        storage::open(directory, &self.options).map(|storage| (storage.path(name), storage))
    }

    async fn read_list(&self, location: Option<&str>) -> Result<Option<Bytes>, SinkError> {
        let Some(location) = location else { return Ok(None) };
        let (path, storage) = self.resolve(location)?;
        match async { storage.store().get(&path).await?.bytes().await }.await {
            // If snapshot expiry removed it, the table has changed, and the commit protocol retries.
            Err(object_store::Error::NotFound { .. }) => {
                Err(invalid(format!("the manifest list {location:?} is missing")))
            }
            result => result.map(Some).map_err(store_error("read", &path)),
        }
    }

    async fn write(&self, location: &str, bytes: Bytes) -> Result<(), SinkError> {
        let (path, storage) = self.resolve(location)?;
        storage.store().put(&path, bytes.into()).await.map(drop).map_err(store_error("write", &path))
    }
}

#[async_trait]
impl Table for LoadedTable {
    fn id(&self) -> String {
        self.metadata.table_uuid.clone()
    }

    fn version(&self) -> u64 {
        self.metadata.last_sequence_number.try_into().unwrap_or(0)
    }

    fn revision(&self) -> String {
        format!("{} {}", self.version(), self.metadata.file)
    }

    fn storage(&self) -> &Storage {
        &self.storage
    }

    async fn head(&self, key: &str) -> Result<Option<TxnId>, SinkError> {
        let Some(value) = self.metadata.properties.get(key) else { return Ok(None) };
        value.parse().map(Some).map_err(|_| {
            SinkError::unusable(format!(
                "the table property {key} is {value:?}, which is not a transaction id; restore its value from an \
                 earlier metadata file"
            ))
        })
    }

    fn layout(&self) -> Result<Arc<dyn Layout>, SinkError> {
        Ok(Arc::new(FileLayout::new(&self.metadata)?))
    }

    fn check(&self, staged: &Value) -> Result<(), SinkError> {
        let staged = StagedLayout::parse(staged)?;
        self.metadata.writable_version()?;
        evolution::check(&staged.schema, &staged.spec, &self.metadata.schema()?)
    }

    /// The manifests of a failed attempt are left to orphan removal. Even a conflict does not prove them unused, because a
    /// proxy may have repeated a request that succeeded.
    async fn append(&self, append: &Append) -> Result<Attempt, SinkError> {
        let staged = StagedLayout::parse(&append.layout)?;
        let Some(spec) = self.metadata.equivalent_spec(&staged.spec) else {
            // Maintenance removed the spec. The catalog assigns it a new id, which the next attempt loads.
            self.catalog.commit(&Commit::add_spec(&self.metadata, &staged.spec)).await?;
            return Ok(Attempt::Conflict);
        };
        let snapshot = NewSnapshot::new(&self.metadata, Uuid::new_v4())?;
        let (manifest, listed) = manifest::encode(&snapshot, &staged.schema, &spec, &append.files)?;
        let write_list = async {
            let parent = snapshot.parent.and_then(|parent| parent.manifest_list.as_deref());
            let list = snapshot.encode_list(listed, self.read_list(parent).await?).await.map_err(|error| {
                invalid(format!("cannot extend the manifest list {:?}: {error}", parent.unwrap_or_default()))
            })?;
            self.write(&snapshot.manifest_list, list.bytes).await.map(|()| list.assigned_rows)
        };
        let ((), assigned_rows) = tokio::try_join!(self.write(&snapshot.manifest, manifest.into()), write_list)?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        self.catalog.commit(&snapshot.commit(append, assigned_rows, now.as_millis().try_into().unwrap_or(0))).await
    }
}
