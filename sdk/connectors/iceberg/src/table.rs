//! One loaded state of a table, and the I/O of an append to it.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt as _, future::try_join_all, stream};
use iceberg::spec::{ManifestFile, PrimitiveType};
use object_store::{ObjectStoreExt, path::Path};
use ratified_lake::{
    Storage,
    format::{Append, Attempt, Layout, NewColumn, Pins, Table},
    store_error,
};
use ratified_runtime::{SinkError, TxnId};
use serde_json::Value;
use uuid::Uuid;

use crate::{
    add_columns,
    catalog::{Catalog, Credentials, Snapshots},
    errors::invalid,
    evolution, history,
    layout::{FileLayout, StagedLayout, partition_types},
    manifest,
    merge::{self, Decoded},
    metadata::Metadata,
    snapshot::{Commit, NewSnapshot},
    storage::Access,
};

const CONCURRENT_READS: usize = 16;

pub(crate) struct LoadedTable {
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) metadata: Metadata,
    pub(crate) storage: Storage,
    pub(crate) access: Access,
    /// The catalog's token for this table.
    pub(crate) token: Option<String>,
}

impl LoadedTable {
    /// Files can be outside the table's directory, and even in another bucket.
    fn resolve(&self, location: &str) -> Result<(Path, Storage), SinkError> {
        if let Some(relative) = self.metadata.relative(location) {
            return Ok((self.storage.path(relative), self.storage.clone()));
        }
        // All partitions of the data directory share one client.
        let data = self.metadata.data_directory().map(|directory| self.metadata.absolute(&directory)).ok();
        let inside = data.as_deref().and_then(|data| Some((data, location.strip_prefix(data)?.strip_prefix('/')?)));
        let (directory, name) = inside.or_else(|| location.rsplit_once('/')).unwrap_or((location, ""));
        self.access.open(directory).map(|storage| (storage.path(name), storage))
    }

    pub(crate) async fn read(&self, location: &str) -> Result<Bytes, SinkError> {
        let (path, storage) = self.resolve(location)?;
        match async { storage.store().get(&path).await?.bytes().await }.await {
            // If snapshot expiry removed the file, the table has changed, so the commit protocol retries anyway.
            Err(object_store::Error::NotFound { .. }) => Err(invalid(format!("the file {location:?} is missing"))),
            result => result.map_err(store_error("read", &path)),
        }
    }

    async fn parent_manifests(&self, snapshot: &NewSnapshot<'_>) -> Result<Vec<ManifestFile>, SinkError> {
        let Some(location) = snapshot.parent_list() else { return Ok(Vec::new()) };
        let list = match self.access.cache.own_list(location) {
            Some(list) => list, // This process wrote that list last, and has cached it.
            None => self.read(location).await?,
        };
        snapshot.decode_list(&list).map_err(|error| cannot_extend(snapshot, error))
    }

    /// Replaces small manifests with merged ones, if the table asks for it. One that cannot be read stays as it is.
    async fn merge(
        &self,
        snapshot: &NewSnapshot<'_>,
        mut manifests: Vec<ManifestFile>,
        spec_id: i32,
        types: &[PrimitiveType],
    ) -> Result<Vec<ManifestFile>, SinkError> {
        let chosen = merge::choose(&manifests, spec_id, snapshot.version, &self.metadata.properties);
        let reads: Vec<_> = chosen.iter().map(|each| self.read(&each.manifest_path)).collect();
        let contents: Vec<_> = stream::iter(reads).buffered(CONCURRENT_READS).collect().await;
        let mut decoded = Vec::new();
        for (listed, content) in chosen.into_iter().zip(contents) {
            match content.map(|bytes| Decoded::new(listed, &bytes, snapshot.version)) {
                Ok(Some(manifest)) => decoded.push(manifest),
                failed => {
                    tracing::warn!(manifest = ?listed.manifest_path, error = ?failed.err(), "cannot merge a manifest")
                }
            }
        }
        let mut writes = Vec::new();
        for merged in merge::merge(snapshot, decoded, types) {
            let is_replaced = |each: &ManifestFile| merged.replaced.contains(&each.manifest_path);
            let position = manifests.iter().position(is_replaced).unwrap_or(0);
            manifests.retain(|each| !is_replaced(each));
            let location = merged.listed.manifest_path.clone();
            manifests.insert(position, merged.listed);
            writes.push(async move { self.write(&location, merged.bytes.into()).await });
        }
        try_join_all(writes).await.map(|_| manifests)
    }

    pub(crate) async fn commit(&self, commit: &Commit) -> Result<Attempt, SinkError> {
        self.catalog.commit(commit, self.token.as_deref()).await
    }

    pub(crate) async fn write(&self, location: &str, bytes: Bytes) -> Result<(), SinkError> {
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
        // Format version 1 has no sequence numbers, so a property counts appends. The sum grows across an upgrade too.
        self.metadata.appends().saturating_add(self.metadata.last_sequence_number.try_into().unwrap_or(0))
    }

    fn revision(&self) -> String {
        format!("{} {}", self.version(), self.metadata.file)
    }

    fn storage(&self) -> &Storage {
        &self.storage
    }

    fn locate(&self, path: &str) -> Result<(Storage, Path), SinkError> {
        self.resolve(&self.metadata.absolute(path)).map(|(path, storage)| (storage, path))
    }

    async fn check_not_appended(&self, key: &str, txn: TxnId) -> Result<(), SinkError> {
        // This state has only the snapshots that a branch or a tag names. The search needs no storage credentials.
        let loaded = self.catalog.load(Snapshots::All, Credentials::Own).await?;
        loaded.map_or(Ok(()), |loaded| history::check_not_appended(&loaded.metadata, key, txn))
    }

    async fn add_columns(&self, columns: &[NewColumn]) -> Result<Attempt, SinkError> {
        self.commit(&add_columns::commit(&self.metadata, columns)?).await
    }

    fn pins(&self) -> Option<&dyn Pins> {
        Some(self)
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
        let layout = FileLayout::new(&self.metadata)?;
        // Reports an unsupported store now instead of after a commit is decided.
        self.locate(format!("{}/file", self.metadata.data_directory()?).trim_start_matches('/'))?;
        Ok(Arc::new(layout))
    }

    fn check(&self, staged: &Value) -> Result<(), SinkError> {
        let staged = StagedLayout::parse(staged)?;
        self.metadata.writable_version()?;
        evolution::check(&staged.schema, &staged.spec, &self.metadata.schema()?)
    }

    /// The manifests of a failed attempt are left to orphan removal. Even a conflict does not prove them unused,
    /// because a proxy may have repeated a request that succeeded.
    async fn append(&self, append: &Append) -> Result<Attempt, SinkError> {
        let staged = StagedLayout::parse(&append.layout)?;
        let Some(spec) = self.metadata.equivalent_spec(&staged.spec) else {
            // Maintenance removed the spec. It is added again, and `Conflict` makes the next round load its new id.
            self.commit(&Commit::add_spec(&self.metadata, &staged.spec)).await?;
            return Ok(Attempt::Conflict);
        };
        let snapshot = NewSnapshot::new(&self.metadata, Uuid::new_v4())?;
        let (manifest, listed) = manifest::encode(&snapshot, &staged.schema, &spec, &append.files, None)?;
        let types = partition_types(&spec, &staged.schema)?;
        let write_list = async {
            let inherited = self.parent_manifests(&snapshot).await?;
            let mut manifests = self.merge(&snapshot, inherited, spec.spec_id(), &types).await?;
            manifests.insert(0, listed);
            let list = snapshot.encode_list(manifests).await.map_err(|error| cannot_extend(&snapshot, error))?;
            self.access.cache.keep_list(&snapshot.manifest_list, list.bytes.clone());
            self.write(&snapshot.manifest_list, list.bytes).await.map(|()| list.assigned_rows)
        };
        let location = snapshot.manifest(0);
        let ((), assigned_rows) = tokio::try_join!(self.write(&location, manifest.into()), write_list)?;
        self.commit(&snapshot.commit(append, assigned_rows)).await
    }
}

fn cannot_extend(snapshot: &NewSnapshot<'_>, error: iceberg::Error) -> SinkError {
    invalid(format!("cannot extend the manifest list {:?}: {error}", snapshot.parent_list().unwrap_or_default()))
}
