//! Prepares the commit that takes a job past DDL, and that copies the tables whose contents are not proven.
//!
//! DDL has no place in the stream, so all transactions from the position to a moment after the DDL form one span.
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
    checks,
    known::Digest,
    mark::Reading,
    migration::{Migration, Scope},
    publication::Control,
    review::{Baseline, Finding, Kind, Review},
    settings::Settings,
    snapshot::{Frozen, Snapshot},
    tokens,
};
use crate::sink::mirror::Request;

const SETTLE_POLL: Duration = Duration::from_millis(50);
/// After this many changes of the catalog during the preparation, a snapshot fixes the span's end.
const SETTLE_ATTEMPTS: u32 = 3;
/// Separates the indexes of copied rows from those of a snapshot that ended at the same LSN.
const FIRST_INDEX: u64 = 1 << 48;

/// By OID, why a table must be copied although the catalog does not show it. An unknown OID only forces a snapshot.
pub(super) type Doubts = BTreeMap<u32, String>;

/// The stream has shown something that the span did not provide for, and must be read again.
#[derive(Debug, thiserror::Error)]
#[error("{}; reading again from the last checkpoint", distinct_reasons(.0))]
pub(super) struct Redo(pub(super) Doubts);

fn distinct_reasons(doubts: &Doubts) -> String {
    let reasons: BTreeSet<_> = doubts.values().map(String::as_str).collect();
    Vec::from_iter(reasons).join("; ")
}

impl Redo {
    pub(super) fn of(oids: impl IntoIterator<Item = u32>, reason: &str) -> Cause {
        Cause::temporary(Self(oids.into_iter().map(|oid| (oid, reason.to_owned())).collect()))
    }
}

pub(super) struct Span {
    /// The state at the span's start.
    pub(super) baseline: Baseline,
    pub(super) catalog: Arc<Catalog>,
    /// The span has the transactions before `reading.flushed`.
    pub(super) reading: Reading,
    /// The reading is that of a snapshot, and so sees all those transactions.
    pub(super) is_exact: bool,
    pub(super) scopes: BTreeMap<u32, Scope>,
    /// The tables whose new files a truncation may still explain.
    pub(super) suspects: BTreeSet<u32>,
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
        self.is_for_mirror() && self.is_exact && self.catalog.published().all(|table| self.is_copied(table.oid))
    }
}

pub(super) struct Repair {
    pub(super) settings: Settings,
    pub(super) baseline: Baseline,
    pub(super) start: Lsn,
    pub(super) doubts: Doubts,
    pub(super) requests: Vec<Request>,
    /// How long to wait for open transactions, if the span can be left for later.
    pub(super) max_wait: Option<Duration>,
}

impl Repair {
    pub(super) async fn prepare(mut self) -> Result<(Span, Option<Box<Snapshot>>), Cause> {
        let mut control = Control::open(&self.settings.publication).await?.for_mirror(self.settings.feeds_mirror());
        for request in &mut self.requests {
            let is_gone = |pid| format!("NOT EXISTS (SELECT FROM pg_stat_activity WHERE pid = {pid})");
            // A request becomes a doubt. That of a verification has OID 0, and is withdrawn if its process is gone.
            match request.requester {
                Some(pid) if control.is_true(&is_gone(pid)).await? => request.withdraw(),
                _ => drop(self.doubts.insert(request.table, request.reason.clone())),
            }
        }
        // A span that copies no table needs no snapshot.
        for _ in 0..SETTLE_ATTEMPTS {
            let catalog = Arc::new(control.catalog().await?);
            let (mut span, _) = self.examine(&control, catalog, None).await?;
            if !self.doubts.is_empty() || span.scopes.values().any(|scope| *scope != Scope::New) {
                break;
            }
            if let Some(reading) = settled(&control, &span.catalog.reading).await? {
                span.reading = reading;
                return Ok((self.with_migration(&control, span, None).await?, None));
            }
        }
        loop {
            if let Some(prepared) = self.with_snapshot(&mut control).await? {
                return Ok(prepared);
            }
            tracing::info!("the source was altered while a snapshot was starting; trying again");
        }
    }

    /// Ends the span at a new snapshot. Returns `None` if DDL came in between, so that the caller must try again.
    async fn with_snapshot(&self, control: &mut Control) -> Result<Option<(Span, Option<Box<Snapshot>>)>, Cause> {
        control.require_slots(1).await?;
        let Some(mut frozen) = Frozen::begin(&self.settings, control, self.max_wait).await? else { return Ok(None) };
        let (span, findings) = self.examine(control, frozen.catalog.clone(), Some(frozen.reading.clone())).await?;
        if !frozen.lock(&self.settings, control, &span.scopes).await? {
            return Ok(None);
        }
        for reason in findings.iter().map(|finding| &finding.text).collect::<BTreeSet<_>>() {
            tracing::info!(reason, "taking a snapshot of the source");
        }
        let is_exported = self.requests.iter().any(Request::is_verification);
        let exported = if is_exported { Some(frozen.export().await?) } else { None };
        let span = self.with_migration(control, span, exported).await?;
        // The copied rows must sort before the transactions that follow them.
        let next = if span.is_for_mirror() { self.start } else { span.end() };
        let place = (Lsn(next.0.saturating_sub(1)), FIRST_INDEX);
        let snapshot =
            Snapshot::start(&self.settings, frozen, control, &span.scopes, span.migration.clone(), place).await?;
        Ok(Some((span, Some(snapshot))))
    }

    /// Reviews a catalog, and builds the span without its migration. `frozen` is the reading of its snapshot, if any.
    async fn examine(
        &self,
        control: &Control,
        catalog: Arc<Catalog>,
        frozen: Option<Reading>,
    ) -> Result<(Span, Vec<Finding>), Cause> {
        let review = Review { baseline: &self.baseline, catalog: &catalog, can_copy: true };
        let mut findings = findings(control, &self.settings, &review).await?;
        if !self.settings.feeds_mirror() {
            tokens::require_accepted(&self.settings, findings.iter().filter(|finding| finding.kind == Kind::Removed))?;
        } else if frozen.is_some() {
            // With a snapshot at hand, a copy costs less than reading the span twice.
            for finding in findings.iter_mut().filter(|finding| finding.kind == Kind::NewFile) {
                finding.kind = Kind::Gap;
            }
        }
        for (&oid, reason) in &self.doubts {
            // Zero is no table in a doubt, but all tables in a finding, so an OID that matches nothing replaces it.
            let oid = if oid == 0 { u32::MAX } else { oid };
            findings.push(Finding::gap(oid, reason.clone(), Digest::default()));
        }
        let scopes = review.scopes(&findings, self.settings.allow_removed_tables);
        let suspects =
            findings.iter().filter(|finding| finding.kind == Kind::NewFile).map(|finding| finding.oid).collect();
        let span = Span {
            baseline: self.baseline.clone(),
            is_exact: frozen.is_some(),
            reading: frozen.unwrap_or_else(|| catalog.reading.clone()),
            catalog,
            scopes,
            suspects,
            migration: None,
            is_announced: false,
        };
        Ok((span, findings))
    }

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
        // A program between the source and the mirror gets no record for DDL that does not concern its rows.
        if let Some(notes) = self.settings.mirror.get() {
            span.is_announced = !notes.pass_quietly(&migration).await?;
            if span.is_announced {
                notes.announce(&migration, span.end()).await?;
            }
        }
        span.migration = Some(Arc::new(migration));
        Ok(span)
    }
}

/// The findings of a review that no proof and no option dismisses.
pub(super) async fn findings(
    control: &Control,
    settings: &Settings,
    review: &Review<'_>,
) -> Result<Vec<Finding>, Cause> {
    checks::check_tables(review.catalog, settings).map_err(Cause::new)?;
    let mut findings = Vec::new();
    for mut finding in review.findings(&settings.publication.name) {
        let is_allowed = finding.kind == Kind::Removed && settings.allow_removed_tables;
        if is_allowed || any_holds(control, &finding.proofs).await? {
            continue;
        }
        if any_holds(control, &finding.leads).await? {
            finding.kind = Kind::NewFile;
        }
        findings.push(finding);
    }
    Ok(findings)
}

async fn any_holds(control: &Control, conditions: &[String]) -> Result<bool, Cause> {
    for condition in conditions {
        match control.is_true(condition).await {
            Ok(true) => return Ok(true),
            Err(error) if error.is_temporary() => return Err(error),
            // The role may lack SELECT, or the table may be gone by now.
            Ok(false) | Err(_) => {}
        }
    }
    Ok(false)
}

/// Waits until all DDL that a reading has seen is flushed. Returns `None` if more DDL comes first.
async fn settled(control: &Control, first: &Reading) -> Result<Option<Reading>, Cause> {
    let deadline = Instant::now() + control.server.async_commit_delay();
    loop {
        let is_late = Instant::now() >= deadline;
        let reading = control.reading().await?;
        if reading.fingerprint != first.fingerprint {
            return Ok(None);
        } else if is_late || reading.flushed >= first.inserted {
            return Ok(Some(reading));
        }
        sleep(SETTLE_POLL).await;
    }
}
