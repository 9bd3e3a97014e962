//! SQL for a batch: rows that a statement takes as one array parameter per column.

use crate::sink::{binary::Wire, columns::list, names::IN_OWNERS_TRANSACTION, table::Table};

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

/// Inserts a [`batch`] in order. `name` is the table's qualified name.
pub(in crate::sink) fn insert(table: &Table, name: &str, rows: &str) -> String {
    insert_values(table, name, &values(0..table.columns.len()), rows)
}

pub(super) fn insert_values(table: &Table, name: &str, values: &str, rows: &str) -> String {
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
