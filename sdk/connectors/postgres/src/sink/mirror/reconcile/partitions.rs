//! Plans the steps that detach, attach and create partitions. A hidden partition is matched by its bound, not its name.
//! `previous` and `current` are the source's catalogs before and after the migration. A partition is *hidden* if its
//! changes arrive under an ancestor's name. A `Need` is the option that allows a step. A step's *guard* is a query that
//! finds a row if the step would discard data.

use super::{Need, Reconciler, Step};
use crate::{
    cdc::{
        catalog::{Catalog, DEFAULT_BOUND, Table},
        migration::within,
    },
    database::{identifier, literal, qualified},
    sink::mirror::model::{DependentKind, TargetTable},
};

/// Runs a statement without the foreign keys to a table. The backlog may still hold the deletes that satisfy them.
fn without_references(table: &str, sql: &str) -> String {
    let block = format!(
        "DECLARE k record; again text := ''; BEGIN FOR k IN SELECT conrelid::regclass AS t, conname, relkind, \
         replace(pg_get_constraintdef(c.oid), ' NOT VALID', '') AS d FROM pg_constraint AS c JOIN pg_class AS r ON \
         r.oid = conrelid WHERE confrelid = {}::regclass AND conparentid = 0 LOOP EXECUTE format('ALTER TABLE %s DROP \
         CONSTRAINT %I', k.t, k.conname); IF k.relkind = 'r' THEN again := again || format('ALTER TABLE %s ADD \
         CONSTRAINT %I %s NOT VALID;', k.t, k.conname, k.d); END IF; END LOOP; {sql}; EXECUTE again; END",
        literal(table)
    );
    format!("DO {}", literal(&block))
}

impl Reconciler<'_> {
    fn find_in_target(&self, catalog: &Catalog, table: &Table) -> Option<u64> {
        if !table.is_hidden() {
            return self.model.find(self.current.table(table.oid).unwrap_or(table).key());
        }
        let parent = self.find_in_target(catalog, catalog.table(table.parent)?)?;
        let found = self.model.children(parent).find(|(_, child)| child.is_partition && child.bound == table.bound);
        found.map(|(id, _)| id)
    }

    fn detach(&mut self, need: Need, id: u64, reason: String) {
        let Some(parent) = self.model.get(id).partition_of() else { return };
        let partition = self.model.get(id).quoted();
        let root = self.model.get(self.model.partition_root(id));
        let mut sql = format!("ALTER TABLE {} DETACH PARTITION {partition}", self.model.get(parent).quoted());
        if root.dependents.iter().any(|dependent| dependent.kind == DependentKind::Reference) {
            sql = without_references(&root.quoted(), &sql);
        }
        self.push(need, sql, reason);
        self.model.edit(id, |stored| {
            stored.parents.clear();
            stored.is_partition = false;
            stored.bound.clear();
        });
    }

    /// Detaching makes the parent equal to the source's without discarding any rows.
    pub(super) fn detach_partitions(&mut self) {
        let previous = self.previous;
        let current = self.current;
        for old in previous.tables.iter().filter(|old| old.parent != 0) {
            let is_attached = |table: &Table| {
                current.table(table.oid).is_some_and(|now| (now.parent, &now.bound) == (table.parent, &table.bound))
            };
            // Only the highest partition that has left is detached. Those below it go with it.
            let is_top = previous.ancestry(old).skip(1).all(|above| above.parent == 0 || is_attached(above));
            let is_kept = self.migration.keeps_removed && current.table(old.oid).is_none();
            if is_attached(old) || !is_top || is_kept || current.table(old.parent).is_none() {
                continue;
            }
            let successor = current.tables.iter().find(|now| (now.parent, &now.bound) == (old.parent, &old.bound));
            if successor.is_some_and(|now| old.is_hidden() || now.key() == old.key()) {
                continue;
            }
            let reason = format!("partition {old} was detached or dropped in the source");
            let Some(id) = self.find_in_target(previous, old) else {
                if old.is_hidden() {
                    self.guard_removed_rows(old, reason);
                }
                continue;
            };
            self.detach(Need::FollowSchema, id, reason.clone());
            let stored = self.model.get(id);
            let is_dropped = old.is_hidden() && self.migration.dropped.contains(&old.oid);
            if is_dropped && !self.current_names.contains(&stored.key()) {
                let sql = format!("DROP TABLE {}", stored.quoted());
                self.drop_table_dependents(Need::OptionalDrop, id, &reason);
                self.push(Need::OptionalDrop, sql, reason);
            }
        }
    }

    /// Detaches the partitions that the source detached while their table was not published.
    pub(super) fn detach_extra_partitions(&mut self) {
        let current = self.current;
        for table in current.tables.iter().filter(|table| self.previous.table(table.oid).is_none()) {
            let may_detach = !self.migration.is_first && !self.migration.keeps_removed;
            let is_same_table = |id: &u64| self.is_partitioned_like(table, *id) || self.gets_partitions(table, *id);
            let Some(id) = self.find_in_target(current, table).filter(|id| may_detach && is_same_table(id)) else {
                continue;
            };
            let is_stray = |child: &TargetTable| {
                !current.tables.iter().any(|part| part.parent == table.oid && part.bound == child.bound)
            };
            let strays: Vec<_> =
                self.model.children(id).filter(|(_, child)| is_stray(child)).map(|(id, _)| id).collect();
            for child in strays {
                self.detach(Need::FollowSchema, child, format!("table {table} has fewer partitions in the source"));
            }
        }
        for table in current.tables.iter().filter(|table| table.parent == 0) {
            let Some(id) = self.model.find(table.key()).filter(|id| self.model.get(*id).is_partition) else { continue };
            let root = self.model.get(self.model.partition_root(id));
            let Some(root) = current.tables.iter().find(|above| above.key() == root.key()) else {
                continue;
            };
            let reason = format!("table {table} is a partition only in the target");
            if root.is_published() {
                self.require_copy(id, &reason);
            }
            self.detach(Need::FollowSchema, id, reason);
        }
    }

    /// The target has no partition to detach, so the copy would discard the removed partition's rows.
    fn guard_removed_rows(&mut self, old: &Table, reason: String) {
        let Some(root) = self.current.table(old.published_as) else { return };
        let Some(id) = self.model.find(root.key()) else { return };
        let Some(stored) = self.original.tables.get(&id) else { return };
        // An operator has detached it already, unless the target is partitioned in another way.
        if self.is_partitioned_like(root, id) {
            return;
        }
        let column = root.partition_column.and_then(|number| root.column(number));
        let column = column.filter(|column| stored.column(&column.name).is_some());
        let condition = column.and_then(|column| within(self.previous.top_bound(old)?, &identifier(&column.name)));
        let rows = format!("FROM {} WHERE {}", stored.own_rows(), condition.as_deref().unwrap_or("true"));
        let guard = Some(format!("SELECT {rows} LIMIT 1"));
        self.changes.steps.insert(0, Step { guard, ..Step::new(Need::Nothing, format!("DELETE {rows}"), reason) });
    }

    /// Whether the target's table has the source's partition key, and shares a bound with it or has none but the
    /// default.
    fn is_partitioned_like(&self, table: &Table, id: u64) -> bool {
        let key = &self.model.get(id).partition_key;
        let has_key = !key.is_empty()
            && (*key == table.partition_key || self.old(table).is_some_and(|old| old.partition_key == *key));
        let tables = self.current.tables.iter().chain(&self.previous.tables);
        let is_known = |bound: &&String| tables.clone().any(|part| part.parent == table.oid && part.bound == **bound);
        let bounds: Vec<_> =
            self.model.children(id).map(|(_, child)| &child.bound).filter(|bound| *bound != DEFAULT_BOUND).collect();
        has_key && (bounds.is_empty() || bounds.iter().any(is_known))
    }

    /// Whether a target table has or will get a partition that is published under its own name.
    fn gets_partitions(&self, table: &Table, id: u64) -> bool {
        let is_below =
            |part: &Table| self.model.find(part.key()).is_none_or(|own| self.model.get(own).partition_of() == Some(id));
        let mut parts = self.current.tables.iter().filter(|part| part.parent == table.oid && !part.is_hidden());
        self.model.get(id).partition_key == table.partition_key && parts.any(is_below)
    }

    /// Empties and attaches a table that is a partition only in the source, if the migration copies all its rows.
    pub(super) fn attach_published(&mut self, table: &Table, id: u64) {
        let Some(source) = self.current.table(table.parent) else { return };
        let Some(parent) = self.model.find(source.key()) else { return };
        let is_replaced = self.current.storage_of(table.oid).all(|part| self.is_replaced(part));
        let is_attachable = !self.model.get(id).is_partition && self.is_partitioned_like(source, parent);
        if !is_attachable || !is_replaced || self.migration.is_first {
            return;
        }
        let reason = format!("table {table} is a partition only in the source");
        self.delete_rows(Need::FollowSchema, id, &reason);
        // A table that was detached earlier may have generated columns that its parent has since lost.
        for column in self.model.get(id).columns.clone() {
            if column.generated.is_some() && self.model.get(parent).column(&column.name).is_none() {
                let action = format!("DROP COLUMN {}", identifier(&column.name));
                self.alter(Need::FollowSchema, id, &action, reason.clone());
                self.model.edit_family(id, |stored| stored.columns.retain(|other| other.name != column.name));
            }
        }
        self.match_not_null(id, parent, &reason);
        self.vacate_default(Need::FollowSchema, table, parent, &reason);
        self.alter(Need::FollowSchema, parent, &format!("ATTACH PARTITION {} {}", table.quoted(), table.bound), reason);
        let rules = self.model.get(parent).rules.clone();
        self.model.edit(id, |stored| {
            stored.parents = vec![parent];
            stored.is_partition = true;
            stored.bound = table.bound.clone();
            stored.rules.extend(rules);
        });
    }

    /// ATTACH PARTITION requires each NOT NULL of the parent, including those of its primary key.
    fn match_not_null(&mut self, id: u64, parent: u64, reason: &str) {
        let above = self.model.get(parent).clone();
        for column in &above.columns {
            let is_required = column.is_not_null || above.is_in_primary_key(&column.name);
            if is_required && self.model.get(id).column(&column.name).is_some_and(|own| !own.is_not_null) {
                let action = format!("ALTER COLUMN {} SET NOT NULL", identifier(&column.name));
                self.alter(Need::FollowSchema, id, &action, reason.to_owned());
                self.model.edit_column(id, &column.name, |stored| stored.is_not_null = true);
            }
        }
    }

    pub(super) fn create_hidden_partition(&mut self, table: &Table) {
        let Some(source) = self.current.table(table.parent) else { return };
        let Some(parent) = self.find_in_target(self.current, source) else { return };
        if self.find_in_target(self.current, table).is_some() || !self.is_partitioned_like(source, parent) {
            return;
        }
        let mut name = table.name.clone();
        let reason = format!("the target has no partition {table}");
        let has_root = self.original.tables.contains_key(&self.model.partition_root(parent));
        // Without the partition, an existing table fails only when a row needs it. A new table gets all its partitions.
        let need = if has_root { Need::Optional } else { Need::FollowSchema };
        match self.model.find(table.key()) {
            Some(id) if self.model.get(id).is_partition => name = format!("partition_{}", table.oid),
            Some(id) => {
                let stored = self.original.tables.get(&id).filter(|_| !self.previous_names.contains(&table.key()));
                let guard = stored.map(|stored| format!("SELECT FROM {} LIMIT 1", stored.quoted()));
                let reason = format!("table {table} is a partition only in the source");
                self.push_guarded(need, format!("DROP TABLE {}", table.quoted()), reason, guard);
                self.model.remove_family(id);
            }
            None => {}
        }
        self.create_schema(need, &table.schema);
        self.push_partition(need, table, &name, parent, &reason);
    }

    pub(super) fn push_partition(&mut self, need: Need, table: &Table, name: &str, parent: u64, reason: &str) -> u64 {
        self.vacate_default(need, table, parent, reason);
        let above = self.model.get(parent).clone();
        let partitioning =
            if table.is_partitioned { format!(" PARTITION BY {}", table.partition_key) } else { String::new() };
        let quoted = qualified(Some(&table.schema), name);
        let sql = format!("CREATE TABLE {quoted} PARTITION OF {} {}{partitioning}", above.quoted(), table.bound);
        self.push(need, sql, reason.to_owned());
        self.model.insert(TargetTable {
            schema: table.schema.clone(),
            name: name.to_owned(),
            parents: vec![parent],
            is_partition: true,
            partition_key: table.partition_key.clone(),
            bound: table.bound.clone(),
            dependents: Vec::new(),
            ..above
        })
    }

    /// Deletes the rows within a new bound from the default partition. The source sends them again.
    fn vacate_default(&mut self, need: Need, table: &Table, parent: u64, reason: &str) {
        let existed = |id: &u64| self.original.tables.contains_key(id);
        let default = self.model.children(parent).find(|(id, child)| child.bound == DEFAULT_BOUND && existed(id));
        let Some((id, default)) = default else { return };
        let Some(condition) = self.copied_range(table) else { return self.delete_rows(need, id, reason) };
        self.push(need, format!("DELETE FROM {} WHERE {condition}", default.quoted()), reason.to_owned());
    }

    /// The condition for the rows that the migration copies, if those include all of this hidden partition.
    fn copied_range(&self, table: &Table) -> Option<String> {
        let root = self.current.table(table.published_as).filter(|_| table.is_hidden())?;
        let copied = self.migration.replaced.get(&root.oid)?.condition(root, "")?;
        let own = within(self.current.top_bound(table)?, &identifier(&root.column(root.partition_column?)?.name))?;
        copied.contains(&own).then_some(copied)
    }
}
