//! Work that continues while the source returns to its job.

use std::time::Duration;

use ratified_runtime::{Cause, author::traced};
use tokio::{task::JoinHandle, time::timeout};

const WAIT: Duration = Duration::from_millis(100);

/// A task that ends when it is dropped.
pub(super) struct Task<T>(JoinHandle<Result<T, Cause>>);

impl<T: Send + 'static> Task<T> {
    pub(super) fn spawn(work: impl Future<Output = Result<T, Cause>> + Send + 'static) -> Self {
        Self(tokio::spawn(traced(Box::pin(work))))
    }

    /// Waits briefly for the result. It must not be called again after it has returned one.
    pub(super) async fn result(&mut self) -> Result<Option<T>, Cause> {
        let Ok(joined) = timeout(WAIT, &mut self.0).await else { return Ok(None) };
        joined.map_err(Cause::new)?.map(Some)
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}
