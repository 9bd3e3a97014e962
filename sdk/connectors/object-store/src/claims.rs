//! A client's claim records as objects, with the names that they have in a local directory.

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::TryStreamExt as _;
use object_store::{Error as StoreError, ObjectStore, ObjectStoreExt as _, path::Path};
use ratified_runtime::{ClientName, SinkError, author::ClaimStore};

use super::errors::failed;

const PREFIX: char = '_';

pub(super) struct ObjectClaims<S> {
    pub(super) store: Arc<S>,
    pub(super) folder: Path,
}

impl<S> ObjectClaims<S> {
    fn path(&self, key: &str) -> Path {
        self.folder.clone().join(format!("{PREFIX}{key}"))
    }
}

#[async_trait]
impl<S: ObjectStore> ClaimStore for ObjectClaims<S> {
    async fn list(&self) -> Result<Vec<String>, SinkError> {
        let objects: Vec<_> =
            self.store.list(Some(&self.folder)).try_collect().await.map_err(failed("list", &self.folder))?;
        let key = |path: &Path| Some(path.filename()?.strip_prefix(PREFIX)?.to_owned());
        // Some stores also list the folder itself.
        let records = objects.iter().filter(|object| object.location != self.folder);
        Ok(records.filter_map(|object| key(&object.location)).collect())
    }

    async fn clients(&self) -> Result<Vec<ClientName>, SinkError> {
        let mut parts: Vec<_> = self.folder.parts().collect();
        parts.pop();
        let parent = Path::from_iter(parts);
        let listed = self.store.list_with_delimiter(Some(&parent)).await.map_err(failed("list", &parent))?;
        Ok(listed.common_prefixes.iter().filter_map(|folder| folder.filename()?.parse().ok()).collect())
    }

    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, SinkError> {
        let path = self.path(key);
        match async { self.store.get(&path).await?.bytes().await }.await {
            Err(StoreError::NotFound { .. }) => Ok(None),
            read => read.map(|bytes| Some(bytes.into())).map_err(failed("read", &path)),
        }
    }

    async fn put(&self, key: &str, value: &[u8]) -> Result<(), SinkError> {
        let path = self.path(key);
        self.store.put(&path, value.to_vec().into()).await.map(drop).map_err(failed("write", &path))
    }

    async fn delete(&self, key: &str) -> Result<(), SinkError> {
        let path = self.path(key);
        match self.store.delete(&path).await {
            Err(StoreError::NotFound { .. }) => Ok(()),
            deleted => deleted.map_err(failed("delete", &path)),
        }
    }
}
