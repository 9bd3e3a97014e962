//! Rolls a flushed transaction back if it blocks the connection that its job is waiting for.
//!
//! Between `pre_commit` and `decide`, a job may need a second connection to the same database: for its dead letters, a
//! large state, or a `ratifyd` that keeps its store there. A pooler's `PAUSE` holds that connection until the
//! transaction has ended, and so does `VACUUM FULL` of a control table. The server cannot see that deadlock.
//!
//! After a rollback, the job finds its commit aborted, and repeats it.
//!
//! In a pool of one connection, a merely slow commit blocks the probe too, and would be rolled back forever. Its job
//! keeps waiting after the probe has got through, so the timeout grows by that time until a commit succeeds. A job that
//! was really blocked continues together with the probe, and adds hardly anything.

use std::{
    future::pending,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use ratified_runtime::{SinkError, author::traced};
use tokio::{
    task::{AbortHandle, JoinHandle},
    time::{Instant, sleep, timeout},
};

use super::{
    config::Settings,
    connect::{COMMITTER, connect},
};
use crate::database::Session;

/// The time before each probe. Nearly every commit is decided sooner.
const PERIOD: Duration = Duration::from_secs(1);
const PROBE_BLOCKED_AFTER: Duration = Duration::from_secs(4);
/// Each rollback adds at least this, so that a commit which is barely too slow succeeds too.
const MIN_EXTENSION_MS: u32 = 250;

/// Watches one transaction until it is dropped.
pub(super) struct StallWatch(JoinHandle<()>);

impl StallWatch {
    pub(super) fn start(settings: Arc<Settings>, session: &Session) -> Self {
        let connection = session.closer();
        Self(tokio::spawn(traced(async move {
            watch(&settings.stall_extension_ms, || probe(&settings), || roll_back(&settings, &connection)).await;
        })))
    }
}

impl Drop for StallWatch {
    fn drop(&mut self) {
        self.0.abort();
    }
}

struct ExtendTimeoutOnDrop<'a> {
    total_ms: &'a AtomicU32,
    unblocked_at: Option<Instant>,
}

impl Drop for ExtendTimeoutOnDrop<'_> {
    fn drop(&mut self) {
        let busy_ms = self.unblocked_at.map_or(0, |at| u32::try_from(at.elapsed().as_millis()).unwrap_or(u32::MAX));
        let total = self.total_ms.load(Relaxed).saturating_add(busy_ms).saturating_add(MIN_EXTENSION_MS);
        self.total_ms.store(total, Relaxed);
    }
}

async fn watch<F: Future>(extension_ms: &AtomicU32, probe: impl Fn() -> F, roll_back: impl FnOnce()) {
    loop {
        sleep(PERIOD).await;
        let limit = PROBE_BLOCKED_AFTER + Duration::from_millis(extension_ms.load(Relaxed).into());
        let mut probing = pin!(probe());
        // An error is a response too.
        if timeout(limit, &mut probing).await.is_ok() {
            continue;
        }
        roll_back();
        let mut extension = ExtendTimeoutOnDrop { total_ms: extension_ms, unblocked_at: None };
        probing.await;
        extension.unblocked_at = Some(Instant::now());
        return pending().await;
    }
}

fn roll_back(settings: &Settings, connection: &AbortHandle) {
    tracing::warn!(
        database = %settings.database.address(),
        "a second connection is blocked, as by a pooler's PAUSE or by VACUUM FULL; rolling back the open commit, which \
         may be the cause"
    );
    connection.abort();
}

async fn probe(settings: &Settings) -> Result<(), SinkError> {
    let tables = ["marker", "owner", "staged"].map(|table| settings.own(table)).join(", ");
    let connected = connect(settings, COMMITTER).await?;
    Ok(connected.session.run("lock the control tables", &format!("LOCK {tables} IN ACCESS SHARE MODE")).await?)
}

#[cfg(test)]
mod tests {
    use tokio::sync::Notify;

    use super::*;

    /// The simulated milliseconds until the rollback of each attempt. The probe gets through a minute after a rollback,
    /// and the commit then stays busy for `busy_ms`.
    async fn rollbacks(busy_ms: u64) -> Vec<u128> {
        let extension = AtomicU32::new(0);
        let mut times = Vec::new();
        for _ in 0..3 {
            let start = Instant::now();
            let rolled_back = Notify::new();
            let resumed = Notify::new();
            let commit = async {
                rolled_back.notified().await;
                times.push(start.elapsed().as_millis());
                sleep(Duration::from_secs(60)).await;
                resumed.notify_one();
                sleep(Duration::from_millis(busy_ms)).await;
            };
            tokio::select! {
                () = watch(&extension, || resumed.notified(), || rolled_back.notify_one()) => {}
                () = commit => {}
            }
        }
        times
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_commit_that_outlasts_its_probe_gets_much_more_time() {
        assert_eq!(rollbacks(50).await, [5000, 5300, 5600]);
        assert_eq!(rollbacks(7000).await, [5000, 12_250, 19_500]);
    }
}
