//! When this process last made progress. That ends a parking, and its absence offers the job to a standby.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::time::Instant;

/// A source can be idle while it connects, and return the failing input afterwards.
const PROVEN_IDLE: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Activity(Mutex<Times>);

#[derive(Debug, Default)]
struct Times {
    moved_at: Option<Instant>,
    committed_at: Option<Instant>,
    idle_since: Option<Instant>,
}

impl Activity {
    fn times(&self) -> MutexGuard<'_, Times> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The job has handled a read or a step of a search, and no server is known to be down.
    pub(super) fn moved(&self, is_source_idle: bool, has_uncommitted_input: bool) {
        let mut times = self.times();
        times.moved_at = Some(Instant::now());
        // An empty read changes nothing. A quiet stream has some whenever it reconnects.
        if has_uncommitted_input {
            times.idle_since = None;
        } else if is_source_idle {
            times.idle_since = times.idle_since.or(times.moved_at);
        }
    }

    pub(super) fn committed(&self) {
        self.times().committed_at = Some(Instant::now());
    }

    pub(super) fn interrupted(&self) {
        self.times().idle_since = None;
    }

    pub(super) fn latest(&self) -> Option<Instant> {
        let times = self.times();
        times.moved_at.max(times.committed_at)
    }

    /// Whether the job has committed input after this time, or has had nothing to commit.
    pub(super) fn has_worked_since(&self, start: Instant) -> bool {
        let times = self.times();
        times.committed_at > Some(start)
            || times.idle_since.is_some_and(|since| since.max(start).elapsed() >= PROVEN_IDLE)
    }
}
