//! A sink in memory, for tests of jobs and of engine integrations.

mod committer;
mod contents;
mod hooks;
mod writer;

use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use async_trait::async_trait;

pub use self::{
    contents::MemoryContents,
    hooks::{MemoryHooks, SinkCall, SinkMethod},
    writer::{MemoryHandle, MemoryWriter},
};
use crate::{
    connector::{Capabilities, Decider, Place, TwoPhaseSink},
    error::SinkError,
};

/// The destination's name in operator messages.
const NAME: &str = "the memory sink";

/// A two-phase sink that keeps its records in memory.
///
/// Clones share their contents. Give one clone to a job, a `JobSink` or an `EngineSink`, and read the output from
/// another. The contents outlive the job, so a test can restart it, but they do not outlive the process.
///
/// ```
/// use ratified::{prelude::*, testkit::MemorySink};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), BoxError> {
/// # let state = tempfile::tempdir()?;
/// # use ratified_coordinator::{Config, Coordinator};
/// # let coordinator = Coordinator::start(Config::local(state.path())).await?;
/// # let url = coordinator.base_url();
/// let output = MemorySink::new();
/// let job = Job::named("doubles").source(MemorySource::new([1, 2, 3])).map(|n| n * 2).sink(output.clone());
/// job.coordinator(url).run().await?;
/// assert_eq!(output.visible(), [2, 4, 6]);
/// # Ok(())
/// # }
/// ```
///
/// | To test | Use |
/// |---|---|
/// | A restart | Another job with the same name and state directory, and clones of the same sinks |
/// | An outage | `fail_next(method, error)` |
/// | Rejected records, slow calls or lost responses | `hooks`, with your implementation of `MemoryHooks` |
/// | Direct commit | `direct_commit(true)` |
/// | Lost data or a restored backup | `with_contents` |
///
/// A test that kills its process needs a durable sink, such as `FileSink`.
pub struct MemorySink<R> {
    contents: Arc<Mutex<MemoryContents<R>>>,
    failures: Arc<Mutex<BTreeMap<SinkMethod, VecDeque<SinkError>>>>,
    hooks: Arc<dyn MemoryHooks<R>>,
    options: Options,
}

#[derive(Debug, Clone, Copy)]
struct Options {
    commits_directly: bool,
    has_claims: bool,
    handle_padding_bytes: usize,
}

impl<R> MemorySink<R> {
    /// An empty sink that stages its transactions and stores a job's [claims](crate::SinkCommitter::claims).
    pub fn new() -> Self {
        Self {
            contents: Arc::new(Mutex::new(MemoryContents::new())),
            failures: Arc::default(),
            hooks: Arc::new(hooks::NoHooks),
            options: Options { commits_directly: false, has_claims: true, handle_padding_bytes: 0 },
        }
    }

    /// Whether the sink offers a [direct writer](TwoPhaseSink::direct_writer), as a database does. Default: `false`.
    #[must_use]
    pub fn direct_commit(mut self, commits_directly: bool) -> Self {
        self.options.commits_directly = commits_directly;
        self
    }

    /// Whether the sink stores a job's [claims](crate::SinkCommitter::claims). Default: `true`.
    #[must_use]
    pub fn store_claims(mut self, has_claims: bool) -> Self {
        self.options.has_claims = has_claims;
        self
    }

    /// Makes each handle longer by this many bytes, to test the limit on a checkpoint's size. Default: 0.
    #[must_use]
    pub fn handle_padding_bytes(mut self, bytes: usize) -> Self {
        self.options.handle_padding_bytes = bytes;
        self
    }

    /// Runs these hooks in the calls of this sink and of its later clones.
    #[must_use]
    pub fn hooks(mut self, hooks: impl MemoryHooks<R>) -> Self {
        self.hooks = Arc::new(hooks);
        self
    }

    /// The committed records, in the order of their commits.
    pub fn visible(&self) -> Vec<R>
    where
        R: Clone,
    {
        lock(&self.contents).committed.iter().flat_map(|(_, records)| records).cloned().collect()
    }

    /// The number of transactions that have begun and are neither committed nor aborted.
    pub fn pending_transactions(&self) -> usize {
        let contents = lock(&self.contents);
        contents.staged.len() + contents.open.len()
    }

    /// Makes the next call of this method fail without any effect, in any clone. Several errors for one method are
    /// returned in order.
    pub fn fail_next(&self, method: SinkMethod, error: SinkError) {
        lock(&self.failures).entry(method).or_default().push_back(error);
    }

    /// Discards the errors of [`fail_next`](Self::fail_next) that no call has returned yet.
    pub fn clear_failures(&self) {
        lock(&self.failures).clear();
    }

    /// Reads or changes the contents, for example to simulate lost data or a restored backup. The sink is locked
    /// meanwhile, so `access` must not call it.
    pub fn with_contents<T>(&self, access: impl FnOnce(&mut MemoryContents<R>) -> T) -> T {
        access(&mut lock(&self.contents))
    }

    fn place(&self) -> Place {
        Place::named(format!("memory sink {}", lock(&self.contents).id))
    }
}

impl<R: Send + 'static> MemorySink<R> {
    async fn call<T: Send>(
        &self,
        call: SinkCall<'_>,
        effect: impl FnOnce() -> Result<T, SinkError> + Send,
    ) -> Result<T, SinkError> {
        let failure = lock(&self.failures).get_mut(&call.method).and_then(VecDeque::pop_front);
        self.hooks.before(call).await?;
        if let Some(error) = failure {
            return Err(error);
        }
        let result = effect();
        let error = result.as_ref().err();
        self.hooks.after(call, error).await?;
        result
    }
}

/// A failed assertion in one test task must not hide the contents from the others.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<R> Default for MemorySink<R> {
    fn default() -> Self {
        Self::new()
    }
}

impl<R> Clone for MemorySink<R> {
    fn clone(&self) -> Self {
        Self {
            contents: self.contents.clone(),
            failures: self.failures.clone(),
            hooks: self.hooks.clone(),
            options: self.options,
        }
    }
}

impl<R> fmt::Debug for MemorySink<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemorySink").field("options", &self.options).finish_non_exhaustive()
    }
}

#[async_trait]
impl<R: Send + 'static> TwoPhaseSink for MemorySink<R> {
    type Record = R;
    type Handle = MemoryHandle;
    type Writer = MemoryWriter<R>;
    type Committer = Self;

    fn capabilities(&self) -> Capabilities {
        Capabilities::default().place(self.place()).destination(NAME)
    }

    async fn writer(&self) -> Result<MemoryWriter<R>, SinkError> {
        Ok(MemoryWriter::new(self.clone(), writer::Mode::Staged))
    }

    async fn direct_writer(&self) -> Result<Option<Decider<MemoryWriter<R>>>, SinkError> {
        let decider = || Decider::new(MemoryWriter::new(self.clone(), writer::Mode::Direct), NAME);
        Ok(self.options.commits_directly.then(decider))
    }

    async fn committer(&self) -> Result<Self, SinkError> {
        Ok(self.clone())
    }
}
