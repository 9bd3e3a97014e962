//! The records of the source.

use std::{
    fmt,
    ops::{Deref, Range},
    sync::Arc,
};

use ratified_runtime::Cause;
use serde::de::DeserializeOwned;

use super::{
    catalog::{Catalog, Table},
    copy_text,
    lsn::Lsn,
    migration::Migration,
    typed,
    types::{Encoding, Value},
};

/// The kind of a [`Change`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Operation {
    /// A row of the initial snapshot, or of a table that is copied again.
    Snapshot,
    /// A row was inserted.
    Insert,
    /// A row was updated.
    Update,
    /// A row was deleted.
    Delete,
    /// All rows were removed.
    Truncate,
    /// The table's definition changed. Only a source that feeds a mirror emits this.
    Alter,
}

/// A published table as it was defined at the time of a change. `Display` gives `schema.name`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TableSchema {
    /// The database name.
    pub database: String,
    /// The schema name.
    pub schema: String,
    /// The table name.
    pub name: String,
    /// The published columns, in the order of a row's values.
    pub columns: Vec<Column>,
    /// Whether the table has REPLICA IDENTITY FULL.
    pub has_full_identity: bool,
    pub(crate) oid: u32,
    /// What a mirror must apply first. Every record of the commit has it. If none arrives, the source applies it.
    pub(crate) migration: Option<Arc<Migration>>,
}

impl TableSchema {
    /// Describes a table for a record without rows.
    pub(crate) fn of(table: &Table, catalog: &Catalog) -> Self {
        let columns = table.published_columns().map(|column| Column {
            name: column.name.clone(),
            type_name: column.type_name.clone(),
            is_identity: column.is_key() || table.has_full_identity,
            is_key: column.is_key(),
            encoding: Encoding::default(),
        });
        Self {
            database: catalog.database.clone(),
            schema: table.schema.clone(),
            name: table.name.clone(),
            columns: columns.collect(),
            has_full_identity: table.has_full_identity,
            oid: table.oid,
            migration: None,
        }
    }
}

impl fmt::Display for TableSchema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.schema, self.name)
    }
}

/// A published column.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Column {
    /// The column name.
    pub name: String,
    /// The SQL type, such as `numeric(10,2)`.
    pub type_name: String,
    /// Whether the column is part of the replica identity, and so present in [`Change::before`].
    pub is_identity: bool,
    /// Whether the column is in the unique key: the identity index, or the primary key under REPLICA IDENTITY FULL.
    pub is_key: bool,
    pub(crate) encoding: Encoding,
}

/// The source transaction of a change. The snapshot has only an LSN and a time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Commit {
    pub(super) lsn: Lsn,
    pub(super) xid: Option<u32>,
    pub(super) unix_micros: i64,
}

/// A row in COPY's text format.
#[derive(Clone)]
pub(super) enum Text {
    Owned(String),
    /// A range of the text that the rows of one batch share.
    Part(Arc<String>, u32, u32),
}

impl Text {
    pub(super) fn part(text: &Arc<String>, range: Range<usize>) -> Self {
        match (u32::try_from(range.start), u32::try_from(range.end)) {
            (Ok(start), Ok(end)) => Self::Part(text.clone(), start, end),
            _ => Self::Owned(text.get(range).unwrap_or_default().to_owned()),
        }
    }
}

impl Deref for Text {
    type Target = str;

    fn deref(&self) -> &str {
        match self {
            Self::Owned(text) => text,
            Self::Part(text, start, end) => text.get(*start as usize..*end as usize).unwrap_or_default(),
        }
    }
}

impl fmt::Debug for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (**self).fmt(f)
    }
}

impl PartialEq for Text {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Text {}

/// One change of a published table. It serializes as Debezium's envelope.
///
/// The envelope has no schemas, and JSON columns are strings in it. An [unchanged](Value::Unchanged) value appears as
/// `__debezium_unavailable_value`. It differs from Debezium's defaults as follows:
///
/// | Item | Ratified | Debezium |
/// |---|---|---|
/// | `numeric`, `money` | Text: `1.10`, `$1.10` | Scaled bytes |
/// | `date`, `time`, `timestamp` | ISO 8601 text | Number |
/// | `timestamptz` | No trailing zeros | Padded fraction |
/// | `interval`, `timetz`, `bit`, `point`, `hstore` | PostgreSQL's text | Converted |
/// | Composite and unknown types | PostgreSQL's text | Omitted |
/// | NOT NULL columns missing from `before` | `null` | Zero or empty |
/// | `ts_ms` | Commit time | Processing time |
/// | `source.lsn` | Commit LSN; unique with `source.index` | Row LSN |
/// | `source.name`, `version`, `sequence` | Absent | Present |
/// | Truncation | `op` is `t`, without a key, which compacted topics reject | Skipped |
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    pub(super) table: Arc<TableSchema>,
    pub(super) operation: Operation,
    pub(super) before: Option<Text>,
    pub(super) after: Option<Text>,
    pub(super) has_unchanged: bool,
    /// The old row has only its key, because its partition lacks the full replica identity of its table.
    pub(super) has_key_only: bool,
    pub(super) rejects_quoted_json: bool, // The sink would store the JSON document `"123"` without its quotes.
    pub(super) commit: Commit,
    pub(super) index: u64,
}

impl Change {
    pub(super) fn new(table: Arc<TableSchema>, operation: Operation, commit: Commit, index: u64) -> Self {
        Self {
            table,
            operation,
            before: None,
            after: None,
            has_unchanged: false,
            has_key_only: false,
            rejects_quoted_json: false,
            commit,
            index,
        }
    }

    /// The changed table.
    pub fn table(&self) -> &Arc<TableSchema> {
        &self.table
    }

    /// The kind of change.
    pub fn operation(&self) -> Operation {
        self.operation
    }

    /// The old row of a delete or update. Without REPLICA IDENTITY FULL it holds only the key, and is usually absent
    /// from an update that keeps its key.
    pub fn before(&self) -> Option<Row<'_>> {
        let is_key_only = !self.table.has_full_identity || self.has_key_only;
        Some(Row { is_key_only, ..self.row(self.before.as_deref()?) })
    }

    /// The new row of an insert, an update or the snapshot.
    pub fn after(&self) -> Option<Row<'_>> {
        Some(Row { has_unchanged: self.has_unchanged, ..self.row(self.after.as_deref()?) })
    }

    fn row<'a>(&'a self, text: &'a str) -> Row<'a> {
        let rejects_quoted_json = self.rejects_quoted_json;
        Row { table: &self.table, text, has_unchanged: false, is_key_only: false, rejects_quoted_json }
    }

    /// The LSN of the transaction's commit. With [`index`](Self::index), it identifies and orders row changes.
    pub fn commit_lsn(&self) -> Lsn {
        self.commit.lsn
    }

    /// The zero-based index of the change in its transaction or snapshot.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// The time of the commit or snapshot, in milliseconds since the Unix epoch.
    pub fn timestamp_ms(&self) -> i64 {
        self.commit.unix_micros / 1000
    }

    pub(crate) fn bytes(&self) -> usize {
        self.before.iter().chain(&self.after).map(|text| text.len()).sum()
    }
}

/// The values of a row. It serializes as a map from column names to values.
#[derive(Debug, Clone, Copy)]
pub struct Row<'a> {
    pub(super) table: &'a TableSchema,
    text: &'a str,
    has_unchanged: bool,
    is_key_only: bool,
    rejects_quoted_json: bool,
}

impl<'a> Row<'a> {
    /// Deserializes the row, matching fields to columns by name.
    ///
    /// From a JSON column, a `String` field gets the document's text, and any other type gets the document. In a
    /// flattened struct, a newtype, or a tagged or untagged enum, a `String` gets the content of a JSON string instead.
    ///
    /// # Errors
    /// A value does not fit its field, or a needed one is [unchanged](Value::Unchanged). The error names the column.
    pub fn deserialize<T: DeserializeOwned>(&self) -> Result<T, Cause> {
        typed::from_columns(self.sent_columns(), self.rejects_quoted_json).map_err(|error| {
            let hint =
                if self.is_key_only { "; without REPLICA IDENTITY FULL an old row has only its key" } else { "" };
            Cause::new(format!("cannot deserialize a row of table {}: {error}{hint}", self.table))
        })
    }

    /// The value of a column, or `None` if the row does not have that column.
    pub fn get(&self, column: &str) -> Option<Value<'a>> {
        self.sent_columns().find(|(found, _)| found.name == column).map(|(_, value)| value)
    }

    /// One value per column of the table. In an old row, columns outside the replica identity are null.
    pub fn values(&self) -> impl Iterator<Item = Value<'a>> + use<'a> {
        self.text.split('\t').take(self.table.columns.len()).map(copy_text::decode)
    }

    /// Whether any value is [unchanged](Value::Unchanged).
    pub fn has_unchanged(&self) -> bool {
        self.has_unchanged
    }

    /// One line of COPY's text format, without the newline. An unchanged value is `\U`.
    pub(crate) fn copy_text(&self) -> &'a [u8] {
        self.text.as_bytes()
    }

    pub(super) fn columns(&self) -> impl Iterator<Item = (&'a Column, Value<'a>)> + use<'a> {
        self.table.columns.iter().zip(self.values())
    }

    fn sent_columns(&self) -> impl Iterator<Item = (&'a Column, Value<'a>)> + use<'a> {
        let is_key_only = self.is_key_only;
        self.columns().filter(move |(column, _)| column.is_key || !is_key_only)
    }

    pub(super) fn has_only_key_values(&self) -> bool {
        self.table.columns.iter().any(|column| column.is_key)
            && self.columns().all(|(column, value)| column.is_key || value == Value::Null)
    }
}
