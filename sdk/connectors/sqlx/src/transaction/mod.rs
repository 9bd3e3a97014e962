//! The database transaction in which the user's handler runs. `direct` opens, flushes and commits it.
//!
//! The handler's rows must commit together with the *marker*, the row that holds the job's position. The *guard* is SQL
//! that prevents or detects the handler's own COMMIT or ROLLBACK. In PostgreSQL, it is a cursor that fails a COMMIT.
//!
//! 1. The transaction begins with the guard and the savepoint `ratified_start`.
//! 2. The handler runs. If it fails, `rollback` takes over.
//! 3. The *flush* proves that this is still the same transaction and has not failed, and runs deferred constraints.
//! 4. The session gets its own role back, and writes the checkpoint's [dead letters](crate::joining) and
//!    [attachments](crate::attachments).
//! 5. One request replaces the marker and commits, so a frozen process never holds the marker's lock.
//!
//! After a commit, the next transaction in PostgreSQL needs only one request for step 1. If it also omits the
//! savepoint, steps 3 to 5 share one request, unless the database has [deferrable constraints](crate::survey).

mod rollback;

use std::{fmt, sync::Arc, time::Duration};

use ratified_runtime::{SinkError, direct::Marker, spi::CommittedPosition};
use tokio::{sync::OwnedMutexGuard, time::Instant};

pub(crate) use self::rollback::SHARED_TEMPORARY_TABLE;
use crate::{
    Driver,
    attachments::{Attachments, Object},
    connection::Connection,
    control::Control,
    driver::is_postgres,
    failure::Failure,
    joining::Joining,
    marker_rows,
    sharing::{COUNT_READS, SHARED_SNAPSHOT, check_state, reset_settings, take_reads},
    statements::{Expected, Isolation, Kind, Reply, Scope, Statements},
    store,
    survey::Survey,
};

pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

/// The work that precedes a transaction's first record.
#[derive(Default)]
pub(crate) struct Prologue {
    /// Set if the transaction continues the job's input.
    pub(crate) position: Option<CommittedPosition>,
    /// The `on_invalidate` token was replaced, and the `on_begin` functions were called.
    pub(crate) has_run: bool,
}

/// A transaction of a [`SqlSink`](crate::SqlSink). It takes a connection at its first record.
pub struct SqlTransaction<D: Driver> {
    pub(crate) name: String,
    pub(crate) open: Option<Open<D>>,
    pub(crate) prologue: Prologue,
    /// Set if the transaction decides a checkpoint.
    pub(crate) attachments: Option<Arc<Attachments<D>>>,
    pub(crate) letters: Option<Box<Joining<D>>>,
    /// The time that it took to get the connection and to begin.
    pub(crate) time_waited: Duration,
}

impl<D: Driver> fmt::Debug for SqlTransaction<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SqlTransaction").field(&self.name).finish()
    }
}

/// What a committed transaction passes on to the next.
pub(crate) struct LastCommit {
    /// The statement that restores the session's own role.
    pub(crate) role: String,
}

/// What the flush of a transaction must check.
pub(crate) struct Checks {
    pub(crate) survey: Arc<Survey>,
    /// Whether the flush fails if the records have shared session state or a snapshot; see `sharing`.
    pub(crate) isolates_records: bool,
}

#[derive(PartialEq, Eq)]
enum Stage {
    Writing,
    /// The handler is not called again, but the commit still needs a flush.
    FlushDue,
    Flushed,
}

/// What proves that the handler has not ended the transaction. Each exists only until the transaction ends.
#[derive(PartialEq, Eq)]
enum Proof {
    Savepoint,
    /// The guard's cursor, which saves the savepoint's second transaction id.
    Cursor,
}

/// A transaction that has a connection.
pub(crate) struct Open<D: Driver> {
    pub(crate) connection: Connection<D>,
    pub(crate) control: Arc<Control<D>>,
    scope: Scope,
    /// The number of calls of the handler.
    pub(crate) calls: u64,
    /// The value of `calls` when the savepoint for the next batch was set, if there is one.
    batch_savepoint: Option<u64>,
    /// The number of records that the handler has accepted.
    pub(crate) applied: usize,
    /// The statement that restores the session's own role, which the handler may change.
    restore_role: String,
    stage: Stage,
    proof: Proof,
    /// Statements that follow the flush and share the commit's request. Each ends with a semicolon.
    queued: String,
    checks: Checks,
    /// In MySQL, the result of [`COUNT_READS`] at the start. A higher one at the flush shows that the handler has read.
    pub(crate) reads: Option<u64>,
    /// When the connection left its pool.
    acquired_at: Instant,
    /// Excludes the sink's other transactions. Only a commit sets its value, which `begin_if_unchanged` needs.
    turn: OwnedMutexGuard<Option<LastCommit>>,
}

impl<D: Driver> Open<D> {
    /// `expected` is the marker, table and role that the last commit has left. The call fails if one has changed.
    pub(crate) async fn begin(
        control: Arc<Control<D>>,
        scope: Scope,
        checks: Checks,
        mut turn: OwnedMutexGuard<Option<LastCommit>>,
        expected: Option<Expected>,
    ) -> Result<Self, SinkError> {
        *turn = None;
        let mut sql = match &expected {
            Some(expected) => D::Dialect::begin_if(&scope, expected),
            None => D::Dialect::begin(&scope),
        };
        // Set if `sql` also verifies the role and sets the guard. Otherwise that takes a second request.
        let verified_role = expected.filter(|_| D::Dialect::BEGIN_IF_SETS_GUARD).map(|expected| expected.role);
        // With `guards_session`, the session is read-only outside this transaction, so no write can escape.
        let proof = if verified_role.is_some() && scope.guards_session { Proof::Cursor } else { Proof::Savepoint };
        if verified_role.is_some() && proof == Proof::Savepoint {
            sql += "; SAVEPOINT ratified_start";
        }
        let (connection, acquired_at) = control.begin(&sql).await?;
        let mut open = Self {
            connection,
            control,
            scope,
            calls: 0,
            batch_savepoint: None,
            applied: 0,
            restore_role: String::new(),
            stage: Stage::Writing,
            proof,
            queued: String::new(),
            checks,
            reads: None,
            acquired_at,
            turn,
        };
        match verified_role {
            Some(role) => open.restore_role = role,
            None => open.set_guard().await?,
        }
        Ok(open)
    }

    /// Sets the guard and the savepoint, and reads the session's role.
    async fn set_guard(&mut self) -> Result<(), SinkError> {
        let mut sql = format!("{}; {}; SAVEPOINT ratified_start", D::Dialect::guard(&self.scope), D::Dialect::ROLE);
        if self.checks.isolates_records && !is_postgres::<D>() {
            sql += &format!("; {COUNT_READS}");
        }
        let mut reply = self.connection.run(sql).await.map_err(|failure| self.control.failed(failure))?;
        self.reads = take_reads(&mut reply);
        if reply.has("locked") {
            return Err(SinkError::determinate("another copy of the job has an open transaction"));
        } else if reply.has("escaped") {
            return Err(rollback::escaped_error(&self.scope));
        }
        self.restore_role = reply.0.pop().unwrap_or_default();
        Ok(())
    }

    /// Runs one of the sink's statements in the transaction.
    pub(crate) async fn run(&mut self, sql: &str) -> Result<(), SinkError> {
        let reply = self.query(sql).await?;
        self.check_undone(&reply).await
    }

    async fn query(&mut self, sql: &str) -> Result<Reply, SinkError> {
        match self.connection.run(sql).await {
            Ok(reply) => Ok(reply),
            Err(failure) => Err(self.close_with(failure).await),
        }
    }

    /// Returns whether the flush can share the commit's request. If so, the handler must not be called again.
    pub(crate) fn leave_flush_to_commit(&mut self) -> bool {
        let can_share = self.proof == Proof::Cursor && !self.checks.survey.may_defer;
        if can_share && self.stage == Stage::Writing {
            self.stage = Stage::FlushDue;
        }
        can_share
    }

    /// The statement that finds what the records have shared. It is empty, or ends with a semicolon.
    fn sharing_check(&mut self) -> String {
        // Only the first flush checks. A second one follows the user's `cursor_row` function, and no further record.
        let is_due = std::mem::take(&mut self.checks.isolates_records);
        if !is_due || self.calls < 2 {
            String::new()
        } else if is_postgres::<D>() {
            check_state(&self.restore_role, self.checks.survey.settings.as_deref()) + ";"
        } else {
            self.reads.map(|_| format!("{COUNT_READS};")).unwrap_or_default()
        }
    }

    /// Whether an error that the handler has discarded can have been a serialization failure.
    pub(crate) fn keeps_snapshot(&self) -> bool {
        let is_kept = match self.scope.isolation {
            Some(level) => level != Isolation::ReadCommitted,
            None => self.checks.survey.keeps_snapshots(),
        };
        is_postgres::<D>() && is_kept
    }

    /// Step 3, and the role of step 4.
    pub(crate) async fn flush(&mut self, timeout: Duration) -> Result<(), SinkError> {
        if self.stage == Stage::Flushed {
            return Ok(());
        }
        let release = if self.proof == Proof::Savepoint { "RELEASE SAVEPOINT ratified_start;" } else { "" };
        let sql = format!("{release} {} {}; {}", self.sharing_check(), D::Dialect::FLUSH, D::Dialect::ROLE);
        let mut reply = match self.connection.run_within(timeout, &sql).await {
            Ok(reply) => reply,
            Err(failure) => return Err(self.close_with(failure).await),
        };
        if take_reads(&mut reply) > self.reads {
            self.connection.close();
            return Err(SinkError::shared_transaction(SHARED_SNAPSHOT));
        }
        self.check_undone(&reply).await?;
        // A tenant's role may not write the control tables, and must not reach the pool.
        if reply.0.last() != Some(&self.restore_role) {
            self.run(&self.restore_role.clone()).await?;
        }
        self.stage = Stage::Flushed;
        Ok(())
    }

    /// Restores the guards that `flush` has released, because more of the user's code follows.
    pub(crate) async fn guard_again(&mut self) -> Result<(), SinkError> {
        if self.stage == Stage::Flushed {
            self.stage = Stage::FlushDue;
            self.proof = Proof::Savepoint;
            self.run(&format!("{} SAVEPOINT ratified_start", D::Dialect::commit_guard())).await?;
        }
        Ok(())
    }

    pub(crate) fn is_flushed(&self) -> bool {
        self.stage == Stage::Flushed
    }

    pub(crate) fn queue(&mut self, statement: &str) {
        self.queued.extend([statement, ";"]);
    }

    /// Undoes the handler's `SET LOCAL` for the statements that are queued next.
    pub(crate) fn queue_settings_reset(&mut self) {
        if let Some(statement) = self.checks.survey.settings.as_deref().map(reset_settings) {
            self.queue(&statement);
        }
    }

    /// The queued statements, after the flush if that was left to the commit.
    fn take_queued(&mut self) -> String {
        let queued = std::mem::take(&mut self.queued);
        if self.stage == Stage::Flushed {
            return queued;
        }
        format!("{} {}; {}; {queued}", self.sharing_check(), D::Dialect::FLUSH, self.restore_role)
    }

    /// Sends what would otherwise share the commit's request. The transaction is flushed afterwards.
    pub(crate) async fn send_queued(&mut self) -> Result<(), SinkError> {
        let sql = self.take_queued();
        if !sql.is_empty()
            && let Err(failure) = self.connection.execute(&sql).await
        {
            return Err(self.failed_at_commit(failure).await);
        }
        self.stage = Stage::Flushed;
        Ok(())
    }

    /// If the marker of this name has changed, the request fails before its `COMMIT`.
    pub(crate) async fn commit(mut self, objects: &[Object], name: &str, marker: Marker<'_>) -> Result<(), SinkError> {
        // Attachments take requests of their own, and need the session's role too.
        if !objects.is_empty() {
            self.send_queued().await?;
        }
        let mut sql = self.take_queued();
        for object in objects {
            store::replace(&mut self.connection, object).await.map_err(|failure| self.control.failed(failure))?;
        }
        sql += &D::Dialect::commit(&self.scope, &marker_rows::replace::<D::Dialect>(&self.scope.markers, name, marker));
        if D::TRACKS_TRANSACTIONS {
            // The driver still counts its transaction as open, and needs an empty one to commit. The lease keeps that.
            sql += "; START TRANSACTION";
        }
        match self.connection.execute(&sql).await {
            Ok(()) => {}
            Err(failure) if failure.is_conflict => return Err(marker.conflict()),
            Err(failure) => return Err(self.failed_at_commit(failure).await),
        }
        *self.turn = Some(LastCommit { role: self.restore_role });
        if D::TRACKS_TRANSACTIONS {
            self.control.lease.keep(self.connection, self.acquired_at);
        } else {
            self.connection.release();
        }
        Ok(())
    }

    /// A commit that includes the flush also reports the handler's mistakes.
    async fn failed_at_commit(&mut self, failure: Failure) -> SinkError {
        if self.is_flushed() {
            return self.control.failed(failure);
        }
        // The handler has ignored an error, or a constraint has become deferrable since the last survey. The retry
        // flushes separately, and so can name the record.
        let is_of_record = matches!(failure.kind, Kind::Record | Kind::Swallowed | Kind::CopyDropped);
        let kind = if is_of_record { Kind::Temporary } else { failure.kind };
        self.close_with(Failure { kind, ..failure }).await
    }
}
