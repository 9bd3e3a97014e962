//! Writes records to a database transaction, which is committed directly, prepared, or committed to staging tables.
//! A *small* checkpoint has one batch, which is sent with its `BEGIN`, commit record and marker in one round trip.

use std::{fmt, sync::Arc};

use async_trait::async_trait;
use ratified_runtime::{
    CommitOrder, SinkError, SinkWriter, TxnContext,
    author::escaped,
    spi::{Current, JoiningLetters, Stage, WriterCapabilities, WriterHooks, WriterRecordHooks},
};
use tokio::time::Instant;

use super::{
    catalog::Fingerprint,
    config::{PostgresStep, Settings},
    connect::{Connected, WRITER, connect},
    connections::Connections,
    control,
    copy::Connection,
    direct,
    encode::{Encoder, Mapping},
    fault::Fault,
    handle::{Method, PostgresHandle, Staging},
    identity::FilledTables,
    joining::{self, Joining},
    keyed::remembering,
    new_columns::NewFields,
    pool::Pool,
    targets::Targets,
    transaction::{Attempt, Checked, Transaction, Tried},
};
use crate::database::Failure;

/// `None` if the transaction has a commit record and no rows yet. Its `BEGIN` can then share their round trip.
type Open = Option<Box<Transaction>>;

/// Writes one transaction at a time, and reconnects between transactions. After a failure, or a
/// cancelled `write` or `pre_commit`, every later call for that transaction fails too.
pub struct PostgresWriter<R> {
    settings: Arc<Settings>,
    targets: Arc<Targets>,
    /// The tables that have rows. Each commit records their OIDs, so that a replaced table is noticed.
    filled: FilledTables,
    conns: Connections,
    /// Holds the row count after `pre_commit`. While a call has taken it out, the transaction counts as failed.
    current: Current<Open, u64>,
    /// Cleared once the server has rejected the statements of a small checkpoint.
    tries_small_path: bool,
    /// What the last small checkpoint has checked, which the next one can skip if nothing has changed.
    checked: Option<Checked>,
    staged_bytes: u64,
    is_full: bool,
    /// When the open transaction should end, so that it does not block other writers.
    deadline: Option<Instant>,
    encoder: Encoder<R>,
}

impl<R> fmt::Debug for PostgresWriter<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresWriter").field("database", &self.settings.database).finish_non_exhaustive()
    }
}

#[async_trait]
impl<R: Send + 'static> SinkWriter for PostgresWriter<R> {
    type Record = R;
    type Handle = PostgresHandle;

    /// # Errors
    /// [`SinkError::Rejected`] if a newer owner has fenced this one; [`SinkError::Retry`] if the database is
    /// unreachable.
    async fn begin(&mut self, txn: &TxnContext) -> Result<PostgresHandle, SinkError> {
        self.current.clear();
        self.conns.clear();
        self.encoder.take_new_fields();
        self.deadline = None;
        if self.settings.job.is_none() {
            self.learn_job(txn).await.map_err(|error| self.conns.not_begun(txn, error))?;
        }
        self.settings.step(PostgresStep::Begin);
        // The method is a placeholder until the database transaction begins.
        let mut handle = PostgresHandle::new(self.settings.sink.as_str(), Method::Direct { origin: String::new() });
        let mut open = None;
        if txn.record.is_none() {
            open = Some(self.start(txn, &mut handle).await.map_err(|error| self.conns.not_begun(txn, error))?);
        }
        self.current.begin(txn, open);
        Ok(handle)
    }

    async fn write(
        &mut self,
        txn: &TxnContext,
        handle: &mut PostgresHandle,
        mut records: Vec<R>,
    ) -> Result<(), SinkError> {
        self.write_borrowed(txn, handle, &mut records).await
    }

    async fn pre_commit(&mut self, txn: &TxnContext, handle: &mut PostgresHandle) -> Result<(), SinkError> {
        handle.rows = match self.current.take(txn)? {
            Stage::Prepared(rows) => self.store_stage(Stage::Prepared(rows), Ok(rows))?,
            Stage::Open(open) => {
                let mut open = self.started(open, txn, handle).await?;
                if let Some(fields) = self.encoder.take_new_fields() {
                    return self.add_columns(open, fields).await;
                }
                let prepared = open.pre_commit(txn).await;
                self.store_stage(Stage::Prepared(open.rows), prepared)?;
                self.settings.step(PostgresStep::Prepared);
                self.conns.prepared(open.conn, txn);
                self.targets = open.targets;
                self.filled = open.filled;
                self.is_full = false;
                open.rows
            }
        };
        Ok(())
    }

    async fn decide(&mut self, txn: &TxnContext, _: &PostgresHandle) -> Result<(), SinkError> {
        match self.current.take(txn)? {
            Stage::Prepared(_) => self.conns.decide(txn).await,
            Stage::Open(_) => Err(direct::not_marked(txn)),
        }
    }

    fn hooks(&self) -> &dyn WriterHooks {
        self
    }

    fn record_hooks(&mut self) -> Option<&mut dyn WriterRecordHooks<Record = Self::Record, Handle = Self::Handle>> {
        Some(self)
    }
}

impl<R: Send + 'static> WriterHooks for PostgresWriter<R> {
    fn is_full(&self) -> bool {
        self.is_full || self.deadline.is_some_and(|deadline| Instant::now() >= deadline)
    }

    fn capabilities(&self) -> WriterCapabilities {
        // A duplicate of a prepared row waits for that row's commit by itself.
        let is_ledger = self.settings.staging == Staging::Ledger;
        let mut tables = self.targets.tables.iter().map(|target| &target.behaviour);
        let reads =
            tables.any(|table| table.has_foreign_keys || table.has_triggers || (is_ledger && table.has_unique_keys));
        // A direct commit is visible before the next transaction begins.
        WriterCapabilities::default().can_undo(true).reads_earlier_commits(reads && !self.settings.is_direct)
    }

    fn staged_bytes(&self) -> u64 {
        self.staged_bytes
    }
}

#[async_trait]
impl<R: Send + 'static> WriterRecordHooks for PostgresWriter<R> {
    async fn write_borrowed(
        &mut self,
        txn: &TxnContext,
        handle: &mut PostgresHandle,
        records: &mut Vec<R>,
    ) -> Result<(), SinkError> {
        let open = self.current.take_open(txn)?;
        // A small checkpoint skips `pre_commit`'s check for other writers' deletes, which `awaited` tables need.
        let is_small = txn.is_single_batch && self.tries_small_path && self.targets.awaited().is_empty();
        if open.is_none() && is_small && self.write_small(txn, handle, records).await? {
            return Ok(());
        }
        let mut open = self.started(open, txn, handle).await?;
        let written = open.write(&mut self.encoder, records).await;
        if written.is_err()
            && let Some(fields) = self.encoder.take_new_fields()
        {
            return self.add_columns(open, fields).await;
        }
        self.is_full = open.is_full();
        self.staged_bytes += self.store_stage(Stage::Open(Some(open)), written)? as u64;
        Ok(())
    }

    async fn try_write(
        &mut self,
        txn: &TxnContext,
        handle: &mut PostgresHandle,
        records: &mut Vec<R>,
    ) -> Result<Result<(), SinkError>, SinkError> {
        let open = self.current.take_open(txn)?;
        let mut open = self.started(open, txn, handle).await?;
        let tried = open.try_write(&mut self.encoder, records).await;
        self.store_stage(Stage::Open(Some(open)), tried).map(|tried| self.count_accepted(tried))
    }

    async fn try_write_except(
        &mut self,
        txn: &TxnContext,
        handle: &mut PostgresHandle,
        records: &mut Vec<R>,
        rejected: &mut Vec<(usize, SinkError)>,
    ) -> Result<Result<(), SinkError>, SinkError> {
        let open = self.current.take_open(txn)?;
        let mut open = self.started(open, txn, handle).await?;
        let tried = open.try_write_except(&mut self.encoder, records, rejected).await;
        self.store_stage(Stage::Open(Some(open)), tried).map(|tried| self.count_accepted(tried))
    }

    async fn undo_write(&mut self, txn: &TxnContext, _: &mut PostgresHandle) -> Result<(), SinkError> {
        let mut open = self.current.take_open(txn)?;
        if let Some(open) = &mut open {
            open.undo_write();
        }
        self.current.put(Ok(Stage::Open(open)))
    }

    async fn offer_letters(&mut self, txn: &TxnContext, letters: Vec<R>) -> Result<Option<JoiningLetters>, SinkError> {
        if self.settings.guards_tables || self.settings.has_chosen_staging || self.settings.is_keyed() {
            return Ok(None);
        }
        let Some(runs) = joining::encode(&mut self.encoder, &letters, &self.settings) else { return Ok(None) };
        // A record type other than `DeadLetter` shows its columns only now.
        if self.encoder.tables.len() > self.targets.tables.len() {
            let conn = self.conns.take(txn).await?;
            Arc::make_mut(&mut self.targets).extend(conn.session(), &self.settings, &self.encoder.tables).await?;
            self.conns.release(conn);
        }
        let joining = Joining::new(self.settings.clone(), self.targets.clone(), runs);
        Ok(joining.map(|joining| Box::new(joining) as _))
    }

    async fn add_letters(&mut self, _: &TxnContext, letters: JoiningLetters) -> Result<bool, SinkError> {
        self.conns.add_letters(letters).await
    }
}

impl<R: Send + 'static> PostgresWriter<R> {
    pub(super) async fn staging(mut settings: Arc<Settings>, mapping: Arc<Mapping<R>>) -> Result<Self, SinkError> {
        let pool = Pool::of(&settings.database);
        let connected = pool.take(&settings, WRITER).await?;
        if !settings.has_chosen_staging {
            match connected.require_prepared(&settings).await {
                Err(SinkError::Rejected(cause)) if !settings.is_keyed() => {
                    // Only a sink of dead letters guards no tables. Letters are few, so speed does not matter.
                    if settings.guards_tables {
                        settings.fallback_warning.call_once(|| {
                            tracing::warn!(cause = %escaped(&cause), "rows pass through staging tables, which is slow; \
                                setting Staging::Ledger keeps them and ends this warning");
                        });
                    }
                    Arc::make_mut(&mut settings).staging = Staging::Ledger;
                }
                checked => checked?,
            }
        }
        Self::open(pool, connected, settings, mapping).await
    }

    /// Returns `None` if the sink must stage.
    pub(super) async fn direct(settings: &Settings, mapping: Arc<Mapping<R>>) -> Result<Option<Self>, SinkError> {
        if settings.has_chosen_staging {
            return Ok(None);
        }
        let pool = Pool::of(&settings.database);
        let connected = pool.take(settings, WRITER).await?;
        if !settings.is_keyed()
            && direct::has_row_security(&connected.session, settings).await.map_err(Failure::into_determinate)?
        {
            return Ok(None);
        }
        Self::open(pool, connected, Arc::new(settings.clone().direct(true)), mapping).await.map(Some)
    }

    async fn open(
        pool: Arc<Pool>,
        connected: Connected,
        mut settings: Arc<Settings>,
        mapping: Arc<Mapping<R>>,
    ) -> Result<Self, SinkError> {
        control::ensure(&connected.session, &settings).await?;
        if let Some(job) = &settings.job {
            settings = remembering::choose(&connected.session, &settings, job).await?;
        }
        let (encoder, targets) = Encoder::open(&connected.session, &settings, mapping).await?;
        let names: Vec<_> = targets.tables.iter().map(|target| target.table.clone()).collect();
        let filled = FilledTables::among(&connected.session, &names).await?;
        Ok(Self {
            conns: Connections::new(settings.clone(), pool, connected),
            settings,
            targets,
            filled,
            current: Current::default(),
            tries_small_path: true,
            checked: None,
            staged_bytes: 0,
            is_full: false,
            deadline: None,
            encoder,
        })
    }

    /// Checks the columns that a sample of records fills, and writes nothing.
    pub(super) async fn check_type(mut self, sample: Vec<R>) -> Result<(), SinkError> {
        if !self.encoder.check_type(&sample)? {
            return Ok(()); // The records' fields are not fixed, so the sample shows no columns to check.
        }
        let connected = connect(&self.settings, WRITER).await?;
        Targets::find(&connected.session, &self.settings, &self.encoder.tables).await.map(drop)
    }

    /// Plans the targets again for a sink without a named job. Its client has recorded whether it remembers deletes.
    async fn learn_job(&mut self, txn: &TxnContext) -> Result<(), SinkError> {
        let conn = self.conns.take(txn).await?;
        let settings = remembering::choose(conn.session(), &self.settings, &txn.client).await?;
        if settings.tables.iter().any(|table| table.version.is_some()) {
            (self.encoder, self.targets) =
                Encoder::open(conn.session(), &settings, self.encoder.mapping.clone()).await?;
        }
        self.settings = settings;
        self.conns.release(conn);
        Ok(())
    }

    /// Begins the database transaction, after reading the tables again if they have changed.
    async fn start(&mut self, txn: &TxnContext, handle: &mut PostgresHandle) -> Result<Box<Transaction>, SinkError> {
        let conn = self.conns.take(txn).await?;
        let misses_deletes = self.targets.misses_deletes(conn.session(), &self.settings).await;
        let mut is_outdated = misses_deletes.map_err(Failure::into_determinate)?;
        // With a commit record, this also renews the fingerprint after a small checkpoint has declined a changed table.
        if self.settings.depends_on_types() || self.settings.maps_by_name() || txn.record.is_some() {
            let fingerprint = Fingerprint::read(conn.session(), &self.settings).await;
            is_outdated |= fingerprint.map_err(Failure::into_determinate)? != self.targets.fingerprint;
        }
        if is_outdated {
            (self.encoder, self.targets) =
                Encoder::open(conn.session(), &self.settings, self.encoder.mapping.clone()).await?;
            self.tries_small_path = true;
        }
        // Keyed rows, and rows that are checked against earlier ones, must see the previous commit.
        if self.settings.is_keyed()
            || (txn.commit_order == CommitOrder::Sequential && self.capabilities().reads_earlier_commits)
        {
            self.conns.await_commit(&conn, txn).await?;
        }
        let mut open = self.transaction(conn, txn);
        handle.method = open.begin(txn).await?;
        self.deadline = open.deadline;
        Ok(open)
    }

    fn transaction(&self, conn: Connection, txn: &TxnContext) -> Box<Transaction> {
        Box::new(Transaction::new(conn, txn, self.settings.clone(), self.targets.clone(), self.filled.clone()))
    }

    /// Returns the open database transaction, and first begins it if `begin` has deferred that.
    async fn started(
        &mut self,
        open: Open,
        txn: &TxnContext,
        handle: &mut PostgresHandle,
    ) -> Result<Box<Transaction>, SinkError> {
        match open {
            Some(open) => Ok(open),
            None => self.start(txn, handle).await.or_else(|error| self.still_deferred(txn, error)),
        }
    }

    /// Reports that the database transaction could not begin. The next call tries again.
    fn still_deferred<T>(&mut self, txn: &TxnContext, error: SinkError) -> Result<T, SinkError> {
        let error = self.conns.not_begun(txn, error);
        self.current.put(Ok(Stage::Open(None)))?;
        Err(error)
    }

    /// Returns `false` if the records need the ordinary path.
    async fn write_small(
        &mut self,
        txn: &TxnContext,
        handle: &mut PostgresHandle,
        records: &mut [R],
    ) -> Result<bool, SinkError> {
        let conn = self.conns.take(txn).await.or_else(|error| self.still_deferred(txn, error))?;
        let mut open = self.transaction(conn, txn);
        match open.write_small(txn, &mut self.encoder, records, self.checked.as_ref()).await {
            Ok(Attempt::Written { method, bytes, checked }) => {
                self.checked = Some(checked);
                handle.method = method;
                self.staged_bytes += bytes as u64;
                self.store_stage(Stage::Open(Some(open)), Ok(true))
            }
            Ok(attempt @ (Attempt::Declined | Attempt::Unsupported)) => {
                self.tries_small_path = matches!(attempt, Attempt::Declined); // `Unsupported` would recur.
                self.targets = open.targets;
                self.conns.release(open.conn);
                Ok(false)
            }
            Ok(Attempt::NotBegun(error)) => self.still_deferred(txn, error),
            Err(fault) => self.store_stage(Stage::Open(None), Err(fault)),
        }
    }

    /// Fails the transaction, whose rows lack these fields, and adds their columns for the retry.
    async fn add_columns(&mut self, open: Box<Transaction>, fields: Vec<(usize, NewFields)>) -> Result<(), SinkError> {
        // Closing the connection releases the transaction's locks.
        drop(open);
        let error = NewFields::add_all(fields, &self.settings).await;
        self.current.put(Err(error))
    }

    fn count_accepted(&mut self, tried: Tried) -> Result<(), SinkError> {
        match tried {
            Tried::Accepted { bytes } => self.staged_bytes += bytes as u64,
            Tried::Rejected(error) => return Err(error),
        }
        Ok(())
    }

    /// Makes `stage` the state of the transaction if the call has succeeded, and otherwise its error.
    fn store_stage<T>(&mut self, stage: Stage<Open, u64>, result: Result<T, Fault>) -> Result<T, SinkError> {
        let result = result.map_err(Fault::after_rollback);
        self.current.put(result.as_ref().map(|_| stage).map_err(Clone::clone))?;
        result
    }
}
