//! Work in the background: one task for each key, and no more at a time than is good for whom it is done to.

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

/// Most messages that are worked on or wait for that; more are asked for again.
pub(super) const MAX_TASKS: usize = 1000;

/// See the module.
pub(super) struct WorkerPool<K> {
    /// `None` once nothing more is to be begun.
    tasks: Mutex<Option<JoinSet<()>>>,
    shared: Arc<Shared<K>>,
}

struct Shared<K> {
    under_way: Mutex<BTreeSet<K>>,
    count: watch::Sender<usize>,
    places: Semaphore,
}

impl<K> Shared<K> {
    fn change(&self, change: impl FnOnce(&mut BTreeSet<K>) -> bool) -> bool {
        let mut under_way = lock(&self.under_way);
        let is_done = change(&mut under_way);
        // Under the lock, or an older count could overwrite a newer one.
        self.count.send_replace(under_way.len());
        is_done
    }
}

/// Takes a message off the list, however its task ends.
struct Entry<K: Ord> {
    shared: Arc<Shared<K>>,
    id: K,
}

impl<K: Ord> Drop for Entry<K> {
    fn drop(&mut self) {
        self.shared.change(|under_way| under_way.remove(&self.id));
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<K: Ord + Clone + Send + Sync + 'static> WorkerPool<K> {
    /// Works on so many messages at a time.
    pub(super) fn new(places: usize) -> Self {
        let shared =
            Shared { under_way: Mutex::default(), count: watch::Sender::new(0), places: Semaphore::new(places) };
        Self { tasks: Mutex::new(Some(JoinSet::new())), shared: Arc::new(shared) }
    }

    /// Begins the work on a message, unless it is under way. False: there is no room, or it has stopped.
    pub(super) fn try_spawn(&self, id: &K, work: impl Future<Output = ()> + Send + 'static) -> bool {
        let mut tasks = lock(&self.tasks);
        let Some(tasks) = tasks.as_mut() else { return false };
        while tasks.try_join_next().is_some() {}
        let (mut is_known, mut is_full) = (false, false);
        self.shared.change(|under_way| {
            is_known = under_way.contains(id);
            is_full = under_way.len() >= MAX_TASKS;
            !is_known && !is_full && under_way.insert(id.clone())
        });
        if is_known || is_full {
            return is_known;
        }
        let entry = Entry { shared: self.shared.clone(), id: id.clone() };
        let work = reported(work);
        tasks.spawn(async move {
            // Never closed.
            let place = entry.shared.places.acquire().await;
            work.await;
            drop(place);
        });
        true
    }

    /// Waits until nothing is under way.
    pub(super) async fn until_idle(&self) {
        // The sender lives as long as `self`: waiting cannot end otherwise.
        let _ = self.shared.count.subscribe().wait_for(|count| *count == 0).await;
    }

    /// Drops what is under way, and begins nothing more.
    pub(super) fn stop(&self) {
        let tasks = lock(&self.tasks).take();
        drop(tasks);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::{super::HalfId, *};

    fn id(number: usize) -> HalfId {
        format!("g~a/0190f2c4-7a61-7c3e-9d0a-{number:012x}").parse().unwrap()
    }

    #[tokio::test]
    async fn a_message_is_worked_on_once_and_a_thousand_at_most_are_under_way() {
        let crew = WorkerPool::new(2);
        let (gate, runs) = (watch::Sender::new(false), Arc::new(AtomicUsize::new(0)));
        let work = || {
            let (mut gate, runs) = (gate.subscribe(), runs.clone());
            async move {
                runs.fetch_add(1, Ordering::SeqCst);
                let _ = gate.wait_for(|is_open| *is_open).await;
            }
        };
        for number in 0..MAX_TASKS {
            assert!(crew.try_spawn(&id(number), work()));
        }
        assert!(crew.try_spawn(&id(0), work()), "it is under way");
        assert!(!crew.try_spawn(&id(MAX_TASKS), work()), "there is no room");
        tokio::task::yield_now().await;
        assert_eq!(runs.load(Ordering::SeqCst), 2, "so many at a time");
        gate.send_replace(true);
        crew.until_idle().await;
        assert_eq!(runs.load(Ordering::SeqCst), MAX_TASKS);
        assert!(crew.try_spawn(&id(0), work()), "and again");
        crew.stop();
        crew.until_idle().await;
        assert!(!crew.try_spawn(&id(1), work()));
    }
}
