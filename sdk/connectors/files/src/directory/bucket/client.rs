//! Sends requests to a bucket from threads that block, and keeps the last listing.

use std::{
    collections::BTreeSet,
    fmt,
    path::Path,
    sync::{Arc, Mutex, OnceLock, PoisonError, mpsc},
    thread,
    time::Instant,
};

use ratified_runtime::{Cause, author::traced};
use tokio::{runtime, sync::OnceCell, task::AbortHandle};

use super::Bucket;
use crate::{FileSourceError, directory::found::Found};

pub(crate) struct Client {
    pub(super) bucket: Arc<dyn Bucket>,
    pub(super) listing: Mutex<Option<Arc<Listing>>>,
    pub(super) tables_above: Arc<Tables>,
}

/// The Delta Lake and Iceberg tables that contain the listed folder. They are looked up when it first has an object.
pub(crate) type Tables = OnceCell<BTreeSet<String>>;

pub(crate) struct Listing {
    /// The selected objects, named by their whole keys.
    pub(in super::super) objects: Vec<Found>,
    pub(in super::super) expires: Instant,
}

/// A request that ends when it is dropped.
pub(super) struct Request<T> {
    result: mpsc::Receiver<Result<T, Cause>>,
    task: AbortHandle,
}

impl<T: Send + 'static> Request<T> {
    /// Requests have a thread of their own, so that writing a download does not stall the job, and any thread can wait.
    pub(super) fn send(request: impl Future<Output = Result<T, Cause>> + Send + 'static) -> Result<Self, Cause> {
        static RUNTIME: OnceLock<Result<runtime::Handle, String>> = OnceLock::new();
        let start = || {
            let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
            let handle = runtime.handle().clone();
            let run = move || runtime.block_on(std::future::pending::<()>());
            thread::Builder::new().name("ratified-bucket".to_owned()).spawn(run).map(|_| handle)
        };
        let started = RUNTIME.get_or_init(|| start().map_err(|error| error.to_string())).as_ref();
        let runtime =
            started.map_err(|error| Cause::new(format!("cannot start a thread: {error}; raise the thread limit")))?;
        let (reply, result) = mpsc::channel();
        let request = traced(request);
        Ok(Self { result, task: runtime.spawn(async move { drop(reply.send(request.await)) }).abort_handle() })
    }

    pub(super) fn wait(self) -> Result<T, Cause> {
        self.result.recv().unwrap_or_else(|_| Err(Cause::new("the store's client has panicked")))
    }
}

impl<T> Drop for Request<T> {
    fn drop(&mut self) {
        self.task.abort();
    }
}

pub(super) fn failed(path: &Path) -> impl Fn(Cause) -> FileSourceError + '_ {
    |cause| FileSourceError::Bucket {
        path: path.to_owned(),
        why: cause.to_string(),
        is_temporary: cause.is_temporary(),
    }
}

impl Client {
    pub(crate) fn new(bucket: Arc<dyn Bucket>) -> Self {
        Self { bucket, listing: Mutex::default(), tables_above: Arc::default() }
    }

    pub(in super::super) fn forget_listing(&self) {
        *self.listing.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").finish_non_exhaustive()
    }
}
