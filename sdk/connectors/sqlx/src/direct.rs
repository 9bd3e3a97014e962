//! Implements `DirectSink`, which the runtime calls: runs the handler in one database transaction (`transaction`), and
//! commits that with the marker. A transaction *decides* a checkpoint if its commit is the checkpoint's commit. Its
//! *attachments* are the dead letters and snapshots that it writes too. `home` finds the *control tables*, which have
//! the markers, and the `spelling` under which they know the job's table.

use std::time::Duration;

use async_trait::async_trait;
use ratified_runtime::{
    SinkError,
    author::Capabilities,
    direct::{DirectSink, Marker},
    spi::{CommittedPosition, DirectHooks, JoiningLetters, Positions},
};
use siphasher::sip::SipHasher13;
use tokio::time::{Instant, timeout};

use crate::{
    Driver, SqlSink, SqlTransaction,
    driver::is_postgres,
    failure::{Failure, Origin, without_record},
    handler::{Function, LeftOut},
    joining::Joining,
    marker_rows::unchanged,
    pool_use::WRITES_THROUGH_POOL,
    statements::{Expected, Kind, Scope, Statements as _, text},
    transaction::{Checks, DEFAULT_TIMEOUT, Open, Prologue, SHARED_TEMPORARY_TABLE},
};

const STALE_READS: &str = "several records have shared a transaction at REPEATABLE READ, so a read after a lock can be \
    stale. Commit each record alone, call isolation(Isolation::ReadCommitted) on the SqlSink, or keep this with \
    isolation(Isolation::RepeatableRead)";

/// Identifies the transactions of one marker and table.
fn lock_id(marker: &str, table: &str) -> i64 {
    (SipHasher13::new().hash(format!("{marker}/{table}").as_bytes()) >> 1).cast_signed()
}

impl<D: Driver, R: Send + Sync + 'static> SqlSink<D, R> {
    async fn open<'t>(&self, transaction: &'t mut SqlTransaction<D>) -> Result<&'t mut Open<D>, SinkError> {
        let SqlTransaction { name, open, attachments, time_waited, .. } = transaction;
        if let Some(open) = open {
            return Ok(open);
        }
        let started = Instant::now();
        let turn = timeout(self.timeout, self.turn.clone().lock_owned()).await;
        let turn = turn.map_err(|_| SinkError::determinate("another transaction of this sink is still open"))?;
        let scope = self.scope(name).await?;
        let checks = self.checks(attachments.is_some()).await?;
        let begun = Open::begin(self.control.clone(), scope, checks, turn, None).await?;
        *time_waited = started.elapsed();
        Ok(open.insert(begun))
    }

    /// `decides` is `false` for a spooled transaction. Its commit is already decided, so the job cannot divide it, and
    /// the flush does not check whether its records have affected each other.
    async fn checks(&self, decides: bool) -> Result<Checks, SinkError> {
        let may_share = if is_postgres::<D>() { !self.has_chosen_sharing } else { self.separates_by_default() };
        Ok(Checks { survey: self.survey.current(&self.control).await?, isolates_records: decides && may_share })
    }

    /// Whether records of `each` would read one snapshot in MySQL, although the program has not chosen that.
    fn separates_by_default(&self) -> bool {
        self.has_stale_reads.get() == Some(&true) && matches!(*self.handler.function, Function::Each(_))
    }

    /// Fails if the handler was seen to write through the pool. Such writes commit at once, so a retry repeats them.
    fn check_pool_use(&self) -> Result<(), SinkError> {
        if self.handler.pool_use().writes_through_pool { Err(SinkError::unusable(WRITES_THROUGH_POOL)) } else { Ok(()) }
    }

    /// Also runs what must precede the first record, outside the savepoint of any batch.
    pub(crate) async fn open_for_records<'t>(
        &self,
        transaction: &'t mut SqlTransaction<D>,
    ) -> Result<&'t mut Open<D>, SinkError> {
        let prologue = std::mem::replace(&mut transaction.prologue, Prologue { position: None, has_run: true });
        if !prologue.has_run {
            self.check_pool_use()?;
        }
        let open = self.open(transaction).await?;
        if !prologue.has_run
            && let Err(failure) = self.run_prologue(open, prologue.position.as_ref()).await
        {
            return Err(open.fail(without_record(failure)).await);
        }
        Ok(open)
    }

    async fn run_prologue(&self, open: &mut Open<D>, position: Option<&CommittedPosition>) -> Result<(), Failure> {
        if self.handler.invalidation.replace_token(&mut open.connection).await? {
            // In MySQL, its row count is a `SELECT` that reads no table, which must not count as a read of the handler.
            open.reads = open.reads.map(|reads| reads + 1);
        }
        let Some(position) = position else { return Ok(()) };
        for check in &self.on_begin {
            self.handler.caller(self.timeout).run::<D>(check(open.connection.inner()?, position)).await?;
        }
        Ok(())
    }

    /// The position of `redrive` counts letters, so the program never sees it.
    fn is_redrive(&self, transaction: &SqlTransaction<D>) -> bool {
        self.control.job().is_some_and(|job| transaction.name == format!("{}.redrive", job.name))
    }

    async fn scope(&self, name: &str) -> Result<Scope, SinkError> {
        // These may need a connection, so they precede the one that the transaction holds.
        self.control.checked_table().await?;
        if self.control.has_letters {
            self.control.letter_table().await?;
        }
        self.has_stale_reads.get_or_try_init(|| self.find_stale_reads()).await?;
        let table = &self.control.home().await?.spelling;
        let tables = self.control.tables().await?;
        self.handler.invalidation.create_row(&self.control).await?;
        Ok(Scope {
            schema: tables.schema.clone(),
            markers: tables.markers.clone(),
            // A marker row of this name shows that a handler has committed without its position.
            escaped: text::<D::Dialect>(&format!("escaped/{name}/{table}")),
            lock: lock_id(name, table),
            guards_session: tables.guards_session,
            idle_timeout: self.timeout.max(DEFAULT_TIMEOUT),
            isolation: self.isolation,
        })
    }

    async fn find_stale_reads(&self) -> Result<bool, SinkError> {
        let Some(query) = D::Dialect::STALE_READS.filter(|_| self.may_read_stale_rows()) else { return Ok(false) };
        match self.control.run(query).await {
            Ok(found) => Ok(!found.0.is_empty()),
            // A proxy that lacks the statement must not stop the job.
            Err(SinkError::Rejected(_)) => Ok(false),
            Err(outage) => Err(outage),
        }
    }

    /// Warns if several records share a MySQL snapshot and the flush does not check that (`reads` is `None`). That
    /// applies to a batch handler and a spool, which share a transaction in any case.
    fn count_applied(&self, open: &mut Open<D>, records: usize) {
        let had_several = open.applied > 1;
        open.applied += records;
        if !had_several && open.applied > 1 && open.reads.is_none() && self.has_stale_reads.get() == Some(&true) {
            self.notices.add(STALE_READS);
        }
    }

    /// Runs the program's `cursor_row` function, if it has one.
    async fn move_cursor_row(
        &self,
        transaction: &mut SqlTransaction<D>,
        positions: &Positions,
    ) -> Result<(), SinkError> {
        let Some(move_row) = &self.move_row else { return Ok(()) };
        let open = self.open(transaction).await?;
        open.guard_again().await?;
        let moved =
            async { self.handler.caller(self.timeout).run::<D>(move_row(open.connection.inner()?, positions)).await };
        let Err(failure) = moved.await else { return Ok(()) };
        Err(open.fail(without_record(failure)).await)
    }

    async fn invalidate_cache(&self, transaction: &mut SqlTransaction<D>) -> Result<(), SinkError> {
        let open = self.open(transaction).await?;
        // This empty call only runs the `on_invalidate` callbacks, and catches their panics.
        let Err(failure) = self.handler.caller(self.timeout).run::<D>(async { Ok(()) }).await else { return Ok(()) };
        open.guard_again().await?;
        Err(open.fail(failure).await)
    }

    /// Applies a batch inside a savepoint. See `Handler::apply_except` for `left_out`.
    async fn try_batch(
        &self,
        transaction: &mut SqlTransaction<D>,
        records: &[R],
        left_out: Option<&mut LeftOut>,
    ) -> Result<Result<(), SinkError>, SinkError> {
        let open = self.open_for_records(transaction).await?;
        open.begin_batch().await?;
        match self.handler.apply_and_find_cause(open, records, self.timeout, left_out).await {
            Ok(()) => {
                self.count_applied(open, records.len());
                open.end_batch().await.map(Ok)
            }
            Err(failure) if failure.kind == Kind::Record && self.check_pool_use().is_ok() => {
                if !open.undo_batch(&failure).await? {
                    // Only a new connection is free of the batch's rows in a temporary MEMORY table.
                    return Err(self.fail(open, failure).await);
                }
                let error = Failure::locate(failure.index, SinkError::invalid_record(failure.cause));
                // Without the driver's error, the verdict may hide a serialization failure.
                let may_be_stale = failure.origin == Origin::Program && open.keeps_snapshot();
                Ok(Err(if may_be_stale { error.may_be_stale() } else { error }))
            }
            Err(failure) => Err(self.fail(open, failure).await),
        }
    }

    async fn fail(&self, open: &mut Open<D>, failure: Failure) -> SinkError {
        if failure.kind == Kind::TableExists && open.calls > 1 {
            self.notices.add(SHARED_TEMPORARY_TABLE);
        }
        let error = open.fail(failure).await;
        self.check_pool_use().err().unwrap_or(error)
    }
}

#[async_trait]
impl<D: Driver, R: Send + Sync + 'static> DirectSink for SqlSink<D, R> {
    type Record = R;
    type Transaction = SqlTransaction<D>;

    fn destination(&self) -> String {
        format!("table {} in {}", self.control.table, self.control.address)
    }

    async fn begin(&self, key: &str) -> Result<SqlTransaction<D>, SinkError> {
        Ok(SqlTransaction {
            name: self.control.marker_name(key),
            open: None,
            prologue: Prologue::default(),
            attachments: None,
            letters: None,
            time_waited: Duration::ZERO,
        })
    }

    async fn write(&self, transaction: &mut SqlTransaction<D>, records: &[R]) -> Result<(), SinkError> {
        let open = self.open_for_records(transaction).await?;
        match self.handler.apply(open, records, self.timeout).await {
            Ok(()) => {
                self.count_applied(open, records.len());
                Ok(())
            }
            Err(failure) => Err(self.fail(open, failure).await),
        }
    }

    async fn try_write(
        &self,
        transaction: &mut SqlTransaction<D>,
        records: &[R],
    ) -> Result<Result<(), SinkError>, SinkError> {
        self.try_batch(transaction, records, None).await
    }

    async fn flush(&self, transaction: &mut SqlTransaction<D>) -> Result<(), SinkError> {
        let Some(open) = &mut transaction.open else { return Ok(()) };
        // The cursor row's function needs the session's own role, which a flush restores.
        if self.move_row.is_none() && open.leave_flush_to_commit() {
            return Ok(());
        }
        open.flush(self.timeout).await.inspect_err(|_| self.handler.invalidation.mark_stale())
    }

    async fn commit(&self, mut transaction: SqlTransaction<D>, marker: Marker<'_>) -> Result<(), SinkError> {
        let is_main_client = self.control.job().is_some_and(|job| job.name.as_str() == transaction.name);
        if is_main_client && marker.previous.is_none() {
            // The table must be recognizable from the job's first position on, even before any output.
            self.control.table_token().await?;
        }
        if transaction.open.is_none() {
            // If other control tables may have an earlier position of the job, this marks that as possibly outdated.
            self.control.note_move(&transaction.name).await?;
        }
        let objects = transaction.attachments.take().map(|attachments| attachments.take()).unwrap_or_default();
        let letters = transaction.letters.take();
        if !objects.is_empty() || letters.is_some() {
            self.open(&mut transaction).await?;
        }
        let positions = marker.positions.filter(|_| !self.is_redrive(&transaction));
        let notifications = self.after_commit.prepare(positions)?;
        if let Some(positions) = positions {
            self.move_cursor_row(&mut transaction, positions).await?;
        }
        if !notifications.is_empty() && self.handler.invalidation.is_due() {
            // The last record may have been undone, and `after_commit` must not find it in the program's cache.
            self.invalidate_cache(&mut transaction).await?;
        }
        self.flush(&mut transaction).await?;
        if let Some((letters, open)) = letters.zip(transaction.open.as_mut()) {
            letters.write(open).await?;
        }
        let result = match transaction.open {
            Some(open) => open.commit(&objects, &transaction.name, marker).await,
            None => self.control.commit_alone(&transaction.name, marker).await,
        };
        self.after_commit.finish(notifications, marker, result.is_ok());
        result
    }

    async fn marker(&self, key: &str) -> Result<Option<String>, SinkError> {
        let value = self.control.marker(&self.control.marker_name(key)).await?;
        self.after_commit.settle(key, value.as_deref());
        Ok(value)
    }

    async fn evict(&self, key: &str) -> Result<(), SinkError> {
        // This runs whenever a client opens. Its last owner may have been a command, or a version without a cache.
        self.handler.invalidation.mark_stale();
        let table = &self.control.home().await?.spelling;
        self.control.evict(lock_id(&self.control.marker_name(key), table)).await
    }

    async fn target_id(&self) -> Result<Option<String>, SinkError> {
        // Users drop their dead letters freely.
        if self.control.is_for_letters() {
            self.control.checked_table().await.map(|_| None)
        } else {
            self.control.table_token().await
        }
    }

    fn capabilities(&self) -> Capabilities {
        self.all_capabilities()
    }

    fn hooks(&self) -> Option<&dyn DirectHooks<Record = Self::Record, Transaction = Self::Transaction>> {
        Some(self)
    }
}

#[async_trait]
impl<D: Driver, R: Send + Sync + 'static> DirectHooks for SqlSink<D, R> {
    async fn resolve_targets(&self) -> Result<(), SinkError> {
        self.control.home().await.map(drop)
    }

    async fn begin_deciding(&self, key: &str) -> Result<SqlTransaction<D>, SinkError> {
        let attachments = self.control.job().map(|job| job.deciding.begin(&self.control.pool, key));
        Ok(SqlTransaction { attachments, ..self.begin(key).await? })
    }

    /// `None` is always safe: the runtime then reads the marker and the table's id itself, and calls `begin_deciding`.
    /// So every error is dropped here. `turn` has a value only if this sink's last transaction has committed.
    async fn begin_if_unchanged(&self, key: &str, marker: &str, target_id: Option<&str>) -> Option<SqlTransaction<D>> {
        let turn = self.turn.clone().try_lock_owned().ok()?;
        let role = turn.as_ref()?.role.clone();
        let same_table = self.control.token_condition(target_id)?;
        let mut transaction = self.begin_deciding(key).await.ok()?;
        let scope = self.scope(&transaction.name).await.ok()?;
        let checks = self.checks(transaction.attachments.is_some()).await.ok()?;
        let expected = Expected { same_table, rows: unchanged::<D::Dialect>(&transaction.name, marker), role };
        transaction.open = Some(Open::begin(self.control.clone(), scope, checks, turn, Some(expected)).await.ok()?);
        Some(transaction)
    }

    fn has_commit_row(&self) -> bool {
        true
    }

    async fn replace_base(&self, base: Marker<'_>, token: &[u8]) -> Result<(), SinkError> {
        let name = self.control.marker_name(base.key);
        self.control.note_move(&name).await?;
        self.control.replace_base(&name, base, token).await
    }

    fn begins_at(&self, transaction: &mut SqlTransaction<D>, position: &CommittedPosition) {
        if !self.is_redrive(transaction) {
            transaction.prologue.position = Some(position.clone());
        }
    }

    fn time_waited(&self, transaction: &SqlTransaction<D>) -> Duration {
        transaction.time_waited
    }

    async fn try_write_except(
        &self,
        transaction: &mut SqlTransaction<D>,
        records: &[R],
        rejected: &mut LeftOut,
    ) -> Result<Result<(), SinkError>, SinkError> {
        let mut left_out = Vec::new();
        let tried = self.try_batch(transaction, records, Some(&mut left_out)).await?;
        Ok(tried.map(|()| *rejected = left_out))
    }

    async fn offer_letters(&self, letters: Vec<R>) -> Result<Option<JoiningLetters>, SinkError> {
        Ok(Joining::of(self, letters).await?.map(|joining| Box::new(joining) as _))
    }

    fn add_letters(&self, transaction: &mut SqlTransaction<D>, letters: JoiningLetters) -> bool {
        let letters = letters.downcast::<Joining<D>>().ok();
        transaction.letters = letters.filter(|letters| letters.pool.is_same_pool(&self.control.pool));
        transaction.letters.is_some()
    }

    async fn is_other_target(&self, id: &str) -> Result<bool, SinkError> {
        self.control.is_token_of_other_table(id).await
    }

    async fn remove_marker(&self, key: &str) -> Result<(), SinkError> {
        self.control.remove_marker(&self.control.marker_name(key)).await
    }
}
