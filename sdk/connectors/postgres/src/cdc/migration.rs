//! What a mirror's target must do before it can take the records that follow DDL in the source.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{Arc, OnceLock},
};

use uuid::Uuid;

use super::catalog::{Catalog, Table};
use crate::database::identifier;

/// The step from one definition of the publication to the next. The records that carry it end in one commit, have the
/// new columns, and begin with the rows of the tables that are copied.
#[derive(Default, PartialEq, Eq)]
pub(crate) struct Migration {
    /// Identifies the record that the target has while the migration is pending.
    pub(crate) id: Uuid,
    /// Set once the sink has made it part of its transaction.
    pub(crate) adopted: OnceLock<()>,
    pub(crate) previous: Arc<Catalog>,
    pub(crate) current: Arc<Catalog>,
    /// The records are the initial snapshot.
    pub(crate) is_first: bool,
    /// By published table, the rows that the target must discard.
    pub(crate) replaced: BTreeMap<u32, Scope>,
    /// The previous tables that no longer exist in the source.
    pub(crate) dropped: BTreeSet<u32>,
    /// The rows of removed tables and partitions stay where they are.
    pub(crate) keeps_removed: bool,
    /// The token with which an operator can accept the removal of tables. `None` if there is nothing to accept.
    pub(crate) token: Option<String>,
    /// The requests that this commit fulfils.
    pub(crate) requests: Vec<Uuid>,
    /// The name of an exported snapshot of the source as of this commit.
    pub(crate) exported: Option<String>,
}

impl Migration {
    pub(crate) fn keeps_tables_and_rows(&self) -> bool {
        let old = self.previous.tables.iter().filter(|table| !table.is_hidden());
        let new = self.current.tables.iter().filter(|table| !table.is_hidden());
        let is_same = old.map(mirrored_parts).eq(new.map(mirrored_parts));
        is_same && self.replaced.is_empty() && self.requests.is_empty()
    }
}

fn mirrored_parts(table: &Table) -> impl PartialEq {
    let columns = table.columns.iter().map(|column| (&column.name, &column.type_name, &column.generated));
    (table.oid, table.key(), table.parent, &table.inherits, columns.collect::<Vec<_>>())
}

impl fmt::Debug for Migration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Migration").field("replaced", &self.replaced).finish_non_exhaustive()
    }
}

/// The part of a table that is sent again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The table is new, and the stream has all its rows.
    New,
    /// The rows within these bounds of its partitions are copied. The stream may have changes of them too.
    Partitions(BTreeSet<String>),
    /// All rows are copied, and the stream has none.
    Whole,
}

impl Scope {
    /// The condition for the copied partitions. `prefix` qualifies the column.
    pub(crate) fn condition(&self, table: &Table, prefix: &str) -> Option<String> {
        let Self::Partitions(bounds) = self else { return None };
        let column = format!("{prefix}{}", identifier(&table.column(table.partition_column?)?.name));
        let conditions: Option<Vec<_>> = bounds.iter().map(|bound| within(bound, &column)).collect();
        Some(format!("({})", conditions?.join(" OR ")))
    }
}

/// Turns the bound of a list or range partition on one column into a condition. A range must not be of text.
pub(crate) fn within(bound: &str, column: &str) -> Option<String> {
    if let Some(values) = bound.strip_prefix("FOR VALUES IN ") {
        // A backslash depends on standard_conforming_strings.
        return (!values.contains("NULL") && !values.contains('\\')).then(|| format!("{column} IN {values}"));
    }
    let (from, to) = bound.strip_prefix("FOR VALUES FROM (")?.strip_suffix(')')?.split_once(") TO (")?;
    let limit = |operator: &str, value: &str| match value {
        "MINVALUE" | "MAXVALUE" => format!("{column} IS NOT NULL"),
        _ => format!("{column} {operator} {value}"),
    };
    Some(format!("{} AND {}", limit(">=", from), limit("<", to)))
}

/// Whether the second type holds every value of the first.
pub(crate) fn widens(from: &str, to: &str) -> bool {
    fn parse(kind: &str) -> (&str, Vec<i32>) {
        match kind.strip_suffix(')').and_then(|kind| kind.split_once('(')) {
            Some((name, limits)) => (name, limits.split(',').filter_map(|limit| limit.parse().ok()).collect()),
            None => (kind, Vec::new()),
        }
    }
    let (from, old) = parse(from);
    let (to, new) = parse(to);
    match (from, old.as_slice(), to, new.as_slice()) {
        ("smallint" | "integer", _, "integer" | "bigint", _)
        | ("smallint" | "integer" | "bigint" | "numeric", _, "numeric", [])
        | ("character varying" | "text", _, "character varying" | "text", []) => true,
        ("character varying", [old], "character varying", [new]) => new >= old,
        ("numeric", [digits, scale], "numeric", [new_digits, new_scale]) => {
            new_scale >= scale && new_digits - new_scale >= digits - scale
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_type_widens_only_if_no_value_can_change() {
        for (narrow, wide) in [
            ("integer", "bigint"),
            ("character varying(9)", "character varying(10)"),
            ("character varying(9)", "text"),
            ("numeric(10,2)", "numeric(12,4)"),
        ] {
            assert!(widens(narrow, wide) && !widens(wide, narrow), "{narrow}, {wide}");
        }
        assert!(!widens("numeric(10,2)", "numeric(11,4)") && !widens("real", "double precision"));
    }

    #[test]
    fn only_plain_bounds_become_conditions() {
        for (bound, expected) in [
            ("FOR VALUES IN ('a', 'b')", Some("c IN ('a', 'b')")),
            ("FOR VALUES FROM (MINVALUE) TO ('-1')", Some("c IS NOT NULL AND c < '-1'")),
            ("FOR VALUES FROM (1) TO (5)", Some("c >= 1 AND c < 5")),
            ("FOR VALUES IN (1, NULL)", None),
            ("FOR VALUES WITH (modulus 2, remainder 0)", None),
            ("DEFAULT", None),
        ] {
            assert_eq!(within(bound, "c").as_deref(), expected);
        }
    }
}
