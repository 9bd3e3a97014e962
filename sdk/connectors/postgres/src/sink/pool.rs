//! The idle connections of all sinks that share a [`Database`]. A job's writer, committer and dead-letter sink take
//! turns, so a running job usually has one connection.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use futures_util::future::BoxFuture;
use ratified_runtime::SinkError;
use tokio::runtime::{self, Handle};

use super::{
    config::Settings,
    connect::{Connected, connect},
};
use crate::database::Database;

/// A connection that has been idle for this long is closed when another one is returned.
const MAX_IDLE: Duration = Duration::from_secs(5);

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

struct Idle {
    connected: Connected,
    since: Instant,
    /// The runtime that drives the connection. Another one cannot rely on it to keep running.
    runtime: runtime::Id,
}

#[derive(Default)]
pub(super) struct Pool(Mutex<Vec<Idle>>);

impl Pool {
    /// Finds the pool of a database. The connections close with the last writer or committer.
    pub(super) fn of(database: &Database) -> Arc<Self> {
        let mut shared = lock(&database.sink_pool);
        let pool: Arc<Self> = shared.as_ref().and_then(|pool| pool.upgrade()?.downcast().ok()).unwrap_or_default();
        *shared = Some(Arc::<Self>::downgrade(&pool));
        pool
    }

    /// Returns the most recently used connection, or a new one.
    pub(super) fn take<'a>(
        &'a self,
        settings: &'a Settings,
        application: &'a str,
    ) -> BoxFuture<'a, Result<Connected, SinkError>> {
        Box::pin(async move {
            match self.pop() {
                Some(connected) => connected.configure(settings, application).await,
                None => connect(settings, application).await,
            }
        })
    }

    fn pop(&self) -> Option<Connected> {
        let current = Handle::current().id();
        let mut all = lock(&self.0);
        all.retain(|idle| idle.connected.session.is_open());
        let newest = all.iter().rposition(|idle| idle.runtime == current)?;
        Some(all.remove(newest).connected)
    }

    /// Call it only after a success: after a failure, the server may still be working. A connection with an open
    /// transaction is closed, which rolls that back.
    pub(super) fn put(&self, connected: Connected) {
        if connected.session.is_in_transaction() {
            return;
        }
        let runtime = Handle::current().id();
        let mut all = lock(&self.0);
        all.retain(|idle| idle.runtime != runtime || idle.since.elapsed() < MAX_IDLE);
        all.push(Idle { connected, since: Instant::now(), runtime });
    }
}
