//! Spooled letters and snapshots that are written in the transaction which decides their checkpoint.
//!
//! A job stages them while that transaction holds a connection. If it waited for a second one, the jobs and requests of
//! a service could exhaust their pool and block each other.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use crate::Driver;

/// Once a transaction has this much, further objects take a connection of their own.
const MAX_BYTES: usize = 24 << 20;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) struct Object {
    /// The qualified name of the state table.
    pub(crate) table: String,
    pub(crate) name: String,
    pub(crate) content: Vec<u8>,
}

/// The objects of one transaction, which are dropped with it.
pub(crate) struct Attachments<D: Driver> {
    pool: D,
    client: String,
    objects: Mutex<Vec<Object>>,
}

impl<D: Driver> Attachments<D> {
    pub(crate) fn take(&self) -> Vec<Object> {
        std::mem::take(&mut lock(&self.objects))
    }
}

/// The deciding transactions of one job. Each client has at most one.
pub(crate) struct Deciding<D: Driver>(Mutex<Vec<Weak<Attachments<D>>>>);

impl<D: Driver> Default for Deciding<D> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<D: Driver> Deciding<D> {
    pub(crate) fn begin(&self, pool: &D, client: &str) -> Arc<Attachments<D>> {
        let attachments =
            Arc::new(Attachments { pool: pool.clone(), client: client.to_owned(), objects: Mutex::default() });
        let mut all = lock(&self.0);
        all.retain(|other| other.upgrade().is_some_and(|other| other.client != client));
        all.push(Arc::downgrade(&attachments));
        attachments
    }

    /// Returns the object, unless a transaction of this client on this pool takes it.
    pub(crate) fn attach(&self, pool: &D, client: &str, object: Object) -> Option<Object> {
        let is_own = |open: &Arc<Attachments<D>>| open.client == client && open.pool.is_same_pool(pool);
        let Some(open) = lock(&self.0).iter().filter_map(Weak::upgrade).find(is_own) else { return Some(object) };
        let mut objects = lock(&open.objects);
        if objects.iter().map(|object| object.content.len()).sum::<usize>() >= MAX_BYTES {
            return Some(object);
        }
        objects.push(object);
        None
    }

    /// The content of an object that is not written yet.
    pub(crate) fn get(&self, name: &str) -> Option<Vec<u8>> {
        lock(&self.0).iter().filter_map(Weak::upgrade).find_map(|open| {
            lock(&open.objects).iter().rfind(|object| object.name == name).map(|object| object.content.clone())
        })
    }
}
