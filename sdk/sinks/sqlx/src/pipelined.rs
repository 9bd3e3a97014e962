//! Finds the error behind "current transaction is aborted".
//!
//! After a pipelined statement fails, all later ones fail with that message. A handler that joins them returns whichever error it
//! polls first, and drops the others. Only another call can show the real one.
//!
//! Further calls also distinguish a deadlock from a bad record, if the handler has kept only the text "db error". A deadlock
//! either passes, or leaves another session waiting for a lock of an earlier record.

use std::{any::TypeId, time::Duration};

use tokio::time::Instant;

use crate::{Driver, dialect::Postgres, failure::Failure, handler::Handler, statements::Kind, transaction::Open};

/// A record that gives only the consequence this often has a handler that ignores the error.
const MAX_CALLS: usize = 32;
/// A record that gives "db error" this often is taken to be invalid.
const MAX_OPAQUE_CALLS: usize = 3;

fn max_calls(failure: &Failure) -> usize {
    match failure.kind {
        Kind::Swallowed => MAX_CALLS,
        _ if failure.may_hide_conflict() => MAX_OPAQUE_CALLS,
        _ => 1,
    }
}

impl<D: Driver, R: Sync> Handler<D, R> {
    /// Like `apply`, directly after the savepoint `ratified_batch`.
    pub(crate) async fn apply_and_find_cause(
        &self,
        open: &mut Open<D>,
        records: &[R],
        timeout: Duration,
    ) -> Result<(), Failure> {
        match self.apply(open, records, timeout).await {
            Err(failure) if max_calls(&failure) > 1 => {}
            result => return result,
        }
        self.invalidation.mark_stale();
        open.connection.execute("ROLLBACK TO SAVEPOINT ratified_batch").await?;
        for (index, record) in records.chunks(1).enumerate() {
            let applied = self.repeat_while_aborted(open, record, timeout).await;
            applied.map_err(|failure| Failure { index: Some(index), ..failure })?;
        }
        Ok(())
    }

    async fn repeat_while_aborted(&self, open: &mut Open<D>, record: &[R], timeout: Duration) -> Result<(), Failure> {
        open.connection.execute("SAVEPOINT ratified_record").await?;
        for calls in 1.. {
            let started = Instant::now();
            let Err(failure) = self.apply(open, record, timeout).await else { break };
            let duration = started.elapsed();
            if calls >= max_calls(&failure) {
                return Err(failure);
            }
            self.invalidation.mark_stale();
            open.connection.execute("ROLLBACK TO SAVEPOINT ratified_record").await?;
            if failure.may_hide_conflict() && may_be_deadlocked(open, duration).await? {
                return Err(Failure { kind: Kind::Temporary, ..failure });
            }
        }
        open.connection.execute("RELEASE SAVEPOINT ratified_record").await
    }
}

/// Whether a call has lasted long enough for the server to detect a deadlock, and this transaction still blocks another.
async fn may_be_deadlocked<D: Driver>(open: &mut Open<D>, call: Duration) -> Result<bool, Failure> {
    if TypeId::of::<D::Dialect>() != TypeId::of::<Postgres>() {
        return Ok(false);
    }
    let query = format!(
        "SELECT 'blocked' FROM pg_locks WHERE interval '{} ms' >= current_setting('deadlock_timeout')::interval \
         AND NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid)) LIMIT 1",
        call.as_millis()
    );
    Ok(open.connection.run(query).await?.has("blocked"))
}
