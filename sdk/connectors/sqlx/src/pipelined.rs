//! Finds the real cause of a handler's error by calling the handler again.
//!
//! After a pipelined statement fails, all later ones fail with "current transaction is aborted". A handler that joins
//! them returns whichever error it polls first, and drops the others. Only another call can show the real one.
//!
//! Further calls also distinguish a conflict from a bad record, if the handler has discarded PostgreSQL's message:
//!
//! * A deadlock either passes, or leaves another session waiting for a lock of an earlier record.
//! * A serialization failure recurs as long as the snapshot lasts, and needs another transaction's later commit.

use std::time::Duration;

use tokio::time::Instant;

use crate::{
    Driver,
    driver::is_postgres,
    failure::{Failure, Origin},
    handler::{Handler, LeftOut},
    statements::{Kind, text},
    transaction::Open,
};

/// A record that gives only "transaction is aborted" this often has a handler that ignores the real error.
const MAX_CALLS: usize = 32;
/// A record that is blamed this often without the server's message is taken to be invalid.
const MAX_OPAQUE_CALLS: usize = 3;
/// PostgreSQL's default. A quicker call has met no deadlock, so its verdict costs no further call.
const DEADLOCK_TIMEOUT: Duration = Duration::from_secs(1);
const MAY_BE_STALE: &str = "At this isolation level, that may be a serialization failure. Pass the driver's error \
    itself to Cause::invalid_record, and not its text";

fn max_calls<D: Driver>(failure: &Failure, call: Duration) -> usize {
    // `Program`: no error of the driver is among the sources. If the text names a conflict, the rollback verifies that,
    // and no further call is needed. `may_hide_conflict`: the text has only tokio-postgres's "db error".
    let lacks_message = is_postgres::<D>() && failure.origin == Origin::Program && !failure.mentions_conflict();
    match failure.kind {
        Kind::Swallowed => MAX_CALLS, // "Transaction is aborted": an earlier statement has failed.
        Kind::Record if lacks_message && (failure.may_hide_conflict() || call >= DEADLOCK_TIMEOUT) => MAX_OPAQUE_CALLS,
        _ => 1,
    }
}

impl<D: Driver, R: Sync> Handler<D, R> {
    /// Like `apply_except`, directly after the savepoint `ratified_batch`.
    pub(crate) async fn apply_and_find_cause(
        &self,
        open: &mut Open<D>,
        records: &[R],
        timeout: Duration,
        mut left_out: Option<&mut LeftOut>,
    ) -> Result<(), Failure> {
        let started = Instant::now();
        let applied = self.apply_except(open, records, timeout, left_out.as_deref_mut()).await;
        if let Some(left_out) = left_out.filter(|_| applied.is_err()) {
            left_out.clear();
        }
        match applied {
            Err(failure) if max_calls::<D>(&failure, started.elapsed()) > 1 => {
                if !self.roll_back_to(open, "ratified_batch").await? {
                    return Err(failure);
                }
            }
            result => return result,
        }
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
            let limit = max_calls::<D>(&failure, duration);
            if limit == 1 || !self.roll_back_to(open, "ratified_record").await? {
                return Err(failure);
            }
            if failure.kind == Kind::Record && may_be_deadlocked(open, duration).await? {
                return Err(Failure { kind: Kind::Temporary, ..failure });
            }
            if calls < limit {
                continue;
            }
            if failure.may_hide_conflict() && has_stale_snapshot(open).await? {
                return Err(Failure { kind: Kind::Temporary, cause: failure.cause.with_hint(MAY_BE_STALE), ..failure });
            }
            return Err(failure);
        }
        open.connection.execute("RELEASE SAVEPOINT ratified_record").await
    }

    /// Returns `false` if the handler has dropped a COPY, after which only a new connection can continue.
    async fn roll_back_to(&self, open: &mut Open<D>, savepoint: &str) -> Result<bool, Failure> {
        self.invalidation.mark_stale(); // The program's memory of the database may include the undone writes.
        match open.connection.execute(&format!("ROLLBACK TO SAVEPOINT {savepoint}")).await {
            Ok(()) => Ok(true),
            Err(failure) if matches!(failure.kind, Kind::CopyDropped | Kind::Record) => {
                open.connection.close();
                Ok(false)
            }
            Err(failure) => Err(failure),
        }
    }
}

/// Whether the call was long enough for the server to detect a deadlock, and this transaction still blocks another.
async fn may_be_deadlocked<D: Driver>(open: &mut Open<D>, call: Duration) -> Result<bool, Failure> {
    let query = format!(
        "SELECT 'blocked' FROM pg_locks WHERE interval '{} ms' >= current_setting('deadlock_timeout')::interval \
         AND NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid)) LIMIT 1",
        call.as_millis()
    );
    Ok(open.connection.run(query).await?.has("blocked"))
}

/// Whether the transaction keeps one snapshot, and another has committed since. Only a second connection can see that.
async fn has_stale_snapshot<D: Driver>(open: &mut Open<D>) -> Result<bool, Failure> {
    let own = "SELECT txid_current_snapshot()::text \
        WHERE current_setting('transaction_isolation') IN ('repeatable read', 'serializable')";
    let Some(snapshot) = open.connection.run(own).await?.0.pop() else { return Ok(false) };
    let snapshot = format!("({})::txid_snapshot", text::<D::Dialect>(&snapshot));
    let query = format!(
        "SELECT 'stale' FROM (SELECT txid_snapshot_xip({snapshot}) UNION ALL SELECT generate_series(\
         txid_snapshot_xmax({snapshot}), txid_snapshot_xmax(txid_current_snapshot()) - 1)) AS unseen (id) \
         WHERE txid_status(id) = 'committed' LIMIT 1"
    );
    let reply = open.control.run(&query).await.map_err(|error| Failure::new(Kind::Temporary, error))?;
    Ok(reply.has("stale"))
}
