//! The statements that apply a table's net changes. An update's row has the stored key, the new values, and a mask with
//! `u` for each unchanged value. In the SQL, `batch` is the relation `u`, with the columns `c0`, `c1` and so on.

use crate::sink::{
    columns::{Column, list},
    keyed::{Index, batch, values},
    table::Table,
};

/// A target table as the statements need it.
pub(super) struct Layout<'a> {
    pub(super) table: &'a Table,
    /// The table without the tables that inherit from it, which are mirrored separately.
    pub(super) own_rows: &'a str,
    pub(super) filled: Vec<&'a Column>,
    pub(super) key: Vec<&'a Column>,
    /// Columns that the source does not supply.
    pub(super) extra: Vec<&'a Column>,
    /// Gives the condition for the rows that changes may touch, with a prefix for its columns. It excludes the
    /// partitions that are copied again, because their copy already includes the changes.
    pub(super) outside_copy: &'a dyn Fn(&str) -> Option<String>,
}

#[derive(Default)]
pub(super) struct Statements {
    pub(super) copy: String,
    /// Like `copy`, for the rows of the stream.
    pub(super) insert: String,
    pub(super) truncate: String,
    pub(super) delete: String,
    /// Updates rows in place. Absent if a column cannot be updated, or row order could violate another unique index.
    pub(super) update: Option<String>,
    /// Deletes all rows of the batch, then inserts their new versions. Absent if the table has no unique key.
    pub(super) replace: Option<String>,
}

impl Layout<'_> {
    fn condition(&self, keyword: &str, prefix: &str) -> String {
        (self.outside_copy)(prefix).map(|condition| format!(" {keyword} {condition}")).unwrap_or_default()
    }

    fn without_key(&self) -> Statements {
        let columns = if self.filled.is_empty() { String::new() } else { format!("({})", self.table.column_list()) };
        let copy = format!("COPY {} {columns} FROM STDIN", self.table);
        let condition = self.condition("WHERE", "");
        // TRUNCATE would block readers until the transaction commits.
        let truncate = format!("DELETE FROM {}{condition}", self.own_rows);
        Statements { insert: format!("{copy}{condition}"), copy, truncate, ..Statements::default() }
    }

    pub(super) fn by_key(&self, index: &Index, is_only_index: bool) -> Statements {
        let Self { table, own_rows, filled, key, extra, .. } = self;
        let keys = batch(key.iter().map(|column| column.cast_type.as_str()));
        let matches = index.matches(key) + &self.condition("AND", "t.");
        let rows = batch(key.iter().chain(filled).map(|column| column.cast_type.as_str()).chain(["text"]));
        let mask = key.len() + filled.len();
        let new_value = |(at, column): (usize, &&Column)| {
            let sent = key.len() + at;
            format!("CASE substr(u.c{mask}, {}, 1) WHEN 'u' THEN t.{} ELSE u.c{sent} END", at + 1, column.quoted())
        };
        let updated: Vec<_> =
            filled.iter().enumerate().filter(|(_, column)| !table.key.contains(&column.name)).collect();
        let can_update =
            is_only_index && !updated.is_empty() && !updated.iter().any(|(_, column)| column.is_always_identity);
        let assignments =
            list(updated.into_iter().map(|(at, column)| format!("{} = {}", column.quoted(), new_value((at, column)))));
        let kept = extra.iter().map(|column| format!("t.{}", column.quoted()));
        let returned = list(filled.iter().enumerate().map(new_value).chain(kept));
        let columns = list(filled.iter().chain(extra).map(|column| column.quoted()));
        Statements {
            delete: format!("DELETE FROM {own_rows} t USING {keys} WHERE {matches}"),
            update: can_update.then(|| format!("UPDATE {own_rows} t SET {assignments} FROM {rows} WHERE {matches}")),
            // The count makes the delete finish before the first insert.
            replace: Some(format!(
                "WITH moved AS (DELETE FROM {own_rows} t USING {rows} WHERE {matches} RETURNING {returned}) \
                 INSERT INTO {table} ({columns}) OVERRIDING SYSTEM VALUE \
                 SELECT * FROM moved WHERE (SELECT count(*) FROM moved) > 0"
            )),
            ..self.without_key()
        }
    }

    /// Deletes one stored row per row of the batch, in a single scan. Rows are compared as text, because some types
    /// have no equality operator and others treat different values as equal.
    pub(super) fn by_whole_row(&self) -> Statements {
        let Self { own_rows, filled, .. } = self;
        let rows = batch(filled.iter().map(|column| column.type_name.as_str()));
        let sent = values(0..filled.len());
        let stored = list(filled.iter().map(|column| format!("s.{}", column.quoted())));
        let delete = format!(
            "DELETE FROM {own_rows} t USING (\
                 SELECT s.tableoid AS part, s.ctid AS place, w.copies, row_number() OVER (PARTITION BY w.n) AS copy \
                 FROM {own_rows} s JOIN (SELECT ROW({sent})::text AS image, count(*) AS copies, min(n) AS n \
                                         FROM {rows} GROUP BY 1) w ON w.image = ROW({stored})::text\
             ) m WHERE m.copy <= m.copies AND t.ctid = m.place AND t.tableoid = m.part{}",
            self.condition("AND", "t.")
        );
        Statements { delete, ..self.without_key() }
    }
}
