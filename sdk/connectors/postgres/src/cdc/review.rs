//! Finds the tables whose rows may have changed without row events in the stream, as after `ALTER COLUMN TYPE`.
//!
//! `tracker` and `span` call this after DDL. It compares the *baseline*, which describes the publication at the job's
//! position, with the present catalog. A difference is a *finding*, unless the catalog or a *proof* (an SQL condition
//! on the table's rows) shows that no value has changed. A finding makes the job copy the table, or stop.
//!
//! A table `is_named` if the publication lists it by name. It `is_listed` if it is a member in its own right, and not
//! only as a partition. It `is_created_in_place` if it has always had its schema, its parent and WAL logging, and it
//! `has_first_file` if it was never truncated or rewritten. `published_as` is 0 if only its partitions are published.

use std::sync::Arc;

use ratified_runtime::Cause;

use super::{
    attachment::Attachment,
    catalog::{Attribute, Catalog, Label, Table},
    checks,
    known::{Digest, EXPLAINED, Known, KnownTable, UNEXPLAINED, digest},
    mark::Mark,
    migration::widens,
    publication::Control,
    settings::Settings,
};

/// An OID that no table has.
pub(super) const NO_TABLE: u32 = 0;
/// The rows that are searched for one that a rewrite would have replaced.
const SAMPLE_ROWS: u32 = 10_000;

#[derive(Debug, Clone, Default)]
pub(super) struct Baseline {
    pub(super) known: Known,
    /// Tells which catalog rows are newer than the position. Positions of 0.2.0 have none.
    pub(super) mark: Option<Mark>,
    /// The full definitions, which only a mirror keeps.
    pub(super) history: Option<Arc<Catalog>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// The stream lacks rows or values.
    Incomplete,
    /// The table has a new file, which a truncation in the stream may still explain.
    NewFile,
    /// The table was dropped, or has left the publication.
    Removed,
}

#[derive(Debug, Clone)]
pub(super) struct Finding {
    pub(super) kind: Kind,
    pub(super) oid: u32,
    pub(super) text: String,
    /// Identifies this change. An operator's `accept` token derives from it, and so accepts no later change.
    pub(super) event: Digest,
    /// If one of these holds, the finding is dismissed.
    proofs: Vec<String>,
    /// If one of these holds, the finding becomes a [`Kind::NewFile`], which the stream may still explain.
    weak_proofs: Vec<String>,
}

impl Finding {
    pub(super) fn incomplete(oid: u32, text: String, event: Digest) -> Self {
        Self { kind: Kind::Incomplete, oid, text, event, proofs: Vec::new(), weak_proofs: Vec::new() }
    }

    pub(super) fn new_file(table: &Table) -> Self {
        let change = if table.has_first_file() {
            "joined the publication"
        } else if table.is_published() {
            "was rewritten"
        } else {
            "was truncated or rewritten as a single partition"
        };
        Self::incomplete(table.oid, format!("table {table} {change}"), digest(&(table.oid, table.file)))
    }
}

pub(super) struct Review<'a> {
    pub(super) baseline: &'a Baseline,
    pub(super) catalog: &'a Catalog,
    /// A finding costs only a copy. Without this it stops the job, so weaker evidence is enough to dismiss it.
    pub(super) can_copy: bool,
}

impl Review<'_> {
    /// The findings that no proof and no option dismisses.
    pub(super) async fn findings(&self, control: &Control, settings: &Settings) -> Result<Vec<Finding>, Cause> {
        checks::check_tables(self.catalog, settings).map_err(Cause::new)?;
        let mut findings = Vec::new();
        for mut finding in self.differences(&settings.publication.name) {
            let is_allowed = finding.kind == Kind::Removed && settings.allow_removed_tables;
            if is_allowed || any_holds(control, &finding.proofs).await? {
                continue;
            }
            if any_holds(control, &finding.weak_proofs).await? {
                finding.kind = Kind::NewFile;
            }
            findings.push(finding);
        }
        Ok(findings)
    }

    /// Whether the publication itself was altered or replaced, which concerns all its tables.
    pub(super) fn is_publication_altered(&self) -> bool {
        self.baseline.known.version != digest(&self.catalog.version)
    }

    fn is_mirror(&self) -> bool {
        self.baseline.history.is_some()
    }

    fn differences(&self, publication: &str) -> Vec<Finding> {
        let known = &self.baseline.known;
        let mut findings = Vec::new();
        if self.is_publication_altered() {
            let text = format!("publication {publication:?} was altered or replaced");
            findings.push(Finding::incomplete(NO_TABLE, text, digest(&self.catalog.version)));
        }
        for table in &self.catalog.tables {
            match known.tables.get(&table.oid) {
                None => findings.extend(self.check_new_member(table)),
                Some(old) => findings.extend(self.check_membership(table, old).or_else(|| self.check_file(table, old))),
            }
            if let Some(change) = self.changed_values(table) {
                let columns: Vec<_> = table.columns.iter().map(|column| column.version).collect();
                let labels = self.catalog.types.iter().flat_map(|kind| kind.labels.iter().flatten());
                let event = digest(&(table.oid, columns, labels.map(|label| label.version).collect::<Vec<_>>()));
                findings.push(Finding::incomplete(table.oid, change, event));
            }
            findings.extend(self.check_default_partition(table));
        }
        for (oid, old) in known.tables.iter().filter(|(oid, _)| self.catalog.table(**oid).is_none()) {
            let text = format!("table {} (OID {oid}) was dropped, detached or removed from the publication", old.name);
            let event = digest(&("removed", oid, old.membership));
            findings.push(Finding { kind: Kind::Removed, ..Finding::incomplete(*oid, text, event) });
        }
        findings
    }

    /// Whether a catalog row is certain to be as old as the position. A `version` is the row's `xmin`.
    fn predates_position(&self, version: u32) -> bool {
        self.baseline.mark.as_ref().is_some_and(|mark| !mark.precedes(version, &self.catalog.reading))
    }

    /// Without a mark, a row neither predates nor postdates the position.
    fn postdates_position(&self, version: u32) -> bool {
        self.baseline.mark.is_some() && !self.predates_position(version)
    }

    /// Whether the table has joined the publication since the position, or has a new parent, filter or column list.
    pub(super) fn has_new_membership(&self, table: &Table) -> bool {
        self.baseline.known.tables.get(&table.oid).is_none_or(|old| old.membership != digest(&table.membership))
    }

    fn is_unchanged_member(&self, table: &Table) -> bool {
        !self.catalog.ancestry(table).any(|above| self.has_new_membership(above))
    }

    /// Whether the table was created as a member, through its parent, its schema or `FOR ALL TABLES`.
    fn was_created_as_member(&self, table: &Table) -> bool {
        let is_by_parent = |parent: &Table| self.is_unchanged_member(parent) || self.was_created_as_member(parent);
        let is_by_listing = table.is_listed && table.listed_version.is_none_or(|xid| self.predates_position(xid));
        table.is_created_in_place
            && !table.is_named
            && !self.baseline.known.tables.contains_key(&table.oid)
            && self.catalog.table(table.parent).map_or(is_by_listing, is_by_parent)
    }

    /// A finding if a table may have had rows before it joined the publication. The stream lacks those.
    fn check_new_member(&self, table: &Table) -> Option<Finding> {
        // The partitions of a partitioned table are examined one by one.
        if self.was_created_as_member(table) || (table.is_partitioned && !table.is_named) {
            return None;
        }
        let event = digest(&(table.oid, digest(&table.membership)));
        let mut finding = Finding::incomplete(table.oid, format!("table {table} joined the publication"), event);
        // An empty file proves nothing if a hidden partition was truncated, because the stream omits that.
        if !table.is_named && (table.is_published() || table.has_first_file()) {
            finding.proofs.push(format!("pg_relation_size({}::oid) = 0", table.oid));
        }
        // If `ATTACH` may have waited for its lock, others could write meanwhile, so the stream must confirm the proof.
        if !table.attachment.as_ref().is_some_and(Attachment::may_have_waited) {
            finding.proofs.extend(self.proofs_of_empty_attachment(table));
        } else if !self.can_copy {
            finding.weak_proofs = self.proofs_of_empty_attachment(table);
        }
        Some(finding)
    }

    /// The proofs that a partition had no rows when it was attached. A mirror copies the partition instead.
    fn proofs_of_empty_attachment(&self, table: &Table) -> Vec<String> {
        let is_provable = !self.is_mirror()
            && table.has_first_file()
            && self.catalog.table(table.parent).is_some_and(|parent| self.is_unchanged_member(parent));
        let Some(attachment) = table.attachment.as_ref().filter(|_| is_provable) else { return Vec::new() };
        self.catalog.containers(table).filter_map(|rows| attachment.proof(table.oid, &rows)).collect()
    }

    /// A finding if the membership of the table or an ancestor has changed, so that the stream may lack some changes.
    fn check_membership(&self, table: &Table, old: &KnownTable) -> Option<Finding> {
        let mut listings = [table.listed_version, table.schema_version].into_iter().flatten();
        // A row filter takes effect when the table's schema leaves the publication.
        let is_still_listed = table.is_listed && !table.has_filter && listings.all(|xid| self.predates_position(xid));
        // A mirror attaches a partition only while it is empty.
        let must_attach = self.is_mirror() && table.parent != 0 && self.has_new_membership(table);
        let is_streamed_as_before = table.published_as == 0 || (table.is_published() && old.shape.is_some());
        if is_still_listed && is_streamed_as_before && !must_attach {
            return None;
        }
        let cause = self.catalog.ancestry(table).find(|above| self.has_new_membership(above))?;
        let text =
            format!("table {table} left the publication and returned, or has a new parent, row filter or column list");
        Some(Finding::incomplete(table.oid, text, digest(&cause.membership)))
    }

    /// A finding if the table has a new file, unless the stream or another check accounts for that. `TRUNCATE`,
    /// `VACUUM FULL` and `CLUSTER` give it one too, but a rewrite by `ALTER TABLE` can change its values.
    fn check_file(&self, table: &Table, old: &KnownTable) -> Option<Finding> {
        let has_altered_columns = old.versions != KnownTable::versions_of(table);
        let is_explained = old.file == EXPLAINED && !(self.can_copy && has_altered_columns); // Only 0.2.0 wrote it.
        if old.file == table.file || is_explained {
            return None;
        }
        let mut finding = Finding { kind: Kind::NewFile, ..Finding::new_file(table) };
        if old.file == UNEXPLAINED {
            return Some(finding);
        }
        // A rewrite replaces the TOAST table. A table that is published by name cannot have been unlogged.
        let has_same_toast = table.toast_version.is_some_and(|version| self.predates_position(version));
        let was_not_rewritten = has_same_toast || (table.is_named && !has_altered_columns);
        // The stream has the truncations of a published table, unless the publication leaves them out on purpose.
        let is_streamed = table.is_published() && was_not_rewritten;
        let may_be_omitted_truncation = !self.catalog.publishes_truncate && !has_altered_columns;
        let is_left_to_schema_policy = !self.can_copy && has_altered_columns && self.has_new_shape(table.published_as);
        if is_streamed || may_be_omitted_truncation || is_left_to_schema_policy {
            return None;
        }
        // VACUUM FULL and CLUSTER keep the id of each row's transaction. Any other rewrite replaces all of them.
        let mut conditions = Vec::new();
        if let Some(mark) = &self.baseline.mark {
            // Some row is older than the position. The age of a very old frozen row can wrap around.
            conditions.push(format!("bool_or(age(xmin) > age('{}'::xid) OR age(xmin) < -1000000)", mark.oldest));
        }
        if !self.can_copy && table.is_published() && !has_altered_columns {
            // Weaker evidence: no row is from the transaction that last altered the table.
            conditions.push(format!("bool_or(xmin = '{}'::xid) IS NOT TRUE", table.version));
        }
        if !conditions.is_empty() {
            let sample = format!("SELECT xmin FROM ONLY {} LIMIT {SAMPLE_ROWS}", table.quoted());
            finding.proofs.push(format!("SELECT {} FROM ({sample}) AS sample", conditions.join(" OR ")));
        }
        // A mirror cannot take the rows of a reloaded partition before the old ones are gone.
        let is_mirrored_partition = table.is_hidden() && self.is_mirror();
        if self.can_copy && (has_altered_columns || is_mirrored_partition) {
            finding.kind = Kind::Incomplete;
        }
        Some(finding)
    }

    fn has_new_shape(&self, oid: u32) -> bool {
        let pair = self.catalog.table(oid).zip(self.baseline.known.tables.get(&oid));
        pair.is_some_and(|(table, old)| old.shape.is_some() && old.shape != KnownTable::of(table).shape)
    }

    /// Describes DDL that may have changed stored values without a rewrite.
    fn changed_values(&self, table: &Table) -> Option<String> {
        if !table.is_published() {
            return None;
        }
        let last_label = self.baseline.mark.as_ref().map_or(0, |mark| mark.last_label); // The newest label's OID.
        let is_renamed = |label: &Label| label.oid <= last_label && self.postdates_position(label.version);
        for user_type in table.published_columns().flat_map(|column| self.catalog.types_in(column.type_id.0)) {
            if user_type.labels.iter().flatten().any(is_renamed) {
                return Some(format!("a value of enum {}, which table {table} uses, was renamed", user_type.name));
            }
            if self.is_mirror() && user_type.field_versions.iter().any(|version| self.postdates_position(*version)) {
                return Some(format!("type {}, which table {table} uses, was altered", user_type.name));
            }
        }
        match &self.baseline.history {
            Some(history) => self.changed_mirror_values(table, history).map(|change| format!("table {table} {change}")),
            None => self.baseline.known.tables.get(&table.oid)?.replacement(&KnownTable::of(table)),
        }
    }

    /// A mirror is stricter, because its target must get the values that the source gave to existing rows.
    fn changed_mirror_values(&self, table: &Table, history: &Catalog) -> Option<String> {
        let Some(old) = history.table(table.oid) else {
            let is_original = usize::from(table.last_number) == table.columns.len()
                && table.columns.iter().all(|column| column.version == table.first_version);
            let has_old_partitions = self.catalog.storage_of(table.oid).any(|part| history.table(part.oid).is_some());
            let is_empty_partition = table.parent != 0 && !table.is_created_in_place;
            let is_proven = (is_original || is_empty_partition) && !has_old_partitions;
            return if is_proven { None } else { Some("is new, and was altered".to_owned()) };
        };
        let is_reused = || history.names().contains(&table.key()) || self.catalog.names().contains(&old.key());
        if old.is_unknown || !old.is_published() {
            return Some("has no recorded definition".to_owned());
        } else if old.key() != table.key() && is_reused() {
            return Some("has exchanged names with another table".to_owned());
        } else if old.key_numbers() != table.key_numbers() {
            return Some("has another key".to_owned());
        }
        let column = table.published_columns().find(|column| !self.has_known_values(old, table, column))?;
        Some(format!("may have new values in column {:?}", column.name))
    }

    /// Whether a column has kept its values, or was added with one value for all rows.
    fn has_known_values(&self, old: &Table, table: &Table, column: &Attribute) -> bool {
        if old.column_named(&column.name).is_some_and(|other| other.number != column.number) {
            return false;
        }
        let Some(was) = old.column(column.number) else {
            return column.number > old.last_number && self.has_initial_value(table, &column.name);
        };
        let is_old_name_taken = was.name != column.name && table.column_named(&was.name).is_some();
        let keeps_values = was.type_id == column.type_id || widens(&was.type_name, &column.type_name);
        was.is_published && !is_old_name_taken && keeps_values
    }

    /// Whether the catalog still has the one value that an added column gave to all rows. A rewrite erases it.
    fn has_initial_value(&self, table: &Table, name: &str) -> bool {
        let initial = self.catalog.initial_value(table.oid, name);
        self.catalog.storage_of(table.oid).all(|part| {
            let own = part.column_named(name).and_then(|column| column.initial.as_deref());
            match self.baseline.known.tables.get(&part.oid) {
                Some(old) => old.file == part.file && own == initial,
                None => part.file == part.oid && (own.is_none() || own == initial),
            }
        })
    }

    /// A mirror's default partition must give up the rows within the bound of a new partition before that is created.
    fn check_default_partition(&self, table: &Table) -> Option<Finding> {
        if !self.is_mirror() || !self.has_new_membership(table) {
            return None;
        }
        let default = self.catalog.default_beside(table)?;
        let oid = if table.is_hidden() { table.oid } else { default.oid };
        Some(Finding::incomplete(oid, format!("table {table} was added beside a default partition"), Digest::default()))
    }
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
