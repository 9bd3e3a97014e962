//! A publication as the source's catalog describes it at one moment.

use std::fmt;

use serde::Deserialize;

use super::{Lsn, Value, types::TypeId};
use crate::database::qualified;

#[derive(Debug, Clone, Default, Deserialize)]
pub(super) struct Catalog {
    /// The end of the flushed WAL when the catalog was read.
    pub(super) flushed: Lsn,
    /// The end of all WAL, including asynchronous commits.
    pub(super) inserted: Lsn,
    pub(super) database: String,
    /// Changes when the publication is recreated or its options are set.
    pub(super) version: String,
    pub(super) publishes_all: bool,
    pub(super) publishes_truncate: bool,
    pub(super) needs_identity: bool,
    /// All member tables and their partitions, ordered by OID.
    pub(super) tables: Vec<Table>,
}

impl Catalog {
    pub(super) fn table(&self, oid: u32) -> Option<&Table> {
        self.tables.get(self.tables.binary_search_by_key(&oid, |table| table.oid).ok()?)
    }

    /// The tables under whose names changes arrive.
    pub(super) fn published(&self) -> impl Iterator<Item = &Table> {
        self.tables.iter().filter(|table| table.is_published())
    }

    /// The tables that store the rows of a published table: itself or its partitions.
    pub(super) fn storage_of(&self, oid: u32) -> impl Iterator<Item = &Table> {
        self.tables.iter().filter(move |table| table.published_as == oid && !table.is_partitioned)
    }

    /// The value that adding a column gave to existing rows, if a default is involved. The table must not have been
    /// rewritten since.
    pub(super) fn initial_value(&self, oid: u32, name: &str) -> Option<Value<'static>> {
        let stored = || self.storage_of(oid).flat_map(|table| &table.columns).filter(|column| column.name == name);
        let mut values = stored().filter_map(|column| column.initial.as_ref());
        match values.next() {
            Some(first) => values.all(|other| other == first).then(|| Value::Text(first.clone().into())),
            None => stored().any(|column| column.has_default).then_some(Value::Null),
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub(super) struct Table {
    pub(super) oid: u32,
    pub(super) schema: String,
    pub(super) name: String,
    pub(super) file: u32,
    /// The transaction that last altered, truncated or rewrote the table.
    pub(super) version: u32,
    pub(super) published_as: u32,
    pub(super) is_partitioned: bool,
    pub(super) is_logged: bool,
    pub(super) has_full_identity: bool,
    pub(super) has_filter: bool,
    pub(super) has_row_security: bool,
    /// Changes when the table leaves the publication and returns, or gets another row filter or column list.
    pub(super) membership: String,
    /// The publication lists the table by name.
    pub(super) is_named: bool,
    /// The table has had its schema, its parent and WAL logging since it was created.
    pub(super) is_created_in_place: bool,
    pub(super) columns: Vec<Attribute>,
}

impl Table {
    pub(super) fn is_published(&self) -> bool {
        self.published_as == self.oid
    }

    pub(super) fn quoted(&self) -> String {
        qualified(Some(&self.schema), &self.name)
    }

    pub(super) fn published_columns(&self) -> impl Iterator<Item = &Attribute> {
        self.columns.iter().filter(|column| column.is_published)
    }

    pub(super) fn relation(&self) -> Relation {
        let columns = self.published_columns().map(|column| RelationColumn {
            name: column.name.clone(),
            type_id: column.type_id,
            is_identity: column.is_key || self.has_full_identity,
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

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub(super) struct Attribute {
    pub(super) number: u16,
    pub(super) name: String,
    pub(super) type_id: TypeId,
    /// The transaction that last altered the column.
    pub(super) version: u32,
    pub(super) is_published: bool,
    pub(super) is_key: bool,
    pub(super) starts_null: bool,
    pub(super) has_default: bool,
    /// The value of rows that are older than the column, unless it is NULL or the table was rewritten since.
    pub(super) initial: Option<String>,
    pub(super) can_be_large: bool,
    pub(super) is_readable: bool,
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
