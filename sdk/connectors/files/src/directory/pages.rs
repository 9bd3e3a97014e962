//! The *index* lists the finished files that do not fit in a position. It is a chain of immutable *pages*, each named
//! by its hash. This file keeps them in the state store of a job without a state directory. The blocking reader works
//! on a copy in memory.

use std::{
    collections::{BTreeSet, HashMap},
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use ratified_runtime::{Cause, job::StateStore};
use serde::Deserialize;

use super::position::hash;

const PARALLEL_REQUESTS: usize = 16;
const PROGRESS_PAGES: usize = 200;

pub(crate) struct StoredPages {
    store: Arc<dyn StateStore>,
    prefix: String,
    memory: Mutex<Memory>,
}

#[derive(Default)]
struct Memory {
    pages: HashMap<u128, Cached>,
    unsaved: BTreeSet<u128>,
}

struct Cached {
    content: Arc<[u8]>,
    previous: Option<u128>,
}

impl Cached {
    fn new(content: &[u8]) -> Self {
        #[derive(Deserialize)]
        struct Link {
            previous: Option<u128>,
        }
        let previous = serde_json::from_slice(content).ok().and_then(|link: Link| link.previous);
        Self { content: content.into(), previous }
    }
}

impl StoredPages {
    pub(crate) fn new(store: Arc<dyn StateStore>, prefix: String) -> Self {
        Self { store, prefix, memory: Mutex::default() }
    }

    fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn name(&self, id: u128) -> String {
        format!("{}.{id:032x}.files", self.prefix)
    }

    pub(super) fn get(&self, id: u128) -> Option<Arc<[u8]>> {
        self.memory().pages.get(&id).map(|page| page.content.clone())
    }

    /// No position that refers to the page may be committed before [`save`](Self::save).
    pub(super) fn add(&self, id: u128, content: &[u8]) {
        let mut memory = self.memory();
        if memory.pages.insert(id, Cached::new(content)).is_none() {
            memory.unsaved.insert(id);
        }
    }

    /// Reads the pages from this one back to the first. The index reports one that is missing.
    pub(super) async fn fetch(&self, newest: u128) -> Result<(), Cause> {
        let mut next = Some(newest);
        let mut fetched = 0_usize;
        while let Some(id) = next {
            if self.get(id).is_none() {
                // A page whose hash differs is damaged, and counts as missing.
                let Some(content) = self.store.get(&self.name(id)).await?.filter(|content| hash(content) == id) else {
                    break;
                };
                self.memory().pages.insert(id, Cached::new(&content));
                fetched += 1;
                if fetched.is_multiple_of(PROGRESS_PAGES) {
                    tracing::info!(pages = fetched, "still reading the index of finished files");
                }
            }
            next = self.memory().pages.get(&id).and_then(|page| page.previous);
        }
        Ok(())
    }

    /// Stores the new pages. If there are any, only those that `newest` leads to stay in memory.
    pub(super) async fn save(&self, newest: Option<u128>) -> Result<(), Cause> {
        let unsaved: Vec<_> = self.memory().unsaved.iter().copied().collect();
        if unsaved.is_empty() {
            return Ok(());
        }
        let write = |id| async move {
            self.store.put(&self.name(id), self.get(id).unwrap_or_default().to_vec()).await?;
            self.memory().unsaved.remove(&id);
            Ok::<_, Cause>(())
        };
        stream::iter(unsaved).map(write).buffer_unordered(PARALLEL_REQUESTS).try_collect::<()>().await?;
        let Memory { pages, unsaved } = &mut *self.memory();
        let chain: BTreeSet<_> = std::iter::successors(newest, |id| pages.get(id)?.previous).collect();
        pages.retain(|id, _| newest.is_none() || chain.contains(id) || unsaved.contains(id));
        Ok(())
    }
}

impl fmt::Debug for StoredPages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoredPages").field("prefix", &self.prefix).finish_non_exhaustive()
    }
}
