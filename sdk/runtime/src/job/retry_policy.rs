//! How soon and how often a job restarts.

use std::time::Duration;

use crate::backoff::RetryDelays;

/// How a job restarts after a temporary failure. By default it restarts without limit, after [delays](RetryDelays) of
/// 0.1 to 10 seconds before jitter.
///
/// A commit that is already decided is not a restart: it is retried until it succeeds or fails permanently.
///
/// Each delay varies randomly by up to 50%. A call that keeps failing logs a warning at attempts 1, 2, 4, 8 and so on,
/// and another when it succeeds. An internal error of PostgreSQL counts as permanent, and is not retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetryPolicy {
    delays: RetryDelays,
    max_restarts: u32,
}

impl Default for RetryPolicy {
    fn default() -> Self {
        let delays = RetryDelays { first: Duration::from_millis(100), longest: Duration::from_secs(10) };
        Self { delays, max_restarts: u32::MAX }
    }
}

impl RetryPolicy {
    /// Stops the job with [`JobError::RestartsExhausted`](crate::job::JobError::RestartsExhausted) if it fails again
    /// after this many restarts without progress. Progress is a committed input, or a minute of running that ends with
    /// nothing left to read.
    #[must_use]
    pub const fn max_restarts_without_progress(mut self, count: u32) -> Self {
        self.max_restarts = count;
        self
    }

    /// Sets the delays before restarts. Progress resets them.
    #[must_use]
    pub const fn delays(mut self, delays: RetryDelays) -> Self {
        self.delays = delays;
        self
    }

    /// The delay before the next restart, given those since the last progress. `None`: the job must stop.
    pub(super) fn delay(self, restarts: u32) -> Option<Duration> {
        (restarts < self.max_restarts).then(|| self.delays.delay_after(restarts))
    }
}
