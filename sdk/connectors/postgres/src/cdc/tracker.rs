//! Watches for DDL, which the stream does not carry. `Stream` calls this before it passes the horizon.
//!
//! The catalog shows the present, while the stream may lag. The stream passes a transaction only after a reading of the
//! catalog that sees it. A job other than a mirror gets each row with the columns of its time, so it compares columns
//! with the *baseline*, the publication as of its position, only once the stream has reached the moment of the reading.
//! A table's *shape* is a digest of its names and types. A `Reread` error makes the source read again, with copies of
//! some tables. `tokens` fails on a change that neither an operator nor a setting has allowed.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use ratified_runtime::Cause;
use tokio::time::Instant;

use super::{
    CdcPosition, Change, Lsn, TableSchema,
    attachment::first_writer,
    catalog::{Catalog, Relation, Table},
    checks, control_tables,
    decoder::Definition,
    known::{Known, KnownTable, UNEXPLAINED, shape},
    layout::Layout,
    mark::{Mark, Reading},
    memory::Memory,
    publication::{Control, query_json},
    record::Commit,
    review::{Baseline, Finding, Kind, NO_TABLE, Review},
    settings::Settings,
    span::{Reread, Span},
    tokens,
};

/// The pause between readings is this multiple of a reading's duration, within the bounds below.
const PAUSE_FACTOR: u32 = 10;
const MIN_PAUSE: Duration = Duration::from_millis(200);
const MAX_PAUSE: Duration = Duration::from_secs(5);

#[derive(Clone)]
struct ReviewedReading {
    reading: Reading,
    catalog: Arc<Catalog>,
    at: Instant,
}

pub(super) struct Tracker {
    pub(super) control: Control,
    settings: Settings,
    pub(super) baseline: Baseline,
    /// `baseline.known` has changed since it was last copied to the position.
    is_position_outdated: bool,
    /// The reading that sets the horizon.
    latest: ReviewedReading,
    /// The reading whose columns are compared with the baseline, once the stream has reached it.
    pending: ReviewedReading,
    /// The fingerprint of the catalog whose definitions were compared in full.
    compared_fingerprint: String,
    next_read: Instant,
    /// For each new partition that the stream has yet to explain, the transaction that wrote its first row.
    first_writers: BTreeMap<u32, u32>,
    /// The catalog has a change that the stream cannot pass without a [`Span`], or a mirror lacks its history.
    pub(super) needs_span: bool,
    /// The stream has reached the first reading.
    pub(super) has_caught_up: bool,
    /// All WAL up to the horizon is checked, so only new WAL needs another reading.
    pub(super) is_settled: bool,
}

impl Tracker {
    pub(super) async fn open(
        control: Control,
        settings: &Settings,
        position: &CdcPosition,
        memory: &Memory,
    ) -> Result<Self, Cause> {
        let catalog = Arc::new(control.catalog().await?);
        let history = memory.history.as_deref();
        let known = Known::decode(&position.tables)?.without_control_tables(&catalog);
        let is_mirror = settings.feeds_mirror();
        // A mirror's history may be ahead of the position, so it keeps only the definitions that match `known`. If the
        // target has missed a migration, the next span must start from the older history instead.
        let restored = match &memory.history {
            Some(history) if memory.is_history_behind => Some(history.clone()),
            _ => is_mirror.then(|| Arc::new(known.definitions(history, &catalog))),
        };
        let latest = ReviewedReading { reading: catalog.reading.clone(), catalog, at: Instant::now() };
        let mut tracker = Self {
            control,
            settings: settings.clone(),
            baseline: Baseline { known, mark: position.mark.clone(), history: restored },
            is_position_outdated: false,
            pending: latest.clone(),
            compared_fingerprint: String::new(),
            next_read: latest.at,
            first_writers: BTreeMap::new(),
            latest: latest.clone(),
            needs_span: is_mirror && history.is_none(),
            has_caught_up: false,
            is_settled: false,
        };
        checks::check_tables(&latest.catalog, settings).map_err(Cause::new)?;
        tracker.move_horizon(latest).await?;
        Ok(tracker)
    }

    fn is_mirror(&self) -> bool {
        self.baseline.history.is_some()
    }

    pub(super) fn catalog(&self) -> &Catalog {
        &self.latest.catalog
    }

    /// Transactions that committed before this LSN are checked, provided that they are [covered](Self::covers).
    pub(super) fn horizon(&self) -> Lsn {
        self.latest.reading.flushed
    }

    pub(super) fn covers(&self, commit: Commit) -> bool {
        commit.lsn < self.horizon() && commit.xid.is_none_or(|xid| self.latest.reading.sees(xid))
    }

    /// Updates a position's copy of the state.
    pub(super) fn store_in(&mut self, position: &mut CdcPosition) -> Result<(), Cause> {
        if std::mem::take(&mut self.is_position_outdated) {
            position.tables = self.baseline.known.encode()?;
        }
        position.mark.clone_from(&self.baseline.mark);
        Ok(())
    }

    /// Whether the horizon includes all commits that the pending reading saw, also asynchronous ones.
    fn horizon_includes_pending(&self) -> bool {
        self.horizon() >= self.pending.reading.inserted
            || self.latest.at >= self.pending.at + self.control.server.async_commit_delay()
    }

    pub(super) fn is_reading_due(&self) -> bool {
        Instant::now() >= self.next_read
    }

    /// Whether the next [`advance`](Self::advance) may stop the job.
    pub(super) fn expects_stop(&self) -> bool {
        let differs = |table: &Table| {
            let old = self.baseline.known.tables.get(&table.oid);
            old.is_some_and(|old| old.file == UNEXPLAINED || old.shape != KnownTable::of(table).shape)
        };
        self.needs_comparison() && self.horizon_includes_pending() && self.pending.catalog.tables.iter().any(differs)
    }

    fn needs_comparison(&self) -> bool {
        !self.is_mirror() && self.compared_fingerprint != self.pending.reading.fingerprint
    }

    async fn take_reading(&mut self) -> Result<ReviewedReading, Cause> {
        let at = Instant::now();
        let mut read = ReviewedReading { reading: self.control.reading().await?, at, ..self.latest.clone() };
        // A span reads the catalog itself.
        if read.reading.fingerprint != read.catalog.reading.fingerprint && !self.is_mirror() {
            read.catalog = Arc::new(self.control.catalog().await?);
            read.reading = read.catalog.reading.clone();
            self.control.forget_types();
        }
        self.next_read = Instant::now() + (at.elapsed() * PAUSE_FACTOR).clamp(MIN_PAUSE, MAX_PAUSE);
        Ok(read)
    }

    /// Takes a new reading. `is_at_horizon` tells whether the stream has passed everything before the last one.
    pub(super) async fn advance(&mut self, is_at_horizon: bool) -> Result<(), Cause> {
        let has_reached_pending = is_at_horizon && self.horizon_includes_pending();
        let read = self.take_reading().await?;
        self.move_horizon(read).await?;
        self.is_settled = has_reached_pending && self.pending.reading.flushed == self.horizon();
        if has_reached_pending && !self.needs_span {
            // A first row may be newer than that reading, and so still ahead in the stream.
            if self.needs_comparison() && self.first_writers.values().all(|xid| self.pending.reading.sees(*xid)) {
                self.compare_definitions(&self.pending.catalog.clone())?;
            }
            self.pending = self.latest.clone();
            self.has_caught_up = true;
        }
        Ok(())
    }

    /// Moves the horizon to a reading. If that needs a span, it sets `needs_span` and leaves the horizon where it is.
    /// If it needs an operator, it fails.
    async fn move_horizon(&mut self, read: ReviewedReading) -> Result<(), Cause> {
        if self.baseline.mark.as_ref().is_none_or(|mark| mark.fingerprint != read.reading.fingerprint) {
            if self.is_mirror() {
                self.needs_span = true;
                return Ok(());
            }
            let review =
                Review { baseline: &self.baseline, catalog: &read.catalog, can_copy: self.settings.copies_tables };
            let findings = review.findings(&self.control, &self.settings).await?;
            // A `NewFile` may still be explained by the stream. `Incomplete` means that the stream lacks rows or
            // values, and `Removed` that a table was dropped or has left the publication.
            let (unexplained, mut stops): (Vec<_>, Vec<_>) =
                findings.into_iter().partition(|finding| finding.kind == Kind::NewFile);
            stops.retain(|finding| finding.kind == Kind::Removed || !self.skips_copies());
            if self.settings.copies_tables && stops.iter().any(|finding| finding.kind == Kind::Incomplete) {
                self.needs_span = true;
                return Ok(());
            }
            tokens::require_accepted(&self.settings, stops.iter())?;
            self.baseline.known.follow(&read.catalog, &unexplained.iter().map(|finding| finding.oid).collect());
            self.is_position_outdated = true;
        }
        self.baseline.mark = Some(Mark::of(&read.catalog, &read.reading));
        self.latest = read;
        self.find_first_writers().await
    }

    async fn find_first_writers(&mut self) -> Result<(), Cause> {
        let catalog = self.latest.catalog.clone();
        for table in catalog.tables.iter().filter(|table| table.has_first_file()) {
            if !self.baseline.known.has_unexplained_file(table.oid) || self.first_writers.contains_key(&table.oid) {
                continue;
            }
            for rows in catalog.containers(table) {
                match query_json(&self.control.session, &first_writer(table.oid, &rows), &[]).await {
                    Ok(Some(xid)) => drop(self.first_writers.insert(table.oid, xid)),
                    Ok(None) => self.explain_first_file(table.oid),
                    Err(error) if error.is_temporary() => return Err(error),
                    // The role may lack SELECT here. If no query works, the file stays unexplained.
                    Err(_) => continue,
                }
                break;
            }
        }
        Ok(())
    }

    /// Accepts a partition's first file, whose number is the partition's OID.
    fn explain_first_file(&mut self, oid: u32) {
        self.first_writers.remove(&oid);
        self.baseline.known.tables.entry(oid).and_modify(|known| known.file = oid);
        self.is_position_outdated = true;
    }

    /// A partition was empty when it was attached if the stream has the transaction that wrote its first row.
    pub(super) fn note_row(&mut self, change: &Change) {
        while let Some((&oid, _)) = self.first_writers.iter().find(|(oid, xid)| {
            change.commit.xid == Some(**xid)
                && self.latest.catalog.table(**oid).is_some_and(|table| table.published_as == change.table.oid)
        }) {
            self.explain_first_file(oid);
        }
    }

    /// Adopts the state at the end of a span, before any of its records is delivered.
    pub(super) fn enter_span(&mut self, span: &Span) {
        let catalog = &span.catalog;
        self.baseline.known.follow(catalog, &span.unexplained);
        if self.is_mirror() {
            for table in &catalog.tables {
                let mut known = KnownTable::of(table);
                if span.unexplained.contains(&table.oid) && !span.is_copied(table.published_as) {
                    known.file = UNEXPLAINED;
                }
                self.baseline.known.tables.insert(table.oid, known);
            }
            self.baseline.history = Some(catalog.clone());
        }
        self.baseline.mark = Some(Mark::of(catalog, &span.reading));
        self.latest = ReviewedReading { reading: span.reading.clone(), catalog: catalog.clone(), at: Instant::now() };
        self.pending = self.latest.clone();
        self.needs_span = false;
        self.is_position_outdated = true;
        self.is_settled = false;
        self.control.forget_types();
    }

    /// Applies the policy for schema changes to the tables whose copy follows the span's transactions.
    pub(super) fn begin_copy(&mut self, span: &Span) -> Result<(), Cause> {
        for table in span.catalog.tables.iter().filter(|table| span.is_copied(table.published_as)) {
            if table.is_published() {
                self.check_shape(&table.relation(), &span.catalog)?;
            }
            self.baseline.known.tables.insert(table.oid, KnownTable::of(table));
        }
        Ok(())
    }

    /// Whether a reading has seen the end of this transaction and of all older ones.
    pub(super) fn has_passed(&self, xid: u32) -> bool {
        self.latest.reading.oldest.wrapping_sub(xid).cast_signed() > 0
    }

    /// Takes a new reading within a span, for a transaction that was not visible yet. The span keeps its end.
    pub(super) async fn refresh_in_span(&mut self) -> Result<(), Cause> {
        let reading = self.take_reading().await?.reading;
        if reading.fingerprint != self.latest.reading.fingerprint {
            return Err(Reread::of([NO_TABLE], "the source was altered again"));
        }
        self.latest.reading = Reading { flushed: self.horizon(), ..reading };
        Ok(())
    }

    /// Ends a span. A mirror must not commit a table whose new file is still unexplained.
    pub(super) fn leave_span(&mut self) -> Result<(), Cause> {
        if self.is_mirror() {
            self.require_explained(&self.catalog().tables.iter().collect::<Vec<_>>())?;
            self.has_caught_up = true;
        }
        Ok(())
    }

    /// Checks the changes that no row has revealed. The stream has passed every transaction that `reached` saw.
    fn compare_definitions(&mut self, reached: &Catalog) -> Result<(), Cause> {
        // The stream may already have part of a later change, so such a table waits for the next round.
        let latest = self.latest.catalog.clone();
        let is_stable = |oid| reached.table(oid) == latest.table(oid);
        let tables: Vec<_> =
            reached.tables.iter().filter(|table| is_stable(table.oid) && is_stable(table.published_as)).collect();
        for table in tables.iter().filter(|table| table.is_published()) {
            self.check_shape(&table.relation(), &latest)?;
        }
        self.require_explained(&tables)?;
        self.baseline.known.tables.extend(tables.iter().map(|table| (table.oid, KnownTable::of(table))));
        self.compared_fingerprint.clone_from(&reached.reading.fingerprint);
        self.is_position_outdated = true;
        Ok(())
    }

    /// Fails for an unexplained file: with a `Reread` if the job can copy the table, or else until it is accepted.
    fn require_explained(&self, tables: &[&Table]) -> Result<(), Cause> {
        if self.skips_copies() {
            return Ok(());
        }
        let unexplained = tables.iter().filter(|table| self.baseline.known.has_unexplained_file(table.oid));
        let findings: Vec<_> = unexplained.map(|table| Finding::new_file(table)).collect();
        if !findings.is_empty() && self.can_copy() {
            let forced_copies = findings.into_iter().map(|finding| (finding.oid, finding.text)).collect();
            return Err(Cause::temporary(Reread(forced_copies)));
        }
        tokens::require_accepted(&self.settings, findings.iter())
    }

    fn can_copy(&self) -> bool {
        self.settings.copies_tables || self.is_mirror()
    }

    /// A *rehearsal* reads the stream only to find the change that `accept` must pass, and a copy needs no `accept`.
    fn skips_copies(&self) -> bool {
        self.settings.is_rehearsal && self.can_copy()
    }

    /// Whether a relation's columns or name are subject to the policy for schema changes.
    pub(super) fn is_changed(&self, relation: &Relation) -> bool {
        let known = self.baseline.known.tables.get(&relation.oid);
        !self.is_mirror() && known.is_some_and(|known| known.shape != Some(shape(relation)))
    }

    fn check_shape(&mut self, relation: &Relation, catalog: &Catalog) -> Result<(), Cause> {
        if !self.is_changed(relation) {
            return Ok(());
        }
        let known = &self.baseline.known;
        let name = format!("{}.{}", relation.schema, relation.name);
        if let Some(reused) = known.reused_name(relation.oid, &name, catalog) {
            let change = format!("table {reused} was renamed, and another table has its name");
            tokens::require_allowed(&self.settings, &change, catalog)?;
        } else if let Some(old) = known.tables.get(&relation.oid).filter(|old| old.shape.is_some()) {
            tokens::require_allowed(&self.settings, &old.describe_difference(relation), catalog)?;
        }
        self.baseline.known.tables.entry(relation.oid).and_modify(|known| known.adopt(relation));
        self.is_position_outdated = true;
        Ok(())
    }

    /// Describes a relation from the stream. `None` means that its rows are discarded.
    pub(super) async fn resolve(
        &mut self,
        relation: &Relation,
        span: Option<&Span>,
    ) -> Result<Option<Definition>, Cause> {
        let catalog = self.latest.catalog.clone();
        let is_partitioned = catalog.table(relation.oid).is_some_and(|table| table.is_partitioned);
        let is_replaced = span.is_some_and(|span| span.is_for_mirror() && span.is_copied(relation.oid));
        if is_replaced || control_tables::includes(relation) {
            return Ok(None);
        } else if !self.is_mirror() {
            self.check_shape(relation, &catalog)?;
            let table = Arc::new(self.control.describe(relation, &catalog).await?);
            return Ok(Some(Definition { table, layout: Layout::unchanged(relation.columns.len()), is_partitioned }));
        }
        let Some(table) = catalog.table(relation.oid).filter(|table| table.is_published()) else { return Ok(None) };
        let start = span.map_or(&self.baseline, |span| &span.baseline);
        let old = start.history.as_ref().and_then(|history| history.table(table.oid)).unwrap_or(table);
        let Some((layout, converted)) = Layout::of(relation, old, table, &catalog, start.mark.as_ref()) else {
            let reason = format!("the stream has rows of table {table} with columns or a key that it no longer has");
            return Err(Reread::of([table.oid], &reason));
        };
        let migration = span.and_then(|span| span.migration.clone());
        let table = Arc::new(TableSchema { migration, ..self.control.describe(&converted, &catalog).await? });
        Ok(Some(Definition { table, layout, is_partitioned }))
    }

    /// Checks that a partition whose rows arrive under `root` is accounted for. One may have come and gone unseen.
    pub(super) fn check_partition(&self, root: u32, partition: u32, span: Option<&Span>) -> Result<(), Cause> {
        let is_removed = |oid| self.catalog().table(oid).is_none();
        let is_in_root = |catalog: &Catalog| catalog.table(partition).is_some_and(|table| table.published_as == root);
        let before_span = span.and_then(|span| span.baseline.history.as_deref());
        let is_known = is_in_root(self.catalog()) || before_span.is_some_and(is_in_root);
        let is_removal_allowed = self.settings.allow_removed_tables && is_removed(partition);
        if !self.is_mirror() || is_known || is_removal_allowed {
            return Ok(());
        }
        let needs_copy = |oid: &u32| !is_removed(*oid) && !span.is_some_and(|span| span.is_copied(*oid));
        let copies: BTreeSet<_> = [root, partition].into_iter().filter(needs_copy).collect();
        if copies.is_empty() { Ok(()) } else { Err(Reread::of(copies, "a partition was attached and removed again")) }
    }

    pub(super) fn note_truncation(&mut self, oid: u32, xid: Option<u32>) {
        let is_strict = self.can_copy(); // Only the files that `xid` itself wrote are then explained.
        self.is_position_outdated |= self.baseline.known.explain_files(oid, xid, &self.latest.catalog, is_strict);
    }
}
