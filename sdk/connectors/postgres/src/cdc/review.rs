//! Finds the tables whose rows may have changed without row events.
//!
//! A difference between a position and the catalog is a finding unless the catalog proves that no value changed.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    attachment::Attachment,
    catalog::{Attribute, Catalog, Table},
    known::{Digest, EXPLAINED, Known, KnownTable, UNEXPLAINED, digest},
    mark::Mark,
    migration::{Scope, widens, within},
};

/// The rows that are searched for one that a rewrite would have replaced.
const SAMPLE_ROWS: u32 = 10_000;

/// What is known about the publication at a position.
#[derive(Debug, Clone, Default)]
pub(super) struct Baseline {
    pub(super) known: Known,
    /// Positions of 0.2.0 have none.
    pub(super) mark: Option<Mark>,
    /// The full definitions, which only a mirror keeps.
    pub(super) history: Option<Arc<Catalog>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// The stream lacks rows or values.
    Gap,
    /// The table has a new file, which a truncation in the stream may still explain.
    NewFile,
    Removed,
}

#[derive(Debug, Clone)]
pub(super) struct Finding {
    pub(super) kind: Kind,
    /// Zero stands for all tables.
    pub(super) oid: u32,
    pub(super) text: String,
    /// No later event has the same digest, so that a token accepts one event only.
    pub(super) event: Digest,
    /// SQL conditions, each of which proves the change harmless.
    pub(super) proofs: Vec<String>,
    /// SQL conditions, each of which leaves the decision to the stream, as for [`Kind::NewFile`].
    pub(super) leads: Vec<String>,
}

impl Finding {
    pub(super) fn gap(oid: u32, text: String, event: Digest) -> Self {
        Self { kind: Kind::Gap, oid, text, event, proofs: Vec::new(), leads: Vec::new() }
    }

    pub(super) fn new_file(table: &Table) -> Self {
        let change = if table.has_first_file() {
            "joined the publication"
        } else if table.is_published() {
            "was rewritten"
        } else {
            "was truncated or rewritten as a single partition"
        };
        Self::gap(table.oid, format!("table {table} {change}"), digest(&(table.oid, table.file)))
    }
}

pub(super) struct Review<'a> {
    pub(super) baseline: &'a Baseline,
    pub(super) catalog: &'a Catalog,
    /// A finding costs a copy instead of a stop, so only proofs dismiss it.
    pub(super) can_copy: bool,
}

impl Review<'_> {
    pub(super) fn findings(&self, publication: &str) -> Vec<Finding> {
        let known = &self.baseline.known;
        let version = digest(&self.catalog.version);
        let mut findings = Vec::new();
        if known.version != version {
            findings.push(Finding::gap(0, format!("publication {publication:?} was altered or replaced"), version));
        }
        for table in &self.catalog.tables {
            match known.tables.get(&table.oid) {
                None => findings.extend(self.joined(table)),
                Some(old) => findings.extend(self.moved(table, old).or_else(|| self.rewritten(table, old))),
            }
            if let Some(change) = self.changed_values(table) {
                let columns: Vec<_> = table.columns.iter().map(|column| column.version).collect();
                let labels = self.catalog.types.iter().flat_map(|kind| kind.labels.iter().flatten());
                let event = digest(&(table.oid, columns, labels.map(|label| label.version).collect::<Vec<_>>()));
                findings.push(Finding::gap(table.oid, change, event));
            }
            findings.extend(self.displaced_rows(table));
        }
        for (oid, old) in known.tables.iter().filter(|(oid, _)| self.catalog.table(**oid).is_none()) {
            let text = format!("table {} (OID {oid}) was dropped, detached or removed from the publication", old.name);
            let event = digest(&("removed", oid, old.membership));
            findings.push(Finding { kind: Kind::Removed, ..Finding::gap(*oid, text, event) });
        }
        findings
    }

    /// Whether a catalog row is certain to be as old as the position. A `version` is the row's `xmin`.
    fn is_old(&self, version: u32) -> bool {
        self.baseline.mark.as_ref().is_some_and(|mark| !mark.precedes(version, &self.catalog.reading))
    }

    fn is_new(&self, version: u32) -> bool {
        self.baseline.mark.is_some() && !self.is_old(version)
    }

    /// Whether the table is new, or is a member in another way than at the position.
    fn has_moved(&self, table: &Table) -> bool {
        self.baseline.known.tables.get(&table.oid).is_none_or(|old| old.membership != digest(&table.membership))
    }

    /// Whether neither the table nor one above it has moved.
    fn is_old_member(&self, table: &Table) -> bool {
        !self.catalog.ancestry(table).any(|above| self.has_moved(above))
    }

    /// Whether the table was created as a member, through its parent, its schema or `FOR ALL TABLES`.
    fn is_born_member(&self, table: &Table) -> bool {
        let is_by_parent = |parent: &Table| self.is_old_member(parent) || self.is_born_member(parent);
        let is_by_listing = table.is_listed && table.listed_version.is_none_or(|version| self.is_old(version));
        table.is_created_in_place
            && !table.is_named
            && !self.baseline.known.tables.contains_key(&table.oid)
            && self.catalog.table(table.parent).map_or(is_by_listing, is_by_parent)
    }

    fn joined(&self, table: &Table) -> Option<Finding> {
        // The partitions of a partitioned table are examined one by one.
        if self.is_born_member(table) || (table.is_partitioned && !table.is_named) {
            return None;
        }
        let event = digest(&(table.oid, digest(&table.membership)));
        let mut finding = Finding::gap(table.oid, format!("table {table} joined the publication"), event);
        // The stream omits the truncation of a hidden partition.
        if !table.is_named && (table.is_published() || table.has_first_file()) {
            finding.proofs.push(format!("pg_relation_size({}::oid) = 0", table.oid));
        }
        if !table.attachment.as_ref().is_some_and(Attachment::may_have_waited) {
            finding.proofs.extend(self.was_attached_empty(table));
        } else if !self.can_copy {
            finding.leads = self.was_attached_empty(table);
        }
        Some(finding)
    }

    /// The proofs that a partition had no rows when it was attached. A mirror copies the partition instead.
    fn was_attached_empty(&self, table: &Table) -> Vec<String> {
        let is_provable = self.baseline.history.is_none()
            && table.has_first_file()
            && self.catalog.table(table.parent).is_some_and(|parent| self.is_old_member(parent));
        let Some(attachment) = table.attachment.as_ref().filter(|_| is_provable) else { return Vec::new() };
        self.catalog.containers(table).filter_map(|rows| attachment.proof(table.oid, &rows)).collect()
    }

    /// A finding if the membership of the table or an ancestor has changed, so that the stream may lack some changes.
    fn moved(&self, table: &Table, old: &KnownTable) -> Option<Finding> {
        let is_mirror = self.baseline.history.is_some();
        // A row filter takes effect when the table's schema leaves the publication.
        let is_still_listed = table.is_listed
            && !table.has_filter
            && [table.listed_version, table.schema_version].into_iter().flatten().all(|version| self.is_old(version));
        // A mirror attaches a partition only while it is empty.
        let is_attached = is_mirror && table.parent != 0 && self.has_moved(table);
        let is_own = table.published_as == 0 || (table.is_published() && old.shape.is_some());
        if is_still_listed && is_own && !is_attached {
            return None;
        }
        let cause = self.catalog.ancestry(table).find(|above| self.has_moved(above))?;
        let text =
            format!("table {table} left the publication and returned, or has a new parent, row filter or column list");
        Some(Finding::gap(table.oid, text, digest(&cause.membership)))
    }

    /// A finding if the table has a new file, unless the stream or another check accounts for that. Without `can_copy`,
    /// a finding can stop the job, so weaker evidence is accepted than for a job that only has to copy the table.
    fn rewritten(&self, table: &Table, old: &KnownTable) -> Option<Finding> {
        let has_altered_columns = old.versions != KnownTable::versions_of(table);
        if old.file == table.file || (old.file == EXPLAINED && !(self.can_copy && has_altered_columns)) {
            return None;
        }
        let mut finding = Finding { kind: Kind::NewFile, ..Finding::new_file(table) };
        if old.file == UNEXPLAINED {
            return Some(finding);
        }
        // A listed table cannot be unlogged, and the stream has the truncations of a published one.
        let is_harmless =
            table.toast_version.is_some_and(|version| self.is_old(version)) || (table.is_named && !has_altered_columns);
        if (table.is_published() && is_harmless) || !(self.catalog.publishes_truncate || has_altered_columns) {
            return None;
        } else if !self.can_copy && has_altered_columns && self.has_new_shape(table.published_as) {
            // The policy for schema changes decides.
            return None;
        }
        // VACUUM FULL and CLUSTER keep the id of each row's transaction. Any other rewrite replaces all of them.
        let mut proofs = Vec::new();
        if let Some(mark) = &self.baseline.mark {
            // The age of a very old frozen row can wrap around.
            proofs.push(format!("bool_or(age(xmin) > age('{}'::xid) OR age(xmin) < -1000000)", mark.oldest));
        }
        if !self.can_copy && table.is_published() && !has_altered_columns {
            proofs.push(format!("bool_or(xmin = '{}'::xid) IS NOT TRUE", table.version));
        }
        if !proofs.is_empty() {
            let sample = format!("SELECT xmin FROM ONLY {} LIMIT {SAMPLE_ROWS}", table.quoted());
            finding.proofs.push(format!("SELECT {} FROM ({sample}) AS sample", proofs.join(" OR ")));
        }
        // A mirror cannot take the rows of a reloaded partition before the old ones are gone.
        if self.can_copy && (has_altered_columns || (table.is_hidden() && self.baseline.history.is_some())) {
            finding.kind = Kind::Gap;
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
        let last_label = self.baseline.mark.as_ref().map_or(0, |mark| mark.last_label);
        for kind in table.published_columns().flat_map(|column| self.catalog.types_in(column.type_id.0)) {
            if kind.labels.iter().flatten().any(|label| label.oid <= last_label && self.is_new(label.version)) {
                return Some(format!("a value of enum {}, which table {table} uses, was renamed", kind.name));
            }
            if self.baseline.history.is_some() && kind.field_versions.iter().any(|version| self.is_new(*version)) {
                return Some(format!("type {}, which table {table} uses, was altered", kind.name));
            }
        }
        match &self.baseline.history {
            Some(history) => self.unproven_definition(table, history).map(|change| format!("table {table} {change}")),
            None => self.baseline.known.tables.get(&table.oid)?.replacement(&KnownTable::of(table)),
        }
    }

    /// The rules of a mirror, whose target must get the values that the source gave to existing rows.
    fn unproven_definition(&self, table: &Table, history: &Catalog) -> Option<String> {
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
    fn displaced_rows(&self, table: &Table) -> Option<Finding> {
        if self.baseline.history.is_none() || !self.has_moved(table) {
            return None;
        }
        let default = self.catalog.default_beside(table)?;
        let oid = if table.is_hidden() { table.oid } else { default.oid };
        Some(Finding::gap(oid, format!("table {table} was added beside a default partition"), Digest::default()))
    }

    /// The rows to send again for these findings, by published table.
    pub(super) fn scopes(&self, findings: &[Finding], keeps_removed: bool) -> BTreeMap<u32, Scope> {
        let mut scopes = BTreeMap::new();
        let history = self.baseline.history.as_deref();
        if let Some(history) = history {
            let joined = self.catalog.published().filter(|table| history.table(table.oid).is_none());
            scopes.extend(joined.map(|table| (table.oid, Scope::New)));
            for old in history.tables.iter().filter(|old| !old.is_published()) {
                let is_stale = match self.catalog.table(old.oid) {
                    Some(now) if now.published_as == old.published_as => self.has_moved(now),
                    _ => !keeps_removed,
                };
                if old.is_unknown && !keeps_removed {
                    // It may have been a partition of any table.
                    let partitioned = self.catalog.published().filter(|table| table.is_partitioned);
                    scopes.extend(partitioned.map(|table| (table.oid, Scope::Whole)));
                } else if old.is_hidden() && is_stale {
                    self.widen(&mut scopes, old.published_as, history.top_bound(old));
                }
            }
        }
        for finding in findings.iter().filter(|finding| finding.kind == Kind::Gap) {
            match self.catalog.table(finding.oid) {
                None if finding.oid == 0 => {
                    scopes.extend(self.catalog.published().map(|table| (table.oid, Scope::Whole)));
                }
                None => {}
                Some(table) if table.published_as == 0 => {
                    self.catalog.storage_of(table.oid).for_each(|part| self.widen(&mut scopes, part.oid, None));
                }
                // Only a mirror can replace part of a table.
                Some(table) => self.widen(&mut scopes, table.published_as, history.and(self.catalog.top_bound(table))),
            }
        }
        scopes
    }

    /// Adds the partition with this bound, or else the whole table.
    fn widen(&self, scopes: &mut BTreeMap<u32, Scope>, oid: u32, bound: Option<&str>) {
        let Some(table) = self.catalog.table(oid).filter(|table| table.is_published()) else { return };
        let bound = bound.filter(|bound| table.partition_column.is_some() && within(bound, "").is_some());
        match (scopes.entry(oid).or_insert(Scope::Partitions(BTreeSet::new())), bound) {
            (Scope::Partitions(bounds), Some(bound)) => drop(bounds.insert(bound.to_owned())),
            (scope, _) => *scope = Scope::Whole,
        }
    }
}
