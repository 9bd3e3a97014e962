//! Each owner's state of direct commits that outlives a writer's [session](super::session).

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

use super::{
    expiry::Expiries,
    link::{Link, LockedLink},
    markers::Owner,
};
use crate::mutex::Mutex;

/// Kept across writers and restarts of a job.
#[derive(Default)]
pub(super) struct Owners(Mutex<BTreeMap<Owner, Remembered>>);

#[derive(Default)]
struct Remembered {
    /// The link that has fenced last.
    link: Weak<AsyncMutex<Link>>,
    expiries: Expiries,
    /// A transaction had to be written again (see `repair`), but had outgrown its copy. Later ones are copied whole.
    needs_whole_copy: bool,
}

impl Owners {
    pub(super) fn has_fenced(&self, link: &LockedLink) {
        let mut all = self.0.lock();
        all.retain(|_, one| one.link.strong_count() > 0 || one.needs_whole_copy || one.expiries != Expiries::default());
        all.entry(link.owner.clone()).or_default().link = Arc::downgrade(OwnedMutexGuard::mutex(link));
    }

    pub(super) fn link(&self, owner: &Owner) -> Option<Arc<AsyncMutex<Link>>> {
        self.0.lock().get(owner)?.link.upgrade()
    }

    pub(super) fn needs_whole_copy(&self, owner: &Owner) -> bool {
        self.0.lock().get(owner).is_some_and(|one| one.needs_whole_copy)
    }

    pub(super) fn set_needs_whole_copy(&self, owner: &Owner) {
        self.0.lock().entry(owner.clone()).or_default().needs_whole_copy = true;
    }

    pub(super) fn expiries<T>(&self, owner: &Owner, with: impl FnOnce(&mut Expiries) -> T) -> T {
        with(&mut self.0.lock().entry(owner.clone()).or_default().expiries)
    }
}
