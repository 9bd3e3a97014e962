//! The large state of jobs that keep it in their destination, as files beside the staging directories. The table
//! may have [copies](crate::pins).

use std::{collections::BTreeSet, sync::Arc};

use async_trait::async_trait;
use object_store::path::Path;
use ratified_runtime::{Cause, job::StateStore};

use crate::{format::Table, pins, staging, storage::Storage, target::Target};

pub(crate) struct LakeState(pub(crate) Target);

impl LakeState {
    async fn directory(&self) -> Result<Option<Directory>, Cause> {
        let Some(table) = self.0.recent().await.map_err(Cause::new)? else { return Ok(None) };
        let (storage, path) = staging::state_directory(table.storage(), &self.0.settings).map_err(Cause::new)?;
        Ok(Some(Directory { table, storage, path }))
    }
}

struct Directory {
    table: Arc<dyn Table>,
    storage: Storage,
    path: Path,
}

#[async_trait]
impl StateStore for LakeState {
    async fn put(&self, name: &str, bytes: Vec<u8>) -> Result<(), Cause> {
        let Directory { storage, path, .. } = self.directory().await?.ok_or_else(|| Cause::new(self.0.missing()))?;
        storage.write(&path.join(name), bytes.into()).await.map_err(Cause::new)?;
        let mut pin_state = self.0.pin_state.lock();
        // `pins::save` then copies the object into the table when the next decision is written.
        pin_state.is_pinned = false;
        pin_state.deleted.remove(name);
        Ok(())
    }

    async fn get(&self, name: &str) -> Result<Option<Vec<u8>>, Cause> {
        let Some(Directory { table, storage, path }) = self.directory().await? else { return Ok(None) };
        let found = storage.read(&path.join(name)).await.map_err(Cause::new)?.map(Vec::from);
        match pins::of(&*table, &self.0.settings) {
            Some(pins) if found.is_none() && !self.0.pin_state.lock().deleted.contains(name) => {
                pins.read_object(&self.0.settings.name, name).await.map_err(Cause::new)
            }
            _ => Ok(found),
        }
    }

    async fn list(&self) -> Result<Vec<String>, Cause> {
        let Some(Directory { table, storage, path }) = self.directory().await? else { return Ok(Vec::new()) };
        let objects = storage.list(&path).await.map_err(Cause::new)?;
        let mut names: BTreeSet<_> =
            objects.iter().filter_map(|object| object.location.filename()).map(str::to_owned).collect();
        if let Some(pins) = pins::of(&*table, &self.0.settings) {
            let pinned = pins.objects(&self.0.settings.name).await.map_err(Cause::new)?;
            let pin_state = self.0.pin_state.lock();
            names.extend(pinned.into_iter().filter(|name| !pin_state.deleted.contains(name)));
        }
        Ok(names.into_iter().collect())
    }

    async fn delete(&self, name: &str) -> Result<(), Cause> {
        let Some(Directory { table, storage, path }) = self.directory().await? else { return Ok(()) };
        storage.delete(vec![path.join(name)]).await.map_err(Cause::new)?;
        if pins::of(&*table, &self.0.settings).is_some() {
            // The table keeps its copy until the next pin. Until then, `get` and `list` must hide that copy.
            self.0.pin_state.lock().deleted.insert(name.to_owned());
        }
        Ok(())
    }

    /// A catalog or a table's log can go back in time without these files.
    fn outlives_restores(&self) -> bool {
        true
    }
}
