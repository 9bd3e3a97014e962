//! Copies tables as of the consistent point of a temporary slot.
//!
//! A table's `Scope` says which rows to copy: all (`Whole`), those of some partitions, or none (`New`). `Control` is
//! the connection for catalog queries. The *watchdog* ends a copy that blocks another session, or whose client has
//! vanished.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    convert::Infallible,
    sync::Arc,
    time::Duration,
};

use ratified_runtime::Cause;
use tokio::time::Instant;

use super::{
    CdcPosition, Change, Lsn, MAX_READ_BYTES, Operation, TableSchema,
    catalog::{Catalog, Table},
    checks,
    known::Known,
    mark::{Mark, Reading},
    migration::{Migration, Scope},
    publication::{Control, filters_query},
    record::{Commit, Text},
    settings::Settings,
    slot, takeover,
    task::Task,
    watchdog,
    wire::{Connection, CopyOutState, malformed},
};
use crate::database::identifier;

const ATTEMPTS: u32 = 5;
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// A transaction that sees exactly the commits before `reading.flushed`.
pub(super) struct Frozen {
    connection: Connection,
    pub(super) reading: Reading,
    pub(super) catalog: Arc<Catalog>,
    watchdog: Option<Task<Infallible>>,
}

impl Frozen {
    /// Returns `None` if DDL came between the snapshot and the reading of the catalog.
    /// With `max_wait`, it gives up once an open transaction has blocked it for that long.
    pub(super) async fn begin(
        settings: &Settings,
        control: &Control,
        max_wait: Option<Duration>,
    ) -> Result<Option<Self>, Cause> {
        let mut connection = slot::connect(settings, control).await?;
        let name = format!("ratified_snapshot_{}", uuid::Uuid::new_v4().simple());
        connection.query("BEGIN READ ONLY ISOLATION LEVEL REPEATABLE READ").await?;
        let options = "TEMPORARY LOGICAL pgoutput USE_SNAPSHOT";
        let flushed = slot::create(&mut connection, control, &name, options, max_wait).await?;
        connection.query(&format!("DROP_REPLICATION_SLOT {name}")).await?;
        // Functions such as format_type ignore the snapshot, so the definitions must still be the present ones.
        let catalog = Arc::new(control.catalog().await?);
        let json: String = connection.query_one(&control.reading_query()).await?.get(0)?;
        let reading = Reading { flushed, inserted: flushed, ..serde_json::from_str(&json).map_err(malformed)? };
        let is_present = reading.fingerprint == catalog.reading.fingerprint;
        Ok(is_present.then_some(Self { connection, reading, catalog, watchdog: None }))
    }

    /// Locks the tables to copy. Returns `false` if one was altered first: after a rewrite it would read as empty.
    pub(super) async fn lock(
        &mut self,
        settings: &Settings,
        control: &Control,
        scopes: &BTreeMap<u32, Scope>,
    ) -> Result<bool, Cause> {
        let copied: Vec<_> = copied(&self.catalog, scopes).collect();
        if copied.is_empty() {
            return Ok(true);
        }
        check_copy(settings, control, &self.catalog, &copied).await?;
        self.watchdog = Some(watchdog::watch(&settings.publication.database, control, self.connection.pid).await);
        // Unlike LOCK TABLE, a query needs only column privileges.
        let locks: String = copied.iter().map(|table| format!("SELECT FROM {} LIMIT 0;", table.own_rows())).collect();
        let locked = self.connection.query(&locks).await;
        let now = control.catalog().await?;
        let is_copied = |table: &&Table| copied.iter().any(|copied| copied.oid == table.published_as);
        let is_unaltered = now.types == self.catalog.types
            && now.tables.iter().filter(is_copied).eq(self.catalog.tables.iter().filter(is_copied));
        // DDL may be the reason why locking failed, so that error counts only if nothing was altered.
        if is_unaltered { locked.map(|_| true) } else { Ok(false) }
    }

    pub(super) async fn export(&mut self) -> Result<String, Cause> {
        self.connection.query_one("SELECT pg_export_snapshot()").await?.get(0)
    }
}

fn copied<'a>(catalog: &'a Catalog, scopes: &'a BTreeMap<u32, Scope>) -> impl Iterator<Item = &'a Table> {
    catalog.published().filter(|table| scopes.get(&table.oid).is_some_and(|scope| *scope != Scope::New))
}

/// A job's first snapshot, with the position and the definitions after its last row.
pub(super) struct Initial {
    pub(super) snapshot: Box<Snapshot>,
    pub(super) end: CdcPosition,
    pub(super) catalog: Arc<Catalog>,
}

pub(super) struct Snapshot {
    connection: Connection,
    /// The remaining tables with their COPY statements. The first is in progress.
    tables: VecDeque<(Arc<TableSchema>, String)>,
    /// Each table begins with a truncation, because the sink already has rows of it.
    truncates: bool,
    is_table_truncated: bool,
    commit: Commit,
    index: u64,
    rows: u64,
    estimated_rows: u64,
    logged_at: Instant,
    pub(super) migration: Option<Arc<Migration>>,
    _watchdog: Option<Task<Infallible>>,
}

impl Snapshot {
    /// Creates the job's slot, and starts the copy of all tables. After a gap, only `copy_tables` copies their rows.
    pub(super) async fn initial(settings: Settings) -> Result<Box<Initial>, Cause> {
        let mut control = Control::open(&settings.publication).await?.for_mirror(settings.feeds_mirror());
        let mut connection = slot::connect(&settings, &control).await?;
        let catalog = control.catalog().await?;
        checks::warn(&control.server, &catalog);
        checks::check_start(&catalog, &settings).map_err(Cause::new)?;
        let scope = if settings.follows_gap && !settings.copies_tables { Scope::New } else { Scope::Whole };
        if scope == Scope::Whole {
            check_copy(&settings, &control, &catalog, &catalog.published().collect::<Vec<_>>()).await?;
        }
        // Fails for too many tables, before a slot exists that would retain WAL.
        Known::of(&catalog).encode()?;
        takeover::label(&settings, &control, &mut connection).await?; // Lets a successor terminate it.
        // The job's slot is older than the snapshot, so it has every change after the snapshot.
        slot::ensure(&settings, &control, &mut connection).await?;
        for _ in 0..ATTEMPTS {
            let Some(mut frozen) = Frozen::begin(&settings, &control, None).await? else { continue };
            let catalog = frozen.catalog.clone();
            let lsn = frozen.reading.flushed;
            checks::check_tables(&catalog, &settings).map_err(Cause::new)?;
            let scopes: BTreeMap<_, _> = catalog.published().map(|table| (table.oid, scope.clone())).collect();
            if !frozen.lock(&settings, &control, &scopes).await? {
                continue;
            }
            let server = connection.query_one("IDENTIFY_SYSTEM").await?;
            let end = CdcPosition {
                system: server.get(0)?,
                timeline: server.get(1)?,
                database: control.server.database,
                slot: settings.slot.clone(),
                lsn,
                last_commit: (lsn, None),
                tables: Known::of(&catalog).encode()?, // A summary of the tables, to notice later DDL.
                mark: Some(Mark::of(&catalog, &frozen.reading)),
                ..CdcPosition::default()
            };
            let first = Migration {
                id: uuid::Uuid::new_v4(),
                current: catalog.clone(),
                is_first: true,
                replaced: scopes.clone(),
                ..Migration::default()
            };
            if let Some(notes) = settings.mirror.get() {
                notes.record_pending(&first, lsn).await?;
            }
            let migration = settings.feeds_mirror().then(|| Arc::new(first));
            // A transaction can commit exactly at the consistent point, and must sort after the snapshot.
            let place = (Lsn(lsn.0.saturating_sub(1)), 0);
            let mut snapshot = Self::start(&settings, frozen, &mut control, &scopes, migration, place).await?;
            snapshot.truncates = settings.follows_gap;
            return Ok(Box::new(Initial { snapshot, end, catalog }));
        }
        Err(Cause::temporary(
            "published tables were altered or truncated during each attempt to start the snapshot; pause that work",
        ))
    }

    /// The records get the commit LSN and the first index of `place`.
    pub(super) async fn start(
        settings: &Settings,
        frozen: Frozen,
        control: &mut Control,
        scopes: &BTreeMap<u32, Scope>,
        migration: Option<Arc<Migration>>,
        (lsn, index): (Lsn, u64),
    ) -> Result<Box<Self>, Cause> {
        let Frozen { mut connection, catalog, watchdog, .. } = frozen;
        let mut filters = HashMap::<u32, String>::new();
        if let Some(query) = filters_query(&settings.publication, copied(&catalog, scopes)) {
            for row in connection.query(&query).await? {
                filters.insert(row.get(0)?, row.get(1)?);
            }
        }
        let mut tables = VecDeque::new();
        // The zero keeps the SQL list from being empty.
        let mut oids = vec!["0".to_owned()];
        for table in copied(&catalog, scopes) {
            let partitions = scopes.get(&table.oid).and_then(|scope| scope.condition(table, ""));
            let conditions: Vec<_> = filters.remove(&table.oid).into_iter().chain(partitions).collect();
            let schema =
                TableSchema { migration: migration.clone(), ..control.describe(&table.relation(), &catalog).await? };
            tables.push_back((Arc::new(schema), copy_statement(table, &conditions)));
            oids.extend(catalog.storage_of(table.oid).map(|part| part.oid.to_string()));
        }
        let sql = format!(
            "SELECT (extract(epoch FROM now()) * 1e6)::int8, \
             coalesce(sum(greatest(reltuples::int8, pg_stat_get_live_tuples(oid))), 0) FROM pg_class WHERE oid IN ({})",
            oids.join(",")
        );
        let facts = connection.query_one(&sql).await?;
        connection.allow_backpressure().await?; // A slow sink must not time the connection out.
        // `truncates` is off for a mirror, whose migration discards the old rows.
        let mut snapshot = Box::new(Self {
            connection,
            tables,
            truncates: migration.is_none(),
            is_table_truncated: false,
            commit: Commit { lsn, xid: None, unix_micros: facts.get(0)? },
            index,
            rows: 0,
            estimated_rows: facts.get(1)?,
            logged_at: Instant::now(),
            migration,
            _watchdog: watchdog,
        });
        snapshot.start_table().await?;
        Ok(snapshot)
    }

    async fn start_table(&mut self) -> Result<(), Cause> {
        self.log();
        self.is_table_truncated = false;
        match self.tables.front() {
            Some((_, copy)) => self.connection.start(copy).await,
            None if self.is_kept_open() => Ok(()),
            None => self.connection.start("COMMIT").await,
        }
    }

    /// Ends a transaction that was kept open. Its snapshot cannot be imported afterwards.
    pub(super) async fn release(mut self) -> Result<(), Cause> {
        self.connection.query("COMMIT").await.map(drop)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rows == 0
    }

    /// Whether the transaction stays open after the last row, because its snapshot is exported.
    pub(super) fn is_kept_open(&self) -> bool {
        self.migration.as_ref().is_some_and(|migration| migration.exported.is_some())
    }

    fn log(&mut self) {
        let Self { rows, estimated_rows, .. } = *self;
        let tables_left = self.tables.len();
        match self.tables.front() {
            Some((table, _)) => {
                tracing::info!(table = ?table.to_string(), rows, estimated_rows, tables_left, "copying the snapshot")
            }
            None => tracing::info!(rows, "the snapshot is copied"),
        }
        self.logged_at = Instant::now();
    }

    pub(super) fn is_complete(&self) -> bool {
        self.tables.is_empty()
    }

    pub(super) fn estimated_remainder(&self) -> u64 {
        self.estimated_rows.saturating_sub(self.rows)
    }

    pub(super) async fn read(&mut self, max_records: usize) -> Result<Vec<Change>, Cause> {
        if self.logged_at.elapsed() >= LOG_INTERVAL {
            self.log();
        }
        while let Some(table) = self.tables.front().map(|(table, _)| table.clone()) {
            if self.truncates && !self.is_table_truncated {
                self.is_table_truncated = true;
                return Ok(vec![self.next_change(&table, Operation::Truncate)]);
            }
            let (text, ends, is_done) = self.receive(max_records).await?;
            if is_done {
                self.tables.pop_front();
                self.start_table().await?;
            }
            if !is_done || !ends.is_empty() {
                return Ok(self.changes(&table, text, ends));
            }
        }
        Ok(Vec::new())
    }

    /// Returns the text of some rows, the end of each, and whether the table is complete. It may return no rows yet.
    async fn receive(&mut self, max_records: usize) -> Result<(String, Vec<usize>, bool), Cause> {
        let mut text = Vec::new();
        let mut ends = Vec::with_capacity(max_records.min(4096));
        let mut is_done = false;
        while !is_done && ends.len() < max_records && text.len() < MAX_READ_BYTES {
            match self.connection.reader.next_data()? {
                CopyOutState::Data(line) => {
                    text.extend_from_slice(line.strip_suffix(b"\n").ok_or_else(|| malformed("a partial row"))?);
                    ends.push(text.len());
                }
                CopyOutState::Pending if self.connection.fill_patiently("copy a table").await? == 0 => break,
                CopyOutState::Pending => {}
                CopyOutState::Done => is_done = true,
            }
        }
        Ok((String::from_utf8(text).map_err(malformed)?, ends, is_done))
    }

    fn changes(&mut self, table: &Arc<TableSchema>, text: String, ends: Vec<usize>) -> Vec<Change> {
        let text = Arc::new(text);
        let mut start = 0;
        self.rows += ends.len() as u64;
        let change = |end| {
            let row = Text::part(&text, std::mem::replace(&mut start, end)..end);
            // Sharing one allocation suits only a mirror, which keeps all records of a batch or none.
            let row = if self.migration.is_some() { row } else { Text::Owned((*row).to_owned()) };
            Change { after: Some(row), ..self.next_change(table, Operation::Snapshot) }
        };
        ends.into_iter().map(change).collect()
    }

    fn next_change(&mut self, table: &Arc<TableSchema>, operation: Operation) -> Change {
        self.index += 1;
        Change::new(table.clone(), operation, self.commit, self.index - 1)
    }
}

fn copy_statement(table: &Table, conditions: &[String]) -> String {
    let columns = table.published_columns().map(|column| identifier(&column.name)).collect::<Vec<_>>().join(", ");
    let is_plain = !table.is_partitioned && table.published_columns().all(|column| column.generated.is_none());
    // Without a query, the server skips its executor.
    if is_plain && conditions.is_empty() && !columns.is_empty() {
        return format!("COPY {} ({columns}) TO STDOUT", table.quoted());
    }
    let conditions: String = conditions.iter().map(|condition| format!(" AND ({condition})")).collect();
    format!("COPY (SELECT {columns} FROM {} WHERE true{conditions}) TO STDOUT", table.own_rows())
}

async fn check_copy(settings: &Settings, control: &Control, catalog: &Catalog, tables: &[&Table]) -> Result<(), Cause> {
    for published in tables {
        checks::check_for_snapshot(published, &control.server.role).map_err(Cause::new)?;
        if !published.has_filter || !settings.feeds_mirror() {
            continue;
        }
        for table in catalog.storage_of(published.oid).filter(|table| !table.has_full_identity) {
            let has_large =
                format!("SELECT pg_relation_size(reltoastrelid) > 0 FROM pg_class WHERE oid = {}", table.oid);
            if table.published_columns().any(|column| column.can_be_large) && control.is_true(&has_large).await? {
                return Err(Cause::new(format!(
                    "table {table} has large values, which PostgreSQL omits when an update moves a row into the row \
                     filter; {}",
                    checks::set_full(catalog, table)
                )));
            }
        }
    }
    Ok(())
}
