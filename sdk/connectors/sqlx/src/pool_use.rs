//! Notices a handler that writes through the pool. Those writes commit at once, so every rollback repeats them.
//!
//! 1. Around each poll of the handler's early calls, the sink counts the pool's busy connections.
//! 2. If most calls take one, it asks the server who writes. A handler that only looks something up runs on.
//! 3. Otherwise the job stops before its next transaction or rollback, so that it repeats nothing.

use std::{future::poll_fn, pin::pin};

use crate::{Driver, failure::Failure, statements::Statements as _, transaction::Open};

pub(crate) const WRITES_THROUGH_POOL: &str = "the handler seems to write through the pool, so a rollback would repeat \
    its writes. Pass `db` to every function that it calls, and undo any such write for input after the job's position. \
    If it only reads through the pool, call allow_pool_reads(true) on the SqlSink";

const WATCHED_CALLS: u32 = 64;
/// The program's other tasks take connections too, and so implicate up to an eighth of the calls.
const MIN_TAKING_CALLS: u32 = 10;
/// From here on, calls are worth two further requests.
const SUSPICIOUS_CALLS: u32 = 3;

/// What the early calls of one sink have done.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct PoolUse {
    calls: u32,
    /// The calls during which a connection left the pool.
    taking: u32,
    has_written_through_db: bool,
    is_settled: bool,
    pub(crate) writes_through_pool: bool,
}

impl PoolUse {
    pub(crate) const ALLOWED: Self =
        Self { calls: 0, taking: 0, has_written_through_db: false, is_settled: true, writes_through_pool: false };

    pub(crate) const fn is_watched(self) -> bool {
        !self.is_settled && self.calls < WATCHED_CALLS
    }

    const fn has_taken(self, calls: u32) -> bool {
        self.taking >= calls && self.taking * 2 > self.calls
    }

    /// Precedes a call. Its result belongs to [`after_call`](Self::after_call).
    pub(crate) async fn before_call<D: Driver>(self, open: &mut Open<D>) -> Result<Option<Vec<String>>, Failure> {
        if !self.has_taken(SUSPICIOUS_CALLS) || self.has_written_through_db {
            return Ok(None);
        }
        Ok(Some(open.connection.run(D::Dialect::OWN_WRITES).await?.0))
    }

    /// Follows a call that has succeeded.
    pub(crate) async fn after_call<D: Driver>(
        mut self,
        open: &mut Open<D>,
        writes_before: Option<Vec<String>>,
        has_taken: bool,
    ) -> Result<Self, Failure> {
        self.calls += 1;
        self.taking += u32::from(has_taken);
        if let Some(before) = writes_before {
            self.has_written_through_db = open.connection.run(D::Dialect::OWN_WRITES).await?.0 != before;
        }
        if self.has_taken(MIN_TAKING_CALLS) {
            self.is_settled = true;
            self.writes_through_pool = !self.has_written_through_db;
            if let Some(query) = D::Dialect::POOL_WRITES.filter(|_| self.has_written_through_db) {
                self.writes_through_pool = !open.connection.run(query).await?.0.is_empty();
            }
        }
        Ok(self)
    }
}

/// Also returns whether more of the pool's connections were busy after any one poll of `work` than before it.
pub(crate) async fn watch<D: Driver, T>(pool: &D, work: impl Future<Output = T>) -> (T, bool) {
    let mut work = pin!(work);
    let mut has_taken = false;
    let watched = poll_fn(|context| {
        let before = pool.busy_connections();
        let polled = work.as_mut().poll(context);
        has_taken |= pool.busy_connections() > before;
        polled
    });
    let result = watched.await;
    (result, has_taken)
}
