//! Plans the steps that give one target table the columns of its source table. Each step has a `Need`: the option that
//! lets the job run it. Without that option, an `Optional` step is left out. No option allows an `Operator` step. A
//! column's *owner* is the highest ancestor that has it, which alone can alter it. `old(table)` is the source table's
//! previous definition, and `predecessors` are the previous tables with its OID or name. A column's *initial* value is
//! the one that adding it gave to the source's existing rows.

use std::collections::BTreeSet;

use super::{Need, Reconciler};
use crate::{
    cdc::{
        catalog::{Attribute, Table},
        migration::widens,
    },
    database::{identifier, literal},
    sink::mirror::model::{DependentKind, TargetColumn},
};

impl TargetColumn {
    pub(super) fn of(column: &Attribute) -> Self {
        let generated = column.generated.clone().filter(|_| !column.is_published);
        Self { name: column.name.clone(), type_name: column.type_name.clone(), generated, ..Self::default() }
    }
}

/// Whether a column is published, or can be computed from published ones.
pub(super) fn belongs_in_target(table: &Table, column: &Attribute) -> bool {
    let is_complete = || table.columns.iter().all(|other| other.is_published || other.generated.is_some());
    column.is_published || (column.generated.is_some() && is_complete())
}

pub(super) fn definition(column: &Attribute) -> String {
    let collation = column.collation.as_ref().map(|name| format!(" COLLATE {name}")).unwrap_or_default();
    let generated = TargetColumn::of(column).generated.map(|clause| format!(" {clause}")).unwrap_or_default();
    format!("{} {}{collation}{generated}", identifier(&column.name), column.type_name)
}

impl Reconciler<'_> {
    pub(super) fn alter_columns_keeping_rows(&mut self, table: &Table, id: u64) {
        for parent in self.model.get(id).parents.clone() {
            let above = self.model.get(parent);
            let is_parent = |oid: &u32| self.current.table(*oid).is_some_and(|source| source.key() == above.key());
            let is_inherited = table.inherits.iter().any(is_parent) || self.model.get(id).is_partition;
            // A parent that is not among the source's tables may be the target's own, so the table stays below it.
            if !is_inherited && self.current_names.contains(&above.key()) {
                let action = format!("NO INHERIT {}", above.quoted());
                self.alter(Need::FollowSchema, id, &action, format!("table {table} has no parent in the source"));
                self.model.edit(id, |stored| stored.parents.retain(|other| *other != parent));
            }
        }
        self.drop_generated(table, id);
        self.rename_columns(table, id);
        self.drop_columns(table, id);
        for column in table.published_columns() {
            let Some(stored) = self.model.get(id).column(&column.name).cloned() else {
                self.add_column(table, id, column);
                continue;
            };
            let name = identifier(&column.name);
            let owner = self.model.column_owner(id, &column.name);
            if stored.generated.is_some() {
                let reason = format!("column {name} of table {table} is generated only in the target");
                // PostgreSQL rejects DROP EXPRESSION for a table with two levels of partitions or children.
                if self.model.children(owner).any(|(child, _)| self.model.children(child).next().is_some()) {
                    self.drop_column(Need::FollowSchema, id, &column.name, reason);
                    self.add_column(table, id, column);
                    continue;
                }
                self.alter(Need::FollowSchema, owner, &format!("ALTER COLUMN {name} DROP EXPRESSION"), reason);
                self.model.edit_column(owner, &column.name, |stored| stored.generated = None);
            }
            if stored.type_name != column.type_name && widens(&stored.type_name, &column.type_name) {
                self.retype(table, id, column, &format!("ALTER COLUMN {name} TYPE {}", column.type_name));
            }
        }
    }

    /// The changes that need an empty table, or the other columns.
    pub(super) fn finish_columns(&mut self, table: &Table, id: u64) {
        for column in table.columns.iter().filter(|column| belongs_in_target(table, column)) {
            let name = identifier(&column.name);
            let Some(stored) = self.model.get(id).column(&column.name).cloned() else {
                if !column.is_published {
                    let root = self.model.partition_root(id);
                    let reason = format!("table {table} has no column {name} in the target");
                    self.create_prerequisites(Need::Optional, table, &[column.number]);
                    let action = format!("ADD COLUMN IF NOT EXISTS {}", definition(column));
                    self.alter(Need::Optional, root, &action, reason);
                    self.model.edit_family(root, |stored| stored.columns.push(TargetColumn::of(column)));
                }
                continue;
            };
            if column.is_published && stored.type_name != column.type_name {
                self.convert(table, id, column, &stored);
            }
            let own = self.model.get(id);
            let mut inherited = own.parents.iter().filter_map(|parent| self.model.get(*parent).column(&column.name));
            let is_required = inherited.any(|above| above.is_not_null) || own.is_in_primary_key(&column.name);
            if stored.is_not_null && !column.is_not_null && !is_required {
                let reason = format!("column {name} of table {table} is NOT NULL only in the target");
                self.alter(Need::Optional, id, &format!("ALTER COLUMN {name} DROP NOT NULL"), reason);
                self.model.edit_column(id, &column.name, |stored| stored.is_not_null = false);
            }
            self.fill_added_column(table, id, column);
        }
    }

    /// Gives a column a type that may not hold its values. Its default and indexes are kept if they suit that type.
    fn convert(&mut self, table: &Table, id: u64, column: &Attribute, stored: &TargetColumn) {
        let name = identifier(&column.name);
        let kind = &column.type_name;
        let reason = type_reason(table, column, stored);
        let owner = self.model.column_owner(id, &column.name);
        self.delete_rows(Need::FollowSchema, owner, &reason);
        let mut action = format!("ALTER COLUMN {name} TYPE {kind} USING {name}::text::{kind}");
        if !(stored.is_identity && ["smallint", "integer", "bigint"].contains(&kind.as_str())) {
            action = format!("ALTER COLUMN {name} DROP IDENTITY IF EXISTS, ALTER COLUMN {name} DROP DEFAULT, {action}");
        }
        self.retype(table, id, column, &action);
        let family = self.model.family(owner);
        let dependents = family.iter().flat_map(|member| &self.model.get(*member).dependents);
        let indexes = dependents.filter(|dependent| dependent.column.as_ref() == Some(&column.name));
        // The definition of a partitioned index leaves out its partitions.
        let mut statements: BTreeSet<_> =
            indexes.filter_map(|index| Some(index.definition.as_ref()?.replacen(" ON ONLY ", " ON ", 1))).collect();
        if column.has_default
            && let Some(default) = &stored.default
        {
            let owner = self.model.get(owner).quoted();
            statements.insert(format!("ALTER TABLE {owner} ALTER COLUMN {name} SET DEFAULT {default}"));
        }
        for sql in statements {
            let block = format!(
                "BEGIN EXECUTE {}; EXCEPTION WHEN syntax_error_or_access_rule_violation OR data_exception THEN NULL; \
                 END",
                literal(&sql)
            );
            self.push(Need::FollowSchema, format!("DO {}", literal(&block)), reason.clone());
        }
    }

    fn retype(&mut self, table: &Table, id: u64, column: &Attribute, action: &str) {
        let stored = self.model.get(id).column(&column.name);
        let reason = stored.map(|stored| type_reason(table, column, stored)).unwrap_or_default();
        let owner = self.model.column_owner(id, &column.name);
        let is_widened = !action.contains(" USING ");
        self.drop_dependents(Need::FollowSchema, owner, &reason, |dependent| {
            dependent.column.as_ref() == Some(&column.name)
                && (!is_widened || matches!(dependent.kind, DependentKind::View | DependentKind::Clause))
        });
        self.alter(Need::FollowSchema, owner, action, reason);
        self.model.edit_column(owner, &column.name, |stored| stored.type_name.clone_from(&column.type_name));
    }

    fn drop_column(&mut self, need: Need, id: u64, name: &str, reason: String) {
        let owner = self.model.column_owner(id, name);
        self.drop_dependents(need, owner, &reason, |dependent| {
            dependent.column.as_deref() == Some(name) && dependent.kind != DependentKind::Index
        });
        self.alter(need, owner, &format!("DROP COLUMN {}", identifier(name)), reason.clone());
        // A child that has declared the column itself keeps it.
        for child in self.model.family(owner).into_iter().skip(1) {
            if !self.model.get(child).is_partition {
                self.alter(need, child, &format!("DROP COLUMN IF EXISTS {}", identifier(name)), reason.clone());
            }
        }
        self.model.edit_family(owner, |stored| {
            stored.columns.retain(|column| column.name != name);
            stored.rules.retain(|rule| !rule.columns.contains(name));
        });
    }

    /// Drops the generated columns that the source has dropped or redefined. They would block changes of other columns.
    fn drop_generated(&mut self, table: &Table, id: u64) {
        let before = self.predecessors(table).flat_map(|old| old.columns.iter().map(|was| (old.oid, was)));
        for (oid, was) in before.filter(|(_, was)| was.generated.is_some()) {
            let stored = self.model.get(id).column(&was.name);
            let Some(stored) = stored.and_then(|stored| stored.generated.as_ref()) else { continue };
            let same = table.column(was.number).filter(|_| oid == table.oid);
            let named = table.column_named(&was.name);
            let is_redefined = named.is_some_and(|now| {
                now.generated.is_some() && now.generated != was.generated && now.generated.as_ref() != Some(stored)
            });
            if same.is_none() || is_redefined {
                let reason =
                    format!("the source has dropped or redefined generated column {:?} of table {table}", was.name);
                let is_obstacle = is_redefined || named.is_some_and(|now| now.is_published);
                self.drop_column(if is_obstacle { Need::FollowSchema } else { Need::Optional }, id, &was.name, reason);
            }
        }
    }

    fn rename_columns(&mut self, table: &Table, id: u64) {
        let Some(old) = self.old(table) else { return };
        let pairs = table.columns.iter().filter_map(|column| Some((&old.column(column.number)?.name, &column.name)));
        // Columns that exchange names are copied under their new ones.
        let renamed: Vec<_> =
            pairs.filter(|(was, now)| table.column_named(was).is_none() && old.column_named(now).is_none()).collect();
        for (was, now) in &renamed {
            let reason = format!("column {was:?} of table {table} was renamed to {now:?} in the source");
            let is_untouched = self.original.get(id).column(now).is_none(); // The target lacked the new name.
            match (self.model.get(id).column(was), self.model.get(id).column(now)) {
                (Some(_), None) => {
                    let owner = self.model.column_owner(id, was);
                    let action = format!("RENAME COLUMN {} TO {}", identifier(was), identifier(now));
                    self.alter(Need::FollowSchema, owner, &action, reason);
                    self.model.edit_column(owner, was, |stored| stored.name.clone_from(now));
                    self.model.edit_family(owner, |stored| {
                        let columns = stored.dependents.iter_mut().filter_map(|dependent| dependent.column.as_mut());
                        columns.filter(|column| column == was).for_each(|column| column.clone_from(now));
                        for rule in stored.rules.iter_mut().filter(|rule| rule.columns.contains(*was)) {
                            rule.columns.remove(*was);
                            rule.columns.insert((*now).clone());
                        }
                    });
                }
                // An earlier step has renamed the column through a parent, or an operator has made the only rename.
                (None, Some(_)) if renamed.len() == 1 || is_untouched => {}
                // If both names exist, or after several renames by hand, the new name may have another column's values.
                (_, Some(_)) => self.require_copy(id, &reason),
                (None, None) => {}
            }
        }
    }

    fn drop_columns(&mut self, table: &Table, id: u64) {
        for stored in self.model.get(id).columns.clone() {
            let is_published = table.published_columns().any(|column| column.name == stored.name);
            if is_published || stored.generated.is_some() || self.policy.extra_columns.contains(&stored.name) {
                continue;
            }
            let was_published = |old: &Table| old.published_columns().any(|column| column.name == stored.name);
            let (need, hint) = if self.predecessors(table).any(was_published) {
                (Need::FollowDrops, "")
            } else {
                (Need::Operator, " (to keep it, list it in extra_columns)")
            };
            let reason = format!("table {table} has no column {:?} in the source{hint}", stored.name);
            self.drop_column(need, id, &stored.name, reason);
        }
    }

    fn is_added(&self, table: &Table, column: &Attribute) -> bool {
        self.old(table).is_some_and(|old| column.number > old.last_number)
    }

    fn add_column(&mut self, table: &Table, id: u64, column: &Attribute) {
        let name = identifier(&column.name);
        let root = self.model.partition_root(id);
        let initial = self.current.initial_value(table.oid, &column.name);
        let reason = format!("table {table} has no column {name} in the target");
        let is_plain = initial.is_none() && !column.has_default && !column.is_not_null;
        let need = if is_plain { Need::AddColumns } else { Need::FollowSchema };
        // A constant default reaches the existing rows without a scan.
        // NULL must be explicit for a domain, which may have a default of its own.
        let is_built_in = self.current.types_in(column.type_id.0).is_empty();
        let default = match initial {
            Some(value) => format!(" DEFAULT {}", literal(value)),
            None if is_built_in => String::new(),
            None => " DEFAULT NULL".to_owned(),
        };
        self.create_prerequisites(need, table, &[column.number]);
        self.alter(need, root, &format!("ADD COLUMN {}{default}", definition(column)), reason.clone());
        if initial.is_some() {
            self.alter(need, root, &format!("ALTER COLUMN {name} DROP DEFAULT"), reason.clone());
        }
        // This table may be an unpublished parent, so `require_copy` finds the published tables that have its rows.
        // Without a previous definition the column may be new, so `fill_added_column` decides for each of those.
        if !self.is_added(table, column) && self.old(table).is_some() {
            self.require_copy(id, &reason); // The source had the column before, so the rows lack its values.
        }
        let mut lacking = self.model.family(root);
        lacking.retain(|member| self.model.get(*member).column(&column.name).is_none());
        for member in lacking {
            self.model.edit(member, |stored| stored.columns.push(TargetColumn::of(column)));
            self.added.insert((member, column.name.clone()), initial.map(str::to_owned));
        }
    }

    /// Gives existing rows the source's value in an added column. An operator's default may have given them another.
    fn fill_added_column(&mut self, table: &Table, id: u64, column: &Attribute) {
        if !table.is_published() || !column.is_published || self.is_replaced(table) {
            return;
        }
        let name = identifier(&column.name);
        let initial = self.current.initial_value(table.oid, &column.name);
        let planned = self.added.get(&(id, column.name.clone())); // The value from `add_column`, if it ran.
        if !self.is_added(table, column) {
            // The column is not known to be new in the source. Every published table gets here, and marks only itself.
            if planned.is_some() {
                self.changes.copies.insert(table.oid, format!("table {table} has no column {name} in the target"));
            }
        } else if planned.is_none_or(|planned| planned.as_deref() != initial) {
            // A cast to a domain would check NULL against its constraints, even if no row needs it.
            let cast = initial.map(|text| format!("CAST({} AS {})", literal(text), column.type_name));
            let value = cast.as_deref().unwrap_or("NULL");
            let differs = if cast.is_some() { &format!("IS DISTINCT FROM {value}::text") } else { "IS NOT NULL" };
            let sql =
                format!("UPDATE {} SET {name} = {value} WHERE {name}::text {differs}", self.model.get(id).own_rows());
            self.push(Need::Nothing, sql, String::new());
        }
    }
}

fn type_reason(table: &Table, column: &Attribute, stored: &TargetColumn) -> String {
    let Attribute { name, type_name: kind, .. } = column;
    let own = &stored.type_name;
    format!("column {name:?} of table {table} has type {kind} in the source, but {own} in the target")
}
