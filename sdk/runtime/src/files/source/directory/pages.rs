//! The index pages of a job without a state directory. They live in its state store, and the blocking reader works on a
//! copy in memory.

use std::{
    collections::{BTreeSet, HashMap},
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::position::hash;
use crate::{error::Cause, job::StateStore};

const PARALLEL_REQUESTS: usize = 16;

pub(super) struct StoredPages {
    store: Arc<dyn StateStore>,
    prefix: String,
    memory: Mutex<Memory>,
}

#[derive(Default)]
struct Memory {
    pages: HashMap<u128, Arc<[u8]>>,
    unsaved: BTreeSet<u128>,
}

impl StoredPages {
    pub(super) fn new(store: Arc<dyn StateStore>, prefix: String) -> Self {
        Self { store, prefix, memory: Mutex::default() }
    }

    fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn name(&self, id: u128) -> String {
        format!("{}.{id:032x}.files", self.prefix)
    }

    fn id(&self, name: &str) -> Option<u128> {
        let id = u128::from_str_radix(name.strip_suffix(".files")?.rsplit('.').next()?, 16).ok()?;
        (self.name(id) == name).then_some(id)
    }

    pub(super) fn get(&self, id: u128) -> Option<Arc<[u8]>> {
        self.memory().pages.get(&id).cloned()
    }

    /// No position that refers to the page may be committed before [`save`](Self::save).
    pub(super) fn add(&self, id: u128, content: &[u8]) {
        let mut memory = self.memory();
        if memory.pages.insert(id, content.into()).is_none() {
            memory.unsaved.insert(id);
        }
    }

    /// Reads all stored pages that are not in memory. Following a position's chain would take a round trip per page.
    pub(super) async fn fetch(&self) -> Result<(), Cause> {
        let names = self.store.list().await?;
        let missing: Vec<_> =
            names.iter().filter_map(|name| self.id(name)).filter(|id| self.get(*id).is_none()).collect();
        let read =
            |id| async move { Ok::<_, Cause>(self.store.get(&self.name(id)).await?.map(|content| (id, content))) };
        let found: Vec<_> = stream::iter(missing).map(read).buffer_unordered(PARALLEL_REQUESTS).try_collect().await?;
        // A crash can leave a page incomplete. No position refers to it until it is written again.
        let whole = found.into_iter().flatten().filter(|(id, content)| hash(content) == *id);
        self.memory().pages.extend(whole.map(|(id, content)| (id, content.into())));
        Ok(())
    }

    pub(super) async fn save(&self) -> Result<(), Cause> {
        let unsaved: Vec<_> = self.memory().unsaved.iter().copied().collect();
        let write = |id| async move {
            self.store.put(&self.name(id), self.get(id).unwrap_or_default().to_vec()).await?;
            self.memory().unsaved.remove(&id);
            Ok(())
        };
        stream::iter(unsaved).map(write).buffer_unordered(PARALLEL_REQUESTS).try_collect().await
    }
}

impl fmt::Debug for StoredPages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoredPages").field("prefix", &self.prefix).finish_non_exhaustive()
    }
}
