//! SQL for a batch: rows that a statement takes as one array parameter per column.
//!
//! In all keyed statements, `u` is the batch, and `t` is the table that it is written to or compared with.

use crate::sink::{
    binary::Wire,
    columns::{Column, list},
    names::IN_OWNERS_TRANSACTION,
    table::Table,
};

/// The parameters as a relation `u` with the columns `c0`, `c1` and so on of these types, and the row number `n`.
pub(in crate::sink) fn batch<'a>(types: impl IntoIterator<Item = &'a str>) -> String {
    typed_batch(types, &[])
}

/// Like [`batch`], for parameters of these types instead of text.
pub(super) fn typed_batch<'a>(types: impl IntoIterator<Item = &'a str>, wires: &[Wire]) -> String {
    let casts: Vec<_> = types.into_iter().enumerate().map(|(at, kind)| format!("c{at}::{kind} AS c{at}")).collect();
    let array =
        |at: usize| format!("${}::pg_catalog.{}[]", at + 1, wires.get(at).unwrap_or(&Wire::Text).sql_type().name());
    let arrays = list((0..casts.len()).map(array));
    let names = values(0..casts.len());
    let rows = format!("unnest({arrays}) WITH ORDINALITY AS texts ({names}, n)");
    format!("(SELECT {}, n FROM {rows} WHERE {IN_OWNERS_TRANSACTION}) u", list(casts))
}

/// Inserts these values for each row of a [`batch`], in order. `name` is the table's qualified name.
pub(in crate::sink) fn insert(table: &Table, name: &str, values: &str, rows: &str) -> String {
    // COPY also fills an identity column with what it is given.
    format!(
        "INSERT INTO {name} AS t ({}) OVERRIDING SYSTEM VALUE SELECT {values} FROM {rows} ORDER BY n",
        table.column_list()
    )
}

/// These columns of a [`batch`].
pub(in crate::sink) fn values(indexes: impl IntoIterator<Item = usize>) -> String {
    list(indexes.into_iter().map(|at| format!("c{at}")))
}

/// Selects the key of a [`batch`] as its first columns, and then any version.
pub(super) fn key_first(table: &Table) -> String {
    list(table.delete_indexes().into_iter().enumerate().map(|(to, from)| format!("c{from} AS c{to}")))
}

pub(super) struct SharedSql<'a> {
    pub(super) table: &'a Table,
    /// The table's qualified name.
    pub(super) name: &'a str,
    /// The [`batch`].
    pub(super) rows: &'a str,
    /// Compares the key of `t` with the first columns of `u`.
    pub(super) same_key: &'a str,
    pub(super) filled: &'a [&'a Column],
    pub(super) version: Option<&'a Column>,
    /// Whether a newer delete supersedes the row `u`.
    pub(super) is_deleted: &'a str,
}

impl SharedSql<'_> {
    /// Selects the batch's rows by whether a stored row has their key and meets `and`. `test` is `[NOT] EXISTS`.
    pub(super) fn select(&self, test: &str, and: &str) -> String {
        let Self { table, name, rows, same_key, .. } = self;
        let key_first = key_first(table);
        format!(
            "SELECT FROM (SELECT {key_first} FROM {rows}) u WHERE {test} (SELECT FROM {name} t WHERE {same_key}{and})"
        )
    }

    /// A further condition that compares the stored version with that of `u`. Empty for a table without versions.
    pub(super) fn and_stored_version(&self, operator: &str) -> String {
        let Some(version) = self.version else { return String::new() };
        format!(" AND t.{} {operator} u.c{}", version.quoted(), self.table.key.len())
    }

    /// The row that an upsert proposes. The server checks its constraints before it looks for the key, so a kept column
    /// needs its stored value.
    pub(super) fn proposed(&self) -> String {
        let Self { table, name, same_key, .. } = self;
        list(self.filled.iter().enumerate().map(|(at, column)| {
            if !table.kept.contains(&column.name) {
                return format!("c{at}");
            }
            let stored = format!("SELECT t.{} FROM {name} t WHERE {same_key}", column.quoted());
            format!("(SELECT ({stored}) FROM (SELECT {}) u)", key_first(table))
        }))
    }
}
