//! The target's catalog, as `model.sql` reads it. `reconcile` edits a copy, so that each step sees the earlier ones.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::LazyLock,
};

use serde::Deserialize;

use crate::database::qualified;

#[derive(Debug, Clone, Default, Deserialize)]
pub(super) struct Model {
    /// By OID. A planned table gets a number above all OIDs.
    pub(super) tables: BTreeMap<u64, TargetTable>,
    pub(super) types: BTreeMap<String, TargetType>,
    pub(super) schemas: BTreeSet<String>,
    pub(super) prerequisites: BTreeSet<String>, // The needed extensions, collations and functions that exist.
}

#[derive(Debug, Clone, Default, Deserialize)]
pub(super) struct TargetTable {
    pub(super) schema: String,
    pub(super) name: String,
    pub(super) parents: Vec<u64>,
    pub(super) is_partition: bool,
    pub(super) partition_key: String,
    pub(super) bound: String, // A partition's bound.
    pub(super) columns: Vec<TargetColumn>,
    pub(super) rules: Vec<Constraint>,
    pub(super) dependents: Vec<Dependent>,
}

/// An object that depends on a table, on one of its columns or on one of its constraints.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct Dependent {
    pub(super) column: Option<String>,
    pub(super) rule: Option<String>,
    pub(super) kind: DependentKind,
    /// The statement that drops the object.
    pub(super) sql: String,
    /// The name of an index, and the statement that creates it.
    pub(super) index: Option<String>,
    pub(super) definition: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum DependentKind {
    View,
    /// A trigger or a policy.
    Clause,
    /// An index that may not suit another type.
    Index,
    /// A foreign key to the table.
    Reference,
}

#[derive(Debug, Clone, Default, Deserialize)]
pub(super) struct TargetColumn {
    pub(super) name: String,
    pub(super) type_name: String,
    pub(super) generated: Option<String>,
    pub(super) is_not_null: bool,
    pub(super) is_identity: bool,
    pub(super) default: Option<String>,
}

/// A constraint or a unique index.
#[derive(Debug, Clone, Default, Deserialize)]
pub(super) struct Constraint {
    pub(super) name: String,
    pub(super) is_constraint: bool,
    pub(super) is_primary: bool,
    /// The columns identify a row.
    pub(super) is_key: bool,
    pub(super) columns: BTreeSet<String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
pub(super) struct TargetType {
    pub(super) basis: String, // `typtype`, followed by a domain's base type or a range's subtype.
    pub(super) labels: Vec<String>,
    pub(super) fields: Vec<(String, String)>,
}

impl TargetTable {
    pub(super) fn key(&self) -> (&str, &str) {
        (&self.schema, &self.name)
    }

    pub(super) fn quoted(&self) -> String {
        qualified(Some(&self.schema), &self.name)
    }

    pub(super) fn is_in_primary_key(&self, column: &str) -> bool {
        self.rules.iter().any(|rule| rule.is_primary && rule.columns.contains(column))
    }

    /// The table without the tables that inherit from it, which are mirrored separately.
    pub(super) fn own_rows(&self) -> String {
        format!("{}{}", if self.partition_key.is_empty() { "ONLY " } else { "" }, self.quoted())
    }

    pub(super) fn column(&self, name: &str) -> Option<&TargetColumn> {
        self.columns.iter().find(|column| column.name == name)
    }

    pub(super) fn partition_of(&self) -> Option<u64> {
        self.parents.first().copied().filter(|_| self.is_partition)
    }
}

impl Model {
    pub(super) fn find(&self, (schema, name): (&str, &str)) -> Option<u64> {
        self.tables.iter().find(|(_, table)| table.name == name && table.schema == schema).map(|(id, _)| *id)
    }

    /// An unknown id gives a table without columns.
    pub(super) fn get(&self, id: u64) -> &TargetTable {
        static MISSING: LazyLock<TargetTable> = LazyLock::new(TargetTable::default);
        self.tables.get(&id).unwrap_or(&MISSING)
    }

    pub(super) fn insert(&mut self, table: TargetTable) -> u64 {
        let id = self.tables.keys().next_back().map_or(0, |last| *last).max(u32::MAX.into()) + 1;
        self.tables.insert(id, table);
        id
    }

    pub(super) fn children(&self, id: u64) -> impl Iterator<Item = (u64, &TargetTable)> {
        self.tables.iter().filter(move |(_, table)| table.parents.contains(&id)).map(|(id, table)| (*id, table))
    }

    /// A table and all below it, which ALTER TABLE also changes.
    pub(super) fn family(&self, id: u64) -> Vec<u64> {
        [id].into_iter().chain(self.children(id).flat_map(|(child, _)| self.family(child))).collect()
    }

    pub(super) fn remove_family(&mut self, id: u64) {
        let family = self.family(id);
        self.tables.retain(|member, _| !family.contains(member));
    }

    pub(super) fn edit(&mut self, id: u64, edit: impl FnOnce(&mut TargetTable)) {
        if let Some(table) = self.tables.get_mut(&id) {
            edit(table);
        }
    }

    pub(super) fn edit_family(&mut self, id: u64, edit: impl Fn(&mut TargetTable)) {
        self.family(id).into_iter().for_each(|member| self.edit(member, &edit));
    }

    pub(super) fn edit_column(&mut self, id: u64, name: &str, edit: impl Fn(&mut TargetColumn)) {
        self.edit_family(id, |table| table.columns.iter_mut().filter(|column| column.name == name).for_each(&edit));
    }

    /// The highest table from which this one has the column. Only that one can alter it.
    pub(super) fn column_owner(&self, id: u64, column: &str) -> u64 {
        let parent = self.get(id).parents.iter().find(|parent| self.get(**parent).column(column).is_some());
        parent.map_or(id, |parent| self.column_owner(*parent, column))
    }

    pub(super) fn rename_type(&mut self, old: &str, new: &str) {
        let rename = |name: &mut String| {
            // The basis of a domain or a range has a prefix.
            let (kind, used) = name.split_at(name.strip_prefix("d ").or(name.strip_prefix("r ")).map_or(0, |_| 2));
            if let Some(suffix @ ("" | "[]")) = used.strip_prefix(old) {
                *name = format!("{kind}{new}{suffix}");
            }
        };
        self.tables.values_mut().flat_map(|table| &mut table.columns).for_each(|column| rename(&mut column.type_name));
        for (mut name, mut kind) in std::mem::take(&mut self.types) {
            rename(&mut name);
            rename(&mut kind.basis);
            kind.fields.iter_mut().for_each(|(_, field_type)| rename(field_type));
            self.types.insert(name, kind);
        }
    }

    pub(super) fn partition_root(&self, id: u64) -> u64 {
        self.get(id).partition_of().map_or(id, |parent| self.partition_root(parent))
    }
}
