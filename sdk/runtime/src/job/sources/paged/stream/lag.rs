//! The lag of a stream. Cursors are opaque, so it is the time since the job last had to wait for a page.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use async_trait::async_trait;
use tokio::time::Instant;

use crate::{
    error::Cause,
    job::{LagProbe, SourceProgress},
};

/// A job that has caught up reads again much sooner, unless its sink blocks it.
const CAUGHT_UP_FOR: Duration = Duration::from_secs(1);

/// `None` in a process that does not read the stream.
#[derive(Default)]
pub(super) struct Lag(Mutex<Option<LastRead>>);

struct LastRead {
    is_caught_up: bool,
    caught_up_at: Instant,
    outage: Option<Cause>,
}

impl Lag {
    fn last_read(&self) -> MutexGuard<'_, Option<LastRead>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn note_read(&self, has_waited: bool, outage: Option<Cause>) {
        let mut last_read = self.last_read();
        let is_caught_up = has_waited && outage.is_none();
        let earlier = last_read.as_ref().filter(|_| !is_caught_up);
        let caught_up_at = earlier.map_or_else(Instant::now, |earlier| earlier.caught_up_at);
        *last_read = Some(LastRead { is_caught_up, caught_up_at, outage });
    }

    pub(super) fn clear(&self) {
        *self.last_read() = None;
    }

    pub(super) fn progress(&self) -> SourceProgress {
        let lag = self.last_read().as_ref().map(|read| {
            let elapsed = read.caught_up_at.elapsed();
            if read.is_caught_up && elapsed < CAUGHT_UP_FOR { Duration::ZERO } else { elapsed }
        });
        SourceProgress::default().lag_time(lag)
    }
}

#[async_trait]
impl<P: Sync> LagProbe<P> for Lag {
    /// The error makes the job report its source as unreachable.
    async fn lag(&self, _: Option<&P>) -> Result<SourceProgress, Cause> {
        let outage = self.last_read().as_ref().and_then(|read| read.outage.clone());
        outage.map_or_else(|| Ok(self.progress()), Err)
    }
}
