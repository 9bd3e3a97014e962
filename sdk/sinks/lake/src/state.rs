//! The large state of jobs that keep it in their destination, as files beside the staging directories.

use async_trait::async_trait;
use object_store::path::Path;
use ratified_runtime::{Cause, job::StateStore};

use crate::{settings::Target, staging, storage::Storage};

pub(crate) struct LakeState(pub(crate) Target);

impl LakeState {
    /// `None` if the table does not exist.
    async fn directory(&self) -> Result<Option<(Storage, Path)>, Cause> {
        let Some(table) = self.0.recent().await.map_err(Cause::new)? else { return Ok(None) };
        staging::state_directory(table.storage(), &self.0.settings).map(Some).map_err(Cause::new)
    }
}

#[async_trait]
impl StateStore for LakeState {
    async fn put(&self, name: &str, bytes: Vec<u8>) -> Result<(), Cause> {
        let (storage, directory) = self.directory().await?.ok_or_else(|| Cause::new(self.0.missing()))?;
        storage.write(&directory.join(name), bytes.into()).await.map_err(Cause::new)
    }

    async fn get(&self, name: &str) -> Result<Option<Vec<u8>>, Cause> {
        let Some((storage, directory)) = self.directory().await? else { return Ok(None) };
        Ok(storage.read(&directory.join(name)).await.map_err(Cause::new)?.map(Vec::from))
    }

    async fn list(&self) -> Result<Vec<String>, Cause> {
        let Some((storage, directory)) = self.directory().await? else { return Ok(Vec::new()) };
        let objects = storage.list(&directory).await.map_err(Cause::new)?;
        Ok(objects.iter().filter_map(|object| object.location.filename()).map(str::to_owned).collect())
    }

    async fn delete(&self, name: &str) -> Result<(), Cause> {
        let Some((storage, directory)) = self.directory().await? else { return Ok(()) };
        storage.delete(vec![directory.join(name)]).await.map_err(Cause::new)
    }
}
