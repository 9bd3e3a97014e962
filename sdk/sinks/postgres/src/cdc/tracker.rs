//! Detects DDL, which the stream does not carry.
//!
//! The catalog shows the present, while the stream may lag. Membership is checked before the stream advances, because a
//! change there means that rows are missing. Definitions are compared only once the stream has reached the moment at
//! which the catalog was read, so that all earlier rows are delivered first.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use ratified_runtime::Cause;
use tokio::time::Instant;

use super::{
    CdcPosition, Lsn, START_OVER, TableSchema,
    catalog::{Catalog, Relation, Table},
    checks,
    known::{Digest, Known, KnownTable, digest, shape},
    publication::Control,
    source::Settings,
};

/// The pause between catalog reads is this multiple of a read's duration, within the bounds below.
const PAUSE_FACTOR: u32 = 10;
const MIN_PAUSE: Duration = Duration::from_millis(200);
const MAX_PAUSE: Duration = Duration::from_secs(5);
/// An asynchronous commit is flushed within three times `wal_writer_delay`, by default 600 ms.
const ASYNC_COMMIT_DELAY: Duration = Duration::from_millis(600);
/// The rows that are sampled to tell VACUUM FULL from a rewrite that changes data.
const SAMPLE_ROWS: u32 = 1000;

/// A change that stops the job until its token is accepted.
#[derive(Debug, thiserror::Error)]
#[error("{change}. {remedy}")]
pub(super) struct Unaccepted {
    pub(super) token: String,
    pub(super) change: String,
    remedy: String,
}

#[derive(Clone)]
struct Reading {
    catalog: Arc<Catalog>,
    at: Instant,
}

pub(super) struct Tracker {
    pub(super) control: Control,
    settings: Settings,
    known: Known,
    is_dirty: bool,
    latest: Reading,
    /// The reading whose definitions are compared next.
    pending: Reading,
    next_read: Instant,
    /// The stream has reached the first reading.
    pub(super) has_caught_up: bool,
    /// All WAL up to the horizon is checked, so only new WAL needs another reading.
    pub(super) is_settled: bool,
}

impl Tracker {
    pub(super) async fn open(control: Control, settings: &Settings, position: &CdcPosition) -> Result<Self, Cause> {
        let latest = Reading { catalog: Arc::new(control.catalog().await?), at: Instant::now() };
        let mut settings = settings.clone();
        settings.accepted.extend_from_slice(&position.accepted);
        let mut tracker = Self {
            control,
            settings,
            known: Known::decode(&position.tables)?,
            is_dirty: false,
            pending: latest.clone(),
            next_read: latest.at,
            latest,
            has_caught_up: false,
            is_settled: false,
        };
        tracker.check_membership().await?;
        Ok(tracker)
    }

    pub(super) fn catalog(&self) -> &Catalog {
        &self.latest.catalog
    }

    /// Membership is verified for transactions that committed before this LSN.
    pub(super) fn horizon(&self) -> Lsn {
        self.latest.catalog.flushed
    }

    /// Updates a position's copy of the state.
    pub(super) fn store(&mut self, stored: &mut Bytes) -> Result<(), Cause> {
        if std::mem::take(&mut self.is_dirty) {
            *stored = self.known.encode()?;
        }
        Ok(())
    }

    fn is_pending_reached(&self) -> bool {
        self.horizon() >= self.pending.catalog.inserted || self.latest.at >= self.pending.at + ASYNC_COMMIT_DELAY
    }

    pub(super) fn is_due(&self) -> bool {
        Instant::now() >= self.next_read
    }

    /// Whether the next [`advance`](Self::advance) may stop the job or alter the target.
    pub(super) fn expects_ddl(&self) -> bool {
        let differs = |table: &Table| {
            let now = KnownTable::of(table);
            self.known.tables.get(&table.oid).is_some_and(|old| {
                (old.shape, old.numbers) != (now.shape, now.numbers) || (old.file != 0 && old.file != now.file)
            })
        };
        self.is_pending_reached() && self.pending.catalog.tables.iter().any(differs)
    }

    /// Moves the horizon once the stream has reached it. Returns the tables that were altered before it.
    pub(super) async fn advance(&mut self) -> Result<Vec<TableSchema>, Cause> {
        let (is_reached, at) = (self.is_pending_reached(), Instant::now());
        self.latest = Reading { catalog: Arc::new(self.control.catalog().await?), at };
        self.next_read = Instant::now() + (at.elapsed() * PAUSE_FACTOR).clamp(MIN_PAUSE, MAX_PAUSE);
        self.check_membership().await?;
        self.is_settled = is_reached && self.pending.catalog.flushed == self.horizon();
        if !is_reached {
            return Ok(Vec::new());
        }
        let reached = std::mem::replace(&mut self.pending, self.latest.clone());
        self.has_caught_up = true;
        self.check_definitions(&reached.catalog).await
    }

    async fn check_membership(&mut self) -> Result<(), Cause> {
        let catalog = self.latest.catalog.clone();
        checks::check_tables(&catalog, &self.settings).map_err(Cause::new)?;
        let (mut gaps, version) = (Vec::new(), digest(&catalog.version));
        if std::mem::replace(&mut self.known.version, version) != version {
            gaps.push((format!("publication {:?} was altered or replaced", self.settings.publication.name), version));
            self.known.tables.values_mut().for_each(KnownTable::forget_numbers);
        }
        for table in &catalog.tables {
            let membership = digest(&table.membership);
            if let Some(known) = self.known.tables.get_mut(&table.oid) {
                if std::mem::replace(&mut known.membership, membership) != membership {
                    let gap = "left the publication and returned, or has a new parent, row filter or column list";
                    gaps.push((format!("table {table} {gap}"), membership));
                    known.forget_numbers();
                }
                continue;
            }
            let is_empty = format!("pg_relation_size({}::oid) = 0", table.oid);
            if table.is_named || !(table.is_created_in_place || self.control.is_true(&is_empty).await?) {
                gaps.push((format!("table {table} joined the publication"), digest(&(table.oid, membership))));
            }
            self.known.tables.insert(table.oid, KnownTable::joined(table));
        }
        self.known.tables.retain(|oid, known| {
            let is_member = catalog.table(*oid).is_some();
            if !is_member && !self.settings.allow_removed_tables {
                let gap =
                    format!("table {} (OID {oid}) was dropped, detached or removed from the publication", known.name);
                gaps.push((gap, digest(&("removed", oid, known.membership))));
            }
            is_member
        });
        self.is_dirty = true;
        self.require_accepted(gaps)
    }

    /// Each gap comes with a digest that no later event shares, so that a token accepts one event only.
    fn require_accepted(&self, gaps: Vec<(String, Digest)>) -> Result<(), Cause> {
        let (gaps, events): (Vec<_>, Vec<_>) = gaps.into_iter().unzip();
        let Some(token) = self.unaccepted(digest(&events)).filter(|_| !gaps.is_empty()) else { return Ok(()) };
        let remedy = format!(
            "The stream does not carry the affected rows, so {START_OVER}. To repair only the affected tables instead, do \
             not repeat the change in the target now: the job may have stopped before or after it. Pause writes to them, \
             use `accept` or resume with accept({token:?}), and when the job has caught up, copy or drop them in the target"
        );
        Err(Cause::new(Unaccepted { token, change: gaps.join("; "), remedy }))
    }

    fn unaccepted(&self, event: Digest) -> Option<String> {
        Some(format!("{:08x}", u32::from_be_bytes(event))).filter(|token| !self.settings.accepted.contains(token))
    }

    async fn check_definitions(&mut self, reached: &Catalog) -> Result<Vec<TableSchema>, Cause> {
        // The stream may already have part of a later change, so such a table waits for the next round.
        let latest = self.latest.catalog.clone();
        let is_stable = |oid| reached.table(oid) == latest.table(oid);
        let tables: Vec<_> =
            reached.tables.iter().filter(|table| is_stable(table.oid) && is_stable(table.published_as)).collect();
        let (mut altered, mut gaps) = (Vec::new(), Vec::new());
        for table in tables.iter().filter(|table| table.is_published()) {
            let relation = table.relation();
            if self.is_changed(&relation)
                || self.known.tables.get(&table.oid).is_some_and(|known| known.numbers.is_none())
            {
                altered.push(self.adopt(&relation, &latest).await?);
            }
        }
        for table in tables {
            let now = KnownTable::of(table);
            let Some(old) = self.known.tables.insert(table.oid, now.clone()) else { continue };
            let mut gap = old.replacement(&now);
            if gap.is_none() && old.file != 0 && old.file != now.file && reached.publishes_truncate {
                gap = self.check_rewrite(table, old.versions != now.versions).await?;
            }
            gaps.extend(gap.map(|gap| (gap, digest(&(table.oid, now.file, now.numbers)))));
        }
        self.require_accepted(gaps)?;
        Ok(altered)
    }

    /// Examines a new file that the stream does not explain. VACUUM FULL and CLUSTER keep each row's `xmin`.
    async fn check_rewrite(&self, table: &Table, has_altered_columns: bool) -> Result<Option<String>, Cause> {
        let (version, is_partition) = (table.version, !table.is_published());
        // The age of a very old frozen row can wrap around.
        let is_kept = if is_partition {
            format!("bool_or(age(xmin) > age('{version}'::xid) OR age(xmin) < -1000000)")
        } else {
            format!("bool_or(xmin = '{version}'::xid) IS NOT TRUE")
        };
        let sample =
            format!("SELECT {is_kept} FROM (SELECT xmin FROM ONLY {} LIMIT {SAMPLE_ROWS}) AS sample", table.quoted());
        let is_kept = match self.control.is_true(&sample).await {
            // The role may lack SELECT. Truncation of a partition is common enough to assume it.
            Err(error) if !error.is_temporary() => !is_partition,
            is_kept => is_kept?,
        };
        let how =
            if is_partition { "truncated or rewritten as a single partition" } else { "rewritten by ALTER TABLE" };
        Ok((has_altered_columns || !is_kept).then(|| format!("table {table} was {how}")))
    }

    pub(super) fn is_changed(&self, relation: &Relation) -> bool {
        self.known.tables.get(&relation.oid).is_some_and(|known| known.shape != Some(shape(relation)))
    }

    /// Describes a relation from the stream, and applies the policy for schema changes.
    pub(super) async fn resolve(&mut self, relation: &Relation) -> Result<TableSchema, Cause> {
        // A commit is flushed before it is visible, so the latest reading may lack this change.
        let catalog = if self.is_changed(relation) {
            Arc::new(self.control.catalog().await?)
        } else {
            self.latest.catalog.clone()
        };
        self.adopt(relation, &catalog).await
    }

    async fn adopt(&mut self, relation: &Relation, catalog: &Catalog) -> Result<TableSchema, Cause> {
        let mut schema = self.control.describe(relation, catalog).await?;
        let Some(known) = self.known.tables.get(&relation.oid) else { return Ok(schema) };
        let is_rewritten = self.known.is_rewritten(relation.oid, catalog);
        for column in &mut schema.columns {
            // A rewrite erases the evidence of a default that was dropped again.
            column.was_null &= !is_rewritten;
            if let (Some(number), Some(table)) = (known.number_of(&column.name), catalog.table(relation.oid)) {
                let now = table.columns.iter().find(|now| now.number == number);
                column.is_dropped = now.is_none();
                column.renamed_to = now.map(|now| now.name.clone()).filter(|name| *name != column.name);
            }
        }
        if !self.is_changed(relation) {
            return Ok(schema);
        }
        let name = schema.to_string();
        if let Some(reused) = self.known.reused_name(relation.oid, &name, catalog) {
            // A mirror cannot see whether its target has followed.
            let is_allowed = self.settings.allow_schema_changes && !self.settings.feeds_mirror();
            self.check_policy(
                &format!("table {reused} was renamed, and another table has its name"),
                catalog,
                is_allowed,
            )?;
        } else if known.shape.is_some() {
            let is_allowed = self.settings.allow_schema_changes || self.settings.feeds_mirror();
            self.check_policy(&known.difference(relation), catalog, is_allowed)?;
            schema.renamed_from = Some(known.name.clone()).filter(|old| *old != name);
        }
        if is_rewritten {
            tracing::warn!(
                table = name,
                "the source rewrote this table and does not send its rows again; if the change computed new values, \
                 check that the target has the same"
            );
        } else if let Some(first) = catalog.table(relation.oid).and_then(|now| known.first_added(relation, now)) {
            for column in schema.columns.iter_mut().skip(first) {
                column.initial = catalog.initial_value(relation.oid, &column.name);
            }
        }
        self.known.tables.entry(relation.oid).and_modify(|known| known.adopt(relation));
        if is_rewritten {
            self.known.explain_files(relation.oid, None, catalog);
        }
        self.is_dirty = true;
        Ok(schema)
    }

    fn check_policy(&self, change: &str, catalog: &Catalog, is_allowed: bool) -> Result<(), Cause> {
        // One token covers a whole migration: all changes up to the present schema.
        let present: Vec<_> =
            catalog.published().map(KnownTable::of).map(|table| (table.shape, table.versions)).collect();
        if let Some(token) = self.unaccepted(digest(&present)).filter(|_| !is_allowed) {
            let option = if self.settings.feeds_mirror() { "" } else { ", or set allow_schema_changes(true)" };
            let remedy =
                format!("Alter the target to match, and use `accept` or resume with accept({token:?}){option}");
            return Err(Cause::new(Unaccepted { token, change: change.to_owned(), remedy }));
        }
        tracing::info!(change, "the source's schema changed");
        Ok(())
    }

    pub(super) fn note_truncation(&mut self, oid: u32, xid: Option<u32>) {
        self.known.explain_files(oid, xid, &self.latest.catalog);
        self.is_dirty = true;
    }
}
