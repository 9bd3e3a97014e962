//! Writes a mirror's changes to one transaction: the snapshot by COPY, and the stream in windows of net changes.

use std::{
    collections::{BTreeSet, HashMap},
    fmt,
    sync::Arc,
};

use async_trait::async_trait;
use futures_util::future::{OptionFuture, join};
use ratified_runtime::{
    SinkError, SinkWriter, TxnContext,
    spi::{Current, Stage, WriterHooks, WriterRecordHooks},
};

use super::{migrate::Migrator, settings::act_as_replica, table_writer::Plan, target};
use crate::{
    cdc::{Change, Operation, TableSchema, migration::Migration},
    sink::{
        PostgresHandle, commit, connect::WRITER, control, copy::Line, direct, identity::FilledTables, lines::Lines,
        pool::Pool, record, writer::ends_the_transaction,
    },
};

/// The estimated memory of buffered changes at which they are applied.
const WINDOW_BYTES: usize = 8 * 1024 * 1024;

/// The writer of a [`MirrorSink`](crate::MirrorSink).
pub struct MirrorWriter {
    migrator: Arc<Migrator>,
    filled: FilledTables,
    lines: Lines,
    /// The settings of each transaction.
    prelude: String,
    /// What the last transaction has left for the next.
    known: Known,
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
        let prelude = act_as_replica(&mut connected.session).await?;
        let session = &connected.session;
        target::check_not_source(session, &migrator.mirrored.publication).await?;
        control::ensure(session, &migrator.settings).await?;
        let catalog = Arc::new(migrator.mirrored.catalog().await?);
        let filled =
            FilledTables::among(session, &catalog.published().map(|table| table.quoted()).collect::<Vec<_>>()).await?;
        // After the first commit, a backlog may have to reach the target before the target can match the source.
        let marker = format!("SELECT FROM {} WHERE sink = $1 LIMIT 1", migrator.settings.own("marker"));
        let is_first =
            session.query_opt("find a commit marker", &marker, &[&migrator.settings.sink.as_str()]).await?.is_none();
        if is_first && migrator.check_start(session, catalog.clone()).await? {
            for table in catalog.published() {
                Plan::new(&migrator, session, &Arc::new(TableSchema::of(table, &catalog))).await?;
            }
        }
        let lines = Lines::new(migrator.settings.clone(), pool, connected);
        let known = Known::default();
        Ok(Self { migrator, filled, lines, prelude, known, current: Current::default(), staged_bytes: 0 })
    }

    async fn start(&mut self, txn: &TxnContext) -> Result<(Line, PostgresHandle), SinkError> {
        let settings = &self.migrator.settings;
        let mut line = self.lines.take(txn).await?;
        if !settings.is_direct {
            line.connected.require_prepared(settings).await?;
        }
        line.connected.session.extend_prelude(&self.prelude);
        self.lines.await_commit(&line, txn).await?;
        let (method, allowed) =
            join(line.begin(settings, txn), line.session().allow_slow_calls(&settings.database)).await;
        let handle = PostgresHandle::new(settings.sink.as_str(), method?);
        allowed?;
        Ok((line, handle))
    }

    fn store_stage(&mut self, stage: Result<Stage<Box<Transaction>, ()>, SinkError>) -> Result<(), SinkError> {
        self.current.put(stage.map_err(|error| ends_the_transaction(error.into())))
    }
}

#[async_trait]
impl SinkWriter for MirrorWriter {
    type Record = Change;
    type Handle = PostgresHandle;

    async fn begin(&mut self, txn: &TxnContext) -> Result<PostgresHandle, SinkError> {
        self.current.clear();
        self.lines.clear();
        let started = self.start(txn).await;
        let (line, handle) = started.map_err(|error| self.lines.not_begun(txn, error))?;
        let transaction = Transaction {
            migrator: self.migrator.clone(),
            line,
            known: std::mem::take(&mut self.known),
            unchecked: Some(txn.clone()),
            window_bytes: 0,
            copying: None,
            snapshot_rows: Vec::new(),
            has_altered_types: false,
            used: BTreeSet::new(),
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
            self.known = transaction.known;
            self.lines.prepared(transaction.line, txn);
        }
        self.store_stage(Ok(Stage::Prepared(())))
    }

    async fn decide(&mut self, txn: &TxnContext, _: &PostgresHandle) -> Result<(), SinkError> {
        match self.current.take(txn)? {
            Stage::Prepared(()) => self.lines.decide(txn).await,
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

/// The plans of the tables that have had changes since the last migration.
#[derive(Default)]
struct Known {
    plans: Vec<Plan>,
    /// The index of each plan, by the address of the version that it holds.
    by_version: HashMap<usize, usize>,
    /// The last migration that was applied.
    migration: Option<Arc<Migration>>,
}

struct Transaction {
    migrator: Arc<Migrator>,
    line: Line,
    known: Known,
    /// The transaction, until `check_tables` has verified that no table was recreated since the previous commit.
    unchecked: Option<TxnContext>,
    window_bytes: usize,
    /// The plan whose snapshot is being copied.
    copying: Option<usize>,
    snapshot_rows: Vec<u8>,
    has_altered_types: bool,
    /// The quoted names of the tables that have received rows.
    used: BTreeSet<String>,
}

fn address(version: &Arc<TableSchema>) -> usize {
    Arc::as_ptr(version).addr()
}

impl Transaction {
    async fn write(&mut self, changes: &[Change]) -> Result<(), SinkError> {
        for change in changes {
            let index = match self.known.by_version.get(&address(change.table())) {
                Some(index) => *index,
                None => match Box::pin(self.adopt(change)).await? {
                    Some(index) => index,
                    None => continue,
                },
            };
            let snapshot_row = change.after().filter(|_| change.operation() == Operation::Snapshot);
            let copying = snapshot_row.map(|_| index);
            if self.copying != copying || self.window_bytes >= WINDOW_BYTES {
                self.flush().await?;
                self.copying = copying;
            }
            let Some(row) = snapshot_row else {
                let plan = self.known.plans.get_mut(index);
                let plan = plan.ok_or_else(|| SinkError::unusable("a mirrored table has no plan"))?;
                self.window_bytes += plan.add(change);
                continue;
            };
            self.snapshot_rows.extend_from_slice(row.copy_text());
            self.snapshot_rows.push(b'\n');
            if self.snapshot_rows.len() >= self.migrator.settings.buffer_bytes {
                self.send_snapshot(false).await?;
            }
        }
        Ok(())
    }

    /// Applies the change's migration, and returns the index of the plan for its version, if it has rows to write.
    async fn adopt(&mut self, change: &Change) -> Result<Option<usize>, SinkError> {
        let version = change.table();
        if let Some(migration) = &version.migration
            && !self.known.migration.as_ref().is_some_and(|applied| Arc::ptr_eq(applied, migration))
        {
            self.flush().await?;
            self.line.close_statements();
            self.known = Known::default();
            // Afterwards, the migration's own changes would look like a loss.
            if let Some(txn) = self.unchecked.take() {
                record::check_tables(&self.line.connected, &self.migrator.settings, &txn).await?;
            }
            self.used.extend(self.migrator.apply(self.line.session(), migration, &mut self.has_altered_types).await?);
            self.known.migration = Some(migration.clone());
            // The source holds back later transactions until this is set.
            migration.adopted.get_or_init(|| ());
        }
        if change.operation() == Operation::Alter {
            return Ok(None);
        }
        let index =
            self.known.plans.iter().position(|plan| plan.version.oid == version.oid).unwrap_or(self.known.plans.len());
        self.known.by_version.retain(|_, plan| *plan != index);
        match self.known.plans.get_mut(index) {
            Some(plan) if plan.version == *version => plan.version = version.clone(),
            _ => {
                self.flush().await?;
                let plan = Plan::new(&self.migrator, self.line.session(), version).await?;
                self.used.insert(plan.table.quoted());
                match self.known.plans.get_mut(index) {
                    Some(previous) => *previous = plan,
                    None => self.known.plans.push(plan),
                }
            }
        }
        self.known.by_version.insert(address(version), index);
        Ok(Some(index))
    }

    async fn send_snapshot(&mut self, is_last: bool) -> Result<(), SinkError> {
        let Some(plan) = self.copying.and_then(|index| self.known.plans.get(index)) else { return Ok(()) };
        let capacity = if is_last { 0 } else { self.snapshot_rows.capacity() };
        let rows = std::mem::replace(&mut self.snapshot_rows, Vec::with_capacity(capacity));
        let mut sent = self.line.send(&plan.statements.copy, rows.into()).await;
        if is_last && sent.is_ok() {
            sent = self.line.finish().await.map(drop);
        }
        let Err(failure) = sent else { return Ok(()) };
        Err(plan.explain(&self.migrator, failure).await)
    }

    async fn flush(&mut self) -> Result<(), SinkError> {
        self.send_snapshot(true).await?;
        for plan in &mut self.known.plans {
            plan.flush(&mut self.line, &self.migrator).await?;
        }
        self.copying = None;
        self.window_bytes = 0;
        Ok(())
    }

    async fn prepare(&mut self, txn: &TxnContext, filled: &mut FilledTables) -> Result<(), SinkError> {
        self.flush().await?;
        std::mem::take(&mut self.used).iter().for_each(|table| filled.add(table));
        self.line.close_statements();
        let connected = &self.line.connected;
        let settings = &self.migrator.settings;
        if settings.is_direct {
            let check = self.unchecked.as_ref().map(|txn| record::check_tables(connected, settings, txn));
            let mark = direct::mark(connected, settings, txn, Some(filled), SinkError::from);
            let (marked, checked) = join(mark, OptionFuture::from(check)).await;
            return marked.and(checked.unwrap_or(Ok(())));
        }
        commit::prepare(connected, settings, txn, filled, SinkError::from).await
    }
}
