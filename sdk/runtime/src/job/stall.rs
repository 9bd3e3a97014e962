//! Warns while a job waits long for its destination or coordinator, whose own timeouts can add up to minutes.

use std::{
    convert::Infallible,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::time::{Instant, sleep};

const FIRST_WARNING: Duration = Duration::from_secs(30);
const CHECK_PERIOD: Duration = Duration::from_secs(5);

/// The start of the job's present work in the sink. It remains after a failure, to date the outage.
#[derive(Debug, Default)]
pub(super) struct SinkWork(Mutex<Option<Instant>>);

impl SinkWork {
    fn since(&self) -> MutexGuard<'_, Option<Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn begin(&self) {
        self.since().get_or_insert_with(Instant::now);
    }

    pub(super) fn end(&self) -> Option<Instant> {
        self.since().take()
    }

    /// Ends work that has succeeded. A sink may have waited out a whole outage inside one call.
    pub(super) fn finish(&self, client: &str) {
        if let Some(length) = self.end().map(|since| since.elapsed()).filter(|length| *length >= FIRST_WARNING) {
            tracing::warn!(%client, "the job's output has resumed; the stall is over after {length:.1?}");
        }
    }

    /// Warns after 30 seconds, and again whenever the wait has doubled. `servers` names what the job may be waiting
    /// for.
    pub(super) async fn watch(&self, client: &str, servers: impl Fn() -> String) -> Infallible {
        let mut warned: Option<(Instant, Duration)> = None;
        loop {
            sleep(CHECK_PERIOD).await;
            let Some(since) = *self.since() else { continue };
            let due = warned.filter(|(of, _)| *of == since).map_or(FIRST_WARNING, |(_, waited)| waited * 2);
            let waited = since.elapsed();
            if waited >= due {
                tracing::warn!(%client, waiting_for = ?servers(), "the job's output has been blocked for {waited:.0?}");
                warned = Some((since, waited));
            }
        }
    }
}
