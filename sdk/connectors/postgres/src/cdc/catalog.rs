//! A publication as the source's catalog describes it at one moment.
//!
//! A mirror stores the serialized fields in its target, so they are a stored format. New ones need a default.

use std::{collections::BTreeSet, fmt, iter};

use serde::{Deserialize, Serialize};

use super::{attachment::Attachment, mark::Reading, types::TypeId};
use crate::database::qualified;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Catalog {
    #[serde(skip_serializing)]
    pub(super) reading: Reading, // That moment: its WAL positions, running transactions and a fingerprint of the DDL.
    #[serde(skip_serializing)]
    pub(super) database: String,
    /// Changes when the publication is recreated or its options are set.
    #[serde(skip_serializing)]
    pub(super) version: String,
    #[serde(skip_serializing)]
    pub(super) publishes_all: bool, // Inserts, updates, deletes and truncations.
    #[serde(skip_serializing)]
    pub(super) publishes_truncate: bool,
    #[serde(skip_serializing)]
    pub(super) needs_identity: bool, // It publishes updates or deletes, which need a replica identity.
    /// The server rejects updates if the replica identity has an unpublished generated column.
    #[serde(skip_serializing)]
    pub(super) restricts_generated: bool,
    /// The publication is of all tables or of a schema.
    #[serde(skip_serializing)]
    pub(super) takes_new_tables: bool,
    /// Ratified's own tables. They are never members, whatever the publication says.
    #[serde(skip_serializing)]
    pub(crate) control_tables: Vec<u32>,
    /// The largest OID of any enum label.
    #[serde(skip_serializing)]
    pub(super) last_label: u32,
    /// All member tables and their partitions, ordered by OID.
    pub(crate) tables: Vec<Table>,
    /// The user-defined types that they use.
    pub(crate) types: Vec<UserType>,
}

impl Catalog {
    /// The relations through which a table's rows can be read. A role may have access only to the published one.
    pub(super) fn containers<'a>(&'a self, table: &'a Table) -> impl Iterator<Item = String> {
        let root = if table.is_hidden() { self.table(table.published_as) } else { None };
        iter::once(table).chain(root).map(Table::own_rows)
    }

    pub(crate) fn table(&self, oid: u32) -> Option<&Table> {
        self.tables.get(self.tables.binary_search_by_key(&oid, |table| table.oid).ok()?)
    }

    /// The tables under whose names changes arrive.
    pub(crate) fn published(&self) -> impl Iterator<Item = &Table> {
        self.tables.iter().filter(|table| table.is_published())
    }

    /// A table, and then the member tables of which it is a partition.
    pub(crate) fn ancestry<'a>(&'a self, table: &'a Table) -> impl Iterator<Item = &'a Table> {
        iter::successors(Some(table), |table| self.table(table.parent))
    }

    /// The tables that store the rows of a table: itself or its partitions.
    pub(crate) fn storage_of(&self, oid: u32) -> impl Iterator<Item = &Table> {
        let plain = self.table(oid).filter(|table| !table.is_partitioned);
        let candidates = plain.map_or(self.tables.as_slice(), std::slice::from_ref);
        let is_below = move |table: &Table| self.ancestry(table).any(|above| above.oid == oid);
        candidates.iter().filter(move |table| !table.is_partitioned && is_below(table))
    }

    /// The bound of the published table's direct partition that contains this one.
    pub(crate) fn top_bound<'a>(&'a self, table: &'a Table) -> Option<&'a str> {
        self.ancestry(table).find(|above| above.parent == table.published_as).map(|top| top.bound.as_str())
    }

    /// The default partition that may hold rows within a partition's bound.
    pub(crate) fn default_beside(&self, table: &Table) -> Option<&Table> {
        let is_sibling = |other: &&Table| table.parent != 0 && other.parent == table.parent && other.oid != table.oid;
        self.tables.iter().filter(is_sibling).find(|other| other.bound == DEFAULT_BOUND)
    }

    /// The value that adding a column gave to existing rows. The table must not have been rewritten since.
    pub(crate) fn initial_value(&self, oid: u32, name: &str) -> Option<&str> {
        self.storage_of(oid).find_map(|table| table.column_named(name)?.initial.as_deref())
    }

    /// A type and all types within it, if they are user-defined. A type comes after its parts.
    pub(crate) fn types_in(&self, oid: u32) -> Vec<&UserType> {
        let Some(found) = self.types.iter().find(|kind| kind.oid == oid) else { return Vec::new() };
        found.parts.iter().flat_map(|part| self.types_in(*part)).chain([found]).collect()
    }

    pub(crate) fn names(&self) -> BTreeSet<(&str, &str)> {
        self.tables.iter().map(Table::key).collect()
    }
}

pub(crate) const DEFAULT_BOUND: &str = "DEFAULT";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Table {
    pub(crate) oid: u32,
    pub(crate) schema: String,
    pub(crate) name: String,
    /// The OID of the table under whose name its changes arrive, or zero if its partitions are published separately.
    pub(crate) published_as: u32,
    pub(crate) is_partitioned: bool,
    /// The member table of which this one is a partition, or zero.
    pub(crate) parent: u32,
    pub(crate) bound: String,
    pub(crate) partition_key: String,
    /// The parents of a table that is no partition.
    pub(crate) inherits: Vec<u32>,
    /// The highest column number, including those of dropped columns.
    pub(crate) last_number: u16,
    pub(crate) columns: Vec<Attribute>,
    /// Constraints and unique indexes, with foreign keys first.
    pub(crate) constraints: Vec<Constraint>,
    #[serde(skip_serializing)]
    pub(crate) prerequisites: Vec<Prerequisite>,
    #[serde(skip_serializing)]
    pub(super) attachment: Option<Attachment>, // The statement that made it a partition.
    /// Only the OID is certain, because the job's history lacks this table.
    #[serde(skip)]
    pub(crate) is_unknown: bool,
    /// The number of the only key column, if bounds can be evaluated in another database.
    #[serde(skip_serializing)]
    pub(crate) partition_column: Option<u16>,
    #[serde(skip_serializing)]
    pub(crate) has_full_identity: bool,
    #[serde(skip_serializing)]
    pub(crate) has_primary_key: bool,
    #[serde(skip_serializing)]
    pub(super) file: u32,
    /// The transaction that last altered, truncated or rewrote the table.
    #[serde(skip_serializing)]
    pub(super) version: u32,
    /// The transaction that created the table.
    #[serde(skip_serializing)]
    pub(super) first_version: u32,
    /// The transaction that created the TOAST table. A rewrite by ALTER TABLE replaces it, unlike VACUUM and TRUNCATE.
    #[serde(skip_serializing)]
    pub(super) toast_version: Option<u32>,
    #[serde(skip_serializing)]
    pub(super) is_logged: bool,
    #[serde(skip_serializing)]
    pub(super) has_filter: bool,
    /// Some publication of updates or deletes has a column list for the table.
    #[serde(skip_serializing)]
    pub(super) has_column_list: bool,
    #[serde(skip_serializing)]
    pub(super) has_row_security: bool,
    /// Changes when the table leaves the publication and returns, or gets another row filter or column list.
    #[serde(skip_serializing)]
    pub(super) membership: String,
    /// The publication lists the table by name.
    #[serde(skip_serializing)]
    pub(super) is_named: bool,
    /// The table is a member in its own right, and not only as a partition.
    #[serde(skip_serializing)]
    pub(super) is_listed: bool,
    /// The transaction that added the table or its schema to the publication.
    #[serde(skip_serializing)]
    pub(super) listed_version: Option<u32>,
    /// The transaction that put the table into its published schema.
    #[serde(skip_serializing)]
    pub(super) schema_version: Option<u32>,
    /// The table has had its schema, its parent and WAL logging since it was created.
    #[serde(skip_serializing)]
    pub(super) is_created_in_place: bool,
}

impl Table {
    pub(crate) fn is_published(&self) -> bool {
        self.published_as == self.oid
    }

    /// Whether the table is a partition whose changes arrive under the name of an ancestor.
    pub(crate) fn is_hidden(&self) -> bool {
        self.published_as != 0 && !self.is_published()
    }

    pub(crate) fn key(&self) -> (&str, &str) {
        (&self.schema, &self.name)
    }

    pub(crate) fn quoted(&self) -> String {
        qualified(Some(&self.schema), &self.name)
    }

    /// The table in a FROM clause. Inheritance children are published under their own names.
    pub(crate) fn own_rows(&self) -> String {
        format!("{}{}", if self.is_partitioned { "" } else { "ONLY " }, self.quoted())
    }

    /// Whether the table was never truncated or rewritten.
    pub(super) fn has_first_file(&self) -> bool {
        self.file == self.oid
    }

    pub(crate) fn published_columns(&self) -> impl Iterator<Item = &Attribute> {
        self.columns.iter().filter(|column| column.is_published)
    }

    pub(crate) fn column(&self, number: u16) -> Option<&Attribute> {
        self.columns.iter().find(|column| column.number == number)
    }

    pub(crate) fn column_named(&self, name: &str) -> Option<&Attribute> {
        self.columns.iter().find(|column| column.name == name)
    }

    pub(crate) fn key_columns(&self) -> impl Iterator<Item = &Attribute> {
        self.columns.iter().filter(|column| column.is_key())
    }

    pub(crate) fn key_numbers(&self) -> BTreeSet<u16> {
        self.key_columns().map(|column| column.number).collect()
    }

    pub(super) fn relation(&self) -> Relation {
        let columns = self.published_columns().map(|column| RelationColumn {
            name: column.name.clone(),
            type_id: column.type_id,
            is_identity: column.is_key() || self.has_full_identity,
        });
        Relation {
            oid: self.oid,
            schema: self.schema.clone(),
            name: self.name.clone(),
            has_full_identity: self.has_full_identity,
            columns: columns.collect(),
        }
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.schema, self.name)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Attribute {
    pub(crate) number: u16,
    pub(crate) name: String,
    pub(crate) type_id: TypeId,
    pub(crate) type_name: String,
    pub(crate) is_published: bool,
    /// The column's place in the replica identity's index, or in the primary key under REPLICA IDENTITY FULL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key_index: Option<i32>,
    /// The GENERATED clause.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) generated: Option<String>,
    /// Set if the column's collation differs from that of its type.
    #[serde(skip_serializing)]
    pub(crate) collation: Option<String>,
    #[serde(skip_serializing)]
    pub(crate) is_not_null: bool,
    #[serde(skip_serializing)]
    pub(crate) has_default: bool,
    /// The transaction that last altered the column.
    #[serde(skip_serializing)]
    pub(super) version: u32,
    /// The value of rows that are older than the column, unless it is NULL or the table was rewritten since.
    #[serde(skip_serializing)]
    pub(super) initial: Option<String>,
    #[serde(skip_serializing)]
    pub(super) can_be_large: bool, // Its values can be stored in the TOAST table.
    #[serde(skip_serializing)]
    pub(super) is_readable: bool, // The job's role may select it.
}

impl Attribute {
    pub(crate) fn is_key(&self) -> bool {
        self.key_index.is_some()
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Constraint {
    pub(crate) name: String,
    /// A digest of the definition, which renaming does not change.
    pub(crate) identity: String,
    /// A digest of its expression, which a column's new type does not change either.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) outline: Option<String>,
}

impl Constraint {
    pub(crate) fn is_same_as_earlier(&self, old: &Self) -> bool {
        // The history of 0.3.0 has no outlines.
        let has_same_outline = if old.outline.is_some() { self.outline == old.outline } else { self.name == old.name };
        self.identity == old.identity || (self.outline.is_some() && has_same_outline)
    }
}

/// An extension, a collation or a function that must exist before a table or a column can be created.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct Prerequisite {
    /// The number of the column that needs it, or zero for the table itself.
    pub(crate) column: u16,
    /// The kind and the name, as in `extension citext`.
    pub(crate) name: String,
    pub(crate) schema: String,
    pub(crate) statement: String,
    pub(crate) is_function: bool,
    /// The extension creates the table itself.
    pub(crate) has_table: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct UserType {
    pub(crate) oid: u32,
    /// Qualified and quoted.
    pub(crate) name: String,
    /// Set for an enum, in sort order.
    pub(crate) labels: Option<Vec<Label>>,
    pub(crate) schema: String,
    pub(crate) short_name: String,
    /// The kind of type, and the base type of a domain or range.
    #[serde(skip_serializing)]
    pub(crate) basis: String,
    /// The names and types of a composite type's fields.
    #[serde(skip_serializing)]
    pub(crate) fields: Option<Vec<(String, String)>>,
    /// Creates a domain, a range or an extension.
    #[serde(skip_serializing)]
    pub(crate) statement: Option<String>,
    #[serde(skip_serializing)]
    pub(crate) parts: Vec<u32>,
    #[serde(skip_serializing)]
    pub(super) field_versions: Vec<u32>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Label {
    pub(crate) oid: u32,
    pub(crate) text: String,
    #[serde(skip_serializing)]
    pub(super) version: u32,
}

/// The part of a table's definition that the stream carries too.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Relation {
    pub(super) oid: u32,
    pub(super) schema: String,
    pub(super) name: String,
    pub(super) has_full_identity: bool,
    pub(super) columns: Vec<RelationColumn>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RelationColumn {
    pub(super) name: String,
    pub(super) type_id: TypeId,
    pub(super) is_identity: bool,
}
