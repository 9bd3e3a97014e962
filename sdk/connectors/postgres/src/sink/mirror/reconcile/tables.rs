//! Plans the steps that rename, drop and create tables, and that drop and add their constraints.
//!
//! `previous` and `current` are the source's catalogs before and after the migration. A step's `Need` is the option
//! that lets the job run it. Without that option, an `Optional` step is left out. A *hidden* table is a partition whose
//! changes arrive under an ancestor's name. A table is *replaced* if the target keeps none of its rows.
//! A table's *family* is itself and all tables below it. `migration.is_first` marks the initial snapshot.

use std::collections::BTreeSet;

use super::{
    Need, Reconciler,
    columns::{belongs_in_target, definition},
};
use crate::{
    cdc::catalog::{Attribute, Table},
    database::identifier,
    sink::{
        columns::list,
        mirror::model::{Constraint, TargetColumn, TargetTable},
    },
};

impl<'a> Reconciler<'a> {
    pub(super) fn rename_tables(&mut self) {
        let pairs = self.current.tables.iter().filter_map(|table| Some((self.old(table)?, table)));
        // Tables that exchange names are copied under their new ones.
        let is_renamed = |(old, new): &(&Table, &Table)| {
            !self.current_names.contains(&old.key()) && !self.previous_names.contains(&new.key())
        };
        let renamed: Vec<_> = pairs.filter(is_renamed).collect();
        let count = renamed.iter().filter(|(_, table)| table.is_published()).count();
        for (old, table) in renamed {
            let reason = format!("table {old} was renamed to {table} in the source");
            match (self.model.find(old.key()), self.model.find(table.key())) {
                (Some(id), None) => self.rename_table(id, table, &reason),
                // After several renames by hand, a name may have the rows of another table.
                (None, Some(_)) if count == 1 => {}
                (_, Some(id)) if table.is_published() => self.require_copy(id, &reason),
                _ => {}
            }
        }
    }

    fn rename_table(&mut self, id: u64, table: &Table, reason: &str) {
        let need = if table.is_hidden() { Need::Optional } else { Need::FollowSchema };
        let old = self.model.get(id).clone();
        let set_schema = format!("SET SCHEMA {}", identifier(&table.schema));
        let rename = format!("RENAME TO {}", identifier(&table.name));
        // The table moves first, unless its old name is taken in the new schema. Each action has its resulting name.
        let actions = if self.model.find((&table.schema, &old.name)).is_some_and(|other| other != id) {
            [(rename, (&*old.schema, &*table.name)), (set_schema, table.key())]
        } else {
            [(set_schema, (&*table.schema, &*old.name)), (rename, table.key())]
        };
        self.create_schema(Need::FollowSchema, &table.schema);
        for (action, (schema, name)) in actions {
            if (schema, name) != self.model.get(id).key() {
                self.alter(need, id, &action, reason.to_owned());
                self.model.edit(id, |stored| {
                    schema.clone_into(&mut stored.schema);
                    name.clone_into(&mut stored.name);
                });
            }
        }
        self.changes.renamed.push(table.quoted());
    }

    /// The previous definition of the target table that has this table's name.
    pub(super) fn predecessors<'t>(&self, table: &'t Table) -> impl Iterator<Item = &'a Table> + use<'a, 't> {
        self.previous.tables.iter().filter(|old| old.oid == table.oid || old.key() == table.key())
    }

    /// Drops the constraints that the source has dropped, because its rows may now violate them.
    pub(super) fn drop_constraints(&mut self, tables: &[&Table]) {
        let mut dropped = Vec::new();
        for (table, id) in tables.iter().filter_map(|table| Some((table, self.model.find(table.key())?))) {
            let before = self.predecessors(table).flat_map(|old| &old.constraints);
            // An operator may have recreated the key under its old name.
            let key: BTreeSet<_> = table.key_columns().map(|column| column.name.clone()).collect();
            let rules = || self.model.get(id).rules.iter().filter(|rule| !rule.is_key || rule.columns != key);
            for old in before.filter(|old| !table.constraints.iter().any(|now| now.is_same_as_earlier(old))) {
                dropped.extend(rules().find(|rule| rule.name == old.name).map(|rule| (id, rule.clone())));
            }
        }
        // A foreign key depends on a key.
        dropped.sort_by_key(|(_, rule)| rule.is_key);
        for (id, rule) in dropped {
            let table = self.model.get(id).clone();
            let name = identifier(&rule.name);
            let reason = format!("the source no longer has constraint {name} of table {}.{}", table.schema, table.name);
            self.drop_dependents(Need::Optional, id, &reason, |dependent| dependent.rule.as_ref() == Some(&rule.name));
            if rule.is_constraint {
                self.alter(Need::Optional, id, &format!("DROP CONSTRAINT IF EXISTS {name}"), reason);
            } else {
                self.push(Need::Optional, format!("DROP INDEX IF EXISTS {}.{name}", identifier(&table.schema)), reason);
            }
            self.model.edit(id, |table| {
                table.rules.retain(|other| other.name != rule.name);
                table.dependents.retain(|dependent| dependent.index.as_ref() != Some(&rule.name));
            });
            for child in self.model.family(id).into_iter().filter(|child| *child != id && rule.is_key) {
                self.model.edit(child, |table| {
                    table.rules.retain(|other| !table.is_partition || other.columns != rule.columns)
                });
            }
        }
    }

    pub(super) fn remove_tables(&mut self) {
        let mut groups =
            [Need::FollowSchema, Need::DroppedTable, Need::UnpublishedTable].map(|need| (need, Vec::new()));
        let is_gone = |old: &&Table| !old.is_hidden() && !self.current_names.contains(&old.key());
        for old in self.previous.tables.iter().filter(is_gone) {
            let Some(id) = self.model.find(old.key()) else { continue };
            let (need, what) = match self.current.table(old.oid) {
                // Its rows are copied under the new name.
                Some(_) => (Need::FollowSchema, "has another name in the source"),
                None if self.migration.keeps_removed => continue,
                None if self.migration.dropped.contains(&old.oid) => (Need::DroppedTable, "was dropped in the source"),
                None => (Need::UnpublishedTable, "was removed from the publication"),
            };
            // Dropping a parent would also drop the mirrored tables below it.
            if self.model.family(id).iter().any(|below| self.current_names.contains(&self.model.get(*below).key())) {
                continue;
            }
            if let Some((_, tables)) = groups.iter_mut().find(|(group, _)| *group == need) {
                tables.push((id, format!("table {old} {what}")));
            }
        }
        for (need, tables) in groups.into_iter().filter(|(_, tables)| !tables.is_empty()) {
            tables.iter().for_each(|(id, reason)| self.drop_table_dependents(need, *id, reason));
            let (ids, reasons): (Vec<_>, Vec<_>) = tables.into_iter().unzip();
            let names = list(ids.iter().map(|id| self.model.get(*id).quoted()));
            self.push(need, format!("DROP TABLE IF EXISTS {names}"), reasons.join("; "));
            // The other two steps may be skipped, so their tables stay in the model.
            self.model.tables.retain(|id, _| need != Need::FollowSchema || !ids.contains(id));
        }
    }

    /// Drops a table whose name has passed to one that is partitioned in another way. ALTER TABLE cannot change that.
    pub(super) fn drop_superseded(&mut self, table: &Table) {
        let old = self.previous.tables.iter().find(|old| old.key() == table.key() && old.oid != table.oid);
        let Some((old, id)) = old.zip(self.model.find(table.key())) else { return };
        let stored = self.model.get(id);
        let is_retyped = |new: &Attribute| stored.column(&new.name).is_some_and(|own| own.type_name != new.type_name);
        // A plain table can stand in for one that is published under its root.
        let differs = if stored.partition_key.is_empty() {
            !table.is_published()
        } else {
            stored.partition_key != table.partition_key || table.columns.iter().any(is_retyped)
        };
        if differs && stored.partition_key == old.partition_key {
            let need = if self.migration.keeps_removed { Need::FollowDrops } else { Need::FollowSchema };
            let reason = format!("table {table} was replaced in the source by one that is partitioned in another way");
            self.drop_table_dependents(need, id, &reason);
            self.push(need, format!("DROP TABLE {}", table.quoted()), reason);
            self.model.remove_family(id);
        }
    }

    fn find_current(&self, oid: u32) -> Option<u64> {
        self.model.find(self.current.table(oid)?.key())
    }

    pub(super) fn add_gained_parents(&mut self, table: &Table, id: u64) {
        let old = self.previous.table(table.oid);
        for oid in &table.inherits {
            let Some(parent) = self.find_current(*oid) else { continue };
            let is_gained = !self.migration.is_first && old.is_none_or(|old| !old.inherits.contains(oid));
            if !is_gained || self.model.get(id).parents.contains(&parent) {
                continue;
            }
            let action = format!("INHERIT {}", self.model.get(parent).quoted());
            self.alter(Need::FollowSchema, id, &action, format!("table {table} has a parent only in the source"));
            self.model.edit(id, |stored| stored.parents.push(parent));
        }
    }

    /// Returns `None` for a partitioned table that has no rows of its own and that the target does without.
    pub(super) fn find_or_create(&mut self, table: &Table) -> Option<u64> {
        let is_container = !table.is_published();
        let is_left_out = |column: &Attribute| !column.is_published && column.generated.is_none();
        // A column list makes the partitions differ from their parent.
        if is_container && self.current.storage_of(table.oid).any(|part| part.columns.iter().any(is_left_out)) {
            return None;
        } else if let Some(id) = self.model.find(table.key()) {
            return Some(id);
        } else if is_container && !self.needs_container(table) {
            return None;
        }
        let reason = format!("table {table} does not exist in the target");
        self.create_schema(Need::FollowSchema, &table.schema);
        let id =
            match self.find_current(table.parent).filter(|parent| !self.model.get(*parent).partition_key.is_empty()) {
                Some(parent) => self.push_partition(Need::FollowSchema, table, &table.name, parent, &reason),
                None => self.create_table(table, &reason),
            };
        if table.is_published() && !self.is_replaced(table) {
            self.changes.copies.insert(table.oid, reason);
        }
        Some(id)
    }

    /// A target may store partitions as separate tables. It gets their parent only together with all their rows.
    fn needs_container(&self, table: &Table) -> bool {
        let parts: Vec<_> = self.current.storage_of(table.oid).collect();
        let is_wanted = if self.migration.is_first {
            parts.iter().all(|part| self.model.find(part.key()).is_none())
        } else {
            self.previous.table(table.oid).is_none() || self.original.find(table.key()).is_some()
        };
        is_wanted
            && parts.iter().all(|part| self.is_replaced(part))
            && (self.policy.follows_schema || !parts.is_empty())
    }

    fn create_table(&mut self, table: &Table, reason: &str) -> u64 {
        let columns: Vec<_> = table.columns.iter().filter(|column| belongs_in_target(table, column)).collect();
        let clause = |column: &&Attribute| {
            format!("{}{}", definition(column), if column.is_not_null { " NOT NULL" } else { "" })
        };
        // The key of a partitioned table may be among the columns that a column list leaves out.
        let partition_key =
            if columns.len() == table.columns.len() { table.partition_key.clone() } else { String::new() };
        let partitioning =
            if partition_key.is_empty() { String::new() } else { format!(" PARTITION BY {partition_key}") };
        let parents: Vec<_> = table.inherits.iter().filter_map(|parent| self.find_current(*parent)).collect();
        let is_inherited = |name: &str| parents.iter().any(|parent| self.model.get(*parent).column(name).is_some());
        let own = columns.iter().filter(|column| !is_inherited(&column.name));
        let names = list(parents.iter().map(|parent| self.model.get(*parent).quoted()));
        let inherits = if parents.is_empty() { String::new() } else { format!(" INHERITS ({names})") };
        let mut sql = format!("CREATE TABLE {} ({}){inherits}{partitioning}", table.quoted(), list(own.map(clause)));
        let numbers: Vec<_> = columns.iter().map(|column| column.number).chain([0]).collect();
        self.create_prerequisites(Need::FollowSchema, table, &numbers); // Number 0 stands for the table itself.
        let mut rules = Vec::new();
        // An extension creates its tables itself, with keys and rows.
        if table.prerequisites.iter().any(|needed| needed.has_table) {
            let key = columns.iter().filter(|column| column.is_key()).map(|column| column.name.clone());
            rules.push(Constraint { is_key: true, columns: key.collect(), ..Constraint::default() });
            sql = format!("DELETE FROM {}", table.own_rows());
        }
        self.push(Need::FollowSchema, sql, reason.to_owned());
        let stored = |column: &Attribute| TargetColumn { is_not_null: column.is_not_null, ..TargetColumn::of(column) };
        let columns = columns.into_iter().map(stored).collect();
        let named = TargetTable { schema: table.schema.clone(), name: table.name.clone(), ..TargetTable::default() };
        self.model.insert(TargetTable { parents, partition_key, columns, rules, ..named })
    }

    pub(super) fn add_key(&mut self, table: &Table, id: u64) {
        let mut key: Vec<_> = table.key_columns().collect();
        key.sort_by_key(|column| column.key_index);
        let stored = self.model.get(id);
        let columns = key.iter().map(|column| column.name.clone()).collect::<BTreeSet<_>>();
        let is_stored = columns.iter().all(|column| stored.column(column).is_some());
        if key.is_empty() || !is_stored || stored.rules.iter().any(|rule| rule.is_key && rule.columns == columns) {
            return;
        }
        let has_primary =
            self.model.family(id).iter().any(|below| self.model.get(*below).rules.iter().any(|rule| rule.is_primary));
        let is_primary = table.has_primary_key && !has_primary;
        let names = list(key.iter().map(|column| identifier(&column.name)));
        let lacks_key = |part: &Table| {
            let rules = self.model.find(part.key()).map(|id| self.model.get(id).rules.as_slice()).unwrap_or_default();
            !part.has_full_identity && !rules.iter().any(|rule| rule.is_key && rule.columns == columns)
        };
        let is_needed =
            if table.is_published() { lacks_key(table) } else { self.current.storage_of(table.oid).any(lacks_key) };
        let need = if is_needed { Need::FollowSchema } else { Need::Optional };
        let is_new = !self.original.tables.contains_key(&id);
        let lack =
            if is_new { "does not exist".to_owned() } else { format!("has no unique index on exactly ({names})") };
        let reason = format!("table {table} {lack} in the target");
        if !is_new && self.published_in(id).iter().all(|table| self.is_replaced(table)) {
            self.delete_rows(need, id, &reason);
        }
        if is_primary {
            self.alter(need, id, &format!("ADD PRIMARY KEY ({names})"), reason);
        } else {
            self.push(need, format!("CREATE UNIQUE INDEX ON {} ({names})", table.quoted()), reason);
        }
        let rule = Constraint { is_primary, is_key: true, columns, ..Constraint::default() };
        self.model.edit(id, |stored| stored.rules.push(rule.clone()));
        self.model.edit_family(id, |stored| stored.rules.extend(stored.is_partition.then(|| rule.clone())));
    }
}
