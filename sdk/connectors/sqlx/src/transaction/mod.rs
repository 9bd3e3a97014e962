//! The transaction in which the handler runs.
//!
//! 1. It begins with the dialect's guards and the savepoint `ratified_start`.
//! 2. The handler runs. After a rejection, each further batch gets a savepoint too.
//! 3. Releasing `ratified_start` proves that this is still the same transaction, and that it has not failed.
//! 4. The session gets its own role back, and writes the checkpoint's [attachments](crate::attachments).
//! 5. One request replaces the marker and commits, so a frozen process never holds the marker's lock.
//!
//! After a commit, the next transaction in PostgreSQL needs only one request for step 1, which fails if anything has
//! changed. Without a pooler, it also omits the savepoint, which would cost a second transaction id. The guard's cursor
//! then gives the proof of step 3. Steps 3 to 5 then share one request, unless the database has
//! [deferrable constraints](crate::survey).

use std::{fmt, sync::Arc, time::Duration};

use ratified_runtime::{SinkError, direct::Marker, spi::CommittedPosition};
use tokio::{sync::OwnedMutexGuard, time::Instant};

use crate::{
    Driver,
    attachments::{Attachments, Object},
    connection::Connection,
    control::Control,
    failure::{Failure, Origin},
    handler::{StartCheck, guarded},
    inserts::Required,
    pipelined::is_postgres,
    sharing::{COUNT_READS, SHARED_SNAPSHOT, SHARED_STATE, check_state, take_reads},
    statements::{Expected, Isolation, Kind, LOCK_TIMEOUT, NOT_UNDONE, Reply, Scope, Statements},
    store,
    survey::Survey,
};

pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
const SWALLOWED: &str = "the handler ignored a failed statement, which has aborted its transaction. Return the error, \
    or run the statement in a nested transaction with db.begin(). If it pipelines statements, await all and return the \
    first one's error";
const NO_DRIVER_ERROR: &str = "This error has no driver error among its sources, so the sink cannot classify it. If a \
    statement has failed, keep its error: return it with `?`, as a #[source] field or under anyhow's context, and not \
    as text. Otherwise return Cause::invalid_record or Cause::temporary";
const COPY_DROPPED: &str = "the handler dropped a COPY without returning an error; call finish() on it";
const ENDED: &str = "the handler ended its transaction, so nothing was written. Remove COMMIT and ROLLBACK from it and \
    its procedures, and return every error";
const SAVEPOINT_LOST: &str = "the transaction was rolled back inside the handler's db.begin(), by a deadlock or by a \
    ROLLBACK statement";
pub(crate) const SHARED_TEMPORARY_TABLE: &str = "a temporary table with ON COMMIT DROP lasts for all records of a \
    transaction, so the handler needs a transaction for each call; call transaction_per_input(true), or drop the table \
    at the end of the handler";
const NOT_TRANSACTIONAL: &str = "the handler has written a table that cannot roll back, such as a MyISAM or MEMORY \
    table. Convert it to InnoDB, and undo its changes for the input after the job's position";

/// What a transaction needs before its first record.
#[derive(Default)]
pub(crate) struct Prologue {
    /// Set if the transaction continues the job's input.
    pub(crate) position: Option<CommittedPosition>,
    /// The cache's token was replaced, and the `on_begin` functions were called.
    pub(crate) has_run: bool,
}

/// A transaction of a [`SqlSink`](crate::SqlSink). It takes a connection at its first record.
pub struct SqlTransaction<D: Driver> {
    pub(crate) name: String,
    pub(crate) open: Option<Open<D>>,
    pub(crate) prologue: Prologue,
    /// Set if the transaction decides a checkpoint.
    pub(crate) attachments: Option<Arc<Attachments<D>>>,
}

impl<D: Driver> fmt::Debug for SqlTransaction<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SqlTransaction").field(&self.name).finish()
    }
}

/// What a committed transaction passes on to the next.
pub(crate) struct LastCommit {
    /// See [`Statements::ROLE`].
    pub(crate) role: String,
}

/// What the flush of a transaction must check.
pub(crate) struct Checks {
    pub(crate) survey: Arc<Survey>,
    /// Whether its records may share neither state nor a snapshot.
    pub(crate) isolates_records: bool,
}

pub(crate) struct Open<D: Driver> {
    pub(crate) connection: Connection<D>,
    pub(crate) control: Arc<Control<D>>,
    scope: Scope,
    /// The number of calls of the handler.
    pub(crate) calls: u64,
    /// The number of records that the handler has accepted.
    pub(crate) applied: usize,
    /// See [`Statements::ROLE`].
    restore_role: String,
    is_flushed: bool,
    /// The handler is not called again. Unlike `is_flushed`, this stays set.
    has_all_records: bool,
    /// Whether `ratified_start` is used. If not, the guard's cursor proves that this is still the same transaction.
    has_savepoint: bool,
    checks: Checks,
    /// In MySQL, the result of [`COUNT_READS`] at the start. A higher one at the flush shows that the handler has read.
    pub(crate) reads: Option<u64>,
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
        // `is_guarded` means that `sql` includes the dialect's guard, as only PostgreSQL's `begin_if` does. Otherwise a
        // second request below sets the guard and the savepoint.
        let (mut sql, is_guarded) = match &expected {
            Some(expected) => D::Dialect::begin_if(&scope, expected),
            None => (D::Dialect::begin(&scope), false),
        };
        // With `guards_session`, the session is read-only outside this transaction, so no write can escape.
        let has_savepoint = !(is_guarded && scope.guards_session);
        if is_guarded && has_savepoint {
            sql += "; SAVEPOINT ratified_start";
        }
        let (mut connection, acquired_at) = begin_on_any_connection(&control, &sql).await?;
        let mut reads = None;
        let restore_role = match expected {
            Some(expected) if is_guarded => expected.role,
            _ => {
                let mut guard =
                    format!("{}; {}; SAVEPOINT ratified_start", D::Dialect::guard(&scope), D::Dialect::ROLE);
                if checks.isolates_records && !is_postgres::<D>() {
                    guard += &format!("; {COUNT_READS}");
                }
                let mut found = connection.run(guard).await.map_err(|failure| control.failed(failure))?;
                reads = take_reads(&mut found);
                if found.has("locked") {
                    return Err(SinkError::determinate("another copy of the job has an open transaction"));
                } else if found.has("escaped") {
                    return Err(escaped(&scope));
                }
                found.0.pop().unwrap_or_default()
            }
        };
        Ok(Self {
            connection,
            control,
            scope,
            calls: 0,
            applied: 0,
            restore_role,
            is_flushed: false,
            has_all_records: false,
            has_savepoint,
            checks,
            reads,
            acquired_at,
            turn,
        })
    }

    /// Undoes the handler's statements, and fails if the handler has ended the transaction.
    async fn roll_back(&mut self, failure: &Failure) -> Result<(), SinkError> {
        let reply = if self.has_savepoint {
            self.undo(failure, &format!("ROLLBACK TO SAVEPOINT ratified_start{}", D::Dialect::AFTER_ROLLBACK)).await?
        } else if self.undo(failure, "CLOSE ratified_guard").await?.is_some() {
            // An unrecognized pooler must not get this session back.
            Some(self.query("ROLLBACK AND CHAIN").await?)
        } else {
            None
        };
        let Some(reply) = reply else { return Ok(()) };
        self.check_undone(&reply).await?;
        self.check_required_column(failure).await
    }

    /// Runs the first statements after the handler's failure, and fails if they reveal another cause. `None` means that
    /// the connection had to be closed instead.
    async fn undo(&mut self, failure: &Failure, sql: &str) -> Result<Option<Reply>, SinkError> {
        if self.connection.is_closed() {
            return Ok(None);
        }
        let may_be_conflict = failure.mentions_conflict();
        let probe = if failure.origin == Origin::Program { D::Dialect::probe(may_be_conflict) } else { "" };
        match self.connection.run(format!("{probe}{sql}")).await {
            Ok(reply) if reply.has(LOCK_TIMEOUT) => {}
            Ok(reply) => return Ok(Some(reply)),
            Err(found) => match found.kind {
                // These two arms confirm a conflict that the handler has reported only as text, so the job retries. If
                // the handler has committed instead, the guard of the next transaction finds that.
                Kind::Ended if may_be_conflict && D::Dialect::RECORDS_ESCAPES => {}
                Kind::Swallowed if may_be_conflict => {}
                // PostgreSQL has aborted the transaction, so it is still the sink's, and the handler's error stands.
                Kind::Swallowed => return Ok(Some(Reply(Vec::new()))),
                // This is the response to a COPY that the handler has dropped. sqlx is one response behind from now on.
                Kind::CopyDropped | Kind::Record => {
                    self.connection.close();
                    return Ok(None);
                }
                _ => return Err(self.explain(found).await),
            },
        }
        Err(self.blocked(failure))
    }

    /// The error for a temporary failure of the handler.
    fn blocked(&mut self, failure: &Failure) -> SinkError {
        self.connection.close();
        SinkError::blocked_record(format!("database {}: {}", self.control.address, failure.cause))
    }

    /// Runs one of the sink's statements in the transaction.
    pub(crate) async fn run(&mut self, sql: &str) -> Result<(), SinkError> {
        let reply = self.query(sql).await?;
        self.check_undone(&reply).await
    }

    async fn query(&mut self, sql: &str) -> Result<Reply, SinkError> {
        match self.connection.run(sql).await {
            Ok(reply) => Ok(reply),
            Err(failure) => Err(self.explain(failure).await),
        }
    }

    /// Fails if a rollback has left changes behind, unless they can only be those of a temporary table.
    async fn check_undone(&mut self, reply: &Reply) -> Result<(), SinkError> {
        let Some([temporary, permanent]) = D::Dialect::NOT_UNDONE_CAUSES else { return Ok(()) };
        if !reply.has(NOT_UNDONE) {
            return Ok(());
        }
        let suspects = self.query(permanent).await?.0;
        if !suspects.is_empty() {
            return Err(SinkError::unusable(format!("{NOT_TRANSACTIONAL}. Check these tables: {suspects:?}")));
        }
        if self.query(temporary).await?.0.is_empty() { Err(SinkError::unusable(NOT_TRANSACTIONAL)) } else { Ok(()) }
    }

    /// Undoes a rejected batch, and returns whether nothing of it is left. Fails if the table is to blame instead of a
    /// record.
    pub(crate) async fn undo_batch(&mut self, failure: &Failure) -> Result<bool, SinkError> {
        let check = D::Dialect::AFTER_ROLLBACK;
        let sql = format!("ROLLBACK TO SAVEPOINT ratified_batch{check}; RELEASE SAVEPOINT ratified_batch");
        let Some(reply) = self.undo(failure, &sql).await? else { return Ok(false) };
        self.check_required_column(failure).await?;
        Ok(!reply.has(NOT_UNDONE))
    }

    async fn check_required_column(&mut self, failure: &Failure) -> Result<(), SinkError> {
        let Some(query) = &failure.column_query else { return Ok(()) };
        let found = self.query(query).await?.0;
        let [table, column, number, statements @ ..] = found.as_slice() else { return Ok(()) };
        let required = Required { table, column, number: number.parse().unwrap_or_default() };
        if !required.is_omitted_by(statements) {
            return Ok(());
        }
        Err(SinkError::unusable(format!(
            "the handler's INSERT omits the NOT NULL column {column:?} of table {table:?}; add it, or give the column \
             a default"
        )))
    }

    /// Gives up the transaction. Whatever the handler has returned, it may have ended the transaction before that.
    pub(crate) async fn fail(&mut self, mut failure: Failure) -> SinkError {
        let index = failure.index;
        let is_of_handler = self.calls > 0 && !self.has_all_records;
        let is_general = failure.origin == Origin::Outage || failure.cause.retry_after().is_some();
        match failure.kind {
            Kind::Temporary if is_of_handler && !is_general => return self.blocked(&failure),
            Kind::Record | Kind::ReadOnly | Kind::Permanent | Kind::TooManyParameters | Kind::TableExists => {
                if let Err(error) = self.roll_back(&failure).await {
                    return Failure::locate(index, error);
                }
            }
            _ => {}
        }
        if is_of_handler && failure.kind == Kind::Permanent && failure.origin == Origin::Program {
            failure.cause = failure.cause.with_hint(NO_DRIVER_ERROR);
        }
        Failure::locate(index, self.explain(failure).await)
    }

    async fn explain(&mut self, failure: Failure) -> SinkError {
        self.connection.close();
        match failure.kind {
            Kind::Record => SinkError::invalid_record(failure.cause),
            Kind::Swallowed => SinkError::unusable(SWALLOWED),
            Kind::CopyDropped => SinkError::unusable(COPY_DROPPED),
            Kind::SharedState => SinkError::shared_transaction(SHARED_STATE),
            Kind::CommitPrevented => SinkError::unusable(ENDED),
            Kind::Ended => match self.has_escaped().await {
                Ok(false) => SinkError::unusable(ENDED),
                // If the check fails, rows may have escaped, so the job must not simply repeat them.
                Ok(true) | Err(_) => escaped(&self.scope),
            },
            // If the handler has committed instead, the guard of the next transaction finds that.
            Kind::SavepointLost => SinkError::indeterminate(SAVEPOINT_LOST),
            Kind::TooManyParameters => {
                SinkError::indeterminate(format!("{}; later batches are smaller", failure.cause))
            }
            Kind::TooLarge => SinkError::capacity(failure.cause),
            Kind::TableExists if self.calls > 1 => {
                SinkError::capacity(format!("{}; {SHARED_TEMPORARY_TABLE}", failure.cause))
            }
            Kind::Permanent | Kind::Misuse | Kind::TableExists => SinkError::unusable(failure.cause),
            Kind::Temporary | Kind::ReadOnly | Kind::Login => self.control.failed(failure),
        }
    }

    /// Whether statements may have committed without the position. A row then keeps every restart from repeating them.
    async fn has_escaped(&mut self) -> Result<bool, SinkError> {
        let Scope { markers, escaped, guards_session, .. } = &self.scope;
        // MySQL's guard leaves the row behind by itself, and a guarded session cannot write. In any other
        // session, nothing shows whether the handler has written since, so the row is added to be safe.
        if !D::Dialect::RECORDS_ESCAPES && !guards_session {
            self.control.run(&D::Dialect::insert_if_absent(markers, &format!("{escaped}, ''"))).await?;
        }
        Ok(!self.control.run(&format!("SELECT name FROM {markers} WHERE name = {escaped}")).await?.0.is_empty())
    }

    /// Returns whether the flush can share the commit's request. If so, the handler must not be called again.
    pub(crate) fn leave_flush_to_commit(&mut self) -> bool {
        let is_left = !self.has_savepoint && !self.checks.survey.may_defer;
        self.has_all_records |= is_left;
        is_left
    }

    /// The statement that finds what the records have shared. It is empty, or ends with a semicolon.
    fn sharing_check(&mut self) -> String {
        // Only the first flush checks. A later one follows only the function of the cursor row.
        if !std::mem::take(&mut self.checks.isolates_records) || self.calls < 2 {
            String::new()
        } else if is_postgres::<D>() {
            check_state(&self.restore_role, self.checks.survey.settings.as_deref()) + ";"
        } else {
            self.reads.map(|_| format!("{COUNT_READS};")).unwrap_or_default()
        }
    }

    /// Whether an error that the handler has discarded can have been a serialization failure.
    pub(crate) fn keeps_snapshot(&self) -> bool {
        let is_kept = self
            .scope
            .isolation
            .map_or(self.checks.survey.keeps_snapshots(), |level| level != Isolation::ReadCommitted);
        is_postgres::<D>() && is_kept
    }

    pub(crate) async fn flush(&mut self, timeout: Duration) -> Result<(), SinkError> {
        if self.is_flushed {
            return Ok(());
        }
        let release = if self.has_savepoint { "RELEASE SAVEPOINT ratified_start;" } else { "" };
        let sql = format!("{release} {} {}; {}", self.sharing_check(), D::Dialect::FLUSH, D::Dialect::ROLE);
        let mut reply = match self.connection.run_within(timeout, &sql).await {
            Ok(reply) => reply,
            Err(failure) => return Err(self.explain(failure).await),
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
        self.is_flushed = true;
        self.has_all_records = true;
        Ok(())
    }

    /// Restores the guards that `flush` has released, because more of the user's code follows.
    pub(crate) async fn guard_again(&mut self) -> Result<(), SinkError> {
        if std::mem::take(&mut self.is_flushed) {
            self.has_savepoint = true;
            self.run(&format!("{} SAVEPOINT ratified_start", D::Dialect::commit_guard())).await?;
        }
        Ok(())
    }

    /// `change` is the marker's compare-and-set. If it matches no row, the request fails before its `COMMIT`.
    pub(crate) async fn commit(
        mut self,
        objects: &[Object],
        change: &str,
        marker: Marker<'_>,
    ) -> Result<(), SinkError> {
        let mut sql = String::new();
        if !self.is_flushed {
            sql = format!("{} {}; {};", self.sharing_check(), D::Dialect::FLUSH, self.restore_role);
            // Attachments take requests of their own, and need the session's role too.
            if !objects.is_empty() {
                self.execute_commit(&std::mem::take(&mut sql), marker).await?;
            }
        }
        for object in objects {
            store::replace(&mut self.connection, object).await.map_err(|failure| self.control.failed(failure))?;
        }
        let name = self.control.marker_name(marker.key);
        let without_read = marker
            .previous
            .and_then(|previous| D::Dialect::replace_unread(&self.scope.markers, &name, previous, marker.value));
        sql += &D::Dialect::commit(&self.scope, &without_read.unwrap_or_else(|| D::Dialect::required(change)));
        if D::TRACKS_TRANSACTIONS {
            // The driver still counts its transaction as open, and needs an empty one to commit. The lease keeps that.
            sql += "; START TRANSACTION";
        }
        self.execute_commit(&sql, marker).await?;
        *self.turn = Some(LastCommit { role: self.restore_role });
        if D::TRACKS_TRANSACTIONS {
            self.control.lease.keep(self.connection, self.acquired_at);
        } else {
            self.connection.release();
        }
        Ok(())
    }

    /// A commit that includes the flush also reports the handler's mistakes.
    async fn execute_commit(&mut self, sql: &str, marker: Marker<'_>) -> Result<(), SinkError> {
        let Err(failure) = self.connection.execute(sql).await else { return Ok(()) };
        if self.is_flushed || failure.is_conflict {
            return Err(self.control.commit_failed(failure, marker));
        }
        // The handler has ignored an error, or a constraint has become deferrable since the last search. The retry
        // flushes separately, and so can name the record.
        let is_of_record = matches!(failure.kind, Kind::Record | Kind::Swallowed | Kind::CopyDropped);
        let kind = if is_of_record { Kind::Temporary } else { failure.kind };
        Err(self.explain(Failure { kind, ..failure }).await)
    }
}

/// Also returns when the connection left its pool.
async fn begin_on_any_connection<D: Driver>(
    control: &Control<D>,
    sql: &str,
) -> Result<(Connection<D>, Instant), SinkError> {
    if let Some((mut connection, acquired_at)) = control.lease.take() {
        connection.execute(&format!("COMMIT; {sql}")).await.map_err(|failure| control.failed(failure))?;
        return Ok((connection, acquired_at));
    }
    let mut connection = control.connect().await?;
    connection.begin(sql).await.map_err(|failure| control.failed(failure))?;
    Ok((connection, Instant::now()))
}

/// Runs the user's start check. Closing the connection rolls it back.
pub(crate) async fn rehearse<D: Driver, F>(control: Arc<Control<D>>, check: Arc<F>) -> Result<(), SinkError>
where
    F: for<'a> StartCheck<'a, D::Db<'a>>,
{
    let mut connection = control.connect().await?;
    connection.begin("START TRANSACTION").await.map_err(|failure| control.failed(failure))?;
    let db = connection.inner().map_err(|failure| control.failed(failure))?;
    let work = async {
        let checking = check(D::lend(db));
        checking.await
    };
    guarded::<D, _>(work, DEFAULT_TIMEOUT).await.map_err(|failure| control.failed(failure))
}

fn escaped(Scope { markers, escaped, .. }: &Scope) -> SinkError {
    SinkError::unusable(format!(
        "the handler ended its transaction, so statements for input after the job's position may be committed. Remove \
         COMMIT, ROLLBACK and DDL from it and its procedures. Undo those statements or seek past their input, and then \
         run: DELETE FROM {markers} WHERE name = {escaped}"
    ))
}
