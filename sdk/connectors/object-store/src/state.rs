//! An object store as the home of a job's large state.

use std::sync::Arc;

use async_trait::async_trait;
use object_store::{Error as StoreError, ObjectStore, ObjectStoreExt as _, path::Path};
use ratified_runtime::{Cause, job::StateStore};

use super::errors::failed;

/// Keeps the snapshots of a stateful transform under a prefix. A `LocalFileSystem` needs `with_fsync(true)`.
#[derive(Debug, Clone)]
pub struct ObjectStateStore {
    store: Arc<dyn ObjectStore>,
    prefix: Path,
}

impl ObjectStateStore {
    /// Creates the state store. Choose a prefix that readers of the output do not scan.
    pub fn new(store: impl ObjectStore, prefix: &str) -> Self {
        Self { store: Arc::new(store), prefix: prefix.into() }
    }

    pub(super) fn shared(store: Arc<dyn ObjectStore>, prefix: Path) -> Self {
        Self { store, prefix }
    }

    fn path(&self, name: &str) -> Path {
        self.prefix.parts().chain([name.into()]).collect()
    }
}

#[async_trait]
impl StateStore for ObjectStateStore {
    async fn put(&self, name: &str, bytes: Vec<u8>) -> Result<(), Cause> {
        let path = self.path(name);
        self.store.put(&path, bytes.into()).await.map(drop).map_err(failed("write", &path)).map_err(Cause::new)
    }

    async fn get(&self, name: &str) -> Result<Option<Vec<u8>>, Cause> {
        let path = self.path(name);
        match async { self.store.get(&path).await?.bytes().await }.await {
            Err(StoreError::NotFound { .. }) => Ok(None),
            read => read.map(|bytes| Some(bytes.into())).map_err(failed("read", &path)).map_err(Cause::new),
        }
    }

    async fn list(&self) -> Result<Vec<String>, Cause> {
        let listed = self.store.list_with_delimiter(Some(&self.prefix)).await;
        let objects = listed.map_err(failed("list", &self.prefix)).map_err(Cause::new)?.objects;
        Ok(objects.iter().filter_map(|object| object.location.filename()).map(str::to_owned).collect())
    }

    async fn delete(&self, name: &str) -> Result<(), Cause> {
        let path = self.path(name);
        match self.store.delete(&path).await {
            Err(StoreError::NotFound { .. }) => Ok(()),
            deleted => deleted.map_err(failed("delete", &path)).map_err(Cause::new),
        }
    }
}

#[cfg(test)]
mod tests {
    use object_store::local::LocalFileSystem;

    use super::*;

    #[tokio::test]
    async fn snapshots_are_stored_listed_and_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let store = ObjectStateStore::new(LocalFileSystem::new_with_prefix(&dir).unwrap(), "jobs/state");
        store.put("a.1", vec![7]).await.unwrap();
        assert_eq!(store.get("a.1").await.unwrap(), Some(vec![7]));
        assert_eq!(store.list().await.unwrap(), ["a.1"]);
        for _ in 0..2 {
            store.delete("a.1").await.unwrap();
        }
        assert_eq!(store.get("a.1").await.unwrap(), None);
    }
}
