//! Writes a mirror's changes to one transaction: the snapshot by COPY, and the stream in windows of net changes.

use std::{
    collections::{BTreeSet, HashMap},
    fmt,
    sync::Arc,
};

use async_trait::async_trait;
use ratified_runtime::{
    SinkError, SinkWriter, TxnContext, TxnId,
    author::{Current, Stage},
};
use tokio_postgres::error::SqlState;

use super::{SETTINGS, migrate::Migrator, plan::Plan, source_error, target};
use crate::{
    cdc::{Change, Operation, TableSchema, migration::Migration},
    database::Failure,
    sink::{
        PostgresHandle, commit,
        connect::{WRITER, connect},
        control,
        copy::Line,
        direct,
        identity::FilledTables,
        writer::ends_the_transaction,
    },
};

/// The estimated memory of buffered changes at which they are applied.
const WINDOW_BYTES: usize = 8 * 1024 * 1024;

const AS_REPLICA: &str = "SET LOCAL session_replication_role = replica";

/// The writer of a [`MirrorSink`](super::MirrorSink).
pub struct MirrorWriter {
    migrator: Arc<Migrator>,
    filled: FilledTables,
    idle: Option<Box<Connection>>,
    current: Current<Box<Connection>, ()>,
    last_staged: Option<TxnId>,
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
        let connection = Connection::open(migrator.clone()).await?;
        let session = &connection.line.connected.session;
        target::check_not_source(session, &migrator.mirrored.publication).await?;
        control::ensure(session, &migrator.settings).await?;
        let catalog = Arc::new(migrator.mirrored.publication.catalog().await.map_err(source_error)?);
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
        Ok(Self {
            migrator,
            filled,
            idle: Some(connection),
            current: Current::default(),
            last_staged: None,
            staged_bytes: 0,
        })
    }

    fn put_back(&mut self, stage: Result<Stage<Box<Connection>, ()>, SinkError>) -> Result<(), SinkError> {
        self.current.put(stage.map_err(|error| ends_the_transaction(error.into())))
    }
}

#[async_trait]
impl SinkWriter for MirrorWriter {
    type Record = Change;
    type Handle = PostgresHandle;

    async fn begin(&mut self, txn: &TxnContext) -> Result<PostgresHandle, SinkError> {
        self.current.clear();
        let connection = match self.idle.take().filter(|connection| connection.line.is_idle()) {
            Some(connection) => connection,
            None => Connection::open(self.migrator.clone()).await?,
        };
        let settings = &self.migrator.settings;
        connection.line.await_commit(settings, txn, self.last_staged).await?;
        let handle = connection.line.begin(settings, txn).await?;
        connection.line.session().allow_slow_calls(&settings.database).await.map_err(Failure::into_determinate)?;
        self.current.begin(txn, connection);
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

    async fn write_borrowed(
        &mut self,
        txn: &TxnContext,
        handle: &mut PostgresHandle,
        changes: &mut Vec<Change>,
    ) -> Result<(), SinkError> {
        let mut connection = self.current.take_open(txn)?;
        let written = connection.write(changes).await;
        handle.rows += changes.len() as u64;
        self.staged_bytes += changes.iter().map(|change| change.bytes() as u64).sum::<u64>();
        self.put_back(written.map(|()| Stage::Open(connection)))
    }

    async fn pre_commit(&mut self, txn: &TxnContext, _: &mut PostgresHandle) -> Result<(), SinkError> {
        if let Stage::Open(mut connection) = self.current.take(txn)? {
            if let Err(error) = connection.prepare(txn, &mut self.filled).await {
                return self.put_back(Err(error));
            }
            (self.idle, self.last_staged) = (Some(connection), Some(txn.txn_id));
        }
        self.put_back(Ok(Stage::Prepared(())))
    }

    async fn decide(&mut self, txn: &TxnContext, _: &PostgresHandle) -> Result<(), SinkError> {
        let settings = &self.migrator.settings;
        let is_marked = matches!(self.current.take(txn)?, Stage::Prepared(())) && settings.is_direct;
        let connection = self.idle.take().filter(|_| is_marked).ok_or_else(|| direct::not_marked(txn))?;
        direct::decide(connection.line.session(), settings).await?;
        self.idle = Some(connection);
        Ok(())
    }

    fn staged_bytes(&self) -> u64 {
        self.staged_bytes
    }
}

struct Connection {
    migrator: Arc<Migrator>,
    line: Line,
    plans: Vec<Plan>,
    /// The index of each plan, by the address of the version that it holds.
    by_version: HashMap<usize, usize>,
    window_bytes: usize,
    /// The plan whose snapshot is being copied.
    copying: Option<usize>,
    snapshot_rows: Vec<u8>,
    /// The last migration that was applied.
    migration: Option<Arc<Migration>>,
    has_altered_types: bool,
    /// The quoted names of the tables that have received rows.
    used: BTreeSet<String>,
}

fn address(version: &Arc<TableSchema>) -> usize {
    Arc::as_ptr(version).addr()
}

impl Connection {
    async fn open(migrator: Arc<Migrator>) -> Result<Box<Self>, SinkError> {
        let mut connected = connect(&migrator.settings, WRITER).await?;
        if !migrator.settings.is_direct {
            connected.require_prepared(&migrator.settings).await?;
        }
        connected.session.extend_prelude(SETTINGS);
        match connected.session.run("set up the session", AS_REPLICA).await {
            Ok(()) => connected.session.extend_prelude(AS_REPLICA),
            // Each plan checks whether its table needs the setting.
            Err(failure) if failure.is(&SqlState::INSUFFICIENT_PRIVILEGE) => {}
            Err(failure) => return Err(failure.into()),
        }
        let line = Line::new(connected);
        let (plans, by_version, window_bytes, copying, snapshot_rows, migration, has_altered_types, used) =
            Default::default();
        Ok(Box::new(Self {
            migrator,
            line,
            plans,
            by_version,
            window_bytes,
            copying,
            snapshot_rows,
            migration,
            has_altered_types,
            used,
        }))
    }

    async fn write(&mut self, changes: &[Change]) -> Result<(), SinkError> {
        for change in changes {
            let index = match self.by_version.get(&address(change.table())) {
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
                let plan =
                    self.plans.get_mut(index).ok_or_else(|| SinkError::unusable("a mirrored table has no plan"))?;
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
        if let Some(migration) =
            version.migration.as_ref().filter(|new| self.migration.as_ref().is_none_or(|old| !Arc::ptr_eq(old, new)))
        {
            self.flush().await?;
            self.line.close_statements();
            (self.plans, self.by_version) = Default::default();
            self.used.extend(self.migrator.apply(self.line.session(), migration, &mut self.has_altered_types).await?);
            self.migration = Some(migration.clone());
        }
        if change.operation() == Operation::Alter {
            return Ok(None);
        }
        let index = self.plans.iter().position(|plan| plan.version.oid == version.oid).unwrap_or(self.plans.len());
        self.by_version.retain(|_, plan| *plan != index);
        match self.plans.get_mut(index) {
            Some(plan) if plan.version == *version => plan.version = version.clone(),
            _ => {
                self.flush().await?;
                let plan = Plan::new(&self.migrator, self.line.session(), version).await?;
                self.used.insert(plan.table.quoted());
                match self.plans.get_mut(index) {
                    Some(previous) => *previous = plan,
                    None => self.plans.push(plan),
                }
            }
        }
        self.by_version.insert(address(version), index);
        Ok(Some(index))
    }

    async fn send_snapshot(&mut self, is_last: bool) -> Result<(), SinkError> {
        let Some(plan) = self.copying.and_then(|index| self.plans.get(index)) else { return Ok(()) };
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
        for plan in &mut self.plans {
            plan.flush(&mut self.line, &self.migrator).await?;
        }
        (self.copying, self.window_bytes) = (None, 0);
        Ok(())
    }

    async fn prepare(&mut self, txn: &TxnContext, filled: &mut FilledTables) -> Result<(), SinkError> {
        self.flush().await?;
        self.has_altered_types = false;
        std::mem::take(&mut self.used).iter().for_each(|table| filled.add(table));
        self.line.close_statements();
        let (connected, settings) = (&self.line.connected, &self.migrator.settings);
        if settings.is_direct {
            return direct::mark(connected, settings, txn, filled, SinkError::from).await;
        }
        commit::prepare(connected, settings, txn, filled, SinkError::from).await
    }
}
