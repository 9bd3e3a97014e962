//! Whether a job has started, for a readiness probe.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

/// Whether a job is running. See [`JobBuilder::readiness`](crate::job::JobBuilder::readiness).
#[derive(Debug, Clone, Default)]
pub struct Readiness(Arc<AtomicBool>);

impl Readiness {
    /// `true` from the moment the job has opened its sinks and its source, until it ends or is fenced. An outage does
    /// not change it, because a new process would wait too. A [standby](crate::job::JobBuilder::standby) is also ready
    /// while it waits. A job that [parks](crate::job::JobBuilder::park_on_error) is ready before it opens its source,
    /// and while parked.
    pub fn is_ready(&self) -> bool {
        self.0.load(Relaxed)
    }

    pub(in crate::job) fn set(&self) {
        self.0.store(true, Relaxed);
    }

    pub(in crate::job) fn clear_on_drop(&self) -> impl Sized + use<> {
        ClearOnDrop(self.0.clone())
    }
}

struct ClearOnDrop(Arc<AtomicBool>);

impl Drop for ClearOnDrop {
    fn drop(&mut self) {
        self.0.store(false, Relaxed);
    }
}
