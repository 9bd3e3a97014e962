//! The first error of an opened sink, and the progress of its background task.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use ratified_protocol::TxnId;
use tokio::sync::watch;

use crate::{
    commit::{
        error::{Result, RuntimeError},
        metrics,
    },
    redact::escaped,
};

#[derive(Debug, Clone, Default)]
pub(crate) struct Status(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    progress: watch::Sender<Progress>,
    /// Whether `progress` has an error. Every record checks this, and a lock would be a large part of its cost.
    has_failed: AtomicBool,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Progress {
    pub(crate) error: Option<RuntimeError>,
    /// The failure of a commit or a check in the background, which no call may have returned yet.
    pub(crate) background_error: Option<RuntimeError>,
    pub(crate) queued: usize,
    /// Whether the prepared transactions that no snapshot names are being settled.
    pub(crate) is_settling: bool,
    /// The newest transaction that is published and acknowledged.
    pub(crate) finished: Option<TxnId>,
    /// The number of commits whose output was already published.
    pub(crate) already: u64,
}

impl Progress {
    pub(crate) fn unfinished(&self) -> usize {
        self.queued + usize::from(self.is_settling)
    }
}

impl Status {
    pub(crate) fn check(&self) -> Result<()> {
        if !self.0.has_failed.load(Ordering::Acquire) {
            return Ok(());
        }
        self.0.progress.borrow().error.clone().map_or(Ok(()), Err)
    }

    /// Stops the runtime; the first error stays.
    pub(crate) fn fail(&self, error: RuntimeError) {
        self.0.progress.send_modify(|progress| {
            if progress.error.is_none() {
                metrics::failed();
                log_stop(&error);
                progress.error = Some(error);
            }
            // Set before the waiters are woken, because they check it.
            self.0.has_failed.store(true, Ordering::Release);
        });
    }

    pub(crate) fn fail_in_background(&self, error: RuntimeError) {
        self.update(|progress| {
            progress.background_error.get_or_insert_with(|| error.clone());
        });
        self.fail(error);
    }

    /// Makes later calls fail, without counting as a failure.
    pub(crate) fn close(&self) {
        self.update(|progress| {
            progress.error.get_or_insert(RuntimeError::Interrupted);
            self.0.has_failed.store(true, Ordering::Release);
        });
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut Progress)) {
        self.0.progress.send_modify(change);
    }

    pub(crate) fn now(&self) -> Progress {
        self.0.progress.borrow().clone()
    }

    pub(crate) fn until_all_published(&self) -> impl Future<Output = Result<()>> {
        self.until_fewer_than(1)
    }

    /// Waits until fewer than `count` commits are unfinished. Fails if the runtime has stopped.
    pub(crate) async fn until_fewer_than(&self, count: usize) -> Result<()> {
        let mut progress = self.0.progress.subscribe();
        // This cannot fail, because the sender lives as long as `self`.
        let _ = progress.wait_for(|p| p.unfinished() < count || p.error.is_some()).await;
        self.check()
    }
}

/// The caller gets the error too. It may recover from fencing or an outage, and then reports that itself.
fn log_stop(error: &RuntimeError) {
    if error.is_temporary() || matches!(error, RuntimeError::Fenced { .. } | RuntimeError::Contended { .. }) {
        tracing::info!(error = %escaped(error.without_stop_advice()), "the sink runtime stopped");
    } else {
        tracing::error!(%error, "the sink runtime stopped");
    }
}
