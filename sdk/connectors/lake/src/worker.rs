//! A writer's encoding thread. Allocators keep freed memory per thread, so a pool would multiply the memory used.

use std::{sync::mpsc, thread};

use futures_util::future::BoxFuture;
use ratified_runtime::{
    SinkError,
    author::{blocking, traced_blocking},
};

/// The thread ends when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct Worker(mpsc::Sender<Box<dyn FnOnce() + Send>>);

impl Worker {
    pub(crate) fn start() -> Result<Self, SinkError> {
        let (sender, tasks) = mpsc::channel::<Box<dyn FnOnce() + Send>>();
        thread::Builder::new().name("ratified-lake".to_owned()).spawn(|| tasks.into_iter().for_each(|task| task()))?;
        Ok(Self(sender))
    }

    /// Starts `work` at once.
    pub(crate) fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, SinkError> + Send + 'static,
    ) -> BoxFuture<'static, Result<T, SinkError>> {
        let (sender, result) = mpsc::channel();
        let work = traced_blocking(work);
        let _ = self.0.send(Box::new(move || drop(sender.send(work()))));
        // Waiting in the blocking pool keeps a paused tokio clock from advancing.
        Box::pin(blocking(move || result.recv().map_err(|_| SinkError::unusable("the Parquet encoder panicked"))?))
    }
}
