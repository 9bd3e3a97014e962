//! A pool of background tasks, with at most one task per key. Checks are keyed by message, and takeovers by the stalled
//! instance. The limit on concurrency protects the database and the sink that the tasks call.

use std::{
    collections::BTreeSet,
    future::Future,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use tokio::{
    sync::{Semaphore, watch},
    task::JoinSet,
};

use crate::warnings::reported;

/// The limit on tasks that are running or waiting to run. Further work is dropped, and a later poll finds it again.
pub(super) const MAX_TASKS: usize = 1000;

pub(super) struct WorkerPool<K> {
    /// `None` once the pool is stopped.
    tasks: Mutex<Option<JoinSet<()>>>,
    shared: Arc<Shared<K>>,
}

struct Shared<K> {
    /// The keys of the tasks that are running or waiting for a permit.
    active_keys: Mutex<BTreeSet<K>>,
    active_count: watch::Sender<usize>,
    permits: Semaphore,
}

impl<K> Shared<K> {
    fn update_keys<T>(&self, update: impl FnOnce(&mut BTreeSet<K>) -> T) -> T {
        let mut keys = lock(&self.active_keys);
        let result = update(&mut keys);
        // The count is published under the lock. Otherwise an older count could overwrite a newer one.
        self.active_count.send_replace(keys.len());
        result
    }
}

/// Removes a task's key when the task finishes, panics or is cancelled.
struct KeyGuard<K: Ord> {
    shared: Arc<Shared<K>>,
    key: K,
}

impl<K: Ord> Drop for KeyGuard<K> {
    fn drop(&mut self) {
        self.shared.update_keys(|keys| keys.remove(&self.key));
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<K: Ord + Clone + Send + Sync + 'static> WorkerPool<K> {
    pub(super) fn new(max_concurrent: usize) -> Self {
        let shared = Shared {
            active_keys: Mutex::default(),
            active_count: watch::Sender::new(0),
            permits: Semaphore::new(max_concurrent),
        };
        Self { tasks: Mutex::new(Some(JoinSet::new())), shared: Arc::new(shared) }
    }

    /// Spawns `work`, unless `key` already has a task. Returns whether `key` has a task afterwards, so `false` means
    /// that the pool is full or stopped.
    pub(super) fn try_spawn(&self, key: &K, work: impl Future<Output = ()> + Send + 'static) -> bool {
        let mut tasks = lock(&self.tasks);
        let Some(tasks) = tasks.as_mut() else { return false };
        // A `JoinSet` keeps finished tasks until they are joined.
        while tasks.try_join_next().is_some() {}
        // No key can be added after these checks, because `tasks` stays locked.
        if lock(&self.shared.active_keys).contains(key) {
            return true;
        }
        if lock(&self.shared.active_keys).len() >= MAX_TASKS {
            return false;
        }
        self.shared.update_keys(|keys| keys.insert(key.clone()));
        let guard = KeyGuard { shared: self.shared.clone(), key: key.clone() };
        let work = reported(work);
        // The task captures all of `guard`, because it implements `Drop`, and so frees the key when it ends.
        tasks.spawn(async move {
            // Acquiring cannot fail, because the semaphore is never closed.
            let permit = guard.shared.permits.acquire().await;
            work.await;
            drop(permit);
        });
        true
    }

    pub(super) async fn until_idle(&self) {
        // The wait cannot fail, because `self` keeps the channel open.
        let _ = self.shared.active_count.subscribe().wait_for(|count| *count == 0).await;
    }

    /// Cancels all tasks, and rejects new ones.
    pub(super) fn stop(&self) {
        // Taking the set first releases the lock before the drop aborts the tasks.
        let tasks = lock(&self.tasks).take();
        drop(tasks);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::{super::HalfId, *};

    /// Returns a distinct key for each number. It is the id of a half message, whose content does not matter here.
    fn id(number: usize) -> HalfId {
        format!("g~a/0190f2c4-7a61-7c3e-9d0a-{number:012x}").parse().unwrap()
    }

    #[tokio::test]
    async fn a_key_has_one_task_and_the_pool_limits_running_and_waiting_tasks() {
        let pool = WorkerPool::new(2);
        let gate = watch::Sender::new(false);
        let runs = Arc::new(AtomicUsize::new(0));
        // Each task counts its start, and then waits until the gate opens.
        let work = || {
            let mut gate = gate.subscribe();
            let runs = runs.clone();
            async move {
                runs.fetch_add(1, Ordering::SeqCst);
                let _ = gate.wait_for(|is_open| *is_open).await;
            }
        };
        for number in 0..MAX_TASKS {
            assert!(pool.try_spawn(&id(number), work()));
        }
        // A repeated key returns `true`, but spawns nothing.
        assert!(pool.try_spawn(&id(0), work()), "the key already has a task");
        assert!(!pool.try_spawn(&id(MAX_TASKS), work()), "the pool is full");
        tokio::task::yield_now().await;
        assert_eq!(runs.load(Ordering::SeqCst), 2, "only two tasks run at a time");
        // Open the gate. Each key then runs once, and the repeated and the rejected work never run.
        gate.send_replace(true);
        pool.until_idle().await;
        assert_eq!(runs.load(Ordering::SeqCst), MAX_TASKS);
        assert!(pool.try_spawn(&id(0), work()), "a finished task frees its key");
        // Stopping cancels that last task, and the pool then accepts no more.
        pool.stop();
        pool.until_idle().await;
        assert!(!pool.try_spawn(&id(1), work()));
    }
}
