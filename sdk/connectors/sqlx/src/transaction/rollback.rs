//! What follows a failure inside the handler's transaction: the rollback, and the error that the job gets.
//!
//! The handler's error may hide the real cause. It may have ended the transaction itself, turned a conflict into text,
//! or omitted a column that every record needs. The rollback reveals those, and its error then replaces the handler's.
//! Only `undo_batch` keeps the transaction. Every other path closes the connection, which rolls back what is left.
//! `Origin::Program` means that no driver error is among its sources. The rollback then starts with a *probe* for a
//! hidden conflict. `Swallowed` means that an earlier statement has failed, and `Ended` that the sink's transaction is
//! gone.

use ratified_runtime::SinkError;

use super::{Open, Proof, Stage};
use crate::{
    Driver,
    failure::{Failure, Origin},
    inserts::Required,
    sharing::SHARED_STATE,
    statements::{Kind, LOCK_TIMEOUT, NOT_UNDONE, Reply, Scope, Statements},
};

const MOVE_BATCH_SAVEPOINT: &str = "RELEASE SAVEPOINT ratified_batch; SAVEPOINT ratified_batch";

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

impl<D: Driver> Open<D> {
    /// Gives up the transaction. Whatever the handler has returned, it may have ended the transaction before that.
    pub(crate) async fn fail(&mut self, mut failure: Failure) -> SinkError {
        let index = failure.index;
        let is_of_handler = self.calls > 0 && self.stage == Stage::Writing;
        let affects_all_records = failure.origin == Origin::Outage || failure.cause.retry_after().is_some();
        match failure.kind {
            Kind::Temporary if is_of_handler && !affects_all_records => return self.close_for_retry(&failure),
            Kind::Record | Kind::ReadOnly | Kind::Permanent | Kind::TooManyParameters | Kind::TableExists => {
                if let Err(real_cause) = self.roll_back(&failure).await {
                    return Failure::locate(index, real_cause);
                }
            }
            _ => {}
        }
        let is_unclassified = failure.kind == Kind::Permanent && failure.origin == Origin::Program;
        if is_of_handler && is_unclassified {
            failure.cause = failure.cause.with_hint(NO_DRIVER_ERROR);
        }
        Failure::locate(index, self.close_with(failure).await)
    }

    /// Undoes the handler's statements, and fails if the handler has ended the transaction.
    async fn roll_back(&mut self, failure: &Failure) -> Result<(), SinkError> {
        let sql = match self.proof {
            Proof::Savepoint => format!("ROLLBACK TO SAVEPOINT ratified_start{}", D::Dialect::AFTER_ROLLBACK),
            Proof::Cursor => "CLOSE ratified_guard".to_owned(),
        };
        let Some(mut reply) = self.run_after_failure(failure, &sql).await? else { return Ok(()) };
        if self.proof == Proof::Cursor {
            // The chained transaction keeps an unrecognized pooler from getting this session back.
            reply = self.query("ROLLBACK AND CHAIN").await?;
        }
        self.check_undone(&reply).await?;
        self.check_required_column(failure).await
    }

    /// Sets the savepoint `ratified_batch`, unless the previous batch has left it at this point.
    pub(crate) async fn begin_batch(&mut self) -> Result<(), SinkError> {
        match self.batch_savepoint.take() {
            Some(calls) if calls == self.calls => Ok(()),
            Some(_) => self.run(MOVE_BATCH_SAVEPOINT).await,
            None => self.run("SAVEPOINT ratified_batch").await,
        }
    }

    /// Keeps a batch. The same request sets the savepoint of the next one.
    pub(crate) async fn end_batch(&mut self) -> Result<(), SinkError> {
        self.run(MOVE_BATCH_SAVEPOINT).await?;
        self.batch_savepoint = Some(self.calls);
        Ok(())
    }

    /// Call this at both ends of a savepoint that encloses batches. Releasing either would remove the other.
    pub(crate) const fn forget_batch_savepoint(&mut self) {
        self.batch_savepoint = None;
    }

    /// Undoes a rejected batch. Returns `false` if some of it may be left, so that the transaction cannot continue.
    /// Fails if the cause is not a record.
    pub(crate) async fn undo_batch(&mut self, failure: &Failure) -> Result<bool, SinkError> {
        let check = D::Dialect::AFTER_ROLLBACK;
        let sql = format!("ROLLBACK TO SAVEPOINT ratified_batch{check}; RELEASE SAVEPOINT ratified_batch");
        let Some(reply) = self.run_after_failure(failure, &sql).await? else { return Ok(false) };
        self.check_required_column(failure).await?;
        Ok(!reply.has(NOT_UNDONE)) // That is MySQL's warning about an incomplete rollback.
    }

    /// Runs the first statements after the handler's failure, and fails if they reveal another cause. `None` means that
    /// the connection had to be closed instead.
    async fn run_after_failure(&mut self, failure: &Failure, sql: &str) -> Result<Option<Reply>, SinkError> {
        if self.connection.is_closed() {
            return Ok(None);
        }
        let may_be_conflict = failure.mentions_conflict();
        let probe = if failure.origin == Origin::Program { D::Dialect::probe(may_be_conflict) } else { "" };
        let found = match self.connection.run(format!("{probe}{sql}")).await {
            Ok(reply) if reply.has(LOCK_TIMEOUT) => return Err(self.close_for_retry(failure)),
            Ok(reply) => return Ok(Some(reply)),
            Err(found) => found,
        };
        match found.kind {
            // These two arms confirm a conflict that the handler has reported only as text. If the handler has
            // committed instead, the guard of the next transaction finds that.
            Kind::Ended if may_be_conflict && D::Dialect::RECORDS_ESCAPES => Err(self.close_for_retry(failure)),
            Kind::Swallowed if may_be_conflict => Err(self.close_for_retry(failure)),
            // PostgreSQL has aborted the transaction, so it is still the sink's, and the handler's error stands.
            Kind::Swallowed => Ok(Some(Reply(Vec::new()))),
            // This is the response to a COPY that the handler has dropped. sqlx is one response behind from here on.
            Kind::CopyDropped | Kind::Record => {
                self.connection.close();
                Ok(None)
            }
            _ => Err(self.close_with(found).await),
        }
    }

    /// Fails if a rollback has left changes behind, unless they can only be those of a temporary table.
    pub(super) async fn check_undone(&mut self, reply: &Reply) -> Result<(), SinkError> {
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

    /// Fails if a NOT NULL violation comes from a column that the handler never fills, and so not from a record.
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

    /// The job retries such a failure, and an operator can `skip` its record if it persists.
    fn close_for_retry(&mut self, failure: &Failure) -> SinkError {
        self.connection.close();
        SinkError::blocked_record(format!("database {}: {}", self.control.address, failure.cause))
    }

    pub(super) async fn close_with(&mut self, failure: Failure) -> SinkError {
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
                Ok(true) | Err(_) => escaped_error(&self.scope),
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
}

pub(super) fn escaped_error(Scope { markers, escaped, .. }: &Scope) -> SinkError {
    SinkError::unusable(format!(
        "the handler ended its transaction, so statements for input after the job's position may be committed. Remove \
         COMMIT, ROLLBACK and DDL from it and its procedures. Undo those statements or seek past their input, and then \
         run: DELETE FROM {markers} WHERE name = {escaped}"
    ))
}
