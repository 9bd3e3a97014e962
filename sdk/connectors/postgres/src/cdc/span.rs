//! Prepares a span: the stretch of the stream that takes a job past DDL, with the tables that it must copy again.
//!
//! The stream does not show where DDL happened, so a span has all transactions from the position to a moment after it.
//! `stream` runs a `SpanBuilder` in the background, and then reads the span. A *review* compares the catalog with the
//! span's start. Its *findings* are tables that are `Removed`, have a `NewFile`, or are `Incomplete` because the stream
//! lacks rows or values. An `Incomplete` table must be copied.
//!
//! A mirror commits a span as a whole. Its copied rows come first, and replace their tables' changes. Any other job
//! gets every change and then the copy. It may checkpoint between the transactions, at positions that still have the
//! earlier state of the publication, so that a restart finds the same need for a copy.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
    time::Duration,
};

use ratified_runtime::Cause;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::{
    Lsn,
    catalog::Catalog,
    known::Digest,
    mark::Reading,
    migration::{Migration, Scope, within},
    publication::Control,
    review::{Baseline, Finding, Kind, NO_TABLE, Review},
    settings::Settings,
    snapshot::{Frozen, Snapshot},
    tokens,
};
use crate::sink::mirror::Request;

const FLUSH_POLL: Duration = Duration::from_millis(50);
/// After this many changes of the catalog during the preparation, a snapshot fixes the span's end.
const ATTEMPTS_WITHOUT_SNAPSHOT: u32 = 3;
/// Separates the indexes of copied rows from those of a snapshot that ended at the same LSN.
const FIRST_INDEX: u64 = 1 << 48;

/// By OID, why a table must be copied although the catalog does not show it. `NO_TABLE` only forces a snapshot.
pub(super) type ForcedCopies = BTreeMap<u32, String>;

/// The error for a change in the stream that the span cannot express. The source reads again, with these copies.
#[derive(Debug, thiserror::Error)]
#[error("{}; reading again from the last checkpoint", distinct_reasons(.0))]
pub(super) struct Reread(pub(super) ForcedCopies);

fn distinct_reasons(forced_copies: &ForcedCopies) -> String {
    let reasons: BTreeSet<_> = forced_copies.values().map(String::as_str).collect();
    Vec::from_iter(reasons).join("; ")
}

impl Reread {
    pub(super) fn of(oids: impl IntoIterator<Item = u32>, reason: &str) -> Cause {
        Cause::temporary(Self(oids.into_iter().map(|oid| (oid, reason.to_owned())).collect()))
    }
}

pub(super) struct Span {
    /// The state at the span's start. Its `history` has the full table definitions, which only a mirror keeps.
    pub(super) baseline: Baseline,
    pub(super) catalog: Arc<Catalog>,
    /// The span has the transactions before `reading.flushed`.
    pub(super) reading: Reading,
    /// `reading` is that of a snapshot, and so sees all those transactions.
    pub(super) ends_at_snapshot: bool,
    /// By published table, the rows that are sent again. A `New` table needs no copy, as the stream has all its rows.
    pub(super) scopes: BTreeMap<u32, Scope>,
    /// The tables whose new files a truncation may still explain.
    pub(super) unexplained: BTreeSet<u32>,
    pub(super) migration: Option<Arc<Migration>>,
    /// The migration must reach the mirror even if the span has no rows.
    pub(super) is_announced: bool,
}

impl Span {
    pub(super) fn end(&self) -> Lsn {
        self.reading.flushed
    }

    pub(super) fn is_copied(&self, oid: u32) -> bool {
        self.scopes.get(&oid) == Some(&Scope::Whole)
    }

    pub(super) fn is_for_mirror(&self) -> bool {
        self.baseline.history.is_some()
    }

    /// Whether the stream is needless, and possibly unreadable because the publication was recreated.
    pub(super) fn skips_stream(&self) -> bool {
        self.is_for_mirror() && self.ends_at_snapshot && self.catalog.published().all(|table| self.is_copied(table.oid))
    }
}

pub(super) struct SpanBuilder {
    pub(super) settings: Settings,
    pub(super) baseline: Baseline,
    /// The job's position.
    pub(super) start: Lsn,
    pub(super) forced_copies: ForcedCopies,
    /// Copies and verifications that were requested through a mirror's target.
    pub(super) requests: Vec<Request>,
    /// How long to wait for open transactions, if the span can be left for later.
    pub(super) max_wait: Option<Duration>,
}

impl SpanBuilder {
    pub(super) async fn build(mut self) -> Result<(Span, Option<Box<Snapshot>>), Cause> {
        let mut control = Control::open(&self.settings.publication).await?.for_mirror(self.settings.feeds_mirror());
        for request in &mut self.requests {
            let is_gone = |pid| format!("NOT EXISTS (SELECT FROM pg_stat_activity WHERE pid = {pid})");
            // A verification names `NO_TABLE`, and so only forces a snapshot. If its process is gone, it gets none.
            match request.requester {
                Some(pid) if control.is_true(&is_gone(pid)).await? => request.is_verification = false,
                _ => drop(self.forced_copies.insert(request.table, request.reason.clone())),
            }
        }
        // A span that copies no table needs no snapshot.
        for _ in 0..ATTEMPTS_WITHOUT_SNAPSHOT {
            let catalog = Arc::new(control.catalog().await?);
            let (mut span, _) = self.span_to(&control, catalog, None).await?;
            let copies_rows = span.scopes.values().any(|scope| *scope != Scope::New);
            if copies_rows || !self.forced_copies.is_empty() {
                break;
            }
            if let Some(reading) = await_flushed_ddl(&control, &span.catalog.reading).await? {
                span.reading = reading;
                return Ok((self.with_migration(&control, span, None).await?, None));
            }
        }
        loop {
            if let Some(prepared) = self.end_at_snapshot(&mut control).await? {
                return Ok(prepared);
            }
            tracing::info!("the source was altered while a snapshot was starting; trying again");
        }
    }

    /// Ends the span at a new snapshot. Returns `None` if DDL came in between, so that the caller must try again.
    async fn end_at_snapshot(&self, control: &mut Control) -> Result<Option<(Span, Option<Box<Snapshot>>)>, Cause> {
        control.require_slots(1).await?;
        let Some(mut frozen) = Frozen::begin(&self.settings, control, self.max_wait).await? else { return Ok(None) };
        let (span, findings) = self.span_to(control, frozen.catalog.clone(), Some(frozen.reading.clone())).await?;
        if !frozen.lock(&self.settings, control, &span.scopes).await? {
            return Ok(None);
        }
        for reason in findings.iter().map(|finding| &finding.text).collect::<BTreeSet<_>>() {
            tracing::info!(reason, "taking a snapshot of the source");
        }
        let is_exported = self.requests.iter().any(|request| request.is_verification);
        let exported = if is_exported { Some(frozen.export().await?) } else { None };
        let span = self.with_migration(control, span, exported).await?;
        // The copied rows must sort before the transactions that follow them.
        let next = if span.is_for_mirror() { self.start } else { span.end() };
        let first_row = (Lsn(next.0.saturating_sub(1)), FIRST_INDEX);
        let snapshot =
            Snapshot::start(&self.settings, frozen, control, &span.scopes, span.migration.clone(), first_row).await?;
        Ok(Some((span, Some(snapshot))))
    }

    /// Builds the span that ends at this catalog, without its migration. `snapshot` is given if it ends at one.
    async fn span_to(
        &self,
        control: &Control,
        catalog: Arc<Catalog>,
        snapshot: Option<Reading>,
    ) -> Result<(Span, Vec<Finding>), Cause> {
        let review = Review { baseline: &self.baseline, catalog: &catalog, can_copy: true };
        let mut findings = review.findings(control, &self.settings).await?;
        if !self.settings.feeds_mirror() {
            // A removed table stops the job until an operator accepts that change by its *token*.
            tokens::require_accepted(&self.settings, findings.iter().filter(|finding| finding.kind == Kind::Removed))?;
        } else if snapshot.is_some() {
            // With a snapshot at hand, a copy costs less than reading the span twice.
            for finding in findings.iter_mut().filter(|finding| finding.kind == Kind::NewFile) {
                finding.kind = Kind::Incomplete;
            }
        }
        for (&oid, reason) in &self.forced_copies {
            findings.push(Finding::incomplete(oid, reason.clone(), Digest::default()));
        }
        let scopes = copy_scopes(&review, &findings, self.settings.allow_removed_tables);
        let unexplained =
            findings.iter().filter(|finding| finding.kind == Kind::NewFile).map(|finding| finding.oid).collect();
        let span = Span {
            baseline: self.baseline.clone(),
            ends_at_snapshot: snapshot.is_some(),
            reading: snapshot.unwrap_or_else(|| catalog.reading.clone()),
            catalog,
            scopes,
            unexplained,
            migration: None,
            is_announced: false,
        };
        Ok((span, findings))
    }

    /// Gives a mirror's span its migration, and records that in the target. `exported` names an exported snapshot.
    async fn with_migration(&self, control: &Control, mut span: Span, exported: Option<String>) -> Result<Span, Cause> {
        let Some(previous) = self.baseline.history.clone() else { return Ok(span) };
        let mut dropped = BTreeSet::new();
        for old in previous.tables.iter().filter(|old| span.catalog.table(old.oid).is_none()) {
            if control.is_true(&format!("NOT EXISTS (SELECT FROM pg_class WHERE oid = {})", old.oid)).await? {
                dropped.insert(old.oid);
            }
        }
        let removed = tokens::removed_from_mirror(&self.settings, &self.baseline.known, &span.catalog);
        let migration = Migration {
            id: Uuid::new_v4(),
            adopted: OnceLock::new(),
            token: removed.map(|stop| stop.token),
            previous,
            current: span.catalog.clone(),
            is_first: false,
            replaced: span.scopes.clone(),
            dropped,
            keeps_removed: self.settings.allow_removed_tables,
            requests: self.requests.iter().map(|request| request.id).collect(),
            exported,
        };
        // DDL that needs no change in the target is recorded at once, so that the program gets no record for it.
        if let Some(notes) = self.settings.mirror.get() {
            span.is_announced = !notes.record_if_target_unchanged(&migration).await?;
            if span.is_announced {
                notes.record_pending(&migration, span.end()).await?;
            }
        }
        span.migration = Some(Arc::new(migration));
        Ok(span)
    }
}

/// The rows to send again for these findings, by published table. With `keeps_removed`, a mirror's target keeps the
/// rows of removed partitions.
fn copy_scopes(review: &Review<'_>, findings: &[Finding], keeps_removed: bool) -> BTreeMap<u32, Scope> {
    let catalog = review.catalog;
    let history = review.baseline.history.as_deref();
    let mut scopes = BTreeMap::new();
    if let Some(history) = history {
        let joined = catalog.published().filter(|table| history.table(table.oid).is_none());
        scopes.extend(joined.map(|table| (table.oid, Scope::New)));
        // The stream does not delete the rows of a partition that has left its table.
        for old in history.tables.iter().filter(|old| !old.is_published()) {
            let has_stale_rows = match catalog.table(old.oid) {
                Some(now) if now.published_as == old.published_as => review.has_new_membership(now),
                _ => !keeps_removed,
            };
            if old.is_unknown && !keeps_removed {
                // The history has only its OID, so it may have been a partition of any table.
                let partitioned = catalog.published().filter(|table| table.is_partitioned);
                scopes.extend(partitioned.map(|table| (table.oid, Scope::Whole)));
            } else if old.is_hidden() && has_stale_rows {
                add_scope(&mut scopes, catalog, old.published_as, history.top_bound(old));
            }
        }
    }
    if review.is_publication_altered() {
        scopes.extend(catalog.published().map(|table| (table.oid, Scope::Whole)));
    }
    for finding in findings.iter().filter(|finding| finding.kind == Kind::Incomplete) {
        let Some(table) = catalog.table(finding.oid) else { continue };
        if table.published_as == NO_TABLE {
            // Its partitions are published separately.
            catalog.storage_of(table.oid).for_each(|part| add_scope(&mut scopes, catalog, part.oid, None));
        } else {
            // Only a mirror can replace part of a table.
            add_scope(&mut scopes, catalog, table.published_as, history.and(catalog.top_bound(table)));
        }
    }
    scopes
}

/// Adds the partition with this bound, or the whole table if the bound cannot be written as a condition.
fn add_scope(scopes: &mut BTreeMap<u32, Scope>, catalog: &Catalog, oid: u32, bound: Option<&str>) {
    let Some(table) = catalog.table(oid).filter(|table| table.is_published()) else { return };
    let bound = bound.filter(|bound| table.partition_column.is_some() && within(bound, "").is_some());
    match (scopes.entry(oid).or_insert(Scope::Partitions(BTreeSet::new())), bound) {
        (Scope::Partitions(bounds), Some(bound)) => drop(bounds.insert(bound.to_owned())),
        (scope, _) => *scope = Scope::Whole,
    }
}

/// Waits until all DDL that a reading has seen is flushed. Returns `None` if more DDL comes first.
async fn await_flushed_ddl(control: &Control, first: &Reading) -> Result<Option<Reading>, Cause> {
    let deadline = Instant::now() + control.server.async_commit_delay();
    loop {
        let is_late = Instant::now() >= deadline;
        let reading = control.reading().await?;
        if reading.fingerprint != first.fingerprint {
            return Ok(None);
        } else if is_late || reading.flushed >= first.inserted {
            return Ok(Some(reading));
        }
        sleep(FLUSH_POLL).await;
    }
}
