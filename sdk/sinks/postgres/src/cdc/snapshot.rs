//! The initial copy of all tables, as of the consistent point of a temporary slot.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use ratified_runtime::Cause;
use tokio::time::Instant;

use super::{
    BATCH_BYTES, CdcPosition, Change, Lsn, Operation, TableSchema,
    catalog::{Catalog, Table},
    checks,
    known::Known,
    publication::Control,
    record::Commit,
    slot::{self, Slot},
    source::Settings,
    wire::{Connection, Received, malformed},
};
use crate::database::{identifier, literal};

const ATTEMPTS: u32 = 5;
const LOG_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Snapshot {
    connection: Connection,
    timeout: Duration,
    /// The remaining tables with their COPY statements. The first is in progress.
    tables: VecDeque<(Arc<TableSchema>, String)>,
    commit: Commit,
    rows: u64,
    estimated_rows: u64,
    logged_at: Instant,
    /// The position after the last row.
    pub(super) end: CdcPosition,
}

impl Snapshot {
    pub(super) async fn open(settings: &Settings) -> Result<Self, Cause> {
        let control = Control::open(&settings.publication).await?;
        let mut connection = slot::connect(settings, &control).await?;
        let mut catalog = control.catalog().await?;
        checks::warn(&control.server, &catalog);
        for _ in 0..ATTEMPTS {
            check(settings, &control, &catalog).await?;
            let tables = Known::of(&catalog).encode()?;
            ensure_slot(settings, &control, &mut connection).await?;
            let server = connection.query_one("IDENTIFY_SYSTEM").await?;
            let lsn = begin(&mut connection, &control).await?;
            // Unlike LOCK TABLE, a query needs only column privileges.
            let locks: String =
                catalog.published().map(|table| format!("SELECT FROM {} LIMIT 0;", scan(table))).collect();
            connection.query(&locks).await?;
            // A table that was rewritten before it was locked would read as empty.
            let before = std::mem::replace(&mut catalog, control.catalog().await?);
            if (&before.version, &before.tables) == (&catalog.version, &catalog.tables) {
                let end = CdcPosition {
                    system: server.get(0)?,
                    timeline: server.get(1)?,
                    database: control.server.database,
                    slot: settings.slot.clone(),
                    lsn,
                    last_commit: (lsn, None),
                    tables,
                    ..CdcPosition::default()
                };
                return Self::start(settings, connection, control, &catalog, end).await;
            }
            connection.query("ROLLBACK").await?;
        }
        Err(Cause::temporary(
            "published tables were altered or truncated during each attempt to start the snapshot; pause that work",
        ))
    }

    async fn start(
        settings: &Settings,
        mut connection: Connection,
        mut control: Control,
        catalog: &Catalog,
        end: CdcPosition,
    ) -> Result<Self, Cause> {
        let mut filters = HashMap::<u32, String>::new();
        if catalog.published().any(|table| table.has_filter) {
            let sql = format!(
                "SELECT prrelid, pg_get_expr(prqual, prrelid) FROM pg_publication_rel \
                 JOIN pg_publication AS p ON p.oid = prpubid WHERE pubname = {}",
                literal(&settings.publication.name)
            );
            for row in connection.query(&sql).await? {
                filters.insert(row.get(0)?, row.get(1)?);
            }
        }
        let mut tables = VecDeque::new();
        for table in catalog.published() {
            let columns: Vec<_> = table.published_columns().map(|column| identifier(&column.name)).collect();
            let filter = filters.get(&table.oid).filter(|_| table.has_filter).map_or("true", String::as_str);
            let copy = format!("COPY (SELECT {} FROM {} WHERE {filter}) TO STDOUT", columns.join(", "), scan(table));
            tables.push_back((Arc::new(control.describe(&table.relation(), catalog).await?), copy));
        }
        let oids: Vec<_> = catalog.tables.iter().map(|table| table.oid.to_string()).collect();
        let sql = format!(
            "SELECT (extract(epoch FROM now()) * 1e6)::int8, \
             coalesce(sum(greatest(reltuples::int8, pg_stat_get_live_tuples(oid))), 0) \
             FROM pg_class WHERE relkind = 'r' AND oid IN ({})",
            oids.join(",")
        );
        let facts = connection.query_one(&sql).await?;
        // The first streamed transaction can commit exactly at the consistent point, and must sort after the snapshot.
        let commit = Commit { lsn: Lsn(end.lsn.0.saturating_sub(1)), xid: None, unix_micros: facts.get(0)? };
        let (timeout, estimated_rows, logged_at) = (settings.timeout(), facts.get(1)?, Instant::now());
        let mut snapshot = Self { connection, timeout, tables, commit, rows: 0, estimated_rows, logged_at, end };
        snapshot.start_table().await?;
        Ok(snapshot)
    }

    async fn start_table(&mut self) -> Result<(), Cause> {
        self.log();
        self.connection.start(self.tables.front().map_or("COMMIT", |(_, copy)| copy)).await
    }

    fn log(&mut self) {
        let (rows, estimated_rows, tables_left) = (self.rows, self.estimated_rows, self.tables.len());
        match self.tables.front() {
            Some((table, _)) => {
                tracing::info!(table = ?table.to_string(), rows, estimated_rows, tables_left, "copying the snapshot")
            }
            None => tracing::info!(rows, lsn = %self.end.lsn, "the snapshot is copied"),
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
        let (mut changes, mut bytes) = (Vec::with_capacity(max_records.min(4096)), 0);
        while let Some((table, _)) = self.tables.front().filter(|_| changes.len() < max_records && bytes < BATCH_BYTES)
        {
            match self.connection.reader.next_data()? {
                Received::Data(line) => {
                    let text = line.strip_suffix(b"\n").ok_or_else(|| malformed("a partial row"))?;
                    let mut change = Change::new(table.clone(), Operation::Snapshot, self.commit, self.rows);
                    change.after = Some(str::from_utf8(text).map_err(malformed)?.to_owned());
                    changes.push(change);
                    (bytes, self.rows) = (bytes + line.len(), self.rows + 1);
                }
                Received::Pending if self.connection.reader.fill(self.timeout).await? == 0 => break,
                Received::Pending => {}
                Received::Done => {
                    self.tables.pop_front();
                    self.start_table().await?;
                }
            }
        }
        Ok(changes)
    }
}

/// Inheritance children are published under their own names.
fn scan(table: &Table) -> String {
    format!("{}{}", if table.is_partitioned { "" } else { "ONLY " }, table.quoted())
}

async fn check(settings: &Settings, control: &Control, catalog: &Catalog) -> Result<(), Cause> {
    checks::check_tables(catalog, settings).map_err(Cause::new)?;
    checks::check_readable(catalog, &control.server.role).map_err(Cause::new)?;
    for published in catalog.published().filter(|table| table.has_filter && settings.feeds_mirror()) {
        for table in catalog.storage_of(published.oid).filter(|table| !table.has_full_identity) {
            let has_large =
                format!("SELECT pg_relation_size(reltoastrelid) > 0 FROM pg_class WHERE oid = {}", table.oid);
            if table.published_columns().any(|column| column.can_be_large) && control.is_true(&has_large).await? {
                return Err(Cause::new(format!(
                    "table {table} has large values, which PostgreSQL omits when an update moves a row into the row filter; {}",
                    checks::set_full(table)
                )));
            }
        }
    }
    Ok(())
}

async fn ensure_slot(settings: &Settings, control: &Control, connection: &mut Connection) -> Result<(), Cause> {
    let existing = Slot::released(&control.session, settings).await?;
    let missing = 1 + i64::from(existing.is_none()) - control.server.free_slots;
    if missing > 0 {
        return Err(Cause::new(format!(
            "the source has too few free replication slots: the job needs one, and a second to start the snapshot; drop \
             unused slots, or run ALTER SYSTEM SET max_replication_slots = {} and restart the server",
            control.server.max_slots + missing
        )));
    }
    if existing.is_some() && !settings.claims_slot {
        tracing::warn!(
            slot = settings.slot,
            "the snapshot reuses an existing slot; no other job can resume from it afterwards"
        );
    }
    if existing.is_some() {
        return Slot::usable(existing, &settings.slot).map(drop);
    }
    tracing::info!(slot = settings.slot, "creating the replication slot; this waits for open transactions");
    slot::create(connection, &control.session, &settings.slot, "LOGICAL pgoutput NOEXPORT_SNAPSHOT").await.map(drop)
}

/// Begins a transaction that sees exactly the commits before the returned LSN.
async fn begin(connection: &mut Connection, control: &Control) -> Result<Lsn, Cause> {
    let name = format!("ratified_snapshot_{}", uuid::Uuid::new_v4().simple());
    connection.query("BEGIN READ ONLY ISOLATION LEVEL REPEATABLE READ").await?;
    let lsn = slot::create(connection, &control.session, &name, "TEMPORARY LOGICAL pgoutput USE_SNAPSHOT").await?;
    connection.query(&format!("DROP_REPLICATION_SLOT {name}")).await?;
    Ok(lsn)
}
