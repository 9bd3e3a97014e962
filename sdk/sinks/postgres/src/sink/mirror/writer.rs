//! Writes a mirror's changes to one transaction: the snapshot by COPY, and the stream in windows of net changes.

use std::{collections::HashMap, fmt, sync::Arc};

use async_trait::async_trait;
use ratified_runtime::{
    SinkError, SinkWriter, TxnContext, TxnId,
    author::{Current, Stage},
};
use tokio_postgres::error::SqlState;

use super::{
    plan::{Plan, Planner, is_same_table},
    source_error, target,
};
use crate::{
    cdc::{Change, Operation, TableSchema},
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

/// The source's text formats, and plans that look up a batch by index unless it covers much of the table.
const SETTINGS: &str = "SET LOCAL DateStyle = ISO; SET LOCAL IntervalStyle = postgres; SET LOCAL TimeZone = UTC; \
     SET LOCAL extra_float_digits = 3; SET LOCAL lc_monetary = 'C'; SET LOCAL xmloption = content; \
     SET LOCAL array_nulls = on; SET LOCAL search_path = pg_catalog; SET LOCAL plan_cache_mode = force_custom_plan; \
     SET LOCAL random_page_cost = 0.1; SET LOCAL work_mem = '32MB'";
const AS_REPLICA: &str = "SET LOCAL session_replication_role = replica";

/// The writer of a [`MirrorSink`](super::MirrorSink).
pub struct MirrorWriter {
    planner: Arc<Planner>,
    filled: FilledTables,
    idle: Option<Box<Connection>>,
    current: Current<Box<Connection>, ()>,
    last_staged: Option<TxnId>,
    staged_bytes: u64,
}

impl fmt::Debug for MirrorWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MirrorWriter").field("database", &self.planner.settings.database).finish_non_exhaustive()
    }
}

impl MirrorWriter {
    pub(super) async fn open(planner: Planner) -> Result<Self, SinkError> {
        let planner = Arc::new(planner);
        let mut connection = Connection::open(planner.clone()).await?;
        let session = &connection.line.connected.session;
        target::check_not_source(session, &planner.publication).await?;
        control::ensure(session, &planner.settings).await?;
        let filled = target::filled_tables(session, &planner.publication).await?;
        // After the first commit, a backlog may have to reach the target before the target can match the source.
        let marker = format!("SELECT FROM {} WHERE sink = $1 LIMIT 1", planner.settings.own("marker"));
        if session.query_opt("find a commit marker", &marker, &[&planner.settings.sink.as_str()]).await?.is_none() {
            connection.plans = planner.plan_all(session).await?;
        }
        Ok(Self {
            planner,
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
            None => Connection::open(self.planner.clone()).await?,
        };
        let settings = &self.planner.settings;
        connection.line.await_commit(settings, txn, self.last_staged).await?;
        let handle = connection.line.begin(settings, txn).await?;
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
        let settings = &self.planner.settings;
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
    planner: Arc<Planner>,
    line: Line,
    plans: Vec<Plan>,
    /// The index of each plan, by the address of the version that it holds.
    by_version: HashMap<usize, usize>,
    window_bytes: usize,
    /// The plan whose snapshot is being copied.
    copying: Option<usize>,
    snapshot_rows: Vec<u8>,
    has_begun_snapshot: bool,
}

fn address(version: &Arc<TableSchema>) -> usize {
    Arc::as_ptr(version).addr()
}

impl Connection {
    async fn open(planner: Arc<Planner>) -> Result<Box<Self>, SinkError> {
        let mut connected = connect(&planner.settings, WRITER).await?;
        if !planner.settings.is_direct {
            connected.require_prepared(&planner.settings).await?;
        }
        connected.session.extend_prelude(SETTINGS);
        match connected.session.run("set up the session", AS_REPLICA).await {
            Ok(()) => connected.session.extend_prelude(AS_REPLICA),
            // Each plan checks whether its table needs the setting.
            Err(failure) if failure.is(&SqlState::INSUFFICIENT_PRIVILEGE) => {}
            Err(failure) => return Err(failure.into()),
        }
        let line = Line::new(connected);
        let (plans, by_version, window_bytes, copying, snapshot_rows, has_begun_snapshot) = Default::default();
        Ok(Box::new(Self {
            planner,
            line,
            plans,
            by_version,
            window_bytes,
            copying,
            snapshot_rows,
            has_begun_snapshot,
        }))
    }

    async fn write(&mut self, changes: &[Change]) -> Result<(), SinkError> {
        for change in changes {
            let snapshot_row = change.after().filter(|_| change.operation() == Operation::Snapshot);
            if snapshot_row.is_some() && !self.has_begun_snapshot {
                self.begin_snapshot().await?;
            }
            let is_alter = change.operation() == Operation::Alter;
            let index = match self.by_version.get(&address(change.table())) {
                Some(index) if !is_alter => *index,
                _ => self.adopt(change.table(), is_alter).await?,
            };
            let copying = snapshot_row.map(|_| index);
            if self.copying != copying || self.window_bytes >= WINDOW_BYTES {
                self.flush().await?;
                self.copying = copying;
            }
            let plan = self.plans.get_mut(index).ok_or_else(|| SinkError::unusable("a mirrored table has no plan"))?;
            plan.is_used = true;
            let Some(row) = snapshot_row else {
                self.window_bytes += plan.add(change)?;
                continue;
            };
            plan.append(row, &mut self.snapshot_rows);
            self.snapshot_rows.push(b'\n');
            if self.snapshot_rows.len() >= self.planner.settings.buffer_bytes {
                self.line.send(&plan.statements.copy, std::mem::take(&mut self.snapshot_rows).into()).await?;
            }
        }
        Ok(())
    }

    /// Checks all published tables, including those that are empty in the source.
    async fn begin_snapshot(&mut self) -> Result<(), SinkError> {
        for version in self.planner.publication.tables().await.map_err(source_error)? {
            self.adopt(&version, false).await?;
        }
        for plan in &self.plans {
            plan.check_empty(self.line.session()).await?;
        }
        self.has_begun_snapshot = true;
        Ok(())
    }

    /// Returns the index of the plan for this version, which replaces the table's previous plan.
    async fn adopt(&mut self, version: &Arc<TableSchema>, is_alter: bool) -> Result<usize, SinkError> {
        let index =
            self.plans.iter().position(|plan| is_same_table(&plan.version, version)).unwrap_or(self.plans.len());
        self.by_version.retain(|_, plan| *plan != index);
        match self.plans.get_mut(index) {
            Some(plan) if plan.version == *version && !is_alter => plan.version = version.clone(),
            _ => {
                self.flush().await?;
                let (planner, session) = (&self.planner, self.line.session());
                let plan = if is_alter {
                    planner.alter(session, version).await?
                } else {
                    planner.plan(session, version).await?
                };
                match self.plans.get_mut(index) {
                    Some(previous) => *previous = plan,
                    None => self.plans.push(plan),
                }
            }
        }
        self.by_version.insert(address(version), index);
        Ok(index)
    }

    async fn flush(&mut self) -> Result<(), SinkError> {
        if let Some(plan) = self.copying.take().and_then(|index| self.plans.get(index)) {
            self.line.send(&plan.statements.copy, std::mem::take(&mut self.snapshot_rows).into()).await?;
            self.line.finish().await?;
        }
        for plan in &mut self.plans {
            plan.flush(&mut self.line, &self.planner.settings).await?;
        }
        self.window_bytes = 0;
        Ok(())
    }

    async fn prepare(&mut self, txn: &TxnContext, filled: &mut FilledTables) -> Result<(), SinkError> {
        self.flush().await?;
        for plan in self.plans.iter().filter(|plan| plan.is_used) {
            filled.add(&plan.table.quoted());
        }
        self.line.close_statements();
        let (connected, settings) = (&self.line.connected, &self.planner.settings);
        if settings.is_direct {
            return direct::mark(connected, settings, txn, filled, SinkError::from).await;
        }
        commit::prepare(connected, settings, txn, filled, SinkError::from).await
    }
}
