//! Writes a mirror's changes to one database transaction.
//!
//! Snapshot rows are sent by COPY. Changes from the stream are buffered in one `TableWriter` per table, and applied
//! when the buffers are full, before a migration, and at the commit.

use std::{collections::HashMap, fmt, sync::Arc};

use async_trait::async_trait;
use futures_util::future::{OptionFuture, join};
use ratified_runtime::{
    SinkError, SinkWriter, TxnContext,
    spi::{Current, Stage, WriterHooks, WriterRecordHooks},
};

use super::{
    migrate::{Effects, Migrator},
    settings::act_as_replica,
    table_writer::TableWriter,
    target,
};
use crate::{
    cdc::{Change, Operation, TableSchema, migration::Migration},
    sink::{
        PostgresHandle, commit, connect::WRITER, connections::Connections, control, copy::Connection, direct,
        fault::Fault, identity::FilledTables, pool::Pool, record,
    },
};

const MAX_BUFFERED_BYTES: usize = 8 * 1024 * 1024;

/// The writer of a [`MirrorSink`](crate::MirrorSink).
pub struct MirrorWriter {
    migrator: Arc<Migrator>,
    filled: FilledTables, // The tables that this client has written rows to.
    conns: Connections,
    /// The settings of each transaction.
    prelude: String,
    /// Passes from one transaction to the next.
    tables: Tables,
    current: Current<Box<Transaction>, ()>,
    staged_bytes: u64,
}

impl fmt::Debug for MirrorWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MirrorWriter").field("database", &self.migrator.settings.database).finish_non_exhaustive()
    }
}

impl MirrorWriter {
    pub(super) async fn open(migrator: Migrator) -> Result<Self, SinkError> {
        let migrator = Arc::new(migrator);
        let pool = Pool::of(&migrator.settings.database);
        let mut connected = pool.take(&migrator.settings, WRITER).await?;
        if !migrator.settings.is_direct {
            connected.require_prepared(&migrator.settings).await?;
        }
        let prelude = act_as_replica(&mut connected.session).await?; // Turns triggers off, if the role may.
        let session = &connected.session;
        target::check_not_source(session, &migrator.mirrored.publication).await?;
        control::ensure(session, &migrator.settings).await?;
        let catalog = Arc::new(migrator.mirrored.catalog().await?);
        let filled =
            FilledTables::among(session, &catalog.published().map(|table| table.quoted()).collect::<Vec<_>>()).await?;
        // After the first commit, a backlog may have to reach the target before the target can match the source.
        // `check_start` returns the DDL that the target still needs.
        let marker = format!("SELECT FROM {} WHERE sink = $1 LIMIT 1", migrator.settings.own("marker"));
        let is_first =
            session.query_opt("find a commit marker", &marker, &[&migrator.settings.sink.as_str()]).await?.is_none();
        if is_first && migrator.check_start(session, catalog.clone()).await?.is_empty() {
            // Opening a table checks its columns, key and permissions.
            for table in catalog.published() {
                TableWriter::new(&migrator, session, &Arc::new(TableSchema::of(table, &catalog))).await?;
            }
        }
        let conns = Connections::new(migrator.settings.clone(), pool, connected);
        let tables = Tables::default();
        Ok(Self { migrator, filled, conns, prelude, tables, current: Current::default(), staged_bytes: 0 })
    }

    async fn start(&mut self, txn: &TxnContext) -> Result<(Connection, PostgresHandle), SinkError> {
        let settings = &self.migrator.settings;
        let mut conn = self.conns.take(txn).await?;
        if !settings.is_direct {
            conn.connected.require_prepared(settings).await?;
        }
        conn.connected.session.extend_prelude(&self.prelude);
        self.conns.await_commit(&conn, txn).await?; // Waits until the previous staged transaction is visible.
        let (method, allowed) =
            join(conn.begin(settings, txn), conn.session().allow_slow_calls(&settings.database)).await;
        let handle = PostgresHandle::new(settings.sink.as_str(), method?);
        allowed?;
        Ok((conn, handle))
    }

    fn store_stage(&mut self, stage: Result<Stage<Box<Transaction>, ()>, SinkError>) -> Result<(), SinkError> {
        self.current.put(stage.map_err(|error| Fault::from(error).after_rollback()))
    }
}

#[async_trait]
impl SinkWriter for MirrorWriter {
    type Record = Change;
    type Handle = PostgresHandle;

    async fn begin(&mut self, txn: &TxnContext) -> Result<PostgresHandle, SinkError> {
        self.current.clear();
        self.conns.clear();
        let started = self.start(txn).await;
        let (conn, handle) = started.map_err(|error| self.conns.not_begun(txn, error))?;
        let transaction = Transaction {
            migrator: self.migrator.clone(),
            conn,
            tables: std::mem::take(&mut self.tables),
            unchecked: Some(txn.clone()),
            buffered_bytes: 0,
            copying: None,
            snapshot_rows: Vec::new(),
            effects: Effects::default(),
        };
        self.current.begin(txn, Box::new(transaction));
        Ok(handle)
    }

    async fn write(
        &mut self,
        txn: &TxnContext,
        handle: &mut PostgresHandle,
        mut changes: Vec<Change>,
    ) -> Result<(), SinkError> {
        self.write_borrowed(txn, handle, &mut changes).await
    }

    async fn pre_commit(&mut self, txn: &TxnContext, _: &mut PostgresHandle) -> Result<(), SinkError> {
        if let Stage::Open(mut transaction) = self.current.take(txn)? {
            if let Err(error) = transaction.prepare(txn, &mut self.filled).await {
                return self.store_stage(Err(error));
            }
            self.tables = transaction.tables;
            self.conns.prepared(transaction.conn, txn);
        }
        self.store_stage(Ok(Stage::Prepared(())))
    }

    async fn decide(&mut self, txn: &TxnContext, _: &PostgresHandle) -> Result<(), SinkError> {
        match self.current.take(txn)? {
            Stage::Prepared(()) => self.conns.decide(txn).await,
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

impl WriterHooks for MirrorWriter {
    fn staged_bytes(&self) -> u64 {
        self.staged_bytes
    }
}

#[async_trait]
impl WriterRecordHooks for MirrorWriter {
    async fn write_borrowed(
        &mut self,
        txn: &TxnContext,
        handle: &mut PostgresHandle,
        changes: &mut Vec<Change>,
    ) -> Result<(), SinkError> {
        let mut transaction = self.current.take_open(txn)?;
        let written = transaction.write(changes).await;
        handle.rows += changes.len() as u64;
        self.staged_bytes += changes.iter().map(|change| change.bytes() as u64).sum::<u64>();
        self.store_stage(written.map(|()| Stage::Open(transaction)))
    }
}

/// The writers of the tables that have had changes since the last migration.
#[derive(Default)]
struct Tables {
    writers: Vec<TableWriter>,
    /// The index of each writer, by the address of the version that it holds.
    by_version: HashMap<usize, usize>,
    last_migration: Option<Arc<Migration>>,
}

struct Transaction {
    migrator: Arc<Migrator>,
    conn: Connection,
    tables: Tables,
    /// The transaction, until `check_tables` has verified that no table was recreated since the previous commit.
    unchecked: Option<TxnContext>,
    buffered_bytes: usize,
    /// The index of the writer whose snapshot rows are being copied.
    copying: Option<usize>,
    snapshot_rows: Vec<u8>,
    effects: Effects,
}

fn address(version: &Arc<TableSchema>) -> usize {
    Arc::as_ptr(version).addr()
}

impl Transaction {
    async fn write(&mut self, changes: &[Change]) -> Result<(), SinkError> {
        for change in changes {
            let index = match self.tables.by_version.get(&address(change.table())) {
                Some(index) => *index,
                None => {
                    Box::pin(self.apply_new_migration(change.table())).await?;
                    // This record only carries the migration.
                    if change.operation() == Operation::Alter {
                        continue;
                    }
                    Box::pin(self.open_table(change.table())).await?
                }
            };
            let snapshot_row = change.after().filter(|_| change.operation() == Operation::Snapshot);
            let copying = snapshot_row.map(|_| index);
            if self.copying != copying || self.buffered_bytes >= MAX_BUFFERED_BYTES {
                self.flush().await?;
                self.copying = copying;
            }
            let Some(row) = snapshot_row else {
                let writer = self.tables.writers.get_mut(index);
                let writer = writer.ok_or_else(|| SinkError::unusable("a mirrored table has no plan"))?;
                self.buffered_bytes += writer.add(change);
                continue;
            };
            self.snapshot_rows.extend_from_slice(row.copy_text());
            self.snapshot_rows.push(b'\n');
            if self.snapshot_rows.len() >= self.migrator.settings.buffer_bytes {
                self.send_snapshot_rows().await?;
            }
        }
        Ok(())
    }

    async fn apply_new_migration(&mut self, version: &TableSchema) -> Result<(), SinkError> {
        let Some(migration) = &version.migration else { return Ok(()) };
        if self.tables.last_migration.as_ref().is_some_and(|applied| Arc::ptr_eq(applied, migration)) {
            return Ok(());
        }
        self.flush().await?;
        self.conn.close_statements();
        self.tables = Tables::default();
        // Afterwards, the migration's own changes would look like a loss.
        if let Some(txn) = self.unchecked.take() {
            record::check_tables(&self.conn.connected, &self.migrator.settings, &txn).await?;
        }
        self.migrator.apply(self.conn.session(), migration, &mut self.effects).await?;
        self.tables.last_migration = Some(migration.clone());
        // The source holds back later transactions until this is set.
        migration.adopted.get_or_init(|| ());
        Ok(())
    }

    /// Returns the index of the writer for a version. It replaces the writer of another version of the same table.
    async fn open_table(&mut self, version: &Arc<TableSchema>) -> Result<usize, SinkError> {
        let writers = &self.tables.writers;
        let index = writers.iter().position(|writer| writer.version.oid == version.oid).unwrap_or(writers.len());
        self.tables.by_version.retain(|_, other| *other != index);
        match self.tables.writers.get_mut(index) {
            // Holding the new version keeps its address from being reused.
            Some(writer) if writer.version == *version => writer.version = version.clone(),
            _ => {
                self.flush().await?;
                let writer = TableWriter::new(&self.migrator, self.conn.session(), version).await?;
                self.effects.filled_tables.insert(writer.table.quoted());
                match self.tables.writers.get_mut(index) {
                    Some(previous) => *previous = writer,
                    None => self.tables.writers.push(writer),
                }
            }
        }
        self.tables.by_version.insert(address(version), index);
        Ok(index)
    }

    async fn send_snapshot_rows(&mut self) -> Result<(), SinkError> {
        let Some(writer) = self.copying.and_then(|index| self.tables.writers.get(index)) else { return Ok(()) };
        let empty = Vec::with_capacity(self.snapshot_rows.capacity());
        let rows = std::mem::replace(&mut self.snapshot_rows, empty);
        let Err(failure) = self.conn.send(&writer.statements.copy, rows.into()).await else { return Ok(()) };
        Err(writer.explain(&self.migrator, failure).await)
    }

    async fn flush(&mut self) -> Result<(), SinkError> {
        if let Some(writer) = self.copying.and_then(|index| self.tables.writers.get(index)) {
            let rows = std::mem::take(&mut self.snapshot_rows);
            if let Err(failure) = self.conn.send_and_finish(&writer.statements.copy, rows.into()).await {
                return Err(writer.explain(&self.migrator, failure).await);
            }
        }
        for writer in &mut self.tables.writers {
            writer.flush(&mut self.conn, &self.migrator).await?;
        }
        self.copying = None;
        self.buffered_bytes = 0;
        Ok(())
    }

    async fn prepare(&mut self, txn: &TxnContext, filled: &mut FilledTables) -> Result<(), SinkError> {
        self.flush().await?;
        std::mem::take(&mut self.effects.filled_tables).iter().for_each(|table| filled.add(table));
        self.conn.close_statements();
        let connected = &self.conn.connected;
        let settings = &self.migrator.settings;
        if settings.is_direct {
            let check = self.unchecked.as_ref().map(|txn| record::check_tables(connected, settings, txn));
            let mark = direct::mark(&self.conn, settings, txn, Some(filled), SinkError::from);
            let (marked, checked) = join(mark, OptionFuture::from(check)).await;
            return marked.and(checked.unwrap_or(Ok(())));
        }
        commit::prepare(connected, settings, txn, filled, SinkError::from).await
    }
}
