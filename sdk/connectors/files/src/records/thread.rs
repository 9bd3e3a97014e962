//! Runs a source's blocking calls on a thread of its own.
//!
//! Tokio's blocking pool is no substitute: a runtime waits for that pool when it shuts down, so a long read would keep
//! a stopped job's process alive.

use std::{
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::mpsc::{Sender, channel},
    thread,
};

use ratified_runtime::{Cause, author::traced_blocking};
use tokio::sync::oneshot;

use crate::error::FileSourceError;

type Call = Box<dyn FnOnce() + Send>;

/// The thread starts with the first call, and ends when this value is dropped.
#[derive(Debug, Default)]
pub(crate) struct FileThread(Option<Sender<Call>>);

impl FileThread {
    /// A cancelled call keeps its thread until it returns, and the next call starts another.
    pub(crate) async fn run<T: Send + 'static>(
        &mut self,
        work: impl FnOnce() -> Result<T, FileSourceError> + Send + 'static,
    ) -> Result<T, Cause> {
        let calls = self.0.take().map_or_else(start, Ok)?;
        let (reply, result) = oneshot::channel();
        let work = AssertUnwindSafe(traced_blocking(work));
        // If the thread is gone, `result` reports it.
        let _ = calls.send(Box::new(move || drop(reply.send(catch_unwind(work)))));
        let result = result.await.map_err(Cause::new)?.unwrap_or_else(|panic| resume_unwind(panic));
        self.0 = Some(calls);
        result.map_err(FileSourceError::into_cause)
    }
}

fn start() -> Result<Sender<Call>, Cause> {
    let (calls, received) = channel::<Call>();
    let run = move || received.into_iter().for_each(|call| call());
    match thread::Builder::new().name("ratified-file".to_owned()).spawn(run) {
        Ok(_) => Ok(calls),
        Err(error) => Err(Cause::new(format!("cannot start a thread: {error}; raise the process's thread limit"))),
    }
}
