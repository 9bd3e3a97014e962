//! One pool of threads for parsing and encoding, shared by all jobs of the process.
//!
//! It is not rayon's global pool, so a program that fills that one with blocking work cannot stall a job.

use std::{
    num::NonZero,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::{LazyLock, Mutex, PoisonError, mpsc},
    thread,
};

use rayon_core::{ThreadPool, ThreadPoolBuilder};

use crate::span::traced_blocking;

/// Reading a file and writing its output are sequential, so more threads would wait.
const MAX_THREADS: usize = 16;

static THREADS: LazyLock<usize> =
    LazyLock::new(|| thread::available_parallelism().map_or(1, NonZero::get).min(MAX_THREADS));

/// `None` on one core, or if no thread can be started. Callers then do the work themselves.
static POOL: LazyLock<Option<ThreadPool>> = LazyLock::new(|| {
    let builder = ThreadPoolBuilder::new().num_threads(threads()).thread_name(|index| format!("ratified-cpu{index}"));
    (threads() > 1).then(|| builder.build().ok()).flatten()
});

/// The number of cores that the process may use, up to 16.
pub fn threads() -> usize {
    *THREADS
}

/// Maps the items in parallel, and returns the results in order. The calling thread takes part.
pub fn map<I: Send, O: Send>(items: Vec<I>, call: impl Fn(I) -> O + Sync) -> Vec<O> {
    let count = items.len();
    let Some(pool) = (count > 1).then(|| POOL.as_ref()).flatten() else { return items.into_iter().map(call).collect() };
    let mut results: Vec<Option<O>> = items.iter().map(|_| None).collect();
    let queue = Mutex::new(items.into_iter().zip(&mut results));
    let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).next();
    let work = || std::iter::from_fn(next).for_each(|(item, result)| *result = Some(call(item)));
    pool.in_place_scope(|scope| {
        (1..count.min(threads())).map(|_| traced_blocking(work)).for_each(|work| scope.spawn(|_| work()));
        work();
    });
    drop(queue);
    results.into_iter().flatten().collect()
}

/// Work that runs in the pool. It is not cancelled when this value is dropped.
#[derive(Debug)]
pub struct Task<T>(mpsc::Receiver<thread::Result<T>>);

impl<T: Send + 'static> Task<T> {
    /// Starts work that does not block.
    pub fn start(work: impl FnOnce() -> T + Send + 'static) -> Self {
        let (sender, receiver) = mpsc::sync_channel(1);
        let work = traced_blocking(work);
        let run = move || drop(sender.send(catch_unwind(AssertUnwindSafe(work))));
        match POOL.as_ref() {
            Some(pool) => pool.spawn(run),
            None => run(),
        }
        Self(receiver)
    }

    /// Blocks until the work is done, and resumes its panic if it had one.
    pub fn join(self) -> T {
        self.0.recv().unwrap_or_else(|gone| Err(Box::new(gone))).unwrap_or_else(|panic| resume_unwind(panic))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_keep_their_order_and_panics_reach_the_caller() {
        let doubled = Task::start(|| map((0..1000).collect(), |number: u32| 2 * number)).join();
        assert_eq!(doubled, (0..1000).map(|number| 2 * number).collect::<Vec<_>>());
        assert!(catch_unwind(|| Task::start(|| map(vec![1, 0], |number: u32| 1 / number)).join()).is_err());
    }
}
