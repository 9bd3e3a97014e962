//! Plans the statements that take a target to the source's definitions. It does no I/O; `migrate` runs the plan.
//!
//! The plan starts from the target as it is, so an operator may have made any of the changes already. It also lists the
//! tables whose values it cannot preserve, which must be copied again.
//!
//! Here and in the submodules, a `table` is the source's, and an `id` identifies a table of the target's [`Model`].
//! `original` is the target before the plan, and `model` is the target after the steps so far. A table's *family* is
//! the table and all below it, and its `own_rows` exclude the tables that inherit from it.

mod columns;
mod partitions;
mod prerequisites;
mod tables;
mod types;

use std::collections::{BTreeMap, BTreeSet};

use super::{
    model::{Dependent, DependentKind, Model},
    settings::SchemaPolicy,
};
use crate::{
    cdc::{
        catalog::{Catalog, Table},
        migration::{Migration, Scope},
    },
    database::identifier,
};

/// The option that lets the job run a statement. No option allows one that needs an `Operator`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    /// Part of copying a table.
    Nothing,
    AddColumns,
    FollowSchema,
    /// Like `FollowSchema`, but without the option the statement is left out. No other step may rely on it.
    Optional,
    FollowDrops,
    /// Like `FollowDrops`, but without the option the statement is left out.
    OptionalDrop,
    /// Drops a table that the source has dropped. Only `follow_drops` runs it.
    DroppedTable,
    /// Drops a table that has only left the publication. The job never runs it.
    UnpublishedTable,
    Operator,
}

impl Need {
    pub(super) fn is_removal(self) -> bool {
        matches!(self, Self::DroppedTable | Self::UnpublishedTable)
    }
}

#[derive(Debug, Clone)]
pub(super) struct Step {
    pub(super) sql: String,
    pub(super) need: Need,
    pub(super) reason: String,
    /// If this query finds a row before the first step, the step would discard data.
    pub(super) guard: Option<String>,
    /// The step must be committed before the others: a new enum value cannot be used in its own transaction.
    pub(super) is_separate: bool,
    /// Statements that drop the views, triggers and policies in its way. Only an operator runs them.
    pub(super) obstacles: Vec<String>,
}

impl Step {
    pub(super) fn new(need: Need, sql: String, reason: String) -> Self {
        Self { sql, need, reason, guard: None, is_separate: false, obstacles: Vec::new() }
    }
}

#[derive(Debug, Default)]
pub(super) struct Changes {
    pub(super) steps: Vec<Step>,
    /// The tables that must be copied, beyond those that the migration copies: the reasons by source OID.
    pub(super) copies: BTreeMap<u32, String>,
    /// Like `copies`, if the optional steps are run.
    optional_copies: BTreeMap<u32, String>,
    /// The quoted new names of renamed tables.
    pub(super) renamed: Vec<String>,
}

impl Changes {
    /// Notes that the optional steps are run too, by the job or by an operator.
    pub(super) fn include_optional(&mut self) {
        self.copies.append(&mut self.optional_copies);
    }
}

struct Reconciler<'a> {
    migration: &'a Migration, // Its `replaced` has the `Scope` of each table: the rows that are sent again.
    previous: &'a Catalog,
    current: &'a Catalog,
    previous_names: BTreeSet<(&'a str, &'a str)>,
    current_names: BTreeSet<(&'a str, &'a str)>,
    policy: &'a SchemaPolicy,
    original: &'a Model,
    model: Model,
    changes: Changes,
    emptied_source_oids: BTreeSet<u32>, // The tables for which `delete_rows` has added a step.
    /// The obstacles of the next step.
    obstacles: Vec<String>,
    /// The value that existing rows got from each column that the plan adds.
    added: BTreeMap<(u64, String), Option<String>>,
}

pub(super) fn reconcile(migration: &Migration, target: &Model, policy: &SchemaPolicy) -> Changes {
    let Migration { previous, current, .. } = migration;
    let mut plan = Reconciler {
        migration,
        previous,
        current,
        previous_names: previous.names(),
        current_names: current.names(),
        policy,
        original: target,
        model: target.clone(),
        changes: Changes::default(),
        emptied_source_oids: BTreeSet::new(),
        obstacles: Vec::new(),
        added: BTreeMap::new(),
    };
    // Parents come before their partitions and children.
    let mut tables: Vec<_> = current.tables.iter().collect();
    tables.sort_by_cached_key(|table| (current.ancestry(table).count(), inheritance_depth(current, table)));
    let (hidden, named): (Vec<_>, Vec<_>) = tables.into_iter().partition(|table| table.is_hidden());
    plan.create_types();
    plan.rename_tables();
    plan.drop_constraints(&named);
    plan.detach_partitions();
    plan.detach_extra_partitions();
    plan.remove_tables();
    named.iter().for_each(|table| plan.drop_superseded(table));
    // Widening a column validates its foreign keys, so it comes before any table is emptied.
    for table in &named {
        if let Some(id) = plan.find_or_create(table) {
            plan.alter_columns_keeping_rows(table, id);
        }
    }
    for table in &named {
        if let Some(id) = plan.model.find(table.key()) {
            plan.finish_columns(table, id);
            plan.add_gained_parents(table, id);
            plan.attach_published(table, id);
            plan.add_key(table, id);
        }
    }
    for table in hidden {
        plan.create_hidden_partition(table);
    }
    current.published().for_each(|table| plan.delete_replaced_rows(table));
    plan.changes
}

fn inheritance_depth(catalog: &Catalog, table: &Table) -> usize {
    let parents = table.inherits.iter().filter_map(|parent| catalog.table(*parent));
    parents.map(|parent| inheritance_depth(catalog, parent) + 1).max().unwrap_or(0)
}

impl<'a> Reconciler<'a> {
    fn push(&mut self, need: Need, sql: String, reason: String) {
        self.push_guarded(need, sql, reason, None);
    }

    fn push_guarded(&mut self, need: Need, sql: String, reason: String, guard: Option<String>) {
        let obstacles = std::mem::take(&mut self.obstacles);
        self.changes.steps.push(Step { guard, obstacles, ..Step::new(need, sql, reason) });
    }

    /// Drops the chosen dependents of this table and those below it, or makes them obstacles of the next step.
    fn drop_dependents(&mut self, need: Need, id: u64, reason: &str, is_in_way: impl Fn(&Dependent) -> bool) {
        let mut found = BTreeSet::new();
        for member in self.model.family(id) {
            for dependent in self.model.get(member).dependents.iter().filter(|dependent| is_in_way(dependent)) {
                let is_obstacle = matches!(dependent.kind, DependentKind::View | DependentKind::Clause);
                found.insert((is_obstacle, dependent.sql.clone()));
            }
        }
        for (is_obstacle, sql) in found {
            if is_obstacle {
                self.obstacles.push(sql);
            } else {
                self.changes.steps.push(Step::new(need, sql, reason.to_owned()));
            }
        }
    }

    fn drop_table_dependents(&mut self, need: Need, id: u64, reason: &str) {
        self.drop_dependents(need, id, reason, |dependent| {
            matches!(dependent.kind, DependentKind::View | DependentKind::Reference)
        });
    }

    fn alter(&mut self, need: Need, id: u64, action: &str, reason: String) {
        self.push(need, format!("ALTER TABLE {} {action}", self.model.get(id).quoted()), reason);
    }

    fn create_schema(&mut self, need: Need, schema: &str) {
        if self.model.schemas.insert(schema.to_owned()) {
            let sql = format!("CREATE SCHEMA IF NOT EXISTS {}", identifier(schema));
            self.push_separate(need, sql, format!("the target has no schema {schema}"));
        }
    }

    /// The table's previous definition, if that is certain.
    fn old(&self, table: &Table) -> Option<&'a Table> {
        self.previous.table(table.oid).filter(|old| !old.is_unknown)
    }

    /// Whether the target keeps none of its rows of a published table.
    fn is_replaced(&self, table: &Table) -> bool {
        matches!(self.migration.replaced.get(&table.oid), Some(Scope::New | Scope::Whole))
    }

    /// The published tables that store rows of this table in the target, or contain it.
    fn published_in(&self, id: u64) -> Vec<&'a Table> {
        let mut ids = self.model.family(id);
        let parent = |id: &u64| self.model.get(*id).partition_of();
        ids.extend(std::iter::successors(parent(&id), parent));
        let names: BTreeSet<_> = ids.iter().map(|id| self.model.get(*id).key()).collect();
        self.current.published().filter(|table| names.contains(&table.key())).collect()
    }

    fn require_copy(&mut self, id: u64, reason: &str) {
        for table in self.published_in(id) {
            if !self.is_replaced(table) {
                self.changes.copies.insert(table.oid, reason.to_owned());
            }
        }
    }

    /// Deletes the rows that the next step would reject, and so requires a copy.
    fn delete_rows(&mut self, need: Need, id: u64, reason: &str) {
        for table in self.published_in(id) {
            if !self.is_replaced(table) {
                let Changes { copies, optional_copies, .. } = &mut self.changes;
                let copies = if need == Need::Optional { optional_copies } else { copies };
                copies.insert(table.oid, reason.to_owned());
            }
            let Some(stored) = self.model.find(table.key()) else { continue };
            if self.emptied_source_oids.insert(table.oid) {
                self.push(need, format!("DELETE FROM {}", self.model.get(stored).own_rows()), reason.to_owned());
            }
        }
    }

    /// Deletes the rows that the migration sends again. Rows that were never mirrored get a guard.
    fn delete_replaced_rows(&mut self, table: &Table) {
        let Some(scope) = self.migration.replaced.get(&table.oid) else { return };
        let Some(id) = self.model.find(table.key()) else { return };
        let delete = format!("DELETE FROM {}", self.model.get(id).own_rows());
        // A scope has a condition if only the rows of some partitions are sent again.
        if let Some(condition) = scope.condition(table, "") {
            return self.push(Need::Nothing, format!("{delete} WHERE {condition}"), String::new());
        }
        // The target's rows are the mirror's own if the table had this name before, was renamed to it, or is missing
        // from the history. Deleting those needs no guard, unless they include removed partitions that must be kept.
        let is_renamed = self.old(table).is_some_and(|old| {
            self.model.find(old.key()).is_none_or(|other| other == id) || self.current_names.contains(&old.key())
        });
        let lacks_history = self.previous.table(table.oid).is_some_and(|old| old.is_unknown);
        let has_mirrored_rows = self.previous_names.contains(&table.key()) || is_renamed || lacks_history;
        let reason = if self.migration.keeps_removed && table.is_partitioned && !self.migration.is_first {
            format!("table {table} must be copied again, which discards the rows of its removed partitions")
        } else if !has_mirrored_rows {
            format!("table {table} is not empty in the target")
        } else {
            return self.push(Need::Nothing, delete, String::new());
        };
        let guard = self.original.tables.get(&id).map(|stored| format!("SELECT FROM {} LIMIT 1", stored.own_rows()));
        self.push_guarded(Need::Nothing, delete, reason, guard);
    }
}
