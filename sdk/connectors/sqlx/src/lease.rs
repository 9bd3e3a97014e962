//! Keeps a connection between commits that follow each other closely.
//!
//! Returning a connection to sqlx and taking it again costs three round trips: its own `COMMIT`, and two pings. A kept
//! connection is in an empty transaction, which holds neither a lock nor a snapshot.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use tokio::time::{Instant, sleep};

use crate::{Driver, connection::Connection};

const MAX_IDLE: Duration = Duration::from_millis(10);
/// After this time, the pool's other users get their turn.
const MAX_LEASE: Duration = Duration::from_millis(250);

pub(crate) struct Lease<D: Driver>(Arc<Mutex<Option<Kept<D>>>>);

struct Kept<D: Driver> {
    connection: Connection<D>,
    acquired_at: Instant,
    idle_since: Instant,
}

impl<D: Driver> Lease<D> {
    pub(crate) fn new() -> Self {
        Self(Arc::default())
    }

    fn take_if(&self, condition: impl FnOnce(&mut Kept<D>) -> bool) -> Option<Kept<D>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take_if(condition)
    }

    /// The connection, and when it left its pool.
    pub(crate) fn take(&self) -> Option<(Connection<D>, Instant)> {
        self.take_if(|kept| kept.acquired_at.elapsed() < MAX_LEASE).map(|kept| (kept.connection, kept.acquired_at))
    }

    pub(crate) fn keep(&self, connection: Connection<D>, acquired_at: Instant) {
        let kept = Kept { connection, acquired_at, idle_since: Instant::now() };
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(kept);
        let lease = Self(self.0.clone());
        tokio::spawn(async move {
            sleep(MAX_IDLE).await;
            lease.end_after(MAX_IDLE).await;
        });
    }

    /// Returns the connection to its pool if it has been idle for this time.
    pub(crate) async fn end_after(&self, idle: Duration) {
        if let Some(kept) = self.take_if(|kept| kept.idle_since.elapsed() >= idle) {
            // A failure only closes the connection.
            let _ = kept.connection.commit().await;
        }
    }
}
