//! The lag of a stream. Cursors are opaque, so it is the time since the job last had to wait for a page.

use std::sync::{Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use tokio::time::Instant;

use crate::{
    error::Cause,
    job::{LagProbe, SourceProgress},
};

#[derive(Default)]
pub(super) struct Lag(Mutex<Option<Instant>>);

impl Lag {
    /// `None` in a process that does not read the stream.
    pub(super) fn caught_up_at(&self) -> MutexGuard<'_, Option<Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn progress(&self) -> SourceProgress {
        SourceProgress::default().lag_time(self.caught_up_at().map(|at| at.elapsed()))
    }
}

#[async_trait]
impl<P: Sync> LagProbe<P> for Lag {
    async fn lag(&self, _: Option<&P>) -> Result<SourceProgress, Cause> {
        Ok(self.progress())
    }
}
