//! A background task that ends with its owner.

use tokio::task::JoinHandle;
use tracing::Instrument as _;

use crate::{boxed::boxed, span::current_job_span, warnings};

/// Dropping this cancels the task, which aborts no transaction.
pub(crate) struct OwnedTask(JoinHandle<()>);

impl OwnedTask {
    pub(crate) fn spawn(work: impl Future<Output = ()> + Send + 'static) -> Self {
        Self(tokio::spawn(boxed(warnings::reported(work.instrument(current_job_span())))))
    }

    pub(crate) fn cancel(&self) {
        self.0.abort();
    }
}

impl Drop for OwnedTask {
    fn drop(&mut self) {
        self.cancel();
    }
}
