//! Rolls a flushed transaction back if it blocks the connection that its job is waiting for.
//!
//! Between `pre_commit` and `decide`, a job may need a second connection to the same database: for its dead letters, a
//! large state, or a `ratifyd` that keeps its store there. A pooler's `PAUSE` holds that connection until the transaction
//! has ended, and so does `VACUUM FULL` of a control table. The server cannot see that deadlock.
//!
//! After a rollback, the job finds its commit aborted, and repeats it. In a pool of one connection, a commit that is only slow
//! blocks the probe too. Each rollback therefore doubles the timeout until a commit succeeds.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use ratified_runtime::SinkError;
use tokio::{
    task::{AbortHandle, JoinHandle},
    time::{sleep, timeout},
};

use super::{
    config::Settings,
    connect::{COMMITTER, connect},
};
use crate::database::Session;

/// The time before each probe. Nearly every commit is decided sooner.
const PERIOD: Duration = Duration::from_secs(1);
/// A probe that takes this long is blocked.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);

/// Watches one transaction until it is dropped.
pub(super) struct StallWatch(JoinHandle<()>);

impl StallWatch {
    pub(super) fn start(settings: Arc<Settings>, session: &Session) -> Self {
        Self(tokio::spawn(watch(settings, session.closer())))
    }
}

impl Drop for StallWatch {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn watch(settings: Arc<Settings>, connection: AbortHandle) {
    let limit = PROBE_TIMEOUT * 2_u32.saturating_pow(settings.stalls.load(Relaxed));
    loop {
        sleep(PERIOD).await;
        // An error is a response too.
        if timeout(limit, probe(&settings)).await.is_err() {
            break;
        }
    }
    tracing::warn!(
        database = %settings.database.address(),
        "a second connection is blocked, as by a pooler's PAUSE or by VACUUM FULL; rolling back the open commit, which \
         may be the cause"
    );
    settings.stalls.fetch_add(1, Relaxed);
    connection.abort();
}

async fn probe(settings: &Settings) -> Result<(), SinkError> {
    let tables = ["marker", "owner", "staged"].map(|table| settings.own(table)).join(", ");
    let connected = connect(settings, COMMITTER).await?;
    Ok(connected.session.run("lock the control tables", &format!("LOCK {tables} IN ACCESS SHARE MODE")).await?)
}
